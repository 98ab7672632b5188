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
pub(super) struct FieldShape<'t>(pub(super) &'t str);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TypeModifier {
    Pointer,
    List,
    /// A message whose first field is the list.
    ListInMessage,
    Map,
}

impl<'t> FieldShape<'t> {
    /// Splits off the outermost pointer, list or map.
    pub(super) fn split_modifier(self) -> Option<(TypeModifier, FieldShape<'t>)> {
        [
            ("*", TypeModifier::Pointer),
            ("[]", TypeModifier::List),
            ("[1]", TypeModifier::ListInMessage),
            ("{}", TypeModifier::Map),
        ]
        .into_iter()
        .find_map(|(sign, modifier)| Some((modifier, FieldShape(self.0.strip_prefix(sign)?))))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Field<'t> {
    pub(super) number: u64,
    /// The JSON name, or `None` for an inlined struct.
    pub(super) name: Option<&'t str>,
    pub(super) shape: FieldShape<'t>,
    /// `omitempty` in Go.
    pub(super) omits_empty: bool,
    /// `omitzero` in Go.
    pub(super) omits_zero: bool,
}

#[derive(Debug, Default)]
pub(super) struct MessageType<'t> {
    package: &'t str,
    pub(super) fields: Vec<Field<'t>>,
}

#[derive(Default)]
pub(super) struct TypeTable<'t> {
    kinds: HashMap<(&'t str, &'t str), &'t str>,
    types: HashMap<&'t str, MessageType<'t>>,
}

impl TypeTable<'static> {
    pub(super) fn all() -> &'static Self {
        static ALL: OnceLock<TypeTable<'static>> = OnceLock::new();
        ALL.get_or_init(|| TypeTable::parse(TABLE))
    }
}

impl<'t> TypeTable<'t> {
    fn parse(table: &'t str) -> Self {
        let mut parsed = TypeTable::default();
        let mut current = "";
        for line in table.lines() {
            let words: Vec<_> = line.split(' ').collect();
            match words.as_slice() {
                ["#", ..] | [""] => {}
                ["=", version, kind, name] => {
                    parsed.kinds.insert((version, kind), name);
                }
                [name] => {
                    current = name;
                    let package = name.rsplit_once('.').map_or("", |(package, _)| package);
                    let fields = Vec::new();
                    parsed.types.insert(name, MessageType { package, fields });
                }
                [number, name, shape, flags @ ..] => {
                    let has = |flag| flags.iter().any(|flags| flags.contains(flag));
                    let field = Field {
                        number: number.parse().unwrap_or_default(),
                        name: Some(*name).filter(|name| *name != "^"),
                        shape: FieldShape(shape),
                        omits_empty: has('?'),
                        omits_zero: has('0'),
                    };
                    parsed.types.entry(current).or_default().fields.push(field);
                }
                _ => {}
            }
        }
        parsed
    }

    pub(super) fn for_kind(&self, api_version: &str, kind: &str) -> Option<&MessageType<'t>> {
        self.types.get(self.kinds.get(&(api_version, kind))?)
    }

    /// Resolves a type name. A leading dot refers to the package of `within`.
    pub(super) fn resolve(&self, name: &str, within: &MessageType<'t>) -> Option<&MessageType<'t>> {
        match name.strip_prefix('.') {
            Some(_) => self.types.get(&*[within.package, name].concat()),
            None => self.types.get(name),
        }
    }

    pub(super) fn metadata(&self) -> Option<&MessageType<'t>> {
        self.types.get("meta/v1.ObjectMeta")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_references_resolve() {
        let parsed = TypeTable::all();
        assert!(parsed.kinds.len() > 150, "{}", parsed.kinds.len());
        for name in parsed.kinds.values() {
            assert!(parsed.types.contains_key(name), "{name}");
        }
        for (name, one) in &parsed.types {
            for field in &one.fields {
                assert!(field.number > 0, "{name}: {field:?}");
                let mut shape = field.shape;
                while let Some((_, inner)) = shape.split_modifier() {
                    shape = inner;
                }
                let is_type = shape.0.contains('.');
                assert_eq!(
                    is_type,
                    parsed.resolve(shape.0, one).is_some(),
                    "{name}: {field:?}"
                );
            }
        }
    }
}
