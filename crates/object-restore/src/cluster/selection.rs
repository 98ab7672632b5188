//! Converts the user's selection of objects into queries for the backup servers.

use super::error::ObjectRestoreError;
use crate::requested_objects::is_namespace;
use kubernetes_objects::object_selection::{ALL, VOLUMES, parse_resource_args};
use queries::ObjectSelector;

/// Expands a selection: a namespace includes its contents, and claims need their volumes.
pub(super) fn with_dependencies(
    args: &ObjectSelector,
) -> Result<ObjectSelector, ObjectRestoreError> {
    let all = parse_resource_args(&args.resources)?;
    let namespaces = all.iter().filter(|arg| is_namespace(arg));
    let namespaces: Vec<_> = namespaces.filter_map(|arg| arg.name.clone()).collect();
    if !namespaces.is_empty() && all.len() > 1 {
        return Err(ObjectRestoreError::MixedSelection);
    }
    if let Some(name) = namespaces.into_iter().next() {
        return Ok(ObjectSelector {
            resources: vec![format!("namespace/{name}"), ALL.into(), VOLUMES.into()],
            namespace: Some(name),
            ..args.clone()
        });
    }
    let (names, mut kinds): (Vec<_>, Vec<_>) = all.into_iter().partition(|arg| arg.name.is_some());
    let names = names.into_iter().filter_map(|arg| {
        let name = arg.name?;
        Some(format!("{}/{name}", arg.kind))
    });
    let mut resources: Vec<_> = names.collect();
    if resources.is_empty() {
        kinds.retain(|arg| arg.kind != VOLUMES);
        let kinds = kinds.into_iter().map(|arg| arg.kind);
        let kinds: Vec<_> = kinds.chain([VOLUMES.into()]).collect();
        resources.push(kinds.join(","));
    } else {
        resources.push(VOLUMES.into());
    }
    Ok(ObjectSelector {
        resources,
        ..args.clone()
    })
}

/// Splits a selection of several named objects into one query per object.
pub(super) fn split_by_name(args: &ObjectSelector) -> Vec<ObjectSelector> {
    let all = parse_resource_args(&args.resources).unwrap_or_default();
    if all.len() < 2 || all.iter().any(|arg| arg.name.is_none()) {
        return vec![args.clone()];
    }
    let selectors = all.into_iter().map(|arg| ObjectSelector {
        resources: vec![format!("{}/{}", arg.kind, arg.name.unwrap_or_default())],
        ..args.clone()
    });
    selectors.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn which(resources: &[&str]) -> ObjectSelector {
        ObjectSelector {
            resources: resources.iter().map(|arg| (*arg).to_string()).collect(),
            namespace: Some("shop".into()),
            selector: None,
        }
    }

    #[test]
    fn names_are_equivalent_with_and_without_slash() {
        for (resources, wider) in [
            (&["all"][..], &["all,persistentvolumes"][..]),
            (&["pvc"], &["pvc,persistentvolumes"]),
            (&["pvc", "data"], &["pvc/data", "persistentvolumes"]),
            (&["pvc/data"], &["pvc/data", "persistentvolumes"]),
            (
                &["cm,secret", "web"],
                &["cm/web", "secret/web", "persistentvolumes"],
            ),
        ] {
            assert_eq!(
                with_dependencies(&which(resources)).unwrap().resources,
                wider,
                "{resources:?}"
            );
        }
        for resources in [&["namespace", "new"][..], &["ns/new"]] {
            let wider = with_dependencies(&which(resources)).unwrap();
            assert_eq!(
                wider.resources,
                ["namespace/new", "all", "persistentvolumes"]
            );
            assert_eq!(wider.namespace.as_deref(), Some("new"));
        }
        let mut everywhere = which(&["ns/new"]);
        everywhere.namespace = None;
        assert!(with_dependencies(&everywhere).unwrap().namespace.is_some());
        for wrong in [&["cm/"][..], &["ns/a", "ns/b"], &["ns/a", "cm/b"]] {
            assert!(with_dependencies(&which(wrong)).is_err(), "{wrong:?}");
        }
    }
}
