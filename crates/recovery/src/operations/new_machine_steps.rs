//! Adds the work that a new machine needs to the steps of an ordinary restore.

use crate::console::Console;
use crate::error::{Result, bail};
use crate::journal::Journal;
use crate::local_node::LocalNode;
use crate::new_machine::{cluster_objects, install, kubelet};
use etcd_client::MemberClient;
use kubernetes_objects::object_selection::root_from_etcd_prefix;
use std::time::{Duration, Instant};

/// How long the kubelet gets to register its Node.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Runs once etcd may start, so that a rollback never has to undo it.
pub(super) fn start_supervisors(journal: &Journal) -> Result<()> {
    let Some(machine) = &journal.new_machine else {
        return Ok(());
    };
    install::enable_services(journal)?;
    if machine.kubernetes.is_some() {
        kubelet::start()?;
    }
    Ok(())
}

/// Keeps the `kubernetes` Service from listing the old API servers until their leases expire.
pub(super) async fn forget_old_api_servers(node: &LocalNode, journal: &Journal) -> Result<()> {
    if let (Some(_), Some(server)) = (journal.restored_machine(), &node.control_plane.api_server) {
        let dir = format!("{}masterleases", root_from_etcd_prefix(&server.etcd_prefix));
        MemberClient::connect(&node.local_connection())
            .await?
            .delete_directory(&dir)
            .await?;
    }
    Ok(())
}

pub(super) async fn update_objects(
    node: &LocalNode,
    journal: &Journal,
    console: &dyn Console,
) -> Result<()> {
    let (Some(machine), Some(local)) = (journal.restored_machine(), node.api_server_connection())
    else {
        return Ok(());
    };
    let Some(old) = &machine.kubernetes else {
        return Ok(());
    };
    console.report("replacing the old control-plane Nodes and their addresses");
    let api = cluster_objects::connect(&local).await?;
    let started = Instant::now();
    while let Err(error) = cluster_objects::update(&api, machine, old).await {
        if started.elapsed() > UPDATE_TIMEOUT {
            bail!(
                "the API server is running, but the restored objects cannot be updated: \
                   {error}\nIf the Node is missing, check `journalctl -u kubelet`. If an admission \
                   webhook is unreachable, set its failurePolicy to Ignore for now, using \
                   /etc/kubernetes/admin.conf. Then run `etcd-lifeboat cluster-restore --resume`"
            );
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(())
}
