//! The commands of `etcd-lifeboat cluster-restore`, on platforms where it restores etcd itself.

use super::Instruction;
use platform::{Platform, RestoredBy};
use text::shell::ShellCommand;

/// Says what is the case on a node.
pub const COMMAND: &str = "etcd-lifeboat cluster-restore";

/// Where only a person can know which members are gone.
pub const GONE_MEMBERS: &str = "POWERED-OFF-OR-FENCED-MEMBERS";

/// Stops the control plane of a node, and moves its member aside.
#[must_use]
pub fn stand_down() -> String {
    format!("{COMMAND} --stand-down")
}

/// Lets a node join again, with an empty member.
#[must_use]
pub fn join() -> String {
    format!("{COMMAND} --join")
}

/// Starts a new cluster. `source` is fixed text, such as `latest`, `--newest` or a placeholder.
/// `without` lists all other members of the old cluster.
#[must_use]
pub fn restore(source: &'static str, without: &[&str]) -> String {
    let without = (!without.is_empty()).then(|| without.join(","));
    ShellCommand::new(COMMAND)
        .literal(source)
        .options("--without", without)
        .into()
}

/// Starts what waits on the restored node until a person has looked.
#[must_use]
pub fn go_on() -> [String; 2] {
    [
        format!("{COMMAND} --continue"),
        "systemctl restart kubelet".into(),
    ]
}

/// How another node of the old cluster joins a restored one.
#[must_use]
pub fn join_restored() -> [String; 3] {
    [
        format!("{}    # unless already fenced", stand_down()),
        join(),
        format!("{COMMAND} --continue      # only if the output tells you to"),
    ]
}

/// How the program comes from its image to a node, where containerd has it. `None` where the static program must be copied.
#[must_use]
pub fn get_program(platform: Platform, image: &str) -> Option<Instruction> {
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
    Some(Instruction {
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

/// The control planes that must stop before a restore.
#[must_use]
pub fn stop(text: String) -> Instruction {
    Instruction {
        text,
        commands: vec![stand_down()],
    }
}

/// Two of three old members are a quorum of the old cluster.
pub const ONE_AT_A_TIME: &str = "If any of the other nodes are powered off, start them one at a \
 time and immediately fence each one with --stand-down. Otherwise, they could regain quorum \
 among themselves and form a second cluster with the old data. ";

/// Shows the cluster, on a control-plane node. root has no kubeconfig there.
#[must_use]
pub fn look(platform: Platform) -> Vec<String> {
    let config = platform.admin_kubeconfig();
    let config = config.map(|path| {
        ShellCommand::new("export")
            .option("KUBECONFIG=", path)
            .to_string()
    });
    let shows = ["kubectl get nodes", "kubectl get pods -A"].map(String::from);
    config.into_iter().chain(shows).collect()
}

/// What follows a restore on the node `first`. `others` are the other nodes.
#[must_use]
pub fn after_restore(platform: Platform, first: &str, others: &[&str]) -> Vec<Instruction> {
    let mut steps = vec![
        Instruction {
            text: format!(
                "On {first}, inspect the cluster. Power off any running node that is \
                 missing from the node list. Such a node joined after the backup was taken, \
                 and its pods may still be using volumes:"
            ),
            commands: look(platform),
        },
        Instruction {
            text: format!("On {first}, start the controllers and restart the kubelet:"),
            commands: go_on().into(),
        },
    ];
    // Its controllers have started with it, and it is the only node.
    if platform.restored_by() == Some(RestoredBy::OneService) {
        steps.truncate(1);
        return steps;
    }
    if !others.is_empty() {
        steps.push(Instruction {
            text: format!(
                "{ONE_AT_A_TIME}Rejoin {}, one node at a time:",
                others.join(", ")
            ),
            commands: join_restored().into(),
        });
    }
    steps.push(Instruction::new(
        "On each worker node:",
        &["systemctl restart kubelet"],
    ));
    steps.push(Instruction::new(
        "Restart operators, CSI drivers and autoscalers to clear their stale caches. Run the \
         following for each namespace that they run in:",
        &["kubectl -n NAMESPACE rollout restart deployment,daemonset"],
    ));
    steps
}
