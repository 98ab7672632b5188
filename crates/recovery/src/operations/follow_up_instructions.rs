//! Tells the user what to do next after an operation on this node.

use crate::instructions::cluster_restore;
use crate::instructions::new_machine::{RestoredControlPlane, next_steps};
use crate::journal::{Journal, RecoveryOperation};
use crate::local_node::LocalNode;
use crate::new_machine::install::OTHER_MANIFESTS_DIR;
use platform::Platform;
use text::manual_steps::format_numbered;

/// Returns the instructions shown while a restored node's controllers are paused.
pub(super) fn pause_text(node: &LocalNode, journal: &Journal) -> String {
    let mut text = format!(
        "\netcd and the API server on {} are running. The controller manager and scheduler are \
         still stopped.\n",
        node.name()
    );
    if let Some(machine) = journal.restored_machine()
        && let (Some(old), Some(server)) = (&machine.kubernetes, &node.control_plane.api_server)
    {
        let created = machine.created.iter();
        let steps = next_steps(&RestoredControlPlane {
            server: &server.url,
            endpoint: old.endpoint.as_deref(),
            accepts_joins: old.accepts_joins,
            other_manifests: created
                .filter(|path| path.starts_with(&format!("{OTHER_MANIFESTS_DIR}/")))
                .collect(),
        });
        return format!(
            "{text}However, a node that connects starts its restored pods immediately, including any \
             controllers among them.\n\n{}\n",
            format_numbered(&steps).join("\n")
        );
    }
    if journal.operation != RecoveryOperation::Join {
        text += "However, kubelets and any controllers that run as pods will start acting on \
             the restored data immediately.\n\nNodes that joined after the backup was taken \
             are missing from the restored cluster, but their pods may still be running and \
             writing to volumes. Inspect the cluster now, and power off any running node that \
             is missing from the node list:\n";
        text += &lines(&cluster_restore::inspect_commands(node.located.platform));
        text += &format!(
            "If the restored data is not what you expected, fence this node before \
             restoring another backup: {}\n",
            cluster_restore::fence_command()
        );
    }
    text += &format!(
        "When you are ready to start the controller manager and scheduler, run the following on \
         this node:\n{}",
        lines(&cluster_restore::continue_commands())
    );
    text + &other_nodes_text(node, journal)
}

fn lines(commands: &[String]) -> String {
    commands
        .iter()
        .map(|command| format!("  {command}\n"))
        .collect()
}

/// Returns the instructions for recovering the other nodes of the previous cluster.
pub(super) fn other_nodes_text(node: &LocalNode, journal: &Journal) -> String {
    if let Some(machine) = journal.restored_machine() {
        return format!(
            "Point all clients at {} and restart them. To add members, use `etcdctl member add`. Never \
             start the old machines again.\n",
            machine.address
        );
    }
    let mut text = String::new();
    if journal.together.is_some() {
        text += "On each of the other nodes listed in --members, wait for the API server to \
         respond, then run:\n";
        text += &lines(&cluster_restore::continue_commands());
    }
    if journal.without.is_empty() {
        return text;
    }
    text += &format!(
        "{}\nRun the following on {}, one node at a time:\n",
        cluster_restore::ONE_AT_A_TIME_WARNING.trim_end(),
        journal.without.join(", ")
    );
    text += &lines(&cluster_restore::rejoin_commands());
    if node.located.platform == Platform::Kubeadm {
        text += "If a node is permanently gone, see \
                 docs/runbooks/replace-member.md#replace-a-destroyed-machine\n";
    }
    text
}
