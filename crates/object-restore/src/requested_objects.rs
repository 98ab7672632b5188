//! Interprets the `KIND[/NAME]` arguments of a restore.

use kubernetes_objects::object_selection::{ALL, ResourceArg, parse_resource_args};
use serde_json::Value;

const NAMESPACES: [&str; 3] = ["namespace", "namespaces", "ns"];

pub fn is_namespace(arg: &ResourceArg) -> bool {
    NAMESPACES.contains(&arg.kind.to_lowercase().as_str())
}

pub fn selected_namespace(args: &[String]) -> Option<String> {
    let mut all = parse_resource_args(args).ok()?.into_iter();
    all.find(is_namespace)?.name
}

/// Returns whether the selection names kinds or objects rather than a whole namespace.
pub fn is_partial_selection(args: &[String]) -> bool {
    let all = parse_resource_args(args).unwrap_or_default();
    let is_wide = |arg: &ResourceArg| arg.kind == ALL || is_namespace(arg);
    !all.iter().any(is_wide)
}

pub fn named_volumes(args: &[String]) -> Vec<String> {
    const KINDS: [&str; 3] = ["pv", "persistentvolume", "persistentvolumes"];
    let all = parse_resource_args(args).unwrap_or_default();
    let is_volume = |arg: &ResourceArg| KINDS.contains(&arg.kind.to_lowercase().as_str());
    let volumes = all.into_iter().filter(is_volume);
    volumes.filter_map(|arg| arg.name).collect()
}

pub fn missing_names(args: &[String], past: &[Value]) -> Vec<String> {
    let all = parse_resource_args(args).unwrap_or_default();
    let missing = all.into_iter().filter_map(|arg| {
        let name = arg.name?;
        let exists = past
            .iter()
            .any(|object| object.pointer("/metadata/name") == Some(&Value::from(name.as_str())));
        (!exists).then(|| format!("{}/{name}", arg.kind))
    });
    missing.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn namespace_is_recognized_in_any_case() {
        for namespace in ["ns/shop", "namespace/shop", "Namespace/shop"] {
            assert!(
                !is_partial_selection(&[namespace].map(String::from)),
                "{namespace}"
            );
        }
        assert!(is_partial_selection(&["Secret/db"].map(String::from)));
    }

    #[test]
    fn nonexistent_name_is_reported() {
        let past = [json!({"metadata": {"name": "web"}})];
        assert_eq!(
            missing_names(&["cm", "web", "typo"].map(String::from), &past),
            ["cm/typo"]
        );
        assert!(missing_names(&["all"].map(String::from), &[]).is_empty());
    }
}
