//! Builds the single-pod StatefulSet that copies a node's backups to a volume.
//!
//! Each node has its own, because scaling down a shared one would remove the highest-numbered pod
//! instead of the removed node's pod.

use super::pod_spec::{
    backup_resources, host_path_volume, host_reader_security_context, in_service_tolerations,
    node_affinity, pod_template, quantities, restricted_security_context, retention_flags,
    volume_mount,
};
use crate::options::OperatorOptions;
use cluster_client::object_names::volume_set_name;
use cluster_client::object_names::{
    AGENT_ACCOUNT, BACKUP_VOLUME, HOST_BACKUP_DIR, MAX_LABEL_CHARS, NODE_ANNOTATION, VOLUME_APP,
    VOLUME_CONTAINER, VOLUME_MOUNT, shorten_name,
};
use k8s_openapi::api::apps::v1::{
    StatefulSet, StatefulSetPersistentVolumeClaimRetentionPolicy, StatefulSetSpec,
};
use k8s_openapi::api::core::v1::{
    Container, PersistentVolumeClaim, PersistentVolumeClaimSpec, PodSpec,
    VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta, OwnerReference};
use policy::retention::rules::RetentionLimit;
use std::collections::BTreeMap;

/// The storage settings for all backup volumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VolumeClaimSettings {
    pub(crate) class: String,
    pub(crate) size: String,
    /// Whether to use `ReadWriteOncePod`, which only CSI drivers support.
    pub(crate) read_write_once_pod: bool,
}

/// Returns the name of the PersistentVolumeClaim that a node's StatefulSet creates.
pub(crate) fn volume_claim_name(node: &str) -> String {
    format!("{BACKUP_VOLUME}-{}-0", volume_set_name(node))
}

pub(crate) fn volume_stateful_set(
    options: &OperatorOptions,
    namespace: &str,
    node: &str,
    volume: &VolumeClaimSettings,
    policy: RetentionLimit,
    owner: Option<&OwnerReference>,
) -> StatefulSet {
    let labels = BTreeMap::from([
        ("app".to_string(), VOLUME_APP.to_string()),
        ("node".into(), shorten_name(node, MAX_LABEL_CHARS)),
    ]);
    let annotations = BTreeMap::from([(NODE_ANNOTATION.to_string(), node.to_string())]);
    let retained = StatefulSetPersistentVolumeClaimRetentionPolicy {
        when_deleted: Some("Retain".into()),
        when_scaled: Some("Retain".into()),
    };
    StatefulSet {
        metadata: ObjectMeta {
            name: Some(volume_set_name(node)),
            namespace: Some(namespace.into()),
            labels: Some(labels.clone()),
            annotations: Some(annotations.clone()),
            owner_references: Some(owner.into_iter().cloned().collect()),
            ..ObjectMeta::default()
        },
        spec: Some(StatefulSetSpec {
            replicas: Some(1),
            service_name: Some(VOLUME_APP.into()),
            selector: LabelSelector {
                match_labels: Some(labels.clone()),
                ..LabelSelector::default()
            },
            persistent_volume_claim_retention_policy: Some(retained),
            volume_claim_templates: Some(vec![claim(volume, &labels, &annotations)]),
            template: pod_template(labels, pod(options, node, policy)),
            ..StatefulSetSpec::default()
        }),
        ..StatefulSet::default()
    }
}

fn claim(
    volume: &VolumeClaimSettings,
    labels: &BTreeMap<String, String>,
    annotations: &BTreeMap<String, String>,
) -> PersistentVolumeClaim {
    let mode = if volume.read_write_once_pod {
        "ReadWriteOncePod"
    } else {
        "ReadWriteOnce"
    };
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(BACKUP_VOLUME.into()),
            labels: Some(labels.clone()),
            annotations: Some(annotations.clone()),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(vec![mode.into()]),
            storage_class_name: Some(volume.class.clone()),
            resources: Some(VolumeResourceRequirements {
                requests: Some(quantities(&[("storage", &volume.size)])),
                ..VolumeResourceRequirements::default()
            }),
            ..PersistentVolumeClaimSpec::default()
        }),
        ..PersistentVolumeClaim::default()
    }
}

fn pod(options: &OperatorOptions, node: &str, policy: RetentionLimit) -> PodSpec {
    let mut args = vec![
        "volume-server".to_string(),
        format!("--node-name={node}"),
        format!("--volume-path={VOLUME_MOUNT}"),
    ];
    args.extend(retention_flags(policy));
    args.extend(options.volume_flags.iter().cloned());
    PodSpec {
        host_network: Some(true),
        tolerations: Some(in_service_tolerations()),
        priority_class_name: Some("system-cluster-critical".into()),
        service_account_name: Some(AGENT_ACCOUNT.into()),
        // The pod reports its status in the node's `NodeBackup`.
        automount_service_account_token: Some(true),
        security_context: Some(host_reader_security_context()),
        affinity: Some(node_affinity(node)),
        containers: vec![Container {
            name: VOLUME_CONTAINER.into(),
            image: Some(options.image.clone()),
            args: Some(args),
            termination_message_policy: Some("FallbackToLogsOnError".into()),
            resources: Some(backup_resources()),
            security_context: Some(restricted_security_context(&[])),
            volume_mounts: Some(vec![
                volume_mount("backups", HOST_BACKUP_DIR, true),
                volume_mount(BACKUP_VOLUME, VOLUME_MOUNT, false),
            ]),
            ..Container::default()
        }],
        // The backup server creates this directory. Talos's kubelet cannot see it, so set no type.
        volumes: Some(vec![host_path_volume("backups", HOST_BACKUP_DIR, "")]),
        ..PodSpec::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_names_map_to_distinct_object_names() {
        assert_eq!(volume_set_name("node-1"), "etcd-backup-volume-node-1");
        assert_eq!(
            volume_claim_name("node-1"),
            "volume-etcd-backup-volume-node-1-0"
        );
        let long = format!("{}.example.com", "a".repeat(60));
        let other = format!("{}.example.org", "a".repeat(60));
        assert_ne!(volume_set_name(&long), volume_set_name(&other));
        assert!(volume_set_name(&long).len() <= 50);
        assert!(!volume_set_name("a.b").contains('.'));
        assert_ne!(volume_set_name("a.b"), volume_set_name("a-b"));
    }
}
