//! Lists the runbook's failure scenarios and their recovery steps, using the cluster's node names.

use super::{ManualStep, cluster_restore, kops, kubeadm, openshift, rancher};
use platform::rancher::RancherServerConfig;
use platform::{Platform, RestoreMethod};
use text::shell::ShellCommand;

const BACKUP_PLACEHOLDER: &str = "BACKUP-NAME";
const BACKUP_PATH_PLACEHOLDER: &str = "/var/lib/etcd-auto-backup/BACKUP-NAME";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunbookScenarioNode {
    pub name: String,
    /// The address at which other nodes reach this one, if known.
    pub address: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunbookScenario {
    pub title: &'static str,
    pub steps: Vec<ManualStep>,
}

/// Returns the scenarios for a cluster, or none if `nodes` is empty.
#[must_use]
pub fn failure_scenarios(
    platform: Platform,
    kubernetes_minor: u32,
    nodes: &[RunbookScenarioNode],
) -> Vec<RunbookScenario> {
    let Some((first, others)) = nodes.split_first() else {
        return Vec::new();
    };
    let names = NodeNames {
        first: &first.name,
        address: first.address.clone(),
        others: others.iter().map(|node| node.name.as_str()).collect(),
    };
    // The most common scenario. A full restore would needlessly discard all later changes.
    let deleted = RunbookScenario {
        title: "Objects were deleted or changed by mistake (the API server is up)",
        steps: vec![ManualStep::new(
            "Restore only the affected objects, not the whole cluster. Run the kubectl \
             plugin on your workstation. It shows a plan and makes no changes unless you \
             add --yes:",
            &["kubectl lifeboat restore namespace/NAME"],
        )],
    };
    let others = match platform.restore_method() {
        Some(RestoreMethod::Components | RestoreMethod::OneService) | None => {
            cluster_restore_scenarios(platform, &names)
        }
        Some(RestoreMethod::PlatformTools) => {
            platform_tool_scenarios(platform, kubernetes_minor, &names)
        }
    };
    [vec![deleted], others].concat()
}

struct NodeNames<'a> {
    first: &'a str,
    address: Option<String>,
    others: Vec<&'a str>,
}

impl NodeNames<'_> {
    /// Returns the failed node and the healthy node to use in examples.
    fn failed_and_healthy(&self) -> (&str, &str) {
        match self.others.last() {
            Some(last) => (last, self.first),
            None => (self.first, "HEALTHY-NODE"),
        }
    }

    fn others(&self) -> String {
        self.others.join(", ")
    }
}

fn cluster_restore_scenarios(platform: Platform, names: &NodeNames<'_>) -> Vec<RunbookScenario> {
    const QUORUM_LOST: &str = "Quorum is lost (the API server is down)";
    let (first, others) = (names.first, names.others());
    let is_single = names.others.is_empty();
    // Only kubeadm names etcd members after their nodes.
    let without = match platform {
        _ if is_single => Vec::new(),
        Platform::Kubeadm => names.others.clone(),
        _ => vec![cluster_restore::GONE_MEMBERS_PLACEHOLDER],
    };
    let restore = |text: String, source| ManualStep {
        text,
        commands: vec![cluster_restore::restore_command(source, &without)],
    };
    let continue_text = format!(
        "Continue with the \u{201c}inspect the cluster\u{201d} step under \
         \u{201c}{QUORUM_LOST}\u{201d}."
    );
    let (lost, healthy) = names.failed_and_healthy();
    let recover = ShellCommand::new("kubectl lifeboat recover").arg(first);
    let mut scenarios = vec![RunbookScenario {
        title: "etcd has failed or must be rolled back, and you have SSH access to the nodes",
        steps: vec![ManualStep {
            text: "On your workstation, pass every control-plane node as you would to ssh. The \
                   command shows a plan and asks before it changes anything. To roll back, add \
                   --at TIME. Without SSH access, follow one of the next scenarios instead:"
                .into(),
            commands: vec![recover.args(&names.others).into()],
        }],
    }];
    if !is_single {
        scenarios.push(RunbookScenario {
            title: "etcd has failed on one node (the others are healthy)",
            steps: vec![ManualStep {
                text: format!("On the failed node (for example, {lost}), rejoin the cluster:"),
                commands: vec![cluster_restore::join_command()],
            }],
        });
    }
    let mut quorum_lost = Vec::new();
    if !is_single {
        quorum_lost.push(ManualStep {
            text: format!(
                "Run `{}` without arguments on each control-plane node to find the one with the \
                 most recent data (in its etcd data directory or a backup). The following steps \
                 assume that this is {first}; adjust the node names as needed.",
                cluster_restore::COMMAND
            ),
            commands: Vec::new(),
        });
        quorum_lost.push(cluster_restore::fence_step(format!(
            "Fence the other control-plane nodes ({others}) if they are still running:"
        )));
    }
    quorum_lost.push(restore(format!("Restore on {first}:"), "--newest"));
    quorum_lost.extend(cluster_restore::post_restore_steps(
        platform,
        first,
        &names.others,
    ));
    scenarios.push(RunbookScenario {
        title: QUORUM_LOST,
        steps: quorum_lost,
    });
    let new_machines = match platform {
        _ if is_single => "",
        Platform::Kubeadm => {
            " Instead of rejoining the other nodes, replace them as described under “A destroyed \
             node must be replaced with a new machine”."
        }
        _ => {
            " Instead of rejoining the other nodes, replace them with new machines set up the \
             same way as the originals."
        }
    };
    scenarios.push(RunbookScenario {
        title: "All control-plane nodes are lost and only a backup remains",
        steps: vec![
            ManualStep {
                text: format!(
                    "Provision a machine with the same name, address and software versions \
                     as {first} (or any other node that you have a backup of). Copy that \
                     node's backup to the machine, or download an off-site backup as \
                     described under “Backups”:"
                ),
                commands: vec![
                    "mkdir -p -m 700 /var/lib/etcd-auto-backup".into(),
                    "cp -a BACKUP-PATH /var/lib/etcd-auto-backup/".into(),
                ],
            },
            ManualStep::new(
                "On the same machine, print the instructions for extracting the \
                 control-plane files from the backup:",
                &[cluster_restore::COMMAND],
            ),
            restore(
                "Once the control-plane files are in place, restore the backup:".into(),
                "latest",
            ),
            ManualStep::new(&format!("{continue_text}{new_machines}"), &[]),
        ],
    });
    // A restore reverts everything, so back up the current state first.
    scenarios.push(RunbookScenario {
        title: "The whole cluster must be rolled back to an earlier state (the API server is up)",
        steps: vec![
            ManualStep {
                text: format!(
                    "These steps roll back the whole cluster and discard every change made \
                     since the backup. On {first}, back up the current state, then choose a \
                     backup taken before the problem occurred:"
                ),
                commands: vec!["etcd-lifeboat backup".into(), "etcd-lifeboat list".into()],
            },
            cluster_restore::fence_step(if is_single {
                format!("Fence {first}:")
            } else {
                format!("Fence each node, starting with {others} and finishing with {first}:")
            }),
            restore(format!("Restore on {first}:"), BACKUP_PLACEHOLDER),
            ManualStep::new(&continue_text, &[]),
        ],
    });
    if platform == Platform::Kubeadm && !is_single {
        scenarios.push(RunbookScenario {
            title: "A destroyed node must be replaced with a new machine (the others are healthy)",
            steps: kubeadm::replace_node(lost, healthy),
        });
    }
    scenarios
}

fn platform_tool_scenarios(
    platform: Platform,
    kubernetes_minor: u32,
    names: &NodeNames<'_>,
) -> Vec<RunbookScenario> {
    let others = names.others();
    let (lost, healthy) = names.failed_and_healthy();
    let mut scenarios = Vec::new();
    let server = RancherServerConfig::with_defaults(platform, names.address.clone());
    let restore = match (&server, platform) {
        (Some(server), _) => {
            if !names.others.is_empty() {
                let mut steps = vec![ManualStep {
                    text: format!(
                        "On {healthy} or another healthy server, delete the failed node:"
                    ),
                    commands: vec![ShellCommand::new("kubectl delete node").arg(lost).into()],
                }];
                steps.push(rancher::stop_one(server, lost));
                steps.push(rancher::rejoin(server, lost));
                let token = format!("{}/server/token", server.data_dir);
                steps.push(ManualStep {
                    text: "To replace the server with a new machine instead, join that machine \
                     to the cluster as an additional server, using the address and token of a \
                     healthy server. To print the token:"
                        .into(),
                    commands: vec![ShellCommand::new("cat").arg(token).into()],
                });
                scenarios.push(RunbookScenario {
                    title: "etcd has failed on one server (the others are healthy)",
                    steps,
                });
            }
            let backup = ShellCommand::fragment().arg(BACKUP_PLACEHOLDER);
            let source = rancher::RancherRestoreSource::Backup(&backup);
            rancher::restore(server, source, names.first, &others)
        }
        (None, Platform::OpenShift) => {
            let scripts = openshift::OpenShiftScriptCapabilities::for_version(kubernetes_minor);
            let source = openshift::OpenShiftRestoreSource::Backup(BACKUP_PATH_PLACEHOLDER);
            openshift::restore(scripts, source, names.others.is_empty())
        }
        (None, Platform::Kops) => kops::restore(&[]),
        _ => vec![ManualStep::new(
            "Export the most recent backup as an etcd snapshot, then restore it as \
             described in your platform's documentation. The following command creates the \
             snapshot and bumps the revision so that clients discard their stale caches:",
            &["etcd-lifeboat restore latest --bump-revision auto --to-snapshot /root"],
        )],
    };
    let mut steps = vec![ManualStep::new(
        "Run the following on each surviving control-plane node. The command selects a \
         backup and prints the remaining steps, tailored to that node. If those steps \
         differ from this runbook, follow the command's output:",
        &[cluster_restore::COMMAND],
    )];
    steps.extend(restore);
    scenarios.push(RunbookScenario {
        title: "Quorum is lost, all data is lost, or the cluster must be rolled back",
        steps,
    });
    scenarios
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(count: usize) -> Vec<RunbookScenarioNode> {
        let node = |number| RunbookScenarioNode {
            name: format!("node{number}"),
            address: Some(format!("10.0.0.{number}")),
        };
        (1..=count).map(node).collect()
    }

    fn commands(platform: Platform, count: usize) -> String {
        let scenarios = failure_scenarios(platform, 34, &nodes(count));
        let steps = scenarios.iter().flat_map(|case| &case.steps);
        let commands: Vec<_> = steps.flat_map(|step| step.commands.clone()).collect();
        commands.join("\n")
    }

    /// A member with quorum is never replaced, so every node must be fenced first.
    #[test]
    fn full_rollback_fences_all_nodes_first() {
        for count in [1, 3] {
            let scenarios = failure_scenarios(Platform::Kubeadm, 34, &nodes(count));
            let wrong = scenarios
                .iter()
                .find(|case| case.title.contains("whole cluster must be rolled back"));
            let steps = &wrong.unwrap().steps;
            assert_eq!(steps[1].commands, [cluster_restore::fence_command()]);
            assert!(
                steps[1].text.ends_with("and finishing with node1:")
                    || steps[1].text == "Fence node1:"
            );
        }
    }

    #[test]
    fn failed_server_is_stopped_before_its_data_is_moved() {
        let k3s = ["systemctl stop k3s"];
        let rke2 = ["systemctl stop rke2-server", "rke2-killall.sh"];
        for (platform, stop) in [(Platform::K3s, &k3s[..]), (Platform::Rke2, &rke2[..])] {
            let scenarios = failure_scenarios(platform, 34, &nodes(3));
            let case = scenarios
                .iter()
                .find(|case| case.title.contains("one server"));
            let steps = &case.unwrap().steps;
            assert!(steps[1].text.starts_with("On node3, stop the service"));
            assert_eq!(steps[1].commands, stop);
            assert!(steps[2].commands.last().unwrap().starts_with("mv "));
        }
    }

    #[test]
    fn commands_use_node_names() {
        let kubeadm = commands(Platform::Kubeadm, 3);
        for expected in [
            "cluster-restore --newest --without node2,node3\n",
            "cluster-restore BACKUP-NAME --without node2,node3\n",
            "kubectl delete node node3\n",
        ] {
            assert!(kubeadm.contains(expected), "{expected}: {kubeadm}");
        }
        assert!(commands(Platform::Rke2, 3).contains("https://10.0.0.1:9345"));
        // Kubespray does not name members after their nodes.
        let kubespray = commands(Platform::Kubespray, 3);
        assert!(
            kubespray.contains(cluster_restore::GONE_MEMBERS_PLACEHOLDER),
            "{kubespray}"
        );
        let alone = commands(Platform::Kubeadm, 1);
        assert!(
            !alone.contains("--without") && !alone.contains("--join"),
            "{alone}"
        );
        assert_eq!(failure_scenarios(Platform::Kubeadm, 34, &[]), []);
    }
}
