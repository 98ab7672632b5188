//! Builds the instructions that follow a restore onto a new machine, and those for platforms that
//! have their own procedure.

use super::{ManualStep, cluster_restore};
use platform::Platform;
use text::shell::ShellCommand;

/// The configuration that the restore writes for kubeadm.
pub(crate) const KUBEADM_CONFIG: &str = "/etc/kubernetes/etcd-lifeboat/kubeadm.yaml";
const BUMPED_SNAPSHOT: &str = "/root/etcd-restored.db";

/// What the instructions depend on.
pub(crate) struct RestoredControlPlane<'r> {
    /// The URL of the local API server.
    pub(crate) server: &'r str,
    /// The load balancer or DNS name, if the cluster has one.
    pub(crate) endpoint: Option<&'r str>,
    pub(crate) accepts_joins: bool,
    /// Static pod manifests that have not been started.
    pub(crate) other_manifests: Vec<&'r String>,
}

pub(crate) fn next_steps(restored: &RestoredControlPlane<'_>) -> Vec<ManualStep> {
    let step = |text: &str, commands| ManualStep {
        text: text.into(),
        commands,
    };
    let (server, restart) = (restored.server, String::from("systemctl restart kubelet"));
    let mut steps = vec![step(
        "Inspect the cluster. Power off any running node that is missing from the node list, \
         because it joined after the backup and its pods may still be writing to volumes:",
        cluster_restore::inspect_commands(Platform::Kubeadm),
    )];
    if !restored.other_manifests.is_empty() {
        let start = |path| {
            ShellCommand::new("mv")
                .arg(path)
                .arg("/etc/kubernetes/manifests/")
                .into()
        };
        steps.push(step(
            "Check the old node's other static pods for old addresses and interface names, then \
             start those that you need:",
            restored.other_manifests.iter().map(start).collect(),
        ));
    }
    let mut on_workers = vec![restart];
    if let Some(endpoint) = restored.endpoint {
        steps.push(step(
            &format!(
                "Point the load balancer or DNS name {endpoint} at {server}, and remove the old \
             machines from it. If the name is in /etc/hosts, change it on every node, including \
             this one, and then delete the kube-proxy pods, which have a copy of that file."
            ),
            Vec::new(),
        ));
    } else {
        let edit = ShellCommand::new("sed -i").arg(format!("s|server: .*|server: {server}|"));
        on_workers.insert(0, edit.arg("/etc/kubernetes/kubelet.conf").into());
        steps.push(step(&format!(
            "Change the server to {server} in your own kubeconfig files, and in anything else that \
             used the old address, such as a CNI plugin's settings or Kubespray's nginx or HAProxy \
             on each worker."), Vec::new()));
    }
    steps.push(step(
        "Run this on each worker. It keeps the pods that are in the backup, and stops newer ones:",
        on_workers,
    ));
    steps.push(ManualStep::new(
        "Check that each worker is renewing its lease. Its Ready status may be from the backup:",
        &["kubectl -n kube-node-lease get leases -o custom-columns=:metadata.name,:spec.renewTime"],
    ));
    steps.push(step(
        "Start the controllers on this machine. About six minutes later, they evict the pods of \
         any worker that has not reconnected:",
        vec![format!("{} --continue", cluster_restore::COMMAND)],
    ));
    steps.push(if restored.accepts_joins {
        // Without the file, kubeadm assumes the default address, port and certificate directory.
        let upload = ShellCommand::new("key=$(kubeadm init phase upload-certs --upload-certs")
            .option("--config", KUBEADM_CONFIG)
            .literal("| tail -n 1)");
        let print = r#"kubeadm token create --certificate-key "${key:?}" --print-join-command"#;
        step(
            "To add control-plane nodes, print the join command here, and run it on each new \
             machine, one at a time:",
            vec![upload.into(), print.into()],
        )
    } else {
        ManualStep::new(
            "This cluster has no controlPlaneEndpoint, so kubeadm does not let additional \
             control-plane nodes join.",
            &[],
        )
    });
    steps.push(ManualStep::new(
        "Restart operators and CSI drivers to clear their caches, and check that backups have \
         resumed. Remove any off-site private key and bucket credentials from this machine.",
        &[],
    ));
    steps
}

/// Returns the procedure for a platform whose own tools must create the control plane.
///
/// See "Restoring To New Hosts" in `docs/cli/etcd-snapshot.md` of k3s-io/docs,
/// `docs/datastore/backup_restore.md` of rancher/rke2-docs, and
/// `modules/dr-restoring-cluster-state.adoc` of openshift/openshift-docs.
pub(crate) fn platform_steps(
    platform: &str,
    backup: &str,
    arguments: &ShellCommand,
) -> Vec<ManualStep> {
    let again = ShellCommand::new(cluster_restore::COMMAND).append(arguments.clone());
    if ![Platform::K3s.name(), Platform::Rke2.name()].contains(&platform) {
        let text = if platform == Platform::OpenShift.name() {
            "OpenShift can restore a backup only on a control-plane host of the same cluster and \
             z-stream release. Recover one such host, for example from a disk snapshot, and copy \
             the backup to it. Then print the steps for cluster-restore.sh there:"
        } else {
            "Install the same release of the platform on this machine, then run:"
        };
        return vec![ManualStep {
            text: text.into(),
            commands: vec![again.into()],
        }];
    }
    let archive = |flags| {
        ShellCommand::new("tar")
            .option(flags, backup)
            .suffix("/static_kuberesources_*.tar.gz")
    };
    let reset = ShellCommand::from_program(platform)
        .flag("server --cluster-reset --etcd-s3=false --token=TOKEN")
        .option("--cluster-reset-restore-path", BUMPED_SNAPSHOT);
    // Surviving agents would otherwise keep their stale caches.
    let bump = ShellCommand::new("etcd-lifeboat restore")
        .append(arguments.clone())
        .flag("--replaces-cluster --bump-revision auto")
        .option("--to-snapshot", BUMPED_SNAPSHOT);
    let unit = if platform == Platform::K3s.name() {
        "k3s"
    } else {
        "rke2-server"
    };
    vec![
        ManualStep {
            text: format!(
                "Make sure that all old servers are gone. Install the same release of {platform} with \
                 the same configuration, except for `server`, `node-name` and `node-ip`. Do not start \
                 it yet. Print the cluster's token:"
            ),
            commands: vec![
                archive("-xzOf")
                    .flag("--wildcards")
                    .arg("*/server/token")
                    .into(),
            ],
        },
        ManualStep {
            text: "Restore the snapshot with that token, then start the server:".into(),
            commands: vec![
                bump.into(),
                reset.into(),
                ShellCommand::new("systemctl enable --now").arg(unit).into(),
            ],
        },
        ManualStep::new(
            "Point the agents or their load balancer at this machine, and delete each old server:",
            &["kubectl delete node NAME"],
        ),
    ]
}
