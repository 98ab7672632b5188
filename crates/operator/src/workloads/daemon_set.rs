//! Builds the backup server DaemonSet.
//!
//! Its pods have no probes, because nothing in Kubernetes depends on their readiness.

use super::pod_spec::{
    BackupTarget, OptionalSecret, backup_pod, layout_affinity, pod_template, retention_flags,
    selector, workload_metadata,
};
use super::secure_metrics::{self, SERVER_PORT, add_to};
use crate::options::OperatorOptions;
use cluster_api::annotations::tiered_retention::tiered_retention_flags;
use cluster_api::offsite_target::CREDENTIALS_SECRET;
use cluster_api::validation::ValidatedBackupSpec;
use cluster_client::cluster_info::ClusterInfo;
use cluster_client::host_mounts::{NODE_LAYOUT_LABEL, PodHostAccess};
use cluster_client::object_names::{
    SERVER_APP, SERVER_CONTAINER, SERVER_CONTAINER_ON_OPENSHIFT, SERVER_DAEMON_SET,
    default_namespace,
};
use k8s_openapi::api::apps::v1::{
    DaemonSet, DaemonSetSpec, DaemonSetUpdateStrategy, RollingUpdateDaemonSet,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use platform::{NodeFileLayout, Platform};
use policy::retention::tiers::TieredRetentionSettings;
use std::collections::BTreeMap;

pub(crate) const OFFSITE_CREDENTIALS: OptionalSecret = OptionalSecret {
    secret: CREDENTIALS_SECRET,
    volume: "offsite-credentials",
    mount: "/offsite-credentials",
};

/// The server reads the `OffsiteTarget` itself, so the operator's token cannot redirect uploads.
pub(crate) fn offsite_flags() -> [String; 2] {
    [
        "--follow-offsite-target".into(),
        format!("--offsite-credentials={}", OFFSITE_CREDENTIALS.mount),
    ]
}

/// Returns the DaemonSet name for nodes with this layout label, or for unlabeled nodes.
pub(crate) fn daemon_set_name(layout: Option<NodeFileLayout>) -> String {
    match layout {
        None => SERVER_DAEMON_SET.into(),
        Some(layout) => format!("{SERVER_DAEMON_SET}-{layout}"),
    }
}

/// Builds the DaemonSet for the nodes that `access` describes.
pub(crate) fn daemon_set(
    cluster: &ClusterInfo,
    access: PodHostAccess,
    options: &OperatorOptions,
    valid: &ValidatedBackupSpec,
    tiers: TieredRetentionSettings,
    owner: Option<&OwnerReference>,
) -> DaemonSet {
    let by_label = access.is_labelled.then_some(access.layout);
    let mut args = vec![
        "backup-server".to_string(),
        format!("--schedule={}", valid.schedule),
        format!("--timezone={}", valid.time_zone),
    ];
    args.extend(retention_flags(valid.policy));
    args.extend(tiered_retention_flags(tiers));
    if options.secure_metrics {
        args.extend(secure_metrics::flags(SERVER_PORT));
    }
    args.extend(offsite_flags());
    args.extend(
        options
            .active_drill_image()
            .map(|_| super::drill_job::SERVER_FLAG.into()),
    );
    args.extend(options.server_flags.iter().cloned());
    // In OpenShift's etcd namespace, keep the container name that released commands expect.
    let container = match cluster.platform {
        Platform::OpenShift if cluster.namespace == default_namespace(false) => {
            SERVER_CONTAINER_ON_OPENSHIFT
        }
        _ => SERVER_CONTAINER,
    };
    let mut pod = backup_pod(access, options, container, args, BackupTarget::Node);
    // The backup server writes its NodeBackup with this token.
    pod.automount_service_account_token = Some(true);
    pod.affinity = Some(layout_affinity(by_label));
    OFFSITE_CREDENTIALS.add_to(&mut pod);
    if options.secure_metrics {
        add_to(&mut pod);
    }
    // Selectors are immutable, so the DaemonSet for unlabeled nodes cannot gain a layout label.
    let mut labels = BTreeMap::from([("app".to_string(), SERVER_APP.to_string())]);
    if let Some(layout) = by_label {
        labels.insert(NODE_LAYOUT_LABEL.into(), layout.name().into());
    }
    DaemonSet {
        metadata: workload_metadata(
            daemon_set_name(by_label),
            &cluster.namespace,
            &labels,
            owner,
        ),
        spec: Some(DaemonSetSpec {
            selector: selector(&labels),
            update_strategy: Some(DaemonSetUpdateStrategy {
                type_: Some("RollingUpdate".into()),
                rolling_update: Some(RollingUpdateDaemonSet {
                    // Nodes that are down count as unavailable, but are under 50% while there is a
                    // quorum.
                    max_unavailable: Some(IntOrString::String("50%".into())),
                    ..RollingUpdateDaemonSet::default()
                }),
            }),
            template: pod_template(&labels, pod),
            ..DaemonSetSpec::default()
        }),
        ..DaemonSet::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster_client::object_names::HOST_BACKUP_DIR;
    use policy::retention::rules::RetentionLimit;
    use serde_json::{Value, json};

    fn valid(policy: RetentionLimit) -> ValidatedBackupSpec {
        ValidatedBackupSpec {
            schedule: "0 */6 * * *".into(),
            time_zone: "Europe/Berlin".into(),
            policy,
            pvc_name: None,
        }
    }

    fn options() -> OperatorOptions {
        OperatorOptions {
            image: "image:1".into(),
            drill_image: None,
            automated_backup: true,
            identity: "a".into(),
            controllers: crate::options::EnabledControllers::all(),
            layout: None,
            node_directories: vec!["/etc/audit".into()],
            storage: cluster_api::annotations::placement::StorageMode::Auto,
            secure_metrics: false,
            volume_flags: Vec::new(),
            server_flags: Vec::new(),
            backup_flags: Vec::new(),
        }
    }

    fn build_daemon_set(layout: NodeFileLayout, policy: RetentionLimit) -> Value {
        let info = ClusterInfo {
            platform: Platform::Kubeadm,
            layout,
            has_etcd_user: false,
            namespace: "ns".into(),
            external: false,
            etcd_backup_problem: None,
            group: cluster_api::api_group::ApiGroup::default(),
        };
        let set = daemon_set(
            &info,
            PodHostAccess::new(layout, false, false),
            &options(),
            &valid(policy),
            TieredRetentionSettings::DEFAULT,
            None,
        );
        serde_json::to_value(set).unwrap()
    }

    #[test]
    fn server_args_follow_backup_spec() {
        let args = |policy| {
            build_daemon_set(NodeFileLayout::StaticPod, policy)["spec"]["template"]["spec"]["containers"][0]["args"]
                .clone()
        };
        assert_eq!(
            args(RetentionLimit::Number(7)),
            json!([
                "backup-server",
                "--schedule=0 */6 * * *",
                "--timezone=Europe/Berlin",
                "--type=RetentionNumber",
                "--max-number-of-backups=7",
                "--follow-offsite-target",
                "--offsite-credentials=/offsite-credentials",
            ])
        );
        assert_eq!(
            args(RetentionLimit::SizeBytes(4 << 30))[4],
            "--max-size-of-backups-gb=4"
        );
    }

    #[test]
    fn pods_have_minimal_mounts_and_capabilities() {
        for (layout, paths) in [
            (
                NodeFileLayout::OpenShift,
                &["/etc/kubernetes", "/var/lib/etcd"][..],
            ),
            (
                NodeFileLayout::StaticPod,
                &["/etc/kubernetes", "/var/lib/etcd", "/var/lib/kubelet"],
            ),
            (
                NodeFileLayout::Rancher,
                &["/etc/rancher", "/var/lib/rancher"],
            ),
            (
                NodeFileLayout::MicroShift,
                &["/etc/microshift", "/var/lib/microshift"],
            ),
            (
                NodeFileLayout::Kubespray,
                &[
                    "/etc/kubernetes",
                    "/var/lib/etcd",
                    "/var/lib/kubelet",
                    "/etc/etcd.env",
                    "/etc/ssl/etcd",
                ],
            ),
            (
                NodeFileLayout::Kops,
                &["/etc/kubernetes", "/var/lib/kubelet", "/srv/kubernetes"],
            ),
            (
                NodeFileLayout::KopsContainerOs,
                &["/etc/kubernetes", "/var/lib/kubelet", "/etc/srv/kubernetes"],
            ),
            (NodeFileLayout::K0s, &["/var/lib/k0s"]),
            (
                NodeFileLayout::Talos,
                &["/system/secrets/etcd", "/var/lib/etcd"],
            ),
        ] {
            let set = build_daemon_set(layout, RetentionLimit::Number(3));
            let pod = &set["spec"]["template"]["spec"];
            // Lower than etcd's own priority class, so that etcd outlives the backup server.
            assert_eq!(pod["priorityClassName"], "system-cluster-critical");
            let container = &pod["containers"][0];
            assert_eq!(container["resources"]["limits"]["memory"], "128Mi");
            let security = &container["securityContext"];
            let added = match layout {
                NodeFileLayout::Kubespray | NodeFileLayout::K0s | NodeFileLayout::Talos => {
                    json!(["DAC_READ_SEARCH"])
                }
                _ => Value::Null,
            };
            assert_eq!(security["capabilities"]["drop"], json!(["ALL"]));
            assert_eq!(security["capabilities"]["add"], added);
            assert_eq!(security["readOnlyRootFilesystem"], true);
            assert_eq!(security["privileged"], Value::Null);
            let mounts = container["volumeMounts"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            for mount in &mounts {
                let path = mount["mountPath"].as_str().unwrap_or_default();
                let writable = mount["readOnly"] != true;
                assert_eq!(writable, path == HOST_BACKUP_DIR, "{path}");
                // Propagation keeps this pod from holding mounts of other pods that the kubelet has
                // removed.
                let follows = mount["mountPropagation"] == "HostToContainer";
                assert_eq!(
                    follows,
                    ["/var/lib/kubelet", "/var/lib/k0s"].contains(&path)
                );
                let is_own =
                    [HOST_BACKUP_DIR, "/etc/audit", "/offsite-credentials"].contains(&path);
                assert!(is_own || paths.contains(&path), "{path}");
            }
            assert_eq!(mounts.len(), paths.len() + 3);
        }
    }
}
