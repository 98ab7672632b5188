//! Builds restore instructions for OpenShift, whose etcd operator installs scripts on each
//! control-plane node. The scripts vary by version, so only those on the node are mentioned.
//!
//! Checked against `bindata/etcd/{cluster-restore,quorum-restore,disable-etcd}.sh` and
//! `etcd-common-tools` in openshift/cluster-etcd-operator (`release-4.14` to `release-5.1`), and
//! against "Disaster recovery" in the 4.17 and 4.22 documentation.

use super::ManualStep;
use text::shell::ShellCommand;

pub const SCRIPTS_DIR: &str = "/usr/local/bin";
/// The container name of etcd-lifeboat's backup servers. Up to 4.20, the scripts wait for every
/// container with this name to exit.
const BACKUP_SERVER_CONTAINER: &str = "\"etcd-backup-server\"";
const KUBECONFIG: &str = "/etc/kubernetes/static-pod-resources/kube-apiserver-certs/secrets/node-kubeconfigs/localhost.kubeconfig";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenShiftScriptCapabilities {
    /// `disable-etcd.sh` and `quorum-restore.sh` exist, and `cluster-restore.sh` bumps the revision
    /// automatically (4.18 and later).
    pub has_quorum_restore: bool,
    /// The scripts would wait forever for etcd-lifeboat's backup server container to exit.
    pub waits_for_backup_server: bool,
}

impl OpenShiftScriptCapabilities {
    /// Detects the capabilities from the contents of `cluster-restore.sh` and `quorum-restore.sh`.
    #[must_use]
    pub fn from_contents(cluster_restore: &str, quorum_restore: Option<&str>) -> Self {
        OpenShiftScriptCapabilities {
            has_quorum_restore: quorum_restore.is_some(),
            waits_for_backup_server: cluster_restore.contains(BACKUP_SERVER_CONTAINER),
        }
    }

    /// Infers the capabilities when the node cannot be inspected. OpenShift 4.18 is Kubernetes
    /// 1.31.
    #[must_use]
    pub fn for_version(kubernetes_minor: u32) -> Self {
        OpenShiftScriptCapabilities {
            has_quorum_restore: kubernetes_minor >= 31,
            waits_for_backup_server: (31..=33).contains(&kubernetes_minor),
        }
    }

    fn run(self, script: &str) -> ShellCommand {
        let script = format!("{SCRIPTS_DIR}/{script}");
        if self.waits_for_backup_server {
            ShellCommand::new("bash <(sed")
                .arg(format!("s/{BACKUP_SERVER_CONTAINER}//"))
                .arg(script)
                .suffix(")")
        } else {
            ShellCommand::from_program(script)
        }
    }
}

/// The data that the restored cluster starts from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenShiftRestoreSource<'a> {
    /// A backup directory.
    Backup(&'a str),
    /// The member's data directory on the node (4.18 and later).
    Disk,
}

/// Returns the steps up to a stable cluster. `is_single` means a single control-plane node.
#[must_use]
pub fn restore(
    scripts: OpenShiftScriptCapabilities,
    source: OpenShiftRestoreSource<'_>,
    is_single: bool,
) -> Vec<ManualStep> {
    let mut steps = Vec::new();
    if !is_single {
        steps.push(ManualStep::new(
            "Open an SSH session to every control-plane node now, because `oc debug` does \
             not work without an API server.",
            &[],
        ));
        steps.push(stop_others(scripts));
    }
    let patch_note = if scripts.waits_for_backup_server {
        ". The `sed` command patches the script so that it does not wait for the \
         etcd-lifeboat backup servers to exit"
    } else {
        ""
    };
    let (intro, command) = match source {
        OpenShiftRestoreSource::Backup(directory) => (
            "As root on the node that has the backup you chose, run the restore script",
            if scripts.has_quorum_restore {
                ShellCommand::fragment()
            } else {
                // Without this, clients would miss changes.
                ShellCommand::new("ETCD_ETCDCTL_RESTORE_ENABLE_BUMP=true")
            }
            .append(scripts.run("cluster-restore.sh"))
            .arg(directory),
        ),
        OpenShiftRestoreSource::Disk => (
            "As root on the node with the most recent data on disk, run the restore script",
            scripts.run("quorum-restore.sh"),
        ),
    };
    steps.push(ManualStep {
        text: format!("{intro}{patch_note}:"),
        commands: vec![command.into()],
    });
    if !scripts.has_quorum_restore {
        steps.push(ManualStep::new(
            "On every control-plane node:",
            &["systemctl restart kubelet"],
        ));
    }
    let kubeconfig = format!("export KUBECONFIG={KUBECONFIG}");
    steps.push(ManualStep::new(
        "On the restored node, repeat `oc get nodes` until the API server responds, which \
         takes a few minutes:",
        &[&kubeconfig, "oc get nodes"],
    ));
    steps.push(ManualStep::new(
        "On any node that remains NotReady, move the kubelet certificates aside and restart the \
         kubelet so that it requests new ones. Then, on the restored node, list the certificate \
         signing requests and review each one before approving it:",
        &[
            "mkdir -p /root/kubelet-pki && mv /var/lib/kubelet/pki/*.pem /root/kubelet-pki/ && systemctl restart kubelet",
            "oc get csr",
            "oc adm certificate approve CSR-NAME",
        ],
    ));
    steps.extend(roll_out(scripts, is_single));
    steps
}

fn stop_others(scripts: OpenShiftScriptCapabilities) -> ManualStep {
    let intro = "As root, stop etcd on every control-plane node except the one where you will \
     run the restore:";
    if scripts.has_quorum_restore {
        return ManualStep::new(intro, &[&scripts.run("disable-etcd.sh").to_string()]);
    }
    ManualStep::new(
        intro,
        &[
            "mkdir -p /root/stopped && mv /etc/kubernetes/manifests/{etcd,kube-apiserver}-pod.yaml /root/stopped/",
            "until ids=$(crictl ps -q --name '^(etcd|kube-apiserver)$') && [ -z \"$ids\" ]; do sleep 2; done",
            "mv /var/lib/etcd/member /root/stopped/",
        ],
    )
}

/// Returns the steps that make the etcd operator redeploy the other members.
fn roll_out(scripts: OpenShiftScriptCapabilities, is_single: bool) -> Vec<ManualStep> {
    let patch = |operator: &str| {
        ShellCommand::new("oc patch")
            .arg(operator)
            .literal("cluster")
            .flag("--type=merge")
            .flag(r#"-p '{"spec": {"forceRedeploymentReason": "restored-'"$(date +%s)"'"}}'"#)
            .to_string()
    };
    let guard = |value: &str| {
        let patch = format!(r#"{{"spec": {{"unsupportedConfigOverrides": {value}}}}}"#);
        ShellCommand::new("oc patch etcd cluster --type=merge")
            .option("-p", patch)
            .to_string()
    };
    let off = guard(r#"{"useUnsupportedUnsafeNonHANonProductionUnstableEtcd": true}"#);
    let wait = "oc adm wait-for-stable-cluster";
    let mut steps = Vec::new();
    if is_single {
        steps.push(ManualStep::new(
            "Wait for the cluster to stabilize, which can take 15 minutes:",
            &[wait],
        ));
    } else {
        steps.push(ManualStep::new(
            "Disable the etcd quorum guard so that it does not block the rollout. Wait for \
             the cluster to stabilize (this can take 15 minutes), then re-enable the guard:",
            &[&off, wait, &guard("null")],
        ));
    }
    if scripts.has_quorum_restore {
        steps.push(ManualStep::new(
            "If the cluster does not stabilize because etcd is still down on some nodes, force a \
             redeployment from another terminal:",
            &[&patch("etcd")],
        ));
        return steps;
    }
    // The manifests were moved away, and only a new static pod revision recreates them.
    steps.insert(
        0,
        ManualStep::new("Force a redeployment of etcd:", &[&patch("etcd")]),
    );
    let others = ["kubeapiserver", "kubecontrollermanager", "kubescheduler"].map(patch);
    steps.push(ManualStep {
        text: "Force a redeployment of the other control-plane components:".into(),
        commands: others.into(),
    });
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The line of the scripts in `release-4.18` to `release-4.20`.
    const WAITS: &str = r#"ETCD_STATIC_POD_CONTAINERS=("etcd" "etcdctl" "etcd-metrics" "etcd-readyz" "etcd-rev" "etcd-backup-server")"#;

    fn text(steps: &[ManualStep]) -> String {
        super::super::format_numbered(steps).join("\n")
    }

    /// Checked against the sources listed in the module documentation.
    #[test]
    fn steps_use_only_available_scripts() {
        let backup = OpenShiftRestoreSource::Backup("/backups/a");
        let old = OpenShiftScriptCapabilities::from_contents("", None);
        assert_eq!(old, OpenShiftScriptCapabilities::for_version(30));
        let old = text(&restore(old, backup, false));
        for expected in [
            "ETCD_ETCDCTL_RESTORE_ENABLE_BUMP=true /usr/local/bin/cluster-restore.sh /backups/a\n",
            "crictl ps -q --name '^(etcd|kube-apiserver)$'",
            "oc patch kubeapiserver cluster",
        ] {
            assert!(old.contains(expected), "{expected}: {old}");
        }
        assert!(!old.contains("quorum-restore") && !old.contains("disable-etcd"));

        let new = OpenShiftScriptCapabilities::from_contents("", Some(""));
        assert_eq!(new, OpenShiftScriptCapabilities::for_version(34));
        let all = text(&restore(new, backup, false));
        let order = [
            "SSH session",
            "/usr/local/bin/disable-etcd.sh\n",
            "/usr/local/bin/cluster-restore.sh /backups/a\n",
            "node-kubeconfigs/localhost.kubeconfig\n",
            "useUnsupportedUnsafeNonHANonProductionUnstableEtcd\": true",
            "oc adm wait-for-stable-cluster\n",
            "unsupportedConfigOverrides\": null",
            "forceRedeploymentReason",
        ];
        let places = order.map(|part| all.find(part).unwrap_or_else(|| panic!("{part}: {all}")));
        assert!(places.is_sorted(), "{all}");
        assert!(!all.contains("ENABLE_BUMP") && !all.contains("kubeapiserver cluster"));
        assert!(
            text(&restore(new, OpenShiftRestoreSource::Disk, false)).contains("/quorum-restore.sh")
        );
        // A single node has no quorum guard and no peers to stop.
        let single = text(&restore(new, backup, true));
        assert!(!single.contains("unsupportedConfigOverrides") && !single.contains("disable-etcd"));
    }

    #[test]
    fn scripts_are_patched_to_ignore_backup_server() {
        let scripts = OpenShiftScriptCapabilities::from_contents(WAITS, Some(WAITS));
        assert_eq!(scripts, OpenShiftScriptCapabilities::for_version(33));
        let command = scripts.run("disable-etcd.sh").to_string();
        assert_eq!(
            command,
            r#"bash <(sed 's/"etcd-backup-server"//' /usr/local/bin/disable-etcd.sh)"#
        );
    }
}
