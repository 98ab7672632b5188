//! Asks for confirmation of `space --delete` and shows its progress.

use super::report::DeletableKind;
use crate::cli::output;
use crate::cli::prompt::{Confirmation, report_step};
use anyhow::Context;
use etcd_space::delete_objects::{self, BulkDeleteEvent, DeletionCandidates};
use etcd_space::plan::DeletableResource;
use kube::Client;
use std::collections::BTreeMap;
use text::escape::counted;
use text::shell::ShellCommand;

fn print_event(event: BulkDeleteEvent) {
    let print = match event {
        BulkDeleteEvent::Counting(_)
        | BulkDeleteEvent::Progress { .. }
        | BulkDeleteEvent::Deleted { .. } => report_step,
        BulkDeleteEvent::NoSuchKind(_)
        | BulkDeleteEvent::SkippedNewer(_)
        | BulkDeleteEvent::SomeFailed { .. } => output::note,
    };
    print(&event.to_string());
}

/// Counts the objects, asks the user to type the count, and deletes them once `back_up` succeeds.
/// Returns the kinds that had objects, and whether a deletion failed.
pub(super) async fn confirm_and_delete(
    client: &Client,
    requested: &[DeletableResource],
    deletable: &[DeletableKind],
    (cluster, confirmation): (&str, Confirmation),
    back_up: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<(Vec<DeletionCandidates>, bool)> {
    if requested.is_empty() {
        return Ok((Vec::new(), false));
    }
    let mut targets = delete_objects::count(client, requested, &print_event).await?;
    output::note(table(&targets, deletable).trim_end());
    targets.retain(|target| target.objects > 0);
    let objects: u64 = targets.iter().map(|target| target.objects).sum();
    if objects == 0 {
        output::note("There is nothing to delete.");
        return Ok((targets, false));
    }
    confirmation.confirm_word(
        "the number of objects",
        &objects.to_string(),
        &format!(
            "{cluster}\nThis will take a verified backup and delete {}. Any etcd members that \
             are nearly full will then be defragmented one at a time. A member stops responding \
             while it is being defragmented, so its clients may block and their leases may expire.",
            counted(objects, "object")
        ),
    )?;
    back_up
        .await
        .context("cannot take a backup before deleting objects; no changes were made")?;
    // A partial deletion may free enough space. If not, the next step reports it.
    let errors = delete_objects::delete(client, &targets, &print_event).await;
    for error in &errors {
        output::error(&error.to_string());
    }
    for (writer, command) in writers(&targets) {
        output::note(&format!(
            "If {writer} is creating these objects, stop it as soon as etcd accepts writes, or it \
             will fill up the database again. For example, run this in another terminal:\n  \
             {command}"
        ));
    }
    Ok((targets, !errors.is_empty()))
}

fn writers(targets: &[DeletionCandidates]) -> BTreeMap<&'static str, &'static str> {
    let writers = targets.iter().filter_map(|target| target.deletion.writer);
    writers.collect()
}

fn table(targets: &[DeletionCandidates], deletable: &[DeletableKind]) -> String {
    let rows = targets.iter().map(|target| {
        let kind = target.deletion.kind();
        let size = deletable.iter().find(|entry| entry.kind == kind);
        [
            target.objects.to_string(),
            size.map_or_else(|| "unknown".into(), |entry| output::size(entry.bytes)),
            target.held.to_string(),
            kind,
        ]
    });
    output::table(["TO DELETE", "SIZE", "SKIPPED (FINALIZERS)", "KIND"], rows)
}

pub(super) fn print_restore_hint(targets: &[DeletionCandidates]) {
    let kinds = targets
        .iter()
        .filter(|target| target.deletion.is_worth_restoring);
    let lines: Vec<_> = kinds
        .map(|target| {
            let command = ShellCommand::new("kubectl lifeboat restore").arg(target.deletion.kind());
            format!("\n  {}", command.flag("-A"))
        })
        .collect();
    if !lines.is_empty() {
        output::note(&format!(
            "\nTo restore the deleted objects once there is enough space:{}",
            lines.concat()
        ));
    }
    if targets
        .iter()
        .any(|target| !target.deletion.is_worth_restoring)
    {
        output::note(
            "\nEvents cannot be restored, but you can still view the deleted ones. For example, \
             to list events as of 10 minutes ago:\n  kubectl lifeboat get events -A --at 10m",
        );
    }
}
