//! Builds the `etcd-lifeboat cluster-restore` commands that are suggested to the user.

use super::ManualStep;
use platform::{Platform, RestoreMethod};
use text::shell::ShellCommand;

/// The base command. Without arguments, it diagnoses the node.
pub const COMMAND: &str = "etcd-lifeboat cluster-restore";

/// A placeholder for the members that only the user can confirm to be gone.
pub const GONE_MEMBERS_PLACEHOLDER: &str = "POWERED-OFF-OR-FENCED-MEMBERS";

/// Returns the command that stops a node's control plane and moves its member aside.
#[must_use]
pub fn fence_command() -> String {
    format!("{COMMAND} --stand-down")
}

/// Returns the command that rejoins a node with an empty member.
#[must_use]
pub fn join_command() -> String {
    format!("{COMMAND} --join")
}

/// Returns the command that starts a new cluster. `source` is fixed text, such as `latest`,
/// `--newest` or a placeholder. `without` lists all other members of the old cluster.
#[must_use]
pub fn restore_command(source: &'static str, without: &[&str]) -> String {
    let without = (!without.is_empty()).then(|| without.join(","));
    ShellCommand::new(COMMAND)
        .literal(source)
        .options("--without", without)
        .into()
}

/// Returns the commands that resume the restored node after the user has inspected it.
#[must_use]
pub fn continue_commands() -> [String; 2] {
    [
        format!("{COMMAND} --continue"),
        "systemctl restart kubelet".into(),
    ]
}

/// Returns the commands that join another node of the old cluster to the restored one.
#[must_use]
pub fn rejoin_commands() -> [String; 3] {
    [
        format!("{}    # unless already fenced", fence_command()),
        join_command(),
        format!("{COMMAND} --continue      # only if the output tells you to"),
    ]
}

/// Returns the step that extracts etcd-lifeboat from its image with containerd. Returns `None` on
/// platforms where the static binary must be copied instead.
#[must_use]
pub fn install_binary_step(platform: Platform, image: &str) -> Option<ManualStep> {
    let ctr = match platform {
        Platform::K3s => "k3s ctr",
        Platform::Rke2 => {
            "/var/lib/rancher/rke2/bin/ctr --address /run/k3s/containerd/containerd.sock -n k8s.io"
        }
        Platform::OpenShift | Platform::MicroShift | Platform::Talos => return None,
        _ => "ctr -n k8s.io",
    };

    let dir = "/run/lifeboat-image";
    let ctr = |command| ShellCommand::new(ctr).literal(command);
    let mount = ctr("images mount --rw").arg(image).arg(dir);
    let install = ShellCommand::new("install -m 0755")
        .arg(format!("{dir}/etcd-lifeboat"))
        .literal("/usr/local/bin/");
    Some(ManualStep {
        text: "If `etcd-lifeboat` is not installed on the node, extract it from the container \
         image. If `/usr/local/bin` is not in your PATH, run the binary as \
         `/usr/local/bin/etcd-lifeboat`:"
            .into(),
        commands: vec![
            ShellCommand::new("mkdir -p").arg(dir).and(mount).into(),
            install.into(),
            ctr("images unmount --rm").arg(dir).into(),
        ],
    })
}

#[must_use]
pub fn fence_step(text: String) -> ManualStep {
    ManualStep {
        text,
        commands: vec![fence_command()],
    }
}

/// Warns that two of three old members are enough to revive the old cluster.
pub const ONE_AT_A_TIME_WARNING: &str = "If any of the other nodes are powered off, start them one at a \
 time and immediately fence each one with --stand-down. Otherwise, they could regain quorum \
 among themselves and form a second cluster with the old data. ";

/// Returns the commands that inspect the cluster from a node where root has no kubeconfig.
#[must_use]
pub fn inspect_commands(platform: Platform) -> Vec<String> {
    let config = platform.admin_kubeconfig();
    let config = config.map(|path| {
        ShellCommand::new("export")
            .option("KUBECONFIG=", path)
            .to_string()
    });
    let queries = ["kubectl get nodes", "kubectl get pods -A"].map(String::from);
    config.into_iter().chain(queries).collect()
}

/// Returns the steps that follow a restore on the node `first`.
#[must_use]
pub fn post_restore_steps(platform: Platform, first: &str, others: &[&str]) -> Vec<ManualStep> {
    let mut steps = vec![
        ManualStep {
            text: format!(
                "On {first}, inspect the cluster. Power off any running node that is \
                 missing from the node list. Such a node joined after the backup was taken, \
                 and its pods may still be using volumes:"
            ),
            commands: inspect_commands(platform),
        },
        ManualStep {
            text: format!("On {first}, start the controllers and restart the kubelet:"),
            commands: continue_commands().into(),
        },
    ];
    // This platform has a single node, and its controllers started with the service.
    if platform.restore_method() == Some(RestoreMethod::OneService) {
        steps.truncate(1);
        return steps;
    }
    if !others.is_empty() {
        steps.push(ManualStep {
            text: format!(
                "{ONE_AT_A_TIME_WARNING}Rejoin {}, one node at a time:",
                others.join(", ")
            ),
            commands: rejoin_commands().into(),
        });
    }
    steps.push(ManualStep::new(
        "On each worker node:",
        &["systemctl restart kubelet"],
    ));
    steps.push(ManualStep::new(
        "Restart operators, CSI drivers and autoscalers to clear their stale caches. Run the \
         following for each of their namespaces:",
        &["kubectl -n NAMESPACE rollout restart deployment,daemonset"],
    ));
    steps
}
