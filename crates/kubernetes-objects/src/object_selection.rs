//! Selects objects with `kubectl get` syntax: `deployments,services`, `configmap web`,
//! `configmap/web secret/db`, or `all` for everything.

use crate::object_key::{ObjectIdentity, parse_object_path};
use crate::resource_types::{ResourceType, built_in_resources};

pub use crate::object_key::{
    DEFAULT_KEY_ROOTS, EtcdPrefixCollector, infer_root, root_from_etcd_prefix,
    starts_with_default_root,
};

pub const ALL: &str = "all";
/// Cluster-scoped, but needed to restore a namespace's claims.
pub const VOLUMES: &str = "persistentvolumes";

/// A kind and an optional name, as the user typed them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceArg {
    pub kind: String,
    pub name: Option<String>,
}

/// Why arguments do not name resource types or objects.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidResourceArgs(String);

/// Splits arguments into kinds and names.
pub fn parse_resource_args(arguments: &[String]) -> Result<Vec<ResourceArg>, InvalidResourceArgs> {
    let with_name = |kind: &str, name: Option<&str>| ResourceArg {
        kind: kind.into(),
        name: name.map(str::to_string),
    };
    let Some((first, rest)) = arguments.split_first() else {
        return Err(InvalidResourceArgs(
            "specify a resource type or KIND/NAME, such as deployments or configmap/web".into(),
        ));
    };
    if arguments.iter().any(|argument| argument.contains('/')) {
        let split = |argument: &String| match argument.split_once('/') {
            Some((kind, name)) if !kind.is_empty() && !name.is_empty() => {
                Ok(with_name(kind, Some(name)))
            }
            None if argument == ALL || argument == VOLUMES => Ok(with_name(argument, None)),
            _ => Err(InvalidResourceArgs(format!(
                "invalid argument {argument:?}: expected KIND/NAME, such as configmap/web"
            ))),
        };
        return arguments.iter().map(split).collect();
    }
    let kinds = || first.split(',').filter(|kind| !kind.is_empty());
    let args: Vec<_> = match rest {
        [] => kinds().map(|kind| with_name(kind, None)).collect(),
        names => kinds()
            .flat_map(|kind| names.iter().map(move |name| with_name(kind, Some(name))))
            .collect(),
    };
    if args.is_empty() {
        return Err(InvalidResourceArgs(format!(
            "{first:?} is not a valid resource type"
        )));
    }
    Ok(args)
}

/// Selects objects of one resource, or of all resources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceSelector {
    /// `None` matches every resource.
    pub resource: Option<ResourceType>,
    pub name: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectSelection {
    /// The API server's key prefixes, in order.
    pub roots: Vec<String>,
    pub parts: Vec<ResourceSelector>,
    /// `None` for all namespaces.
    pub namespace: Option<String>,
}

impl ObjectSelection {
    /// Returns the object for a key, if the key is selected.
    #[must_use]
    pub fn selects(&self, key: &[u8]) -> Option<ObjectIdentity> {
        let roots = self.roots.iter();
        let path = roots.filter_map(|root| key.strip_prefix(root.as_bytes()));
        let object = parse_object_path(path.min_by_key(|path| path.len())?, "")?;
        let is_selected = |part: &ResourceSelector| {
            let in_scope = match (&part.resource, &self.namespace) {
                (Some(resource), _) if !resource.is_namespaced => object.namespace.is_none(),
                (_, Some(namespace)) => object.namespace.as_ref() == Some(namespace),
                (Some(_), None) => object.namespace.is_some(),
                (None, None) => true,
            };
            let resource = part.resource.as_ref();
            in_scope
                && resource.is_none_or(|resource| resource.stored_as == object.resource)
                && part.name.as_ref().is_none_or(|name| *name == object.name)
        };
        self.parts.iter().any(is_selected).then_some(object)
    }

    /// Returns the sorted key prefixes of the selection. None is a prefix of another.
    pub fn prefixes(&self) -> Vec<Vec<u8>> {
        let of_part = |part: &ResourceSelector| {
            let of_root = |root: &String| match &part.resource {
                None => root.clone(),
                Some(resource) => {
                    let namespace = self.namespace.as_ref().filter(|_| resource.is_namespaced);
                    let path = key_path(resource);
                    match (namespace, &part.name) {
                        (Some(namespace), name) => {
                            let name = name.as_deref().unwrap_or_default();
                            format!("{root}{path}/{namespace}/{name}")
                        }
                        (None, Some(name)) if !resource.is_namespaced => {
                            format!("{root}{path}/{name}")
                        }
                        (None, _) => format!("{root}{path}/"),
                    }
                }
            };
            self.roots.iter().map(of_root).collect::<Vec<_>>()
        };
        let mut prefixes: Vec<_> = self.parts.iter().flat_map(of_part).collect();
        prefixes.sort();
        prefixes.dedup_by(|next, before| next.starts_with(before.as_str()));
        prefixes.into_iter().map(String::into_bytes).collect()
    }

    /// Returns the selected object's key under each root, or `None` if several objects can match.
    pub fn single_object_keys(&self) -> Option<Vec<Vec<u8>>> {
        match self.parts.as_slice() {
            [
                ResourceSelector {
                    resource: Some(resource),
                    name: Some(_),
                },
            ] if !resource.is_namespaced || self.namespace.is_some() => {
                let mut keys = self.prefixes();
                // Put the most common root first.
                keys.reverse();
                Some(keys)
            }
            _ => None,
        }
    }
}

/// Returns the key prefixes of a list of kinds, such as `secrets,widgets.example.com`.
pub fn key_prefixes_for_kinds(kinds: &str) -> Result<Vec<String>, InvalidResourceArgs> {
    let of_kind = |name: &str| {
        let built_in = built_in_resources().find(|resource| resource.is_named(name));
        // `PLURAL.GROUP` is enough to locate a custom resource.
        let is_word = |text: &str| {
            !text.is_empty()
                && (text.bytes()).all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
        };
        let custom = name
            .split_once('.')
            .filter(|(plural, group)| is_word(plural) && is_word(group));
        match (built_in, custom) {
            (Some(resource), _) => Ok(key_path(&resource)),
            (None, Some((plural, group))) => Ok(format!("{group}/{plural}")),
            (None, None) => {
                let name: String = name.chars().take(64).collect();
                Err(InvalidResourceArgs(format!(
                    "{name:?} is not a valid resource type; use a name such as secrets or \
                     widgets.example.com"
                )))
            }
        }
    };
    let kinds = kinds.split([',', ' ']).filter(|kind| !kind.is_empty());
    let mut prefixes = Vec::new();
    for kind in kinds {
        let path = of_kind(kind)?;
        prefixes.extend(DEFAULT_KEY_ROOTS.map(|root| format!("{root}{path}/")));
    }
    Ok(prefixes)
}

fn key_path(resource: &ResourceType) -> String {
    match resource.stored_as.as_str() {
        stored_as @ ("specs" | "endpoints") => format!("services/{stored_as}"),
        stored_as => stored_as.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_kinds_to_key_prefixes() {
        let prefixes = key_prefixes_for_kinds("Secret, widgets.example.com").unwrap();
        assert_eq!(prefixes.len(), 6);
        for one in [
            "/registry/secrets/",
            "/kubernetes.io/secrets/",
            "/registry/example.com/widgets/",
        ] {
            assert!(prefixes.iter().any(|prefix| prefix == one), "{one}");
        }
        assert_eq!(key_prefixes_for_kinds(""), Ok(Vec::new()));
        for wrong in ["widgets", "/", "a/b.c", "."] {
            assert!(key_prefixes_for_kinds(wrong).is_err(), "{wrong}");
        }
    }

    fn selection(arguments: &[&str], namespace: Option<&str>) -> ObjectSelection {
        let arguments: Vec<_> = arguments.iter().map(|one| (*one).to_string()).collect();
        let part = |named: ResourceArg| ResourceSelector {
            resource: built_in_resources().find(|one| one.is_named(&named.kind)),
            name: named.name,
        };
        ObjectSelection {
            roots: DEFAULT_KEY_ROOTS.map(str::to_string).to_vec(),
            parts: parse_resource_args(&arguments)
                .unwrap()
                .into_iter()
                .map(part)
                .collect(),
            namespace: namespace.map(str::to_string),
        }
    }

    #[test]
    fn selects_objects_by_kubectl_arguments() {
        for (arguments, namespace, selected) in [
            (
                &["deploy,svc"][..],
                Some("shop"),
                &["deployments/shop/web", "services/specs/shop/web"][..],
            ),
            (
                &["cm", "web", "db"],
                Some("shop"),
                &["configmaps/shop/web", "configmaps/shop/db"],
            ),
            (
                &["cm/web", "secret/db"],
                Some("shop"),
                &["configmaps/shop/web", "secrets/shop/db"],
            ),
            (
                &["cm/web"],
                None,
                &["configmaps/shop/web", "configmaps/other/web"],
            ),
            (&["ns/shop"], Some("x"), &["namespaces/shop"]),
            (
                &["all"],
                Some("shop"),
                &["configmaps/shop/web", "example.com/widgets/shop/a"],
            ),
            (&["all"], None, &["configmaps/shop/web", "namespaces/shop"]),
        ] {
            let selection = selection(arguments, namespace);
            let prefixes = selection.prefixes();
            for key in selected {
                let key = format!("/registry/{key}").into_bytes();
                assert!(selection.selects(&key).is_some(), "{arguments:?} {key:?}");
                let begin = |prefix: &Vec<u8>| key.starts_with(prefix);
                assert_eq!(prefixes.iter().filter(|one| begin(one)).count(), 1);
            }
            assert!(prefixes.is_sorted());
            for other in ["configmaps/shop/web-2", "pods/other/web"] {
                let is_all =
                    arguments == ["all"] && (namespace.is_none() || other.contains("/shop/"));
                let key = format!("/registry/{other}");
                assert_eq!(
                    selection.selects(key.as_bytes()).is_some(),
                    is_all,
                    "{arguments:?} {other}"
                );
            }
        }
        let key = selection(&["svc/web"], Some("shop"))
            .single_object_keys()
            .unwrap();
        assert_eq!(key[0], b"/registry/services/specs/shop/web");
        assert_eq!(selection(&["svc/web"], None).single_object_keys(), None);
        for wrong in [&[][..], &["/web"], &["cm/"], &["cm/web", "db"], &[","]] {
            let wrong: Vec<_> = wrong.iter().map(|one| (*one).to_string()).collect();
            assert!(parse_resource_args(&wrong).is_err(), "{wrong:?}");
        }
    }
}
