//! Ranks the objects that a restore changes by how much the user would miss them.

use crate::{ObjectIdentity, diff_fields, stored};
use etcd_file::keyspace::KeyDifferenceKind;

/// Resources that users write, worst loss first. Controllers recreate all others.
const USER_MANAGED_RESOURCES: [&str; 14] = [
    "namespaces",
    "persistentvolumeclaims",
    "persistentvolumes",
    "customresourcedefinitions",
    "statefulsets",
    ANY_CUSTOM_RESOURCE,
    "deployments",
    "daemonsets",
    "secrets",
    "configmaps",
    // The storage name of Services.
    "specs",
    "ingress",
    "cronjobs",
    "networkpolicies",
];
/// Stands for all custom resources.
const ANY_CUSTOM_RESOURCE: &str = "";
/// ConfigMaps that are created in every namespace.
const AUTO_CREATED_CONFIG_MAPS: [&str; 2] = ["kube-root-ca.crt", "openshift-service-ca.crt"];

/// Ranks the loss of an object; lower is worse. Returns `None` if a controller recreates it.
#[must_use]
pub fn loss_rank(object: &ObjectIdentity) -> Option<usize> {
    if AUTO_CREATED_CONFIG_MAPS.contains(&object.name.as_str()) {
        return None;
    }
    let resource = object.resource.as_str();
    let (group, resource) = resource.rsplit_once('/').unwrap_or(("", resource));
    let is_custom = group.contains('.') && !group.ends_with(".k8s.io");
    let resource = if is_custom {
        ANY_CUSTOM_RESOURCE
    } else {
        resource
    };
    let mut resources = USER_MANAGED_RESOURCES.iter();
    let rank = resources.position(|known| *known == resource)?;
    // System components change only during upgrades, so they rank last.
    let namespace = object.namespace.as_deref().unwrap_or_default();
    let is_system = namespace.starts_with("kube-") || namespace.starts_with("openshift-");
    Some(if is_system {
        rank + USER_MANAGED_RESOURCES.len()
    } else {
        rank
    })
}

/// Returns whether two values differ outside `status`. An unreadable value counts as changed.
pub fn is_user_change(from: Option<&[u8]>, to: Option<&[u8]>) -> bool {
    let read = |value: Option<&[u8]>| stored::read(value?, 0).ok();
    let (Some(from), Some(to)) = (read(from), read(to)) else {
        return true;
    };
    let changes = diff_fields(&from.object, &to.object);
    let is_status = |field: &str| field == "status" || field.starts_with("status.");
    changes.iter().any(|change| !is_status(&change.field))
}

/// Describes what a restore does to an object. The text follows the object's name.
#[must_use]
pub fn describe_loss(change: KeyDifferenceKind) -> &'static str {
    match change {
        KeyDifferenceKind::Vanishes => "created after the recovery point; will be removed",
        KeyDifferenceKind::Returns => "deleted after the recovery point; will be recreated",
        KeyDifferenceKind::Differs => "modified after the recovery point; will be reverted",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rank(resource: &str, namespace: &str, name: &str) -> Option<usize> {
        loss_rank(&ObjectIdentity {
            kind: None,
            resource: resource.into(),
            namespace: Some(namespace.into()).filter(|name: &String| !name.is_empty()),
            name: name.into(),
        })
    }

    #[test]
    fn ranks_only_user_managed_objects() {
        let order = [
            rank("namespaces", "", "shop"),
            rank("persistentvolumeclaims", "shop", "data-db-0"),
            rank("statefulsets", "shop", "db"),
            rank("acid.zalan.do/postgresqls", "shop", "db"),
            rank("deployments", "shop", "web"),
            rank("services/specs", "shop", "web"),
            rank("persistentvolumeclaims", "kube-system", "logs"),
            rank("configmaps", "kube-system", "coredns"),
        ];
        assert!(order.iter().all(Option::is_some), "{order:?}");
        assert!(order.is_sorted(), "{order:?}");
        for (resource, name) in [
            ("pods", "web-1"),
            ("replicasets", "web-1"),
            ("masterleases", "10.0.0.1"),
            ("services/endpoints", "web"),
            ("configmaps", "kube-root-ca.crt"),
        ] {
            assert_eq!(rank(resource, "shop", name), None, "{resource}");
        }
    }

    #[test]
    fn status_update_is_not_a_user_change() {
        let deployment = |replicas: u32, ready: u32| {
            let text = format!(
                r#"{{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {{"name": "web"}}, "spec": {{"replicas": {replicas}}}, "status": {{"readyReplicas": {ready}}}}}"#
            );
            text.into_bytes()
        };
        let is_changed = |from: &[u8], to: &[u8]| is_user_change(Some(from), Some(to));
        assert!(!is_changed(&deployment(3, 1), &deployment(3, 3)));
        assert!(is_changed(&deployment(1, 1), &deployment(3, 1)));
        assert!(is_changed(b"k8s:enc:aescbc:v1:key:1", &deployment(3, 1)));
    }
}
