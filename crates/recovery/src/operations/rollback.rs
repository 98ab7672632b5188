//! Rolls back an operation. The old member is restarted if no new one has been started; otherwise
//! the node is fenced.

use super::steps::Work;
use crate::console::{Console, Shown};
use crate::diagnosis::{MemberState, PeerState, older_than_backup};
use crate::error::{RecoveryError, Result, bail, problem};
use crate::inspect::recovery_options;
use crate::inspect::survey::{Survey, survey};
use crate::journal::rollback_action::WayBack;
use crate::journal::{Journal, Operation, Step, Stopped};
use crate::node::Node;
use crate::operations::logbook::log;
use crate::operations::resume::work;
use crate::preflight::checks::{check_certificates, check_node, check_space_for_replay};
use etcd_client::MemberClient;
use jiff::Timestamp;
use platform::control_plane::{Component, StartedBy};
use restore::options::ranking::best;
use restore::{OldMember, random_id};
use text::escape::counted;
use text::shell::ShellCommand;

/// Rolls back the unfinished operation on this node.
///
/// `not_restored` lists unreachable members that the user confirms have not been restored since.
pub async fn roll_back(
    mut node: Node,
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
    match node.way_back(&journal) {
        WayBack::Closed => Err(closed(&node, &journal)),
        WayBack::Forget => {
            node.lock()?;
            move_back(&node, &journal)?;
            node.journal_file.end(&journal)?;
            console
                .print("Rolled back. Nothing had been stopped yet, so this node is unchanged.\n");
            Ok(())
        }
        WayBack::GiveUp => give_up(node, journal, console).await,
        WayBack::StandDown => {
            if journal.operation == Operation::Join && journal.next >= Step::StartEtcd {
                console.confirm(
                    node.name(),
                    "The new etcd member on this node will be stopped. If it has already been \
                     promoted to a voting member and the cluster has only two members, the \
                     cluster will lose quorum.",
                )?;
            }
            stand_down_again(&mut node, &journal, console).await
        }
        WayBack::OldMember => start_old_member(node, journal, not_restored, console).await,
    }
}

/// Explains why a rollback is not possible and what to do instead.
fn closed(node: &Node, journal: &Journal) -> RecoveryError {
    let begun = journal.operation.name();
    let dirs = node.dirs(&journal.own_dir());
    let old = dirs.old_data_dir();
    let old = old.display();
    match journal.operation {
        Operation::StandDown if !dirs.has_old() => problem!(
            "cannot roll back: this node has no previous etcd data, so etcd would start with an \
             empty database; no changes were made.\n{}Either restore a backup, or run the following to rejoin the cluster:\n  \
             etcd-lifeboat cluster-restore --join",
            finish_first(journal)
        ),
        Operation::StandDown => problem!(
            "cannot roll back: restarting the old etcd member could cause split brain; no \
             changes were made. A restore or join operation has already been started on this \
             node.\nTo rejoin the cluster, run:\n  etcd-lifeboat cluster-restore \
             --join\nAlternatively, restore a backup, or use --from-this-disk to start a new \
             cluster from the previous data in {old}"
        ),
        Operation::Join => problem!(
            "cannot roll back: this node is already a voting member and may be needed for \
             quorum.\nTo finish joining the cluster, run `etcd-lifeboat cluster-restore \
             --continue` (or `--resume` if the previous run was interrupted).\nIf etcd on this \
             node is unhealthy, run `etcd-lifeboat cluster-restore --stand-down`, then retry \
             with --join"
        ),
        Operation::Restore | Operation::RestoreFromDisk if dirs.has_old() => problem!(
            "cannot roll back the {begun}: etcd has already started, and clients may have \
             seen the restored data.\nTo discard all changes since the restore and start a \
             new cluster from the previous data in {old}, run:\n  etcd-lifeboat \
             cluster-restore --rollback --force\nTo restore a different backup, fence this \
             node first:\n  etcd-lifeboat cluster-restore --stand-down"
        ),
        Operation::Restore | Operation::RestoreFromDisk => problem!(
            "cannot roll back the {begun}: etcd has already started, and clients may have \
             seen the restored data.\nTo restore a different backup, fence this node \
             first:\n  etcd-lifeboat cluster-restore --stand-down"
        ),
    }
}

/// Returns a hint to finish fencing, which must complete before another operation can start.
fn finish_first(stand_down: &Journal) -> &'static str {
    match stand_down.next {
        Step::Done => "",
        _ => {
            "Finish the interrupted --stand-down operation first:\n  etcd-lifeboat \
            cluster-restore --resume\n"
        }
    }
}

/// Returns what to do if another node has been restored, which this node may be unable to detect.
fn if_restored(journal: &Journal) -> &'static str {
    match (journal.operation, journal.next, journal.is_undone) {
        (Operation::StandDown, Step::Done, false) => {
            "join this node to the restored cluster instead:\n  etcd-lifeboat \
             cluster-restore --join"
        }
        (Operation::StandDown, _, false) => {
            "finish the interrupted --stand-down operation instead:\n  etcd-lifeboat \
             cluster-restore --resume"
        }
        _ => "fence this node instead:\n  etcd-lifeboat cluster-restore --stand-down",
    }
}

/// Moves everything back and restarts the old member, unless a restored cluster may be running.
async fn start_old_member(
    mut node: Node,
    journal: Journal,
    not_restored: &[String],
    console: &dyn Console,
) -> Result<()> {
    let is_stand_down = journal.operation == Operation::StandDown;
    let survey = survey(&node).await;
    let (other, silent) = other_clusters(&survey);
    if let Some(other) = other {
        // The old member may have started already.
        if !is_stand_down || journal.is_undone {
            console.report(&format!(
                "{other}. Fencing this node instead (as with --stand-down)"
            ));
            return stand_down_again(&mut node, &journal, console).await;
        }
        bail!(
            "cannot roll back: {other}. Restarting the old etcd member on this node could cause \
             split brain; no changes were made.\n{}Join this node to the restored cluster:\n  \
             etcd-lifeboat cluster-restore --join",
            finish_first(&journal)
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
            if_restored(&journal)
        );
    }
    console.confirm(
        node.name(),
        &format!(
            "{}etcd will be restarted with this node's previous data.\nIf another node has been \
             restored in the meantime, this could cause split brain. In that case, abort now \
             and {}",
            older_than_backup(&survey.facts).unwrap_or_default(),
            if_restored(&journal)
        ),
    )?;
    node.lock()?;
    console.report("moving the previous etcd data back into place");
    move_back(&node, &journal)?;
    if let Some(own) = &journal.waiting {
        return wait_again(&node, &node.journal_file.kept(own)?, console);
    }
    for stopped in &journal.stopped {
        start(&node, stopped)?;
    }
    node.journal_file.end(&journal)?;
    log(&node, &journal, true, console);
    console.print("Rollback complete. This node's control plane is starting.\n");
    Ok(())
}

fn start(node: &Node, stopped: &Stopped) -> Result<()> {
    // An earlier rollback may have unblocked the unit and exited before starting it.
    let is_unit = matches!(stopped.started_by, StartedBy::Unit(_));
    // An interrupted operation may not have moved this manifest away.
    if is_unit || !node.parts.can_start(&stopped.started_by) {
        node.parts.start(&stopped.started_by)?;
    }
    Ok(())
}

/// Moves the old data back. The rollback is journaled first, so that the operation cannot be
/// resumed after a crash.
fn move_back(node: &Node, journal: &Journal) -> Result<()> {
    let undone = Journal {
        is_undone: true,
        ..journal.clone()
    };
    node.journal_file.write(&undone)?;
    let dirs = node.dirs(&journal.own_dir());
    Ok(dirs.undo(journal.next >= Step::Place)?)
}

/// Abandons a restore whose etcd was started but is not serving, and fences the node. The old
/// member never restarts, because the new one may have served or been part of a quorum.
async fn give_up(mut node: Node, journal: Journal, console: &dyn Console) -> Result<()> {
    check_does_not_serve(&node, &journal, console).await?;
    let mut question = String::from(
        "The restored etcd member will be stopped and its data moved aside. This node will be \
         fenced, as with --stand-down. You can then rejoin the cluster or start another restore. \
         Any writes made since this restore may be lost. ",
    );
    question += &lost_with(&node, &journal);
    if let Some(earlier) = &journal.from_earlier {
        let wanted = node.dirs(earlier).old_data_dir();
        question += &format!(
            " The data you were rolling back to is retained in {}.",
            wanted.display()
        );
    }
    console.confirm(node.name(), &question)?;
    node.lock()?;
    // The next restore must start above this one's revision.
    node.journal_file.keep_given_up(&journal)?;
    let down = Journal {
        began_new_cluster: true,
        ..journal.stood_down()
    };
    node.journal_file.write(&down)?;
    work(&node, down, console).await
}

/// Fails if the restored cluster is serving and the restore can continue. The cluster ID is
/// compared because another etcd may be listening at the same address.
async fn check_does_not_serve(node: &Node, journal: &Journal, console: &dyn Console) -> Result<()> {
    let survey = survey(node).await;
    let cluster_id = survey.own_cluster_id.map(|id| format!("{id:x}"));
    let work = Work {
        node,
        journal: journal.clone(),
        console,
    };
    match survey.facts.member {
        MemberState::Unknown { problem } => bail!(
            "cannot roll back: the state of etcd on this node is unknown ({problem}); no changes \
             were made.\nIf etcd requires authentication, finish the restore with:\n  \
             etcd-lifeboat cluster-restore --resume --user root"
        ),
        MemberState::Quorum { .. }
            if cluster_id == journal.cluster_id && work.check_others().await.is_ok() =>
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
fn lost_with(node: &Node, journal: &Journal) -> String {
    let began = journal.revision.unwrap_or_default();
    match OldMember::read(node.data_dir(), node.wal_dir()) {
        Ok(placed) => {
            let members = placed.facts.membership.map_or(0, |all| all.members.len());
            format!(
                "The restored cluster started at revision {began} and may have advanced as far \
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
fn wait_again(node: &Node, earlier: &Journal, console: &dyn Console) -> Result<()> {
    for stopped in &earlier.stopped {
        let is_first = matches!(
            stopped.component,
            Component::Etcd | Component::KubeApiserver
        );
        if is_first {
            start(node, stopped)?;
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
pub async fn go_back(mut node: Node, console: &dyn Console) -> Result<()> {
    check_node(&node)?;
    let earlier = match &node.journal {
        Some(journal) if !matches!(node.way_back(journal), WayBack::GiveUp | WayBack::Closed) => {
            bail!(
                "--force is not needed because the {} operation can still be rolled back \
                 normally; no changes were made. Retry without --force",
                journal.operation.name()
            )
        }
        Some(journal) if journal.operation == Operation::StandDown => {
            return Err(closed(&node, journal));
        }
        Some(journal) => journal.clone(),
        None => last_restore(&node)?,
    };
    let is_restore = matches!(
        earlier.operation,
        Operation::Restore | Operation::RestoreFromDisk
    );
    let from = node.dirs(&earlier.own_dir());
    if !is_restore || !from.has_old() {
        bail!(
            "cannot roll back: no pre-restore data found in {}; no changes were made.\n{}",
            from.old_data_dir().display(),
            without_force(&node)
        );
    }
    check_alone(&node).await?;
    check_space_for_replay(&node, &from.old_data_dir())?;
    let member = (from.old_data_dir(), from.old_wal_dir());
    let options = recovery_options::of_member_alone(&node, member, console);
    console.show(Shown::Options(&options.all));
    let Some(option) = best(&options.all) else {
        bail!(
            "cannot roll back: the previous data in {} is not restorable; no changes were \
             made.\n{}",
            from.old_data_dir().display(),
            without_force(&node)
        );
    };
    for warning in check_certificates(&node, Timestamp::now())? {
        console.report(&format!("warning: {warning}"));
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
    let id = random_id()?;
    let parts = &node.control_plane.parts;
    let now = Timestamp::now();
    let mut journal = Journal::begin(Operation::RestoreFromDisk, parts, None, id.as_str(), now);
    journal.restore_member(option);
    journal.from_earlier = Some(earlier.own_dir());
    journal.without.clone_from(&earlier.without);
    journal.earlier_waits = node.journal.is_some();
    journal.waiting = node.journal.as_ref().map(Journal::own_dir);
    node.journal_file.keep(&earlier)?;
    node.journal_file.write(&journal)?;
    work(&node, journal, console).await
}

/// Returns the most recent completed restore on this node.
fn last_restore(node: &Node) -> Result<Journal> {
    let ended = node.journal_file.ended().into_iter();
    let served = ended.filter(|journal| !journal.is_undone && journal.revision.is_some());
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
async fn check_alone(node: &Node) -> Result<()> {
    let survey = survey(node).await;
    let others = survey
        .facts
        .peers
        .iter()
        .filter(|peer| matches!(peer.state, PeerState::Quorum | PeerState::Answers));
    let others: Vec<_> = others.map(|peer| peer.name.as_str()).collect();
    if !others.is_empty() {
        bail!(
            "cannot roll back: etcd is running on {}; no changes were made. Starting a new \
             cluster on this node could cause split brain. Fence the other nodes with \
             --stand-down, then restore a backup",
            others.join(", ")
        );
    }
    let members = match MemberClient::connect(&node.own_member()).await {
        Ok(member) => member.members().await.ok().map(|all| all.len()),
        Err(_) => None,
    };
    // Read the member in the data directory. The survey describes the one that was moved aside.
    let placed = OldMember::read(node.data_dir(), node.wal_dir()).ok();
    let of_disk = placed
        .as_ref()
        .and_then(|placed| placed.facts.membership.as_ref());
    match members.or(of_disk.map(|all| all.members.len())) {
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
            without_force(node)
        ),
    }
}

/// Suggests an alternative for when `--force` cannot be used.
fn without_force(node: &Node) -> &'static str {
    let begun = node.journal.as_ref();
    match begun.map(|journal| node.way_back(journal)) {
        Some(WayBack::GiveUp) => {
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
pub(super) async fn stand_down_again(
    node: &mut Node,
    journal: &Journal,
    console: &dyn Console,
) -> Result<()> {
    node.lock()?;
    let mut journal = journal.clone();
    if journal.leads_back() {
        journal.is_undone = false;
        return work(node, journal, console).await;
    }
    if matches!(
        journal.operation,
        Operation::Restore | Operation::RestoreFromDisk
    ) {
        // Makes a rollback after a crash fence the node too, whatever its peers report then.
        journal.is_undone = true;
        journal.was_stood_down = true;
        node.journal_file.write(&journal)?;
        let dirs = node.dirs(&journal.own_dir());
        dirs.discard_new(journal.next >= Step::Place)?;
    }
    let down = journal.stood_down();
    node.journal_file.write(&down)?;
    work(node, down, console).await
}

/// Returns a description of any other running cluster, which forbids restarting the old member, and
/// the peers whose cluster is unknown.
fn other_clusters(survey: &Survey) -> (Option<String>, Vec<String>) {
    let own = survey.own_cluster_id;
    // Ignore quorum, because a member may require authentication to report it.
    let mut endpoints = survey.endpoints.iter();
    let other = endpoints.find(|endpoint| Some(endpoint.cluster_id) != own);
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
        PeerState::Answers => !survey.endpoints.iter().any(|all| all.name == peer.name),
        PeerState::Quorum => false,
    });
    let silent = silent.map(|peer| peer.name.clone()).collect();
    (other, silent)
}
