//! Restores exactly the data that a plan names, and starts the controllers afterward.

use crate::console::Console;
use crate::control_plane::systemd_units;
use crate::data_history;
use crate::error::{Result, bail};
use crate::inspect::cluster_identity::{backup_history, namespace_keys};
use crate::inspect::node_and_peers::{NodeSurvey, salvage, survey, survey_with};
use crate::journal::plan::{History, PlannedSource, RecoveryPlan};
use crate::journal::{Journal, OperationStep, RecoveryOperation};
use crate::local_node::LocalNode;
use crate::operations::join_and_resume::{
    begin_journal, continue_operation, log_operation, new_journal, run_operation,
};
use crate::operations::new_member_plan::plan_new_member;
use crate::operations::restore::check_new_member;
use crate::operations::step_runner::OperationRunner;
use crate::preflight::checks::{check_certificates, check_disk, check_node, check_other_members};
use jiff::Timestamp;
use platform::control_plane::ComponentLauncher;
use restore::recovery_options::ranking::{
    RecoveryOption, RecoveryOptionSource, RecoveryOptionVerdict,
};
use std::path::Path;
use text::shell::ShellCommand;

/// Runs the checks of [`restore`] that do not need the cluster to be stopped. Returns warnings.
pub(crate) async fn check(mut node: LocalNode, plan: &RecoveryPlan) -> Result<Vec<String>> {
    // Fencing will move the current member aside, not the one before it.
    node.journal.take_if(|journal| journal.has_served());
    let before = survey(&node).await.facts.peers;
    let mut journal = begin_journal(&node, RecoveryOperation::Restore, None)?;
    let (survey, warnings) = prepare(&node, plan, &mut journal).await?;
    // An older backup can list members that the cluster has forgotten.
    let forgotten = survey.facts.peers.iter().filter(|peer| {
        let mut listed = plan.members.iter().chain(&plan.without);
        !before.iter().any(|known| known.urls == peer.urls)
            && !listed.any(|name| peer.is_called(name))
    });
    let forgotten: Vec<_> = forgotten.map(|peer| peer.name.as_str()).collect();
    if !forgotten.is_empty() {
        bail!(
            "the backup lists members that are not among the hosts. If they are gone, add {}",
            ShellCommand::fragment().option("--without", forgotten.join(","))
        );
    }
    Ok(warnings)
}

/// Restores the plan in the journal of this fenced node, up to the pause.
pub(crate) async fn restore(
    mut node: LocalNode,
    without: Vec<String>,
    console: &dyn Console,
) -> Result<()> {
    let Some(plan) = node.journal.as_ref().and_then(|fence| fence.plan.clone()) else {
        bail!("this node has no recovery plan");
    };
    let mut journal = Journal {
        without,
        ..new_journal(&node, RecoveryOperation::Restore)?
    };
    let (survey, _) = prepare(&node, &plan, &mut journal).await?;
    check_other_members(&survey, &journal)?;
    node.lock()?;
    node.journal_file.write(&journal)?;
    run_operation(&node, journal, console).await
}

/// Points the journal to the plan's source, and checks that this still has the planned data.
async fn prepare(
    node: &LocalNode,
    plan: &RecoveryPlan,
    journal: &mut Journal,
) -> Result<(NodeSurvey, Vec<String>)> {
    check_node(node)?;
    journal.plan = Some(Box::new(plan.clone()));
    let check_source = |history: Option<History>| -> Result<()> {
        if history.is_some_and(|history| history.matches(&plan.history)) {
            return Ok(());
        }
        bail!(
            "{} no longer has the data that you confirmed. To restore other data, select it with \
             --from",
            plan.label
        )
    };
    match &plan.source {
        PlannedSource::Member { database_only } => {
            let old = salvage(node);
            check_source(old.map(|old| data_history::of_stopped(&old, &namespace_keys(node))))?;
            let source = if *database_only {
                RecoveryOptionSource::Database
            } else {
                RecoveryOptionSource::DatabaseAndWal
            };
            let mut warnings = check_certificates(node, Timestamp::now())?;
            warnings.extend(check_disk(node, &source)?);
            // The restore fails if the files yield less than this revision.
            let verdict = RecoveryOptionVerdict::Verified;
            journal.switch_to_disk_restore(&RecoveryOption::new(
                source,
                Some(plan.revision),
                verdict,
            ));
            Ok((survey(node).await, warnings))
        }
        PlannedSource::Backup { path, later } => {
            (journal.backup, journal.later) = (Some(path.clone()), *later);
            let member = plan_new_member(node, journal, Path::new(path), false)?;
            let source = member.source();
            let history = backup_history(node, Path::new(path), source.record.as_ref());
            check_source((member.facts.current_revision == plan.revision).then_some(history))?;
            let survey = survey_with(node, &source.members()?).await;
            let warnings = check_new_member(node, &survey, &member, journal).await?;
            Ok((survey, warnings))
        }
    }
}

/// Starts the controllers of a paused node, and restarts its kubelet, whose cache may be ahead of
/// the restored data. A planned restore stays in the journal until the other nodes have joined.
pub(crate) fn start_controllers(mut node: LocalNode, console: &dyn Console) -> Result<()> {
    let is_paused =
        |journal: &Journal| journal.next == OperationStep::Continue && !journal.is_undone;
    let Some(mut journal) = node.journal.clone().filter(is_paused) else {
        bail!("no restore or join operation is paused on this node");
    };
    if journal.restored_machine().is_some() {
        bail!(
            "this is a new machine; finish its restore with `etcd-lifeboat cluster-restore \
             --continue`"
        );
    }
    node.lock()?;
    OperationRunner::new(&node, journal.clone(), console).start_controllers()?;
    let mut launchers = journal.stopped.iter().map(|stopped| &stopped.started_by);
    if launchers.any(|launcher| matches!(launcher, ComponentLauncher::Manifest(_)))
        && let Err(error) = systemd_units::restart_kubelet()
    {
        console.warn(&format!(
            "cannot restart the kubelet: {error}. Restart it manually"
        ));
    }
    let Some(plan) = &mut journal.plan else {
        return continue_operation(node, console);
    };
    plan.is_released = true;
    log_operation(&node, &journal, false, console);
    Ok(node.journal_file.write(&journal)?)
}
