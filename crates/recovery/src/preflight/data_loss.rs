//! Shows the data that a restore will lose, before the user confirms it.

use crate::console::{Console, ConsoleMessage};
use crate::diagnosis::DataDirState;
use crate::error::Result;
use crate::local_node::LocalNode;
use crate::preflight::restore_diff::RestoreImpact;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use kubernetes_objects::describe_loss;
use repository::change_log::taken_at;
use restore::new_cluster::revision_bump::MIN_AUTO_BUMP;
use restore::{DB_FILE, RestoreSource, format_utc_and_local, temporary_snapshot};
use std::path::Path;
use text::shell::ShellCommand;

/// Shows what is lost if `source` replaces this node's data. `at` is the restored point in time, if
/// it is later than the backup.
pub(crate) fn show(
    node: &LocalNode,
    disk: &DataDirState,
    source: &RestoreSource,
    at: Option<Timestamp>,
    dry_run: bool,
    console: &dyn Console,
) {
    let (data_dir, wal_dir) = node.old_data_dirs();
    let database = data_dir.join(DB_FILE);
    let since = at.or_else(|| source.record.as_ref().map(taken_at));
    let (old, wal) = match disk {
        DataDirState::Readable { .. } => (data_dir, wal_dir),
        // The database is safe to read, because it does not change without quorum.
        DataDirState::InUse => (database.clone(), None),
        DataDirState::Missing | DataDirState::Damaged { .. } => {
            console.print(&loss_summary(since, None, None));
            return;
        }
    };
    // Comparing a later point in time means writing a whole database, so only a dry run does it.
    if source.point.is_some() && !dry_run {
        console.print(&loss_summary(at, modified_at(&database), None));
        console.report("to see which objects will change, rerun with --dry-run");
        return;
    }
    let changes = compare(node, &old, wal.as_deref(), source, console);
    let text = loss_summary(since, modified_at(&database), changes.as_ref().ok());
    console.print(&text);
    match changes {
        Ok(changes) => {
            let command = diff_command(&old, wal.as_deref(), source);
            console.print(&top_losses_text(&changes, &command));
            // A real restore shows the concerns later, when the user can inspect the cluster.
            if dry_run {
                console.show(ConsoleMessage::Concerns(&changes.concerns));
            }
        }
        Err(error) => console.report(&format!(
            "cannot determine which objects will change: {error}"
        )),
    }
}

fn compare(
    node: &LocalNode,
    old: &Path,
    wal: Option<&Path>,
    source: &RestoreSource,
    console: &dyn Console,
) -> Result<RestoreImpact> {
    let monitor = console.progress();
    let later = match source.point {
        None => None,
        Some(_) => Some(temporary_snapshot(source, &*monitor)?),
    };
    let new = later.as_ref().map_or(&source.path, |later| &later.path);
    RestoreImpact::compute(node.name(), old, wal, (new, None), None, &*monitor)
}

fn modified_at(database: &Path) -> Option<Timestamp> {
    let modified = database.metadata().ok()?.modified().ok()?;
    Timestamp::try_from(modified).ok()
}

fn loss_summary(
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    changes: Option<&RestoreImpact>,
) -> String {
    match changes.map(|changes| changes.revisions) {
        Some(0..) if changes.is_some_and(|changes| !changes.is_later_state) => {
            return "\nThis node's etcd was reset after the data being restored. Everything \
                written since then will be lost.\n"
                .into();
        }
        Some(0) => return "\nNone of this node's data will be lost.\n".into(),
        Some(..0) => {
            return "\nThis node's data is at a lower revision than the data being restored. If \
                the node was just lagging behind, nothing will be lost. But if the revision is \
                lower because etcd was reset or restored, everything written since that reset \
                or restore will be lost.\n"
                .into();
        }
        _ => {}
    }
    let since_text = since.map_or_else(
        || "this snapshot was taken".into(),
        |since| format_utc_and_local(since, &TimeZone::system()),
    );
    let time = since
        .zip(until)
        .map(|(since, until)| until.duration_since(since));
    let time = time.map(|time| SignedDuration::from_secs(time.as_secs()));
    let time = time.filter(SignedDuration::is_positive);
    let time = time.map_or_else(String::new, |time| {
        format!(". The data loss window is at most {time:#}")
    });
    let count = match changes.map(|changes| changes.revisions) {
        // After an earlier revision bump, the difference is not a number of changes.
        None | Some(MIN_AUTO_BUMP..) => "all changes".into(),
        Some(1) => "1 change".into(),
        Some(count) => format!("{count} changes"),
    };
    format!("\nYou will lose {count} made since {since_text}{time}.\n")
}

fn top_losses_text(changes: &RestoreImpact, command: &str) -> String {
    let mut text = String::new();
    for (change, name) in &changes.worst {
        text += &format!("  {name}: {}\n", describe_loss(*change));
    }
    format!("{text}To review all differences before you continue, run: {command}\n")
}

/// Returns the `diff` command that shows all changes.
fn diff_command(old: &Path, wal: Option<&Path>, source: &RestoreSource) -> String {
    let backup = match &source.record {
        // Pass the backup directory, so that `diff` can roll forward with the change log.
        Some(_) => source.path.parent().unwrap_or(Path::new("")),
        None => &source.path,
    };
    ShellCommand::new("etcd-lifeboat diff")
        .arg(old.display())
        .arg(backup.display())
        .options("--wal-dir", wal.map(Path::display))
        .options(
            "--at-revision",
            source.point.as_ref().map(|point| point.revision),
        )
        .into()
}
