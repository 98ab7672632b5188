//! Generates exceptions to Kyverno's standard policies (kyverno/policies: `pod-security`,
//! `best-practices`) for our pods.
//!
//! Each pod is exempted only from the policies that it violates.

use crate::install::manifests::{InstallOptions, InstallPlatform, all};
use crate::options::{EnabledControllers, OperatorOptions};
use crate::workloads::cron_job::cron_job;
use crate::workloads::daemon_set::daemon_set;
use crate::workloads::drill_job::{DrillImages, drill_job};
use crate::workloads::job::on_demand_job;
use crate::workloads::volume_stateful_set::{
    VolumeClaimSettings, volume_reader_pod, volume_stateful_set,
};
use cluster_api::annotations::placement::StorageMode;
use cluster_api::api_group::ApiGroup;
use cluster_api::validation::ValidatedBackupSpec;
use cluster_client::cluster_info::ClusterInfo;
use cluster_client::host_mounts::PodHostAccess;
use platform::{NodeFileLayout, Platform};
use policy::retention::tiers::TieredRetentionSettings;
use serde_json::{Value, json};

/// The kind of Kyverno policy. Each kind has its own exception format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KyvernoPolicyKind {
    ClusterPolicy,
    /// CEL-based policies, available since Kyverno 1.16.
    ValidatingPolicy,
}

/// Returns one exception for each workload.
#[must_use]
pub fn kyverno_exceptions(kind: KyvernoPolicyKind) -> Vec<Value> {
    let objects = workloads().into_iter();
    objects.map(|object| {
        let text = |path: &str| {
            let text = object.pointer(path).and_then(Value::as_str);
            text.unwrap_or_default()
        };
        let pod = match text("/kind") {
            "Pod" => "/spec",
            "CronJob" => "/spec/jobTemplate/spec/template/spec",
            _ => "/spec/template/spec",
        };
        let policies = violated_policies(object.pointer(pod).unwrap_or(&Value::Null));
        let app = text("/metadata/labels/app");
        let namespace = InstallPlatform::Kubernetes.namespace();
        let (version, spec) = match kind {
            KyvernoPolicyKind::ClusterPolicy => {
                let policies = policies.map(|name| json!({"policyName": name, "ruleNames": ["*"]}));
                let resources = json!({
                    "namespaces": [namespace],
                    "selector": {"matchLabels": {"app": app}},
                });
                let spec = json!({
                    "exceptions": policies.collect::<Vec<_>>(),
                    "match": {"any": [{"resources": resources}]},
                });
                ("kyverno.io/v2", spec)
            }
            KyvernoPolicyKind::ValidatingPolicy => {
                let policies = policies.map(|name| json!({"kind": "ValidatingPolicy", "name": name}));
                let is_own = format!(
                    "object.metadata.namespace == '{namespace}' && object.metadata.?labels.app.orValue('') == '{app}'"
                );
                let spec = json!({
                    "policyRefs": policies.collect::<Vec<_>>(),
                    "matchConditions": [{"name": "own-pods", "expression": is_own}],
                });
                ("policies.kyverno.io/v1beta1", spec)
            }
        };
        json!({
            "apiVersion": version,
            "kind": "PolicyException",
            "metadata": {"name": app, "namespace": namespace},
            "spec": spec,
        })
    })
    .collect()
}

/// Returns the names of the policies that a pod violates.
fn violated_policies(pod: &Value) -> impl Iterator<Item = &'static str> {
    let has = |path: &str| pod.pointer(path).is_some();
    let is = |path: &str, value: Value| pod.pointer(path) == Some(&value);
    let volumes = pod.pointer("/volumes").and_then(Value::as_array);
    let mut volumes = volumes.into_iter().flatten();
    let has_host_path = volumes.any(|volume| volume.get("hostPath").is_some());
    let adds_capabilities = has("/containers/0/securityContext/capabilities/add");
    let is_in_host_network = is("/hostNetwork", json!(true));
    let has_selinux_type = has("/securityContext/seLinuxOptions/type");
    let is_not_baseline =
        has_host_path || adds_capabilities || is_in_host_network || has_selinux_type;
    let is_root = is("/securityContext/runAsUser", json!(0));
    let can_be_root = !is("/securityContext/runAsNonRoot", json!(true));
    let is_not_restricted = is_not_baseline || is_root || can_be_root;
    let policies = [
        ("disallow-capabilities", adds_capabilities),
        ("disallow-capabilities-strict", adds_capabilities),
        ("disallow-host-namespaces", is_in_host_network),
        ("disallow-host-path", has_host_path),
        ("disallow-selinux", has_selinux_type),
        // This policy requires dropping NET_RAW by name, even if ALL is dropped.
        ("drop-cap-net-raw", true),
        ("podsecurity-subrule-baseline", is_not_baseline),
        ("podsecurity-subrule-restricted", is_not_restricted),
        (
            "podsecurity-subrule-restricted-capabilities",
            is_not_restricted,
        ),
        ("podsecurity-subrule-restricted-seccomp", is_not_restricted),
        // This policy requires the label `app.kubernetes.io/name`.
        ("require-labels", true),
        ("require-pod-probes", !has("/containers/0/readinessProbe")),
        (
            "require-requests-limits",
            !has("/containers/0/resources/limits/memory"),
        ),
        ("require-run-as-non-root-user", is_root),
        ("require-run-as-nonroot", can_be_root),
        ("restrict-volume-types", has_host_path),
    ];
    let violated = policies.into_iter().filter(|(_, is_violated)| *is_violated);
    violated.map(|(policy, _)| policy)
}

/// Returns the operator's Deployment and every workload that it or `kubectl lifeboat` creates.
fn workloads() -> Vec<Value> {
    const IMAGE: &str = "etcd-lifeboat";
    const NODE: &str = "node";
    let namespace = InstallPlatform::Kubernetes.namespace();
    // Pods need the most privileges where etcd's files are not owned by root.
    let layout = NodeFileLayout::Talos;
    let cluster = ClusterInfo {
        platform: Platform::Kubeadm,
        layout,
        has_etcd_user: true,
        namespace: namespace.into(),
        external: false,
        etcd_backup_problem: None,
        group: ApiGroup::Lifeboat,
    };
    let options = OperatorOptions {
        image: IMAGE.into(),
        drill_image: None,
        automated_backup: true,
        identity: String::new(),
        controllers: EnabledControllers::all(),
        layout: None,
        node_directories: Vec::new(),
        storage: StorageMode::Auto,
        secure_metrics: false,
        volume_flags: Vec::new(),
        server_flags: Vec::new(),
        backup_flags: Vec::new(),
    };
    let volume = VolumeClaimSettings {
        class: String::new(),
        size: String::new(),
        read_write_once_pod: false,
    };
    let backup = ValidatedBackupSpec::for_default_backup();
    let access = PodHostAccess::new(layout, false, true);
    let servers = daemon_set(
        &cluster,
        access,
        &options,
        &backup,
        TieredRetentionSettings::DEFAULT,
        None,
    );
    let volume_set = volume_stateful_set(&options, namespace, NODE, &volume, backup.policy, None);
    let created = [
        json!(servers),
        json!(on_demand_job(&servers, NODE)),
        drill_job(
            &DrillImages {
                etcd: IMAGE,
                worker: IMAGE,
            },
            NODE,
            0,
        ),
        json!(volume_set),
        json!(cron_job(&cluster, &options, "backup", &backup, None)),
        json!(volume_reader_pod(IMAGE, "", NODE)),
    ];
    let installed = all(&InstallOptions {
        image: IMAGE.into(),
        drill_image: None,
        namespace: namespace.into(),
        target: InstallPlatform::Kubernetes,
        crds: false,
        monitoring: false,
        node_directories: Vec::new(),
        image_pull_secrets: Vec::new(),
        docs_url: None,
    });
    let is_deployment = |object: &Value| object.pointer("/kind") == Some(&json!("Deployment"));
    let operator = installed.into_iter().filter(is_deployment);
    created.into_iter().chain(operator).collect()
}
