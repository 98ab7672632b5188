//! Tests the CRDs and their compatibility with other versions.

use super::*;
use serde_json::{Value, json};

#[test]
fn reads_status_from_other_versions() {
    let newer =
        json!({"member": "Observer", "more": {"x": 1}, "lastVerified": {"name": "n", "more": 1}});
    let status: NodeBackupStatus = serde_json::from_value(newer).unwrap();
    assert_eq!(status.member, NodeMember::Unknown);
    assert_eq!(status.last_verified.unwrap().name, "n");
    let older: NodeBackupStatus = serde_json::from_value(json!({})).unwrap();
    assert_eq!(older, NodeBackupStatus::default());
}

#[test]
fn crds_match_upstream() {
    let [backup, request, ..] =
        crds(ApiGroup::OpenShift).map(|definition| serde_json::to_value(definition).unwrap());
    let pointer = |value: &Value, path: &str| value.pointer(path).cloned().unwrap_or_default();
    assert_eq!(backup["metadata"]["name"], "backups.config.openshift.io");
    assert_eq!(backup["spec"]["scope"], "Cluster");
    let schema = "/spec/versions/0/schema/openAPIV3Schema/properties";
    let retention = format!("{schema}/spec/properties/etcd/properties/retentionPolicy/properties");
    assert_eq!(
        pointer(&backup, &format!("{retention}/retentionType/enum")),
        json!(["", "RetentionNumber", "RetentionSize"])
    );
    for field in [
        "retentionNumber/properties/maxNumberOfBackups",
        "retentionSize/properties/maxSizeOfBackupsGb",
    ] {
        let minimum = pointer(&backup, &format!("{retention}/{field}/minimum"));
        assert_eq!(minimum.as_f64(), Some(1.0), "{field}: {backup:#}");
    }
    assert_eq!(
        request["metadata"]["name"],
        "etcdbackups.operator.openshift.io"
    );
    let rule = format!("{schema}/spec/properties/pvcName/x-kubernetes-validations/0");
    assert_eq!(
        pointer(&request, &rule),
        json!({"rule": "self == oldSelf", "message": "pvcName is immutable once set"})
    );
}

#[test]
fn both_groups_have_the_same_resources() {
    let own = crds(ApiGroup::Lifeboat);
    let names = own.each_ref().map(|own| own.metadata.name.as_deref());
    assert_eq!(
        names,
        [
            Some("backups.lifeboat.etcd.io"),
            Some("etcdbackups.lifeboat.etcd.io"),
            Some("nodebackups.lifeboat.etcd.io"),
            Some("offsitetargets.lifeboat.etcd.io"),
        ]
    );
    for (own, openshift) in own.into_iter().zip(crds(ApiGroup::OpenShift)) {
        assert_eq!(own.spec.group, "lifeboat.etcd.io");
        assert_eq!(own.spec.versions, openshift.spec.versions);
        assert_eq!(own.spec.names, openshift.spec.names);
    }
}
