//! Builds the single-pod StatefulSet that copies a node's backups to a volume, and the temporary
//! pod that reads the volume of a lost node.
//!
//! Each node has its own StatefulSet, because scaling down a shared one would remove the
//! highest-numbered pod instead of the removed node's pod.

use super::pod_spec::{
    Labels, backup_container, exclude_node_affinity, host_path_volume,
    host_reader_security_context, in_service_tolerations, labeled, node_affinity, pod_template,
    pvc_volume, quantities, restricted_security_context, retention_flags, runtime_seccomp,
    selector, volume_mount, workload_metadata,
};
use crate::options::OperatorOptions;
use cluster_client::object_names::{
    AGENT_ACCOUNT, BACKUP_VOLUME, HOST_BACKUP_DIR, MAX_LABEL_CHARS, NODE_ANNOTATION, VOLUME_APP,
    VOLUME_CONTAINER, VOLUME_MOUNT, shorten_name, volume_set_name,
};
use k8s_openapi::api::apps::v1::{
    StatefulSet, StatefulSetPersistentVolumeClaimRetentionPolicy, StatefulSetSpec,
};
use k8s_openapi::api::core::v1::{
    Container, PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod, PodSecurityContext, PodSpec,
    VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use policy::retention::rules::RetentionLimit;
use std::collections::BTreeMap;

/// The reader pod's `app` label.
const READER_APP: &str = "etcd-backup-volume-reader";
/// The reader pod's lifetime, in case its creator fails to delete it. This also limits an export.
const READER_DEADLINE_S: i64 = 3 * 3600;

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
            annotations: Some(annotations.clone()),
            ..workload_metadata(volume_set_name(node), namespace, &labels, owner)
        },
        spec: Some(StatefulSetSpec {
            replicas: Some(1),
            service_name: Some(VOLUME_APP.into()),
            selector: selector(&labels),
            persistent_volume_claim_retention_policy: Some(retained),
            volume_claim_templates: Some(vec![claim(volume, &labels, &annotations)]),
            template: pod_template(&labels, pod(options, node, policy)),
            ..StatefulSetSpec::default()
        }),
        ..StatefulSet::default()
    }
}

fn claim(
    volume: &VolumeClaimSettings,
    labels: &Labels,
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
            annotations: Some(annotations.clone()),
            ..labeled(labels)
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
            volume_mounts: Some(vec![
                volume_mount("backups", HOST_BACKUP_DIR, true),
                volume_mount(BACKUP_VOLUME, VOLUME_MOUNT, false),
            ]),
            ..backup_container(VOLUME_CONTAINER, &options.image, args)
        }],
        // The backup server creates this directory. Talos's kubelet cannot see it, so set no type.
        volumes: Some(vec![host_path_volume("backups", HOST_BACKUP_DIR, "")]),
        ..PodSpec::default()
    }
}

/// Builds an idle pod in which commands can be run, on a node other than `lost_node`.
pub(crate) fn volume_reader_pod(image: &str, pvc: &str, lost_node: &str) -> Pod {
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{READER_APP}-")),
            labels: Some(BTreeMap::from([("app".into(), READER_APP.into())])),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            restart_policy: Some("Never".into()),
            active_deadline_seconds: Some(READER_DEADLINE_S),
            tolerations: Some(in_service_tolerations()),
            affinity: Some(exclude_node_affinity(lost_node)),
            // The account is only used for its pull secrets.
            service_account_name: Some(AGENT_ACCOUNT.into()),
            automount_service_account_token: Some(false),
            security_context: Some(PodSecurityContext {
                run_as_user: Some(0),
                seccomp_profile: Some(runtime_seccomp()),
                ..PodSecurityContext::default()
            }),
            containers: vec![Container {
                name: VOLUME_CONTAINER.into(),
                image: Some(image.into()),
                args: Some(vec![
                    "backup-server".into(),
                    "--enabled=false".into(),
                    format!("--backup-path={VOLUME_MOUNT}"),
                ]),
                security_context: Some(restricted_security_context(&[])),
                volume_mounts: Some(vec![volume_mount(BACKUP_VOLUME, VOLUME_MOUNT, true)]),
                ..Container::default()
            }],
            volumes: Some(vec![pvc_volume(BACKUP_VOLUME, pvc)]),
            ..PodSpec::default()
        }),
        ..Pod::default()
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
