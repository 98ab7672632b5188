//! Parses the table of protobuf types, which `cargo xtask types` generates from the Go types of
//! Kubernetes and OpenShift.
//!
//! ```text
//! = apps/v1 Deployment apps/v1.Deployment    a kind and its type
//!
//! apps/v1.Deployment                         a type
//! 2 spec .DeploymentSpec ?                   a field: number, JSON name, type, omit flags
//! ```

use std::collections::HashMap;
use std::sync::OnceLock;

const TABLE: &str = include_str!("types.txt");

/// A field's type as the table writes it, such as `[]string`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Shape<'t>(pub(super) &'t str);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Around {
    Pointer,
    List,
    /// A message whose first field is the list.
    ListInMessage,
    Map,
}

impl<'t> Shape<'t> {
    /// Splits off the outermost pointer, list or map.
    pub(super) fn outer(self) -> Option<(Around, Shape<'t>)> {
        [
            ("*", Around::Pointer),
            ("[]", Around::List),
            ("[1]", Around::ListInMessage),
            ("{}", Around::Map),
        ]
        .into_iter()
        .find_map(|(sign, around)| Some((around, Shape(self.0.strip_prefix(sign)?))))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Field<'t> {
    pub(super) number: u64,
    /// The JSON name, or `None` for an inlined struct.
    pub(super) name: Option<&'t str>,
    pub(super) shape: Shape<'t>,
    /// `omitempty` in Go.
    pub(super) omits_empty: bool,
    /// `omitzero` in Go.
    pub(super) omits_zero: bool,
}

#[derive(Debug, Default)]
pub(super) struct Type<'t> {
    package: &'t str,
    pub(super) fields: Vec<Field<'t>>,
}

pub(super) struct Types<'t> {
    kinds: HashMap<(&'t str, &'t str), &'t str>,
    types: HashMap<&'t str, Type<'t>>,
}

impl Types<'static> {
    pub(super) fn all() -> &'static Self {
        static ALL: OnceLock<Types<'static>> = OnceLock::new();
        ALL.get_or_init(|| Types::parse(TABLE))
    }
}

impl<'t> Types<'t> {
    fn parse(table: &'t str) -> Self {
        let mut all = Types {
            kinds: HashMap::new(),
            types: HashMap::new(),
        };
        let mut current = "";
        for line in table.lines() {
            let words: Vec<_> = line.split(' ').collect();
            match words.as_slice() {
                ["#", ..] | [""] => {}
                ["=", version, kind, name] => {
                    all.kinds.insert((version, kind), name);
                }
                [name] => {
                    current = name;
                    let package = name.rsplit_once('.').map_or("", |(package, _)| package);
                    let fields = Vec::new();
                    all.types.insert(name, Type { package, fields });
                }
                [number, name, shape, flags @ ..] => {
                    let has = |flag| flags.iter().any(|flags| flags.contains(flag));
                    let field = Field {
                        number: number.parse().unwrap_or_default(),
                        name: Some(*name).filter(|name| *name != "^"),
                        shape: Shape(shape),
                        omits_empty: has('?'),
                        omits_zero: has('0'),
                    };
                    all.types.entry(current).or_default().fields.push(field);
                }
                _ => {}
            }
        }
        all
    }

    pub(super) fn of_kind(&self, api_version: &str, kind: &str) -> Option<&Type<'t>> {
        self.types.get(self.kinds.get(&(api_version, kind))?)
    }

    /// Resolves a type name. A leading dot refers to the package of `within`.
    pub(super) fn named(&self, name: &str, within: &Type<'t>) -> Option<&Type<'t>> {
        match name.strip_prefix('.') {
            Some(_) => self.types.get(&*[within.package, name].concat()),
            None => self.types.get(name),
        }
    }

    pub(super) fn metadata(&self) -> Option<&Type<'t>> {
        self.types.get("meta/v1.ObjectMeta")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_whole() {
        let all = Types::all();
        assert!(all.kinds.len() > 150, "{}", all.kinds.len());
        for name in all.kinds.values() {
            assert!(all.types.contains_key(name), "{name}");
        }
        for (name, one) in &all.types {
            for field in &one.fields {
                assert!(field.number > 0, "{name}: {field:?}");
                let mut shape = field.shape;
                while let Some((_, inner)) = shape.outer() {
                    shape = inner;
                }
                let is_type = shape.0.contains('.');
                assert_eq!(
                    is_type,
                    all.named(shape.0, one).is_some(),
                    "{name}: {field:?}"
                );
            }
        }
    }
}
