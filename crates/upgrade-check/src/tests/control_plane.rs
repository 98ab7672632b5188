//! Tests the checks of etcd, flags, certificates and nodes.

use super::cluster::{Cluster, members};
use crate::{FindingCertainty, UpgradeFailurePhase};
use serde_json::json;

#[test]
fn healthy_cluster_has_no_findings() {
    for (version, etcd) in [
        ("v1.33.13", "3.5.24"),
        ("v1.36.8", "3.6.11"),
        ("v1.34.4", "3.6.5"),
    ] {
        let cluster = Cluster::new(version, etcd);
        cluster.assert_no_findings();
        let answer = cluster.report();
        assert!(
            answer.is_unblocked() && answer.not_checked.is_empty(),
            "{answer:#?}"
        );
    }
}

#[test]
fn defaults_to_next_minor_release() {
    let mut cluster = Cluster::new("v1.33.13", "3.5.24");
    let answer = cluster.report();
    assert_eq!((&*answer.from, &*answer.to), ("1.33.13", "1.34"));
    assert_eq!(answer.next_etcd.as_deref(), Some("3.6"));
    cluster.to = Some("1.37");
    let answer = cluster.report();
    assert_eq!(
        (&*answer.to, answer.through),
        ("1.37", vec!["1.34".into(), "1.35".into(), "1.36".into()])
    );
}

#[test]
fn unknown_release_is_reported_as_unchecked() {
    let mut cluster = Cluster::new("v1.33.13", "3.5.24");
    cluster.to = Some("1.99");
    let answer = cluster.report();
    assert!(!answer.is_unblocked() && !answer.is_known);
    assert!(answer.not_checked[0].contains("features removed in Kubernetes 1.99"));
}

#[test]
fn reports_removed_members_before_etcd_3_6() {
    let mut cluster = Cluster::new("v1.33.13", "3.5.24");
    cluster.input.etcd.stored = members(&[], &[1, 2, 3, 0x4f]);
    let finding = cluster.finding();
    assert_eq!(finding.check, "etcd-removed-members");
    assert!(
        finding.blocks && finding.problem.contains("4f (node-79)"),
        "{finding:?}"
    );
    assert_eq!(
        finding.commands,
        [
            r"sudo sed -i 's#/etcd:3[.]5[.][0-9]*-[0-9]*#/etcd:3.5.32-0#' /etc/kubernetes/manifests/etcd.yaml"
        ]
    );
    // etcd 3.6 already uses the stored list.
    cluster = Cluster::new("v1.34.4", "3.6.5");
    cluster.input.etcd.stored = members(&[], &[1, 2, 3, 4]);
    cluster.assert_no_findings();
}

#[test]
fn reports_multiple_voters_stored_as_learners() {
    let mut cluster = Cluster::new("v1.33.13", "3.5.19");
    cluster.input.etcd.stored = members(&[2], &[1, 2, 3]);
    cluster.assert_no_findings();
    cluster.input.etcd.stored = members(&[2, 3], &[1, 2, 3]);
    let finding = cluster.finding();
    assert_eq!(finding.check, "etcd-learners");
    assert!(finding.problem.contains("node-2, node-3"), "{finding:?}");
    // Actual learners are not a problem.
    cluster.input.etcd.listed = members(&[2, 3], &[1, 2, 3]);
    cluster.assert_no_findings();
}

#[test]
fn rke2_patch_release_determines_etcd() {
    let mut cluster = Cluster::new("v1.33.9+rke2r1", "3.5.26-k3s1");
    cluster.input.etcd.stored = members(&[], &[1, 2, 3, 4]);
    cluster.to = Some("v1.33.10+rke2r1");
    cluster.assert_no_findings();
    cluster.to = Some("v1.33.11+rke2r1");
    assert_eq!(cluster.finding().check, "etcd-removed-members");
}

#[test]
fn reports_old_etcd_and_pending_downgrade() {
    let mut cluster = Cluster::new("v1.36.8", "3.6.8");
    let finding = cluster.finding();
    assert_eq!(finding.check, "etcd-patch-release");
    assert!(!finding.blocks && finding.certainty == FindingCertainty::Possible);
    // A single member needs no rolling upgrade.
    cluster.input.etcd.listed = members(&[], &[1]);
    cluster.input.etcd.stored = members(&[], &[1]);
    cluster.assert_no_findings();
    cluster.input.etcd.downgrade = Some("3.5.0".into());
    let finding = cluster.finding();
    assert!(finding.blocks && finding.commands[0].ends_with("downgrade cancel"));
}

#[test]
fn v2_data_blocks_etcd_3_6() {
    let mut cluster = Cluster::new("v1.33.5", "3.5.26");
    cluster.input.etcd.has_v2_data = true;
    let finding = cluster.finding();
    assert_eq!((&*finding.check, finding.blocks), ("etcd-v2-data", true));
    assert!(finding.commands[0].contains("/v2/keys/"));
    // A patch upgrade stays on etcd 3.5.
    cluster.to = Some("1.33.9");
    cluster.assert_no_findings();
}

#[test]
fn respects_pinned_etcd_version() {
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    let flag = "extraArgs: [{name: experimental-initial-corrupt-check, value: 'true'}]";
    cluster.kubeadm(&format!("etcd: {{local: {{{flag}}}}}"));
    assert_eq!(cluster.finding().check, "etcd-flags");
    cluster.kubeadm(&format!("etcd: {{local: {{imageTag: 3.6.16-0, {flag}}}}}"));
    assert_eq!(cluster.report().next_etcd.as_deref(), Some("3.6"));
    cluster.assert_no_findings();
}

#[test]
fn checks_kube_proxy_feature_gates() {
    let mut cluster = Cluster::new("v1.37.4", "3.7.3");
    let config = json!({"data": {"config.conf": "featureGates: {WinDSR: true}"}});
    cluster.add("configmaps", "kube-system/kube-proxy", config);
    let finding = cluster.finding();
    assert!(finding.blocks && finding.commands[0].ends_with("edit configmap kube-proxy"));
}

#[test]
fn reports_unready_nodes_and_invalid_kubeadm_config() {
    let mut cluster = Cluster::new("v1.37.4", "3.7.3");
    let labels = json!({"node-role.kubernetes.io/control-plane": ""});
    let status = json!({"nodeInfo": {"kubeletVersion": "v1.37.4"}, "conditions": [{"type": "Ready", "status": "Unknown", "lastTransitionTime": "2026-12-22T11:00:00Z"}]});
    cluster.add(
        "minions",
        "node-3",
        json!({"metadata": {"labels": labels}, "status": status}),
    );
    assert_eq!(cluster.finding().check, "nodes-not-ready");
    let mut cluster = Cluster::new("v1.37.4", "3.7.3");
    cluster.kubeadm("apiServer: [");
    assert!(cluster.finding().problem.contains("not valid YAML"));
}

#[test]
fn old_runtimes_warn_without_blocking() {
    let mut cluster = Cluster::new("v1.37.4", "3.7.3");
    let node = |runtime: &str| {
        let info = json!({"kubeletVersion": "v1.37.4", "containerRuntimeVersion": runtime});
        json!({"status": {"nodeInfo": info}})
    };
    for new in [
        "containerd://2.1.4",
        "cri-o://1.37.0",
        "containerd://unknown",
        "docker://1.7",
        "1.7",
    ] {
        cluster.add("minions", "worker-1", node(new));
        cluster.assert_no_findings();
    }
    cluster.add("minions", "worker-1", node("containerd://1.7.27"));
    let finding = cluster.finding();
    assert_eq!((&*finding.check, finding.blocks), ("old-runtimes", false));
    assert!(
        finding
            .problem
            .starts_with("Node worker-1 runs a version of containerd older than 2.0.")
    );
}

#[test]
fn reports_removed_flags_and_feature_gates() {
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    cluster.kubeadm(
        "apiServer:\n  extraArgs:\n  - {name: feature-gates, value: 'SidecarContainers=true,NodeDeclaredFeatures=false,NodeSwap=true'}\n\
         etcd: {local: {extraArgs: [{name: experimental-initial-corrupt-check, value: 'true'}]}}\n",
    );
    let findings = cluster.report().findings;
    let [etcd, gates] = findings.as_slice() else {
        panic!("{findings:#?}");
    };
    assert_eq!(
        (&*etcd.check, &*gates.check),
        ("etcd-flags", "feature-gates")
    );
    assert!(
        etcd.problem
            .contains("--experimental-initial-corrupt-check (removed in 3.7)"),
        "{etcd:?}"
    );
    for told in [
        "kube-apiserver",
        "SidecarContainers (removed in 1.37)",
        "NodeDeclaredFeatures=false (locked to true as of 1.37)",
    ] {
        assert!(gates.problem.contains(told), "{gates:?}");
    }
    assert!(!gates.problem.contains("NodeSwap"));
    assert_eq!(
        gates.commands,
        ["kubectl -n kube-system edit configmap kubeadm-config"]
    );
    // The older map form of `extraArgs`, then the kubelet.
    cluster.kubeadm("controllerManager: {extraArgs: {feature-gates: SidecarContainers=true}}");
    assert!(
        cluster
            .finding()
            .problem
            .starts_with("The target version of kube-controller-manager")
    );
    cluster.kubeadm("{}");
    let kubelet = json!({"data": {"kubelet": "featureGates: {SidecarContainers: true}"}});
    cluster.add("configmaps", "kube-system/kubelet-config", kubelet);
    assert!(
        cluster
            .finding()
            .problem
            .starts_with("The target version of kubelet")
    );
    // The gate still exists in 1.36.
    cluster.to = Some("1.36.9");
    cluster.assert_no_findings();
}

#[test]
fn flag_removals_are_per_component() {
    let mut cluster = Cluster::new("v1.32.13", "3.5.24");
    cluster.kubeadm("controllerManager: {extraArgs: {cloud-provider: external}}");
    cluster.assert_no_findings();
    cluster.kubeadm("apiServer: {extraArgs: {cloud-provider: external}}");
    let finding = cluster.finding();
    assert!(
        finding.blocks
            && finding
                .problem
                .starts_with("The target version of kube-apiserver will fail to start")
            && finding.problem.contains("no longer supports these flags")
            && finding
                .problem
                .contains("--cloud-provider (removed in 1.33)"),
        "{finding:?}"
    );
}

#[test]
fn reports_removed_version_in_runtime_config() {
    let mut cluster = Cluster::new("v1.36.3", "3.6.16");
    let with =
        |versions: &str| format!("apiServer: {{extraArgs: {{runtime-config: '{versions}'}}}}");
    cluster.kubeadm(&with(
        "api/all=true,scheduling.k8s.io/v1alpha3=true,batch/v1=true",
    ));
    cluster.assert_no_findings();
    cluster.kubeadm(&with("batch/v1=true,scheduling.k8s.io/v1alpha2=true"));
    let finding = cluster.finding();
    assert!(
        finding.blocks
            && finding
                .problem
                .contains("scheduling.k8s.io/v1alpha2 (removed in 1.37)"),
        "{finding:?}"
    );
}

#[test]
fn removed_etcd_flag_does_not_block_rke2() {
    let mut cluster = Cluster::new("v1.36.2+rke2r1", "3.6.11");
    cluster.files.insert(
        "etc/rancher/rke2/config.yaml".into(),
        "etcd-arg: [experimental-initial-corrupt-check=true]".into(),
    );
    let finding = cluster.finding();
    assert!(
        !finding.blocks && finding.problem.contains("will ignore them"),
        "{finding:?}"
    );
}

#[test]
fn reads_rke2_and_kubelet_files() {
    let mut cluster = Cluster::new("v1.36.2+rke2r1", "3.6.11");
    cluster.files.insert(
        "etc/rancher/rke2/config.yaml.d/10.yaml".into(),
        "kubelet-arg+:\n- feature-gates=SidecarContainers=true\nkube-apiserver-arg: audit-log-maxage=3\n".into(),
    );
    let finding = cluster.finding();
    assert_eq!(
        finding.commands,
        ["sudo vi /etc/rancher/rke2/config.yaml.d/10.yaml"]
    );
    let mut cluster = Cluster::new("v1.34.4", "3.6.11");
    let flags = |more: &str| {
        format!("KUBELET_KUBEADM_ARGS=\"--node-ip=10.0.0.1 --pod-infra-container-image=x{more}\"\n")
    };
    let file = "var/lib/kubelet/kubeadm-flags.env";
    cluster.files.insert(file.into(), flags(""));
    cluster.assert_no_findings();
    cluster
        .files
        .insert(file.into(), flags(" --feature-gates=PodIndexLabel=true"));
    assert!(cluster.finding().problem.contains("PodIndexLabel"));
    cluster.files.insert(file.into(), "]".into());
    cluster.assert_no_findings();
}

#[test]
fn reports_kubelet_version_skew() {
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    cluster.node("worker-1", "v1.34.0");
    cluster.assert_no_findings();
    cluster.node("worker-1", "v1.33.0");
    let finding = cluster.finding();
    assert!(
        finding.blocks
            && finding
                .problem
                .starts_with("Node worker-1 runs kubelet 1.33.")
    );
    // Virtual nodes have no kubelet.
    cluster.node("worker-1", "v1.19.10-vk-azure-aci-1.6.2");
    cluster.assert_no_findings();
    let labels = json!({"type": "virtual-kubelet"});
    let status = json!({"nodeInfo": {"kubeletVersion": "v1.15.2"}});
    let node = json!({"metadata": {"labels": labels}, "status": status});
    cluster.add("minions", "worker-1", node);
    cluster.assert_no_findings();
}

#[test]
fn reports_cgroup_v1_nodes() {
    let mut cluster = Cluster::new("v1.34.4", "3.6.11");
    let event = json!({"reason": "CgroupV1", "involvedObject": {"kind": "Node", "name": "node-2"}});
    cluster.add("events", "default/node-2.1", event);
    assert!(
        cluster
            .finding()
            .problem
            .starts_with("Node node-2 uses cgroup v1")
    );
    let file = "var/lib/kubelet/kubeadm-flags.env";
    let flags = "KUBELET_KUBEADM_ARGS=\"--fail-cgroupv1=false\"";
    cluster.files.insert(file.into(), flags.into());
    // kubeadm ignores whether the kubelet allows cgroup v1.
    assert!(
        cluster
            .finding()
            .problem
            .contains("kubeadm preflight checks will fail")
    );
    cluster.files.clear();
    let kubelet = json!({"data": {"kubelet": "failCgroupV1: false"}});
    cluster.add("configmaps", "kube-system/kubelet-config", kubelet);
    assert!(
        cluster
            .finding()
            .problem
            .contains("kubeadm preflight checks will fail")
    );
}

#[test]
fn reports_cgroup_v1_on_lagging_worker() {
    let mut cluster = Cluster::new("v1.35.12", "3.6.11");
    cluster.node("worker-1", "v1.34.4");
    for node in ["node-1", "worker-1"] {
        let about = json!({"kind": "Node", "name": node});
        let event = json!({"reason": "CgroupV1", "involvedObject": about});
        cluster.add("events", &format!("default/{node}.1"), event);
    }
    let findings = cluster.report().findings;
    let problems: Vec<_> = findings.iter().map(|one| one.problem.as_str()).collect();
    let [of_kubeadm, of_its_file, of_kubelet] = problems[..] else {
        panic!("{findings:#?}");
    };
    // node-1's kubelet is running on cgroup v1, so its local configuration allows that.
    assert!(of_its_file.contains("The upgrade overwrites that file"));
    assert!(
        of_kubeadm.starts_with("Node node-1 uses")
            && of_kubeadm.contains("kubeadm preflight checks will fail")
    );
    assert!(of_kubelet.starts_with("Node worker-1 uses cgroup v1"));
}

/// Issued to `x` and valid for one year.
const CERTIFICATE: &str = include_str!("ends-2027-01-05.crt");

#[test]
fn reports_expiring_certificates_but_not_leftovers() {
    let mut cluster = Cluster::new("v1.36.8", "3.6.11");
    let file = "etc/kubernetes/pki/apiserver.crt";
    cluster.files.insert(
        "etc/kubernetes/pki/old/apiserver.crt".into(),
        CERTIFICATE.into(),
    );
    cluster.files.insert(file.into(), "no certificate".into());
    cluster.assert_no_findings();
    cluster.files.insert(file.into(), CERTIFICATE.into());
    let finding = cluster.finding();
    assert!(
        !finding.blocks && finding.problem.contains("expires on 2027-01-05"),
        "{finding:?}"
    );
    cluster.input.now = super::cluster::time("2027-01-06T00:00:00Z");
    assert!(cluster.finding().blocks);
    cluster.input.now = super::cluster::time("2026-12-01T00:00:00Z");
    cluster.assert_no_findings();
}

#[test]
fn reports_wrong_bootstrap_token() {
    let mut cluster = Cluster::new("v1.36.2+k3s1", "3.6.11");
    cluster.input.token_matches = Some(true);
    cluster.assert_no_findings();
    cluster.input.token_matches = Some(false);
    let finding = cluster.finding();
    assert!(finding.blocks && finding.breaks == UpgradeFailurePhase::After);
}
