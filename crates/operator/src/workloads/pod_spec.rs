//! Builds the scheduling, security, volume and retention settings that the operator's pods share.

use crate::options::OperatorOptions;
use cluster_client::host_mounts::{NODE_LAYOUT_LABEL, PodHostAccess};
use cluster_client::object_names::{AGENT_ACCOUNT, CONTROL_PLANE_ROLE_LABELS, HOST_BACKUP_DIR};
use k8s_openapi::api::core::v1::{
    Affinity, Capabilities, Container, EnvVar, EnvVarSource, HostPathVolumeSource, NodeAffinity,
    NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, ObjectFieldSelector,
    PersistentVolumeClaimVolumeSource, PodSecurityContext, PodSpec, PodTemplateSpec,
    ProjectedVolumeSource, ResourceRequirements, SELinuxOptions, SeccompProfile, SecretProjection,
    SecurityContext, Toleration, Volume, VolumeMount, VolumeProjection,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta, OwnerReference};
use platform::{HostMount, NodeFileLayout};
use policy::retention::rules::RetentionLimit;
use std::collections::BTreeMap;

/// Where a Job's pod mounts its PersistentVolumeClaim.
pub(crate) const PVC_MOUNT: &str = "/backups";
/// A backup run needs 23 MiB for a 1 GiB database, plus 32 bytes per additional 64 KiB. The limit
/// is low so that the kernel does not kill etcd if memory runs out.
const MEMORY_LIMIT: &str = "128Mi";

/// Allows reading any user's files, but not modifying them.
pub(crate) const READ_CAPABILITY: &str = "DAC_READ_SEARCH";

const CONTROL_PLANE_TAINTS: [&str; 4] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/etcd",
    "node-role.kubernetes.io/master",
    "CriticalAddonsOnly",
];

/// Where a pod stores its backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackupTarget<'t> {
    Node,
    Pvc(&'t str),
}

impl BackupTarget<'_> {
    pub(crate) fn path(self) -> &'static str {
        match self {
            BackupTarget::Node => HOST_BACKUP_DIR,
            BackupTarget::Pvc(_) => PVC_MOUNT,
        }
    }

    /// Builds the backup volume. `kind` is the `hostPath` type.
    fn volume(self, kind: &str) -> Volume {
        match self {
            BackupTarget::Node => host_path_volume("backups", HOST_BACKUP_DIR, kind),
            BackupTarget::Pvc(claim) => pvc_volume("backups", claim),
        }
    }
}

pub(crate) fn host_path_volume(name: &str, path: &str, type_: &str) -> Volume {
    Volume {
        name: name.into(),
        host_path: Some(HostPathVolumeSource {
            path: path.into(),
            type_: Some(type_.into()),
        }),
        ..Volume::default()
    }
}

pub(crate) fn pvc_volume(name: &str, claim: &str) -> Volume {
    Volume {
        name: name.into(),
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name: claim.into(),
            read_only: None,
        }),
        ..Volume::default()
    }
}

pub(crate) fn volume_mount(name: &str, path: &str, read_only: bool) -> VolumeMount {
    VolumeMount {
        name: name.into(),
        mount_path: path.into(),
        read_only: read_only.then_some(true),
        ..VolumeMount::default()
    }
}

pub(crate) fn host_mount(name: &str, mount: &HostMount) -> VolumeMount {
    VolumeMount {
        mount_propagation: mount.has_mounts.then(|| "HostToContainer".into()),
        ..volume_mount(name, mount.path, true)
    }
}

/// An administrator-provided Secret that may not exist.
pub(crate) struct OptionalSecret {
    pub(crate) secret: &'static str,
    pub(crate) volume: &'static str,
    pub(crate) mount: &'static str,
}

impl OptionalSecret {
    /// Returns a projected volume, a type that OpenShift's SCCs already allow for account tokens.
    fn volume(&self) -> Volume {
        let secret = SecretProjection {
            name: self.secret.into(),
            optional: Some(true),
            items: None,
        };
        Volume {
            name: self.volume.into(),
            projected: Some(ProjectedVolumeSource {
                sources: Some(vec![VolumeProjection {
                    secret: Some(secret),
                    ..VolumeProjection::default()
                }]),
                ..ProjectedVolumeSource::default()
            }),
            ..Volume::default()
        }
    }

    /// Mounts the Secret in all containers of a pod.
    pub(crate) fn add_to(&self, pod: &mut PodSpec) {
        pod.volumes.get_or_insert_default().push(self.volume());
        for container in &mut pod.containers {
            let mounts = container.volume_mounts.get_or_insert_default();
            mounts.push(volume_mount(self.volume, self.mount, true));
        }
    }
}

pub(crate) fn retention_flags(policy: RetentionLimit) -> Vec<String> {
    match policy {
        RetentionLimit::Number(number) => vec![
            "--type=RetentionNumber".to_string(),
            format!("--max-number-of-backups={number}"),
        ],
        RetentionLimit::SizeBytes(bytes) => vec![
            "--type=RetentionSize".to_string(),
            format!("--max-size-of-backups-gb={}", bytes >> 30),
        ],
        RetentionLimit::None => vec!["--type=None".to_string()],
    }
}

/// Builds an unprivileged container with the resources that a backup needs.
pub(crate) fn backup_container(name: &str, image: &str, args: Vec<String>) -> Container {
    Container {
        name: name.into(),
        image: Some(image.into()),
        args: Some(args),
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        resources: Some(ResourceRequirements {
            requests: Some(quantities(&[("cpu", "10m"), ("memory", "32Mi")])),
            limits: Some(quantities(&[("memory", MEMORY_LIMIT)])),
            ..ResourceRequirements::default()
        }),
        security_context: Some(restricted_security_context(&[])),
        ..Container::default()
    }
}

pub(crate) type Labels = BTreeMap<String, String>;

pub(crate) fn labeled(labels: &Labels) -> ObjectMeta {
    ObjectMeta {
        labels: Some(labels.clone()),
        ..ObjectMeta::default()
    }
}

pub(crate) fn workload_metadata(
    name: String,
    namespace: &str,
    labels: &Labels,
    owner: Option<&OwnerReference>,
) -> ObjectMeta {
    ObjectMeta {
        name: Some(name),
        namespace: Some(namespace.into()),
        owner_references: Some(owner.into_iter().cloned().collect()),
        ..labeled(labels)
    }
}

pub(crate) fn selector(labels: &Labels) -> LabelSelector {
    LabelSelector {
        match_labels: Some(labels.clone()),
        match_expressions: None,
    }
}

pub(crate) fn pod_template(labels: &Labels, pod: PodSpec) -> PodTemplateSpec {
    PodTemplateSpec {
        metadata: Some(labeled(labels)),
        spec: Some(pod),
    }
}

pub(crate) fn control_plane_affinity() -> Affinity {
    role_affinity(&[])
}

/// Selects control-plane nodes with this layout label, or with none.
pub(crate) fn layout_affinity(layout: Option<NodeFileLayout>) -> Affinity {
    role_affinity(&[match layout {
        None => requirement(NODE_LAYOUT_LABEL, "DoesNotExist", None),
        Some(layout) => requirement(NODE_LAYOUT_LABEL, "In", Some(layout.name())),
    }])
}

fn role_affinity(extra: &[NodeSelectorRequirement]) -> Affinity {
    let terms = CONTROL_PLANE_ROLE_LABELS.iter().map(|role| {
        let mut expressions = vec![requirement(role, "Exists", None)];
        expressions.extend(extra.iter().cloned());
        NodeSelectorTerm {
            match_expressions: Some(expressions),
            match_fields: None,
        }
    });
    required_node_affinity(terms.collect())
}

/// Returns the security context for reading host files, which under SELinux requires `spc_t`.
pub(crate) fn host_reader_security_context() -> PodSecurityContext {
    PodSecurityContext {
        run_as_user: Some(0),
        seccomp_profile: Some(runtime_seccomp()),
        se_linux_options: Some(SELinuxOptions {
            type_: Some("spc_t".into()),
            ..SELinuxOptions::default()
        }),
        ..PodSecurityContext::default()
    }
}

pub(crate) fn node_affinity(name: &str) -> Affinity {
    required_node_affinity(vec![NodeSelectorTerm {
        match_expressions: None,
        match_fields: Some(vec![requirement("metadata.name", "In", Some(name))]),
    }])
}

pub(crate) fn exclude_node_affinity(name: &str) -> Affinity {
    required_node_affinity(vec![NodeSelectorTerm {
        match_expressions: None,
        match_fields: Some(vec![requirement("metadata.name", "NotIn", Some(name))]),
    }])
}

fn requirement(key: &str, operator: &str, value: Option<&str>) -> NodeSelectorRequirement {
    NodeSelectorRequirement {
        key: key.into(),
        operator: operator.into(),
        values: value.map(|value| vec![value.into()]),
    }
}

fn required_node_affinity(terms: Vec<NodeSelectorTerm>) -> Affinity {
    Affinity {
        node_affinity: Some(NodeAffinity {
            required_during_scheduling_ignored_during_execution: Some(NodeSelector {
                node_selector_terms: terms,
            }),
            ..NodeAffinity::default()
        }),
        ..Affinity::default()
    }
}

pub(crate) fn field_ref_env_var(name: &str, field_path: &str) -> EnvVar {
    EnvVar {
        name: name.into(),
        value_from: Some(EnvVarSource {
            field_ref: Some(ObjectFieldSelector {
                field_path: field_path.into(),
                ..ObjectFieldSelector::default()
            }),
            ..EnvVarSource::default()
        }),
        ..EnvVar::default()
    }
}

pub(crate) fn quantities(pairs: &[(&str, &str)]) -> BTreeMap<String, Quantity> {
    pairs
        .iter()
        .map(|(name, quantity)| ((*name).into(), Quantity((*quantity).into())))
        .collect()
}

/// Returns an unprivileged security context with only these capabilities.
pub(crate) fn restricted_security_context(capabilities: &[&str]) -> SecurityContext {
    let added: Vec<String> = capabilities.iter().map(|name| (*name).into()).collect();
    SecurityContext {
        read_only_root_filesystem: Some(true),
        allow_privilege_escalation: Some(false),
        capabilities: Some(Capabilities {
            drop: Some(vec!["ALL".into()]),
            add: Some(added).filter(|added| !added.is_empty()),
        }),
        ..SecurityContext::default()
    }
}

pub(crate) fn runtime_seccomp() -> SeccompProfile {
    SeccompProfile {
        type_: "RuntimeDefault".into(),
        ..SeccompProfile::default()
    }
}

/// Tolerates taints with this key and effect. `None` matches any.
fn toleration(key: Option<&str>, effect: Option<&str>) -> Toleration {
    Toleration {
        key: key.map(Into::into),
        operator: Some("Exists".into()),
        effect: effect.map(Into::into),
        ..Toleration::default()
    }
}

/// Returns tolerations for any control-plane node that is up. On a node that is down, the pod would
/// wait forever.
pub(crate) fn live_node_tolerations() -> Vec<Toleration> {
    let keys = [
        "node.kubernetes.io/disk-pressure",
        "node.kubernetes.io/memory-pressure",
        "node.kubernetes.io/network-unavailable",
        "node.kubernetes.io/pid-pressure",
        "node.kubernetes.io/unschedulable",
    ];
    let keys = CONTROL_PLANE_TAINTS.into_iter().chain(keys);
    keys.map(|key| toleration(Some(key), None)).collect()
}

/// Returns tolerations for a pod with a volume. They cover control-plane and not-ready taints, but
/// not `out-of-service`, which must evict the pod so that its volume can be attached elsewhere.
pub(crate) fn in_service_tolerations() -> Vec<Toleration> {
    let effects = ["NoSchedule", "PreferNoSchedule"];
    let mut tolerations = effects
        .map(|effect| toleration(None, Some(effect)))
        .to_vec();
    let keys = [
        "node.kubernetes.io/not-ready",
        "node.kubernetes.io/unreachable",
    ];
    let keys = CONTROL_PLANE_TAINTS.into_iter().chain(keys);
    tolerations.extend(keys.map(|key| toleration(Some(key), Some("NoExecute"))));
    tolerations
}

/// Builds a single-container pod that backs up its node's etcd member.
pub(crate) fn backup_pod(
    access: PodHostAccess,
    options: &OperatorOptions,
    container: &str,
    args: Vec<String>,
    target: BackupTarget<'_>,
) -> PodSpec {
    let (mut volumes, mut mounts) = (Vec::new(), Vec::new());
    for mount in access.mounts() {
        let name = format!("node{}", mount.path.replace(['/', '.'], "-"));
        volumes.push(host_path_volume(&name, mount.path, mount.kind));
        mounts.push(host_mount(&name, mount));
    }
    for (number, path) in options.node_directories.iter().enumerate() {
        let name = format!("directory-{number}");
        // If a node lacks the directory, it is reported as missing from the control-plane archive.
        volumes.push(host_path_volume(&name, path, ""));
        mounts.push(volume_mount(&name, path, true));
    }
    volumes.push(target.volume(access.layout.backup_volume_type()));
    mounts.push(volume_mount("backups", target.path(), false));
    let capabilities: &[&str] = if access.needs_read_capability {
        &[READ_CAPABILITY]
    } else {
        &[]
    };
    PodSpec {
        // A broken pod network must not stop backups.
        host_network: Some(true),
        // Tolerate every taint, because taints must not stop backups.
        tolerations: Some(vec![toleration(None, None)]),
        // This class prevents eviction under disk pressure. With `system-node-critical`, the OOM
        // killer would protect this pod as much as etcd, which must outlive it.
        priority_class_name: Some("system-cluster-critical".into()),
        service_account_name: Some(AGENT_ACCOUNT.into()),
        automount_service_account_token: Some(false),
        security_context: Some(host_reader_security_context()),
        affinity: Some(control_plane_affinity()),
        containers: vec![Container {
            env: Some(vec![field_ref_env_var("NODE_NAME", "spec.nodeName")]),
            security_context: Some(restricted_security_context(capabilities)),
            volume_mounts: Some(mounts),
            ..backup_container(container, &options.image, args)
        }],
        volumes: Some(volumes),
        ..PodSpec::default()
    }
}
