//! Starts a join, and resumes or finishes any operation that is in progress.

use super::step_runner::OperationRunner;
use crate::console::{Console, ConsoleMessage};
use crate::data_history;
use crate::decision::facts::RunningCluster;
use crate::decision::may_join;
use crate::diagnosis::LocalMemberState;
use crate::error::{Result, bail, problem};
use crate::inspect::node_and_peers::{NodeSurvey, best_backup, expected_data, survey};
use crate::inspect::node_facts::survey_fully;
use crate::journal::plan::History;
use crate::journal::{Journal, OperationStep, RecoveryOperation};
use crate::local_node::LocalNode;
use crate::new_machine::old_cluster_probe::check_is_gone;
use crate::operations::follow_up_instructions::{other_nodes_text, pause_text};
use crate::preflight::checks::{check_certificates, check_node};
use etcd_client::{MemberClient, MemberListEntry, parse_url_host};
use host::host_root::HostRoot;
use jiff::Timestamp;
use platform::control_plane::ControlPlaneComponent;
use repository::logbook::LogbookEvent;
use repository::logbook::event::{RestoreEvent, truncate_problem};
use repository::logbook::file::record_event;
use restore::{random_restore_id, read_volume_attachments};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use text::shell::ShellCommand;

/// Which cluster a node may join.
pub enum JoinPolicy {
    /// Any that has not lost the node's data.
    WithData,
    Any,
    /// The one that `recover` selected. It lets the next node join while this one's API server
    /// starts, and then resumes the operation.
    Only(History),
}

/// Joins this node, as an empty member, to a cluster that has quorum.
pub async fn join(
    mut node: LocalNode,
    endpoint: Option<String>,
    policy: &JoinPolicy,
    console: &dyn Console,
) -> Result<()> {
    check_node(&node)?;
    let mut journal = new_journal(&node, RecoveryOperation::Join)?;
    let survey = match policy {
        JoinPolicy::WithData => survey_fully(&node).await,
        JoinPolicy::Any | JoinPolicy::Only(_) => survey(&node).await,
    };
    if survey.facts.is_reset() {
        bail!(
            "etcd on this node is running without the data in the node's backups; no changes \
             were made. Fence it first with `etcd-lifeboat cluster-restore --stand-down`"
        );
    }
    if let LocalMemberState::Quorum { learner: false, .. } = survey.facts.member {
        bail!(
            "the etcd member on this node is healthy and has quorum, so it does not need to \
             rejoin; no changes were made"
        );
    }
    let endpoint = match endpoint {
        Some(endpoint) => endpoint,
        None => unambiguous_endpoint(&survey)?,
    };
    check_history(&node, &survey, &endpoint, policy).await?;
    let has_old_member = check_can_join(&node, &endpoint, &mut journal).await?;
    for warning in check_join_settings(&node)? {
        console.warn(&warning);
    }
    let removed = if has_old_member {
        " The existing etcd member on this node will be removed from the cluster. This cannot \
         be undone."
    } else {
        ""
    };
    console.confirm(
        node.name(),
        &format!(
            "This node will join cluster {} at {endpoint} as a new member and sync its data \
             from the leader. Any existing etcd data on this node will be moved \
             aside.{removed}",
            journal.cluster_id.as_deref().unwrap_or_default()
        ),
    )?;
    node.lock()?;
    journal.endpoint = Some(endpoint);
    node.journal_file.write(&journal)?;
    match policy {
        JoinPolicy::Only(_) => {
            OperationRunner::new(&node, journal, console)
                .run_etcd_steps()
                .await
        }
        JoinPolicy::WithData | JoinPolicy::Any => run_operation(&node, journal, console).await,
    }
}

/// Checks the certificates, and that etcd's configuration can be rewritten, while it is still safe
/// to fail. Returns warnings.
pub(crate) fn check_join_settings(node: &LocalNode) -> Result<Vec<String>> {
    let warnings = check_certificates(node, Timestamp::now())?;
    let sample = format!("{}=https://127.0.0.1:2380", node.name());
    node.configure_join(&sample, true)
        .map_err(|error| problem!("cannot join: {error}; no changes were made"))?;
    Ok(warnings)
}

/// Returns the cluster behind `endpoint`, which must have quorum.
pub(crate) async fn cluster_at(node: &LocalNode, endpoint: &str) -> Result<RunningCluster> {
    let member = MemberClient::connect(&node.connection_to(endpoint)).await?;
    let Some(revision) = member.linearizable_revision().await? else {
        bail!("cannot join: the member at {endpoint} has no quorum; no changes were made");
    };
    let found = (member.status().await?.cluster_id, revision);
    let expected = expected_data(node, best_backup(node).as_ref().map(|(best, _)| best));
    Ok(data_history::of_running(&member, found, &expected).await)
}

/// A first member that was wiped has quorum and its former cluster ID, but none of the data.
async fn check_history(
    node: &LocalNode,
    survey: &NodeSurvey,
    endpoint: &str,
    policy: &JoinPolicy,
) -> Result<()> {
    let cluster = cluster_at(node, endpoint).await?;
    let facts = survey.facts.to_facts();
    match policy {
        JoinPolicy::Only(expected) if !cluster.history.matches(expected) => {
            bail!("cannot join: another cluster now responds at {endpoint}; no changes were made")
        }
        JoinPolicy::WithData if !may_join(&facts, &cluster) => bail!(
            "cannot join: this node has data that is missing from the cluster at {endpoint}; no \
             changes were made. That cluster probably restarted with an empty database, or was \
             replaced by a restore. Run `etcd-lifeboat cluster-restore` to see how to recover the \
             data. If you replaced that data on purpose, add --force"
        ),
        _ => Ok(()),
    }
}

/// Returns an endpoint of the only cluster with quorum. After a restore, the previous cluster may
/// have quorum too.
fn unambiguous_endpoint(survey: &NodeSurvey) -> Result<String> {
    let has_data = survey.with_quorum().any(|endpoint| !endpoint.is_reset);
    let mut endpoints = survey.with_quorum().filter(|one| one.is_reset != has_data);
    let Some(first) = endpoints.next() else {
        bail!(
            "cannot join: no reachable member has quorum. Restore one node first, or set \
             --endpoint to the client URL of a healthy member (for example, https://10.0.0.1:2379)"
        );
    };
    match endpoints.find(|other| other.cluster_id != first.cluster_id) {
        None => Ok(first.url.clone()),
        Some(other) => bail!(
            "cannot join: found two clusters with quorum ({:x} at {} and {:x} at {}); no \
             changes were made. Select one with --endpoint, or run `etcd-lifeboat \
             cluster-restore --stand-down` on each node of the unwanted cluster",
            first.cluster_id,
            first.url,
            other.cluster_id,
            other.url
        ),
    }
}

/// Checks that the cluster can accept this member. Returns whether it still has this node's old
/// one.
async fn check_can_join(node: &LocalNode, endpoint: &str, journal: &mut Journal) -> Result<bool> {
    let cluster = MemberClient::connect(&node.connection_to(endpoint)).await?;
    let members = cluster.linearizable_members().await?;
    let cluster_id = cluster.status().await?.cluster_id;
    let own_urls = node.peer_urls();
    let name = node.name();
    let has_name = |peer: &&MemberListEntry| peer.name == name;
    let has_url = |peer: &&MemberListEntry| peer.peer_urls.iter().any(|url| own_urls.contains(url));
    let conflicting = members.iter().find(|peer| {
        let is_named = has_name(peer) || peer.name.is_empty();
        (has_name(peer) && !has_url(peer)) || (has_url(peer) && !is_named)
    });
    if let Some(peer) = conflicting {
        bail!(
            "cannot join: existing member {} (peer URL {}) conflicts with the etcd configuration \
             on this node (name {name}, peer URL {}); no changes were made. If the existing \
             member used to run on this node, remove it with `{}`",
            peer.name,
            peer.peer_urls.join(", "),
            own_urls.join(", "),
            ShellCommand::new("etcdctl member remove").arg(format!("{:x}", peer.id))
        );
    }
    let others: Vec<_> = members
        .iter()
        .filter(|peer| !has_name(peer) && !has_url(peer))
        .collect();
    if let Some(learner) = others.iter().find(|peer| peer.learner) {
        bail!(
            "cannot join: member {} is still joining the cluster, and only one member can join \
             at a time; no changes were made. Try again once that member has been promoted to a \
             voting member",
            learner.name
        );
    }
    let is_loopback = |url: &String| {
        let host = parse_url_host(url);
        host == "localhost" || host.starts_with("127.") || host == "::1"
    };
    let has_no_address = |peer: &&&MemberListEntry| peer.peer_urls.iter().all(is_loopback);
    // Old versions of kubeadm gave the first member a loopback peer URL.
    if let Some(peer) = others.iter().find(has_no_address)
        && !own_urls.iter().all(is_loopback)
    {
        bail!(
            "cannot join: member {} advertises a loopback peer URL ({}), which other nodes \
             cannot reach; no changes were made. Update its peer URL first:\n  {}",
            peer.name,
            peer.peer_urls.join(", "),
            ShellCommand::new("etcdctl member update")
                .arg(format!("{:x}", peer.id))
                .flag("--peer-urls=https://NODE-ADDRESS:2380")
        );
    }
    // etcd skips its own quorum check when removing a member that is down.
    let mut healthy = BTreeSet::new();
    for peer in &others {
        for url in &peer.client_urls {
            let Ok(member) = MemberClient::connect(&node.connection_to(url)).await else {
                continue;
            };
            if let Ok(status) = member.status().await
                && (status.cluster_id, status.member_id) == (cluster_id, peer.id)
                && status.leader != 0
            {
                healthy.insert(peer.id);
            }
        }
    }
    let needed = others.len() / 2 + 1;
    if healthy.len() < needed {
        bail!(
            "cannot join: too few of the other members are healthy ({} of {}; quorum requires \
             {needed}); no changes were made. Bring the unhealthy members back online and try \
             again",
            healthy.len(),
            others.len()
        );
    }
    journal.cluster_id = Some(format!("{cluster_id:x}"));
    Ok(others.len() < members.len())
}

/// Creates the journal of a new operation. Any previous one must have finished or be a completed
/// fence operation.
pub(super) fn new_journal(node: &LocalNode, operation: RecoveryOperation) -> Result<Journal> {
    let before = node.journal.as_ref();
    if let Some(before) = before
        && (before.operation, before.next, before.is_undone)
            != (RecoveryOperation::StandDown, OperationStep::Done, false)
    {
        bail!(
            "this node has an unfinished {} operation; run `etcd-lifeboat cluster-restore` \
             to see the next step",
            before.operation.name()
        );
    }
    begin_journal(node, operation, before)
}

/// Creates a journal without looking at the previous one. See [`Journal::begin`] for `fence`.
pub(super) fn begin_journal(
    node: &LocalNode,
    operation: RecoveryOperation,
    fence: Option<&Journal>,
) -> Result<Journal> {
    let id = random_restore_id()?;
    let (components, now) = (&node.control_plane.components, Timestamp::now());
    let journal = Journal::begin(operation, components, fence, id.as_str(), now);
    Ok(journal)
}

/// Resumes an operation after a crash or an error. For a join, `endpoint` selects another member of
/// the target cluster.
pub async fn resume(
    mut node: LocalNode,
    endpoint: Option<String>,
    console: &dyn Console,
) -> Result<()> {
    let Some(mut journal) = node.journal.clone() else {
        bail!(
            "there is nothing to resume on this node; run `etcd-lifeboat cluster-restore` to see \
             the node's state"
        );
    };
    if journal.is_undone {
        bail!(
            "cannot resume the {} operation because it is being rolled back. To finish the \
             rollback, run `etcd-lifeboat cluster-restore --rollback`",
            journal.operation.name()
        );
    }
    if (journal.operation, journal.next) == (RecoveryOperation::StandDown, OperationStep::Done) {
        bail!(
            "nothing to resume: this node has already been fenced with --stand-down. Run \
             `etcd-lifeboat cluster-restore` to see the next step"
        );
    }
    // Without this check, the operation would report success although etcd is down.
    if journal.next == OperationStep::Continue
        && let Err(error) = MemberClient::connect(&node.local_connection()).await
        && !error.needs_user()
    {
        bail!(
            "cannot resume because etcd has stopped responding: {error}\nCheck the etcd logs. If \
             etcd cannot be repaired, stop the control plane on this node:\n  etcd-lifeboat \
             cluster-restore --stand-down"
        );
    }
    node.lock()?;
    if endpoint.is_some() {
        journal.endpoint = endpoint;
    }
    console.report(&format!(
        "resuming the {} operation; the next step is {}",
        journal.operation.name(),
        journal.next.description()
    ));
    run_operation(&node, journal, console).await
}

pub(crate) async fn run_operation(
    node: &LocalNode,
    journal: Journal,
    console: &dyn Console,
) -> Result<()> {
    let mut runner = OperationRunner::new(node, journal, console);
    runner.run_steps().await?;
    let journal = runner.journal.clone();
    if journal.operation.is_restore() {
        let old = runner.dirs().old_data_dir();
        let data = journal.backup.as_ref().map_or(old, PathBuf::from);
        // A volume that is shown as attached to a lost node cannot be attached to another one.
        let mut attachments = read_volume_attachments(&data);
        // The other members of a plan are about to rejoin.
        let lost = (journal.plan.as_ref()).map_or(&journal.without, |plan| &plan.without);
        attachments.retain(|attachment| {
            let replaced = journal
                .restored_machine()
                .and_then(|machine| machine.kubernetes.as_ref());
            replaced.is_some_and(|old| old.nodes.contains_key(&attachment.node))
                || !attachment.node_is_known
                || lost.contains(&attachment.node)
        });
        if !attachments.is_empty() {
            console.show(ConsoleMessage::Attachments(&attachments));
        }
    }
    match (journal.operation, journal.next) {
        (RecoveryOperation::StandDown, _) => {
            log_operation(node, &journal, false, console);
            console.print(
                "This node is now fenced (--stand-down). Its control plane will remain stopped, \
                 even after a reboot.\nNext, restore one control-plane node (this one or \
                 another). To get the restore command, run:\n  etcd-lifeboat cluster-restore\nIf \
                 you restore a different node, wait until etcd is running there, then rejoin \
                 this node:\n  etcd-lifeboat cluster-restore --join\n",
            );
            Ok(())
        }
        (RecoveryOperation::Join, OperationStep::Continue) if !journal.was_stood_down => {
            finish(&mut runner)
        }
        // The journal keeps the plan open until the other nodes have joined.
        _ if journal.plan.is_some() => {
            console.print("etcd is running. To finish, run the `recover` command again.\n");
            Ok(())
        }
        (_, OperationStep::Continue) if !needs_user_inspection(&journal) => finish(&mut runner),
        _ => {
            console.print(&pause_text(node, &journal));
            Ok(())
        }
    }
}

/// Starts the components that were waiting for the user, and finishes the operation.
pub fn continue_operation(mut node: LocalNode, console: &dyn Console) -> Result<()> {
    let journal = node.journal.clone().filter(|journal| {
        // An API server that serves but is unreachable from here must not block this forever.
        matches!(
            journal.next,
            OperationStep::Continue | OperationStep::StartApiServer
        ) && !journal.is_undone
    });
    let Some(journal) = journal else {
        bail!(
            "nothing to continue: no restore or join operation is paused on this node; run \
             `etcd-lifeboat cluster-restore` to see the node's state"
        );
    };
    node.lock()?;
    if journal.next == OperationStep::StartApiServer
        && let Some(server) = node.api_server_component()
        && !node.manager.can_start(&server.started_by)
    {
        bail!(
            "the API server has not been started yet; run `etcd-lifeboat cluster-restore --resume`"
        );
    }
    if journal.next == OperationStep::StartApiServer && journal.restored_machine().is_some() {
        bail!(
            "the old Nodes have not been replaced yet; run `etcd-lifeboat cluster-restore --resume`"
        );
    }
    // A partition may have healed during the pause. An old node may also have rejoined, so ask.
    if let Some(machine) = journal.restored_machine()
        && let Err(alive) = check_is_gone(machine, &HostRoot(Path::new("/")), true)
    {
        console.confirm(
            node.name(),
            &format!(
                "warning: {alive}.\nContinue only if these addresses now belong to the restored \
             cluster. Otherwise, stop this machine with --stand-down."
            ),
        )?;
    }
    finish(&mut OperationRunner::new(&node, journal, console))
}

/// Returns whether the node has controllers that must wait until the user has inspected the
/// cluster.
fn needs_user_inspection(journal: &Journal) -> bool {
    let mut stopped = journal.stopped.iter();
    stopped.any(|stopped| {
        matches!(
            stopped.component,
            ControlPlaneComponent::KubeControllerManager | ControlPlaneComponent::KubeScheduler
        )
    })
}

fn finish(runner: &mut OperationRunner<'_>) -> Result<()> {
    runner.start_controllers()?;
    let archived = runner.node.journal_file.finish(&runner.journal)?;
    if (runner.journal.plan.as_ref()).is_none_or(|plan| !plan.is_released) {
        log_operation(runner.node, &runner.journal, false, runner.console);
    }
    let aside = runner.dirs();
    let mut text = if runner.journal.began_on_blank_machine() {
        if needs_user_inspection(&runner.journal) {
            "Done: all control-plane components on this node have been started.\n".into()
        } else {
            format!(
                "Done: etcd on {} is serving requests.\n{}",
                runner.node.name(),
                other_nodes_text(runner.node, &runner.journal)
            )
        }
    } else if needs_user_inspection(&runner.journal) {
        String::from(
            "Done: all control-plane components on this node have been started. If you have not \
             already done so, restart the kubelet to clear its cached state: systemctl restart \
             kubelet\n",
        )
    } else {
        format!(
            "Done: etcd on {} is serving requests. API servers that use it will reconnect \
             automatically.\n{}",
            runner.node.name(),
            other_nodes_text(runner.node, &runner.journal)
        )
    };
    if aside.is_old_moved_aside() {
        text += &format!(
            "This node's previous etcd data is retained in {}. Delete it once you are sure you \
             no longer need it.\n",
            aside.old_data_dir().display()
        );
    }
    text += &format!(
        "A record of this operation was saved to {}.\n",
        archived.display()
    );
    runner.console.print(&text);
    Ok(())
}

/// Records a finished operation in the node's logbook, on a best-effort basis.
pub(super) fn log_operation(
    node: &LocalNode,
    journal: &Journal,
    undone: bool,
    console: &dyn Console,
) {
    let operation = match journal.operation {
        RecoveryOperation::Restore => "cluster-restore",
        RecoveryOperation::RestoreFromDisk => "cluster-restore-from-disk",
        RecoveryOperation::StandDown => "stand-down",
        RecoveryOperation::Join => "join",
    };
    let event = LogbookEvent::Restore(RestoreEvent {
        operation: operation.into(),
        undone,
        replaces: !undone && journal.revision.is_some(),
        from: journal.backup.as_deref().map(truncate_problem),
        revision: journal.revision,
        data_dir: None,
    });
    if let Some(problem) = record_event(&node.backup_path, event) {
        console.warn(&problem);
    }
}
