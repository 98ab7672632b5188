//! Rolls back an operation. The old member is restarted if no new one has been started; otherwise
//! the node is fenced.

use super::step_runner::OperationRunner;
use crate::console::{Console, ConsoleMessage};
use crate::diagnosis::{LocalMemberState, PeerState, stale_data_warning};
use crate::error::{RecoveryError, Result, bail, problem};
use crate::inspect::node_and_peers::{NodeSurvey, survey};
use crate::inspect::recovery_options;
use crate::journal::rollback_action::RollbackAction;
use crate::journal::{Journal, OperationStep, RecoveryOperation, StoppedComponent};
use crate::local_node::LocalNode;
use crate::operations::join_and_resume::{begin_journal, log_operation, run_operation};
use crate::operations::restore_new_machine::uninstall;
use crate::preflight::checks::{check_certificates, check_node, check_space_for_replay};
use etcd_client::MemberClient;
use jiff::Timestamp;
use platform::control_plane::{ComponentLauncher, ControlPlaneComponent};
use restore::StoppedMemberState;
use restore::recovery_options::ranking::best_recovery_option;
use text::escape::counted;
use text::shell::ShellCommand;

/// Rolls back the unfinished operation on this node.
///
/// `not_restored` lists unreachable members that the user confirms have not been restored since.
pub async fn roll_back(
    mut node: LocalNode,
    not_restored: &[String],
    console: &dyn Console,
) -> Result<()> {
    let Some(journal) = node.journal.clone() else {
        bail!(
            "nothing to roll back: no operation is in progress on this node.\nTo undo the \
             last completed restore and start a new cluster from the previous data, run:\n  \
             etcd-lifeboat cluster-restore --rollback --force"
        );
    };
    match node.rollback_action(&journal) {
        RollbackAction::Unavailable => Err(rollback_refusal(&node, &journal)),
        RollbackAction::Discard => {
            node.lock()?;
            move_back(&node, &journal)?;
            if journal.began_on_blank_machine() {
                return uninstall(&node.journal_file, &journal, console);
            }
            node.journal_file.finish(&journal)?;
            console
                .print("Rolled back. Nothing had been stopped yet, so this node is unchanged.\n");
            Ok(())
        }
        RollbackAction::Abandon => abandon_restore(node, journal, console).await,
        RollbackAction::Fence => {
            if journal.operation == RecoveryOperation::Join
                && journal.next >= OperationStep::StartEtcd
            {
                console.confirm(
                    node.name(),
                    "The new etcd member on this node will be stopped. If it has already been \
                     promoted to a voting member and the cluster has only two members, the \
                     cluster will lose quorum.",
                )?;
            }
            roll_back_to_fenced(&mut node, &journal, console).await
        }
        RollbackAction::RestartOldMember => {
            start_old_member(node, journal, not_restored, console).await
        }
    }
}

/// Explains why a rollback is not possible and what to do instead.
fn rollback_refusal(node: &LocalNode, journal: &Journal) -> RecoveryError {
    let operation = journal.operation.name();
    let dirs = node.dirs(&journal.work_dir_name());
    let old = dirs.old_data_dir();
    let old = old.display();
    match journal.operation {
        RecoveryOperation::StandDown if !dirs.is_old_moved_aside() => problem!(
            "cannot roll back: this node has no previous etcd data, so etcd would start with an \
             empty database; no changes were made.\n{}Either restore a backup, or run the following to rejoin the cluster:\n  \
             etcd-lifeboat cluster-restore --join",
            finish_fence_hint(journal)
        ),
        RecoveryOperation::StandDown => problem!(
            "cannot roll back: restarting the old etcd member could cause split brain; no \
             changes were made. A restore or join operation was previously started on this \
             node.\nTo rejoin the cluster, run:\n  etcd-lifeboat cluster-restore \
             --join\nAlternatively, restore a backup, or use --from-this-disk to start a new \
             cluster from the previous data in {old}"
        ),
        RecoveryOperation::Join => problem!(
            "cannot roll back: this node is already a voting member and may be needed for \
             quorum.\nTo finish joining the cluster, run `etcd-lifeboat cluster-restore \
             --continue` (or `--resume` if the previous run was interrupted).\nIf etcd on this \
             node is unhealthy, run `etcd-lifeboat cluster-restore --stand-down`, then retry \
             with --join"
        ),
        RecoveryOperation::Restore | RecoveryOperation::RestoreFromDisk
            if dirs.is_old_moved_aside() =>
        {
            problem!(
                "cannot roll back the {operation}: etcd has already started, and clients may have \
             seen the restored data.\nTo discard all changes since the restore and start a \
             new cluster from the previous data in {old}, run:\n  etcd-lifeboat \
             cluster-restore --rollback --force\nTo restore a different backup, fence this \
             node first:\n  etcd-lifeboat cluster-restore --stand-down"
            )
        }
        RecoveryOperation::Restore | RecoveryOperation::RestoreFromDisk => problem!(
            "cannot roll back the {operation}: etcd has already started, and clients may have \
             seen the restored data.\nTo restore a different backup, fence this node \
             first:\n  etcd-lifeboat cluster-restore --stand-down"
        ),
    }
}

/// Returns a hint to finish fencing, which must complete before another operation can start.
fn finish_fence_hint(stand_down: &Journal) -> &'static str {
    match stand_down.next {
        OperationStep::Done => "",
        _ => {
            "Finish the interrupted --stand-down operation first:\n  etcd-lifeboat \
            cluster-restore --resume\n"
        }
    }
}

/// Returns what to do if another node has been restored, which this node may be unable to detect.
fn restored_elsewhere_hint(journal: &Journal) -> &'static str {
    match (journal.operation, journal.next, journal.is_undone) {
        (RecoveryOperation::StandDown, OperationStep::Done, false) => {
            "join this node to the restored cluster instead:\n  etcd-lifeboat \
             cluster-restore --join"
        }
        (RecoveryOperation::StandDown, _, false) => {
            "finish the interrupted --stand-down operation instead:\n  etcd-lifeboat \
             cluster-restore --resume"
        }
        _ => "fence this node instead:\n  etcd-lifeboat cluster-restore --stand-down",
    }
}

/// Moves everything back and restarts the old member, unless a restored cluster may be running.
async fn start_old_member(
    mut node: LocalNode,
    journal: Journal,
    not_restored: &[String],
    console: &dyn Console,
) -> Result<()> {
    let is_stand_down = journal.operation == RecoveryOperation::StandDown;
    let survey = survey(&node).await;
    let (other, silent) = other_clusters(&survey);
    if let Some(other) = other {
        // The old member may have started already.
        if !is_stand_down || journal.is_undone {
            console.report(&format!(
                "{other}. Fencing this node instead (as with --stand-down)"
            ));
            return roll_back_to_fenced(&mut node, &journal, console).await;
        }
        bail!(
            "cannot roll back: {other}. Restarting the old etcd member on this node could cause \
             split brain; no changes were made.\n{}Join this node to the restored cluster:\n  \
             etcd-lifeboat cluster-restore --join",
            finish_fence_hint(&journal)
        );
    }
    // The original `--without` list is stale: a fenced node may have been restored since.
    let unknown: Vec<_> = silent
        .into_iter()
        .filter(|name| !not_restored.contains(name))
        .collect();
    // The old member could form a quorum with its former peers, alongside the restored cluster.
    if !unknown.is_empty() {
        bail!(
            "cannot roll back: no response from {}. If another node has already been restored, \
             rolling back could cause split brain. No changes were made.\nIf you are sure that \
             no other node has been restored, run:\n  {}\nIf another node has been restored, {}",
            unknown.join(", "),
            ShellCommand::new("etcd-lifeboat cluster-restore --rollback")
                .option("--without", unknown.join(",")),
            restored_elsewhere_hint(&journal)
        );
    }
    console.confirm(
        node.name(),
        &format!(
            "{}etcd will be restarted with this node's previous data.\nIf another node has been \
             restored in the meantime, this could cause split brain. In that case, abort now \
             and {}",
            stale_data_warning(&survey.facts).unwrap_or_default(),
            restored_elsewhere_hint(&journal)
        ),
    )?;
    node.lock()?;
    console.report("moving the previous etcd data back into place");
    move_back(&node, &journal)?;
    if let Some(work_dir) = &journal.waiting {
        return return_to_paused(&node, &node.journal_file.read_archived(work_dir)?, console);
    }
    for stopped in &journal.stopped {
        start_component(&node, stopped)?;
    }
    node.journal_file.finish(&journal)?;
    log_operation(&node, &journal, true, console);
    console.print("Rollback complete. This node's control plane is starting.\n");
    Ok(())
}

fn start_component(node: &LocalNode, stopped: &StoppedComponent) -> Result<()> {
    // An earlier rollback may have unblocked the unit and exited before starting it.
    let is_unit = matches!(stopped.started_by, ComponentLauncher::Unit(_));
    // An interrupted operation may not have moved this manifest away.
    if is_unit || !node.manager.can_start(&stopped.started_by) {
        node.manager.start(&stopped.started_by)?;
    }
    Ok(())
}

/// Moves the old data back. The rollback is journaled first, so that the operation cannot be
/// resumed after a crash.
fn move_back(node: &LocalNode, journal: &Journal) -> Result<()> {
    let undone = Journal {
        is_undone: true,
        ..journal.clone()
    };
    node.journal_file.write(&undone)?;
    let dirs = node.dirs(&journal.work_dir_name());
    Ok(dirs.undo(journal.next >= OperationStep::Place)?)
}

/// Abandons a restore whose etcd was started but is not serving, and fences the node. The old
/// member never restarts, because the new one may have served or been part of a quorum.
pub(super) async fn abandon_restore(
    mut node: LocalNode,
    journal: Journal,
    console: &dyn Console,
) -> Result<()> {
    check_does_not_serve(&node, &journal, console).await?;
    let mut question = String::from(
        "The restored etcd member will be stopped and its data moved aside. This node will be \
         fenced, as with --stand-down. You can then rejoin the cluster or start another restore. \
         Any writes made since this restore may be lost. ",
    );
    question += &describe_lost_writes(&node, &journal);
    if let Some(earlier) = &journal.from_earlier {
        let retained = node.dirs(earlier).old_data_dir();
        question += &format!(
            " The data you were rolling back to is retained in {}.",
            retained.display()
        );
    }
    console.confirm(node.name(), &question)?;
    node.lock()?;
    // The next restore must start above this one's revision.
    node.journal_file.archive_abandoned(&journal)?;
    let fence = Journal {
        began_new_cluster: true,
        ..journal.to_rollback_fence()
    };
    node.journal_file.write(&fence)?;
    run_operation(&node, fence, console).await
}

/// Fails if the restored cluster is serving and the restore can continue. The cluster ID is
/// compared because another etcd may be listening at the same address.
async fn check_does_not_serve(
    node: &LocalNode,
    journal: &Journal,
    console: &dyn Console,
) -> Result<()> {
    let survey = survey(node).await;
    let cluster_id = survey.own_cluster_id.map(|id| format!("{id:x}"));
    let runner = OperationRunner::new(node, journal.clone(), console);
    match survey.facts.member {
        LocalMemberState::Unknown { problem } => bail!(
            "cannot roll back: the state of etcd on this node is unknown ({problem}); no changes \
             were made.\nIf etcd requires authentication, finish the restore with:\n  \
             etcd-lifeboat cluster-restore --resume --user root"
        ),
        LocalMemberState::Quorum { .. }
            if cluster_id == journal.cluster_id && runner.recheck_peers().await.is_ok() =>
        {
            bail!(
                "refusing to roll back: the restore is almost complete, and etcd is running and \
                 has quorum; no changes were made. To finish the restore, run:\n  etcd-lifeboat \
                 cluster-restore --resume"
            )
        }
        _ => Ok(()),
    }
}

/// Describes what is lost with the new member, which may have served for weeks before going down.
fn describe_lost_writes(node: &LocalNode, journal: &Journal) -> String {
    let start = journal.revision.unwrap_or_default();
    match StoppedMemberState::read(node.data_dir(), node.wal_dir()) {
        Ok(placed) => {
            let members = placed.facts.membership.map_or(0, |list| list.members.len());
            format!(
                "The restored cluster started at revision {start} and may have advanced as far \
                 as revision {}. It has {}.",
                placed.revision,
                counted(members, "member")
            )
        }
        Err(error) => format!(
            "Cannot determine how many writes would be lost because the data directory is \
             unreadable: {error}."
        ),
    }
}

/// Returns the node to the earlier operation that was paused for the user.
fn return_to_paused(node: &LocalNode, earlier: &Journal, console: &dyn Console) -> Result<()> {
    for stopped in &earlier.stopped {
        let starts_first = matches!(
            stopped.component,
            ControlPlaneComponent::Etcd | ControlPlaneComponent::KubeApiserver
        );
        if starts_first {
            start_component(node, stopped)?;
        }
    }
    node.journal_file.write(earlier)?;
    console.print(
        "Rollback complete. An earlier recovery operation on this node is still unfinished. Run \
         `etcd-lifeboat cluster-restore` to see the next step.\n",
    );
    Ok(())
}

/// Reverts to the data from before a restore that has already served clients. This starts a new
/// cluster above every revision that clients have seen; restarting the old member would confuse
/// them.
pub async fn force_roll_back(mut node: LocalNode, console: &dyn Console) -> Result<()> {
    check_node(&node)?;
    let earlier = match &node.journal {
        Some(journal) if !node.rollback_action(journal).is_too_late() => {
            bail!(
                "--force is not needed because the {} operation can still be rolled back \
                 normally; no changes were made. Retry without --force",
                journal.operation.name()
            )
        }
        Some(journal) if journal.operation == RecoveryOperation::StandDown => {
            return Err(rollback_refusal(&node, journal));
        }
        Some(journal) => journal.clone(),
        None => last_restore(&node)?,
    };
    let is_restore = earlier.operation.is_restore();
    let from = node.dirs(&earlier.work_dir_name());
    if !is_restore || !from.is_old_moved_aside() {
        bail!(
            "cannot roll back: no pre-restore data found in {}; no changes were made.\n{}",
            from.old_data_dir().display(),
            force_alternative(&node)
        );
    }
    check_single_member(&node).await?;
    check_space_for_replay(&node, &from.old_data_dir())?;
    let member = (from.old_data_dir(), from.old_wal_dir());
    let options = recovery_options::find_without_backups(&node, member, console);
    console.show(ConsoleMessage::Options(&options.all));
    let Some(option) = best_recovery_option(&options.all) else {
        bail!(
            "cannot roll back: the previous data in {} is not restorable; no changes were \
             made.\n{}",
            from.old_data_dir().display(),
            force_alternative(&node)
        );
    };
    for warning in check_certificates(&node, Timestamp::now())? {
        console.warn(&warning);
    }
    console.confirm(
        node.name(),
        &format!(
            "This node's control plane will be stopped, and a new single-member cluster \
             will start from the pre-restore data in {}. The new cluster will not include \
             any changes made since the restore at {}. The current data will be kept on \
             disk.",
            from.old_data_dir().display(),
            earlier.started_at
        ),
    )?;
    node.lock()?;
    let mut journal = begin_journal(&node, RecoveryOperation::RestoreFromDisk, None)?;
    journal.switch_to_disk_restore(option);
    journal.from_earlier = Some(earlier.work_dir_name());
    journal.without.clone_from(&earlier.without);
    journal.earlier_waits = node.journal.is_some();
    journal.waiting = node.journal.as_ref().map(Journal::work_dir_name);
    node.journal_file.archive(&earlier)?;
    node.journal_file.write(&journal)?;
    run_operation(&node, journal, console).await
}

/// Returns the most recent completed restore on this node.
fn last_restore(node: &LocalNode) -> Result<Journal> {
    let archived = node.journal_file.list_archived().into_iter();
    let served = archived.filter(|journal| !journal.is_undone && journal.revision.is_some());
    served
        .max_by_key(|journal| journal.started_at)
        .ok_or_else(|| {
            problem!(
                "cannot roll back: no record of a completed restore on this node; no changes \
                 were made"
            )
        })
}

/// Fails if the restored cluster has other members, which would keep serving the restored data.
async fn check_single_member(node: &LocalNode) -> Result<()> {
    let survey = survey(node).await;
    let peers = survey.facts.peers.iter();
    let others = peers.filter(|peer| peer.state <= PeerState::Answers);
    let others: Vec<_> = others.map(|peer| peer.name.as_str()).collect();
    if !others.is_empty() {
        bail!(
            "cannot roll back: etcd is running on {}; no changes were made. Starting a new \
             cluster on this node could cause split brain. Fence the other nodes with \
             --stand-down, then restore a backup",
            others.join(", ")
        );
    }
    let members = match MemberClient::connect(&node.local_connection()).await {
        Ok(member) => member.members().await.ok().map(|list| list.len()),
        Err(_) => None,
    };
    // Read the member in the data directory. The survey describes the one that was moved aside.
    let placed = StoppedMemberState::read(node.data_dir(), node.wal_dir()).ok();
    let of_disk = placed.and_then(|placed| placed.facts.membership);
    match members.or(of_disk.map(|list| list.members.len())) {
        Some(1) => Ok(()),
        Some(members) => bail!(
            "cannot roll back: the restored cluster now has {members} members; no changes were \
             made. Only a single-member cluster can be rolled back. Fence the other nodes with \
             --stand-down, then restore a backup"
        ),
        None => bail!(
            "cannot roll back: etcd is not responding and its data is unreadable; no changes \
             were made. Only a single-member cluster can be rolled back, and the number of \
             members could not be determined.\n{}",
            force_alternative(node)
        ),
    }
}

/// Suggests an alternative for when `--force` cannot be used.
fn force_alternative(node: &LocalNode) -> &'static str {
    let unfinished = node.journal.as_ref();
    match unfinished.map(|journal| node.rollback_action(journal)) {
        Some(RollbackAction::Abandon) => {
            "Instead, run `etcd-lifeboat cluster-restore --rollback` without --force to abandon \
             the restore and stop this node's control plane. Then restore a backup, or use \
             --from-this-disk if this node still has its previous data"
        }
        _ => {
            "Instead, fence this node with `etcd-lifeboat cluster-restore --stand-down`, then \
             restore a backup"
        }
    }
}

/// Fences the node, because it was fenced before or because its old member must not restart.
pub(super) async fn roll_back_to_fenced(
    node: &mut LocalNode,
    journal: &Journal,
    console: &dyn Console,
) -> Result<()> {
    node.lock()?;
    let mut journal = journal.clone();
    if journal.is_unfinished_rollback_fence() {
        journal.is_undone = false;
        return run_operation(node, journal, console).await;
    }
    if journal.operation.is_restore() {
        // Makes a rollback after a crash fence the node too, whatever its peers report then.
        journal.is_undone = true;
        journal.was_stood_down = true;
        node.journal_file.write(&journal)?;
        let dirs = node.dirs(&journal.work_dir_name());
        dirs.discard_new(journal.next >= OperationStep::Place)?;
    }
    let fence = journal.to_rollback_fence();
    node.journal_file.write(&fence)?;
    run_operation(node, fence, console).await
}

/// Returns a description of any other running cluster, which forbids restarting the old member, and
/// the peers whose cluster is unknown.
fn other_clusters(survey: &NodeSurvey) -> (Option<String>, Vec<String>) {
    let own_id = survey.own_cluster_id;
    // Ignore quorum, because a member may require authentication to report it.
    let mut endpoints = survey.endpoints.iter();
    let other = endpoints.find(|endpoint| Some(endpoint.cluster_id) != own_id);
    let other = other.map(|endpoint| {
        format!(
            "etcd at {} reports a different cluster ID ({:x}), so the cluster has probably been \
             restored",
            endpoint.url, endpoint.cluster_id
        )
    });
    let silent = survey.facts.peers.iter().filter(|peer| match peer.state {
        // A restored member may be in the middle of restarting.
        PeerState::Unreachable | PeerState::Stopped => true,
        PeerState::Answers => !survey.endpoints.iter().any(|known| known.name == peer.name),
        PeerState::Quorum | PeerState::Reset => false,
    });
    let silent = silent.map(|peer| peer.name.clone()).collect();
    (other, silent)
}
