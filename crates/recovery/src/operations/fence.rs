//! Fences a node, so that another node can be restored, or this one from different data.

use crate::console::Console;
use crate::diagnosis::{DiagnosedSituation, LocalMemberState, advise};
use crate::error::{Result, bail};
use crate::inspect::node_and_peers::survey;
use crate::journal::plan::RecoveryPlan;
use crate::journal::rollback_action::RollbackAction;
use crate::journal::{Journal, RecoveryOperation};
use crate::local_node::LocalNode;
use crate::operations::join_and_resume::{begin_journal, new_journal, run_operation};
use crate::operations::rollback::{abandon_restore, roll_back_to_fenced};
use crate::preflight::checks::check_node;

/// Stops this node's control plane and moves its member's data aside.
pub async fn fence_node(mut node: LocalNode, console: &dyn Console) -> Result<()> {
    check_node(&node)?;
    if let Some(unfinished) = node.journal.clone()
        && can_be_abandoned(&node, &unfinished)
    {
        console.confirm(
            node.name(),
            &format!(
                "The unfinished {} operation will be abandoned, and any control-plane components \
                 still running on this node will be stopped. This node's previous etcd data will \
                 be retained.",
                unfinished.operation.name()
            ),
        )?;
        return roll_back_to_fenced(&mut node, &unfinished, console).await;
    }
    let mut journal = fence_journal(&node)?;
    if journal.was_stood_down {
        bail!(
            "this node has already been fenced with --stand-down; run `etcd-lifeboat \
             cluster-restore` to see the next step"
        );
    }
    let inputs = survey(&node).await.facts;
    let warning = match (advise(&inputs).situation, &inputs.member) {
        // Leave `had_quorum` unset: the newest backup predates the loss and is safe to restore.
        (DiagnosedSituation::DataLost, _) => {
            "etcd does not have the data of a verified backup, so it probably started with an \
             empty database. You can recover the missing data after --stand-down completes. "
        }
        (_, LocalMemberState::Quorum { .. }) => {
            journal.had_quorum = true;
            "The etcd member on this node is healthy. Stopping it may cause the cluster to lose \
             quorum. "
        }
        _ => "",
    };
    console.confirm(
        node.name(),
        &format!(
            "{warning}This node's control plane (etcd, API server, controller manager and \
         scheduler) will be stopped. Workloads on all nodes will keep running. The etcd \
         data will be moved aside, not deleted."
        ),
    )?;
    write_fence(&mut node, &journal)?;
    run_operation(&node, journal, console).await
}

fn fence_journal(node: &LocalNode) -> Result<Journal> {
    match node.journal.as_ref().filter(|journal| journal.has_served()) {
        // A rollback returns to the paused restore or join.
        Some(served) => Ok(Journal {
            new_machine: served.new_machine.clone(),
            from_earlier: Some(served.work_dir_name()),
            earlier_waits: true,
            waiting: Some(served.work_dir_name()),
            ..begin_journal(node, RecoveryOperation::StandDown, None)?
        }),
        None => new_journal(node, RecoveryOperation::StandDown),
    }
}

fn write_fence(node: &mut LocalNode, fence: &Journal) -> Result<()> {
    node.lock()?;
    if let Some(served) = node.journal.as_ref().filter(|journal| journal.has_served()) {
        node.journal_file.archive(served)?;
    }
    Ok(node.journal_file.write(fence)?)
}

/// Fences the node if it has an operation that neither is a fence nor has served clients.
pub(crate) async fn abandon_unfinished(mut node: LocalNode, console: &dyn Console) -> Result<()> {
    let Some(journal) = node.journal.clone() else {
        return Ok(());
    };
    if journal.has_served()
        || journal.operation == RecoveryOperation::StandDown && !journal.is_undone
    {
        return Ok(());
    }
    match node.rollback_action(&journal) {
        RollbackAction::Abandon => abandon_restore(node, journal, console).await,
        _ => roll_back_to_fenced(&mut node, &journal, console).await,
    }
}

/// Journals a fence operation with `plan`, or adds `plan` to an existing one. Stops nothing.
pub(crate) fn record_fence(
    node: &mut LocalNode,
    plan: Option<Box<RecoveryPlan>>,
) -> Result<Journal> {
    check_node(node)?;
    let mut journal = match &node.journal {
        Some(fence) if fence.operation == RecoveryOperation::StandDown => fence.clone(),
        _ => fence_journal(node)?,
    };
    journal.had_quorum |= plan.as_ref().is_some_and(|plan| plan.running.is_some());
    journal.plan = plan;
    write_fence(node, &journal)?;
    Ok(journal)
}

/// Returns whether an operation was interrupted before it started a new member. Another node may
/// since have been restored unnoticed, so neither this restore nor the old member may continue.
fn can_be_abandoned(node: &LocalNode, unfinished: &Journal) -> bool {
    let was_started = node.rollback_action(unfinished).is_too_late();
    (unfinished.operation.is_restore() || unfinished.is_undone) && !was_started
}
