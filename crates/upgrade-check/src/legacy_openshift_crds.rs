//! Finds CRDs that etcd-lifeboat created in OpenShift's API groups.
//!
//! OpenShift's updater replaces the whole spec of a CRD that it ships
//! (openshift/cluster-version-operator: `lib/resourcemerge/apiext.go`), and the API server rejects
//! a spec that lacks a stored version, so a release that ships only `v1` cannot be applied.

use crate::finding::{LEGACY_CRDS, UpgradeFinding};
use crate::observed_object::ObservedObject;

/// etcd-lifeboat also creates these on clusters that are not OpenShift.
pub(crate) const NAMES: [&str; 2] = [
    "backups.config.openshift.io",
    "etcdbackups.operator.openshift.io",
];

/// Reports a CRD that we created and OpenShift has not adopted.
pub(crate) fn finding(crd: &ObservedObject<'_>) -> Option<UpgradeFinding> {
    let name = NAMES.iter().find(|name| **name == crd.name)?;
    let label = crd.text("/metadata/labels/app.kubernetes.io~1managed-by")?;
    let is_ours = ["etcd-lifeboat", "etcd-lifeboat-move-resources"].contains(&label);
    let is_adopted = crd.list("/metadata/managedFields").iter().any(|entry| {
        entry["manager"] == "cluster-version-operator"
            && entry.pointer("/fieldsV1/f:spec").is_some()
    });
    (is_ours && !is_adopted).then(|| UpgradeFinding {
        problem: format!(
            "etcd-lifeboat created the CRD {name} with version v1alpha1. If the new \
             OpenShift release ships this CRD without v1alpha1, the API server will reject \
             the CRD update and the upgrade will stall."
        ),
        advice: "Migrate the resources to the lifeboat.etcd.io API group. The migration also \
         deletes the old CRD and does not interrupt backups."
            .into(),
        commands: vec!["kubectl lifeboat move-resources".into()],
        ..UpgradeFinding::warning(LEGACY_CRDS, *name)
    })
}
