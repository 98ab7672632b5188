//! Shows the data that a restore will lose, before the user confirms it.

use crate::console::{Console, Shown};
use crate::diagnosis::DiskState;
use crate::error::Result;
use crate::node::Node;
use crate::preflight::restore_diff::Changes;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use kubernetes_objects::loss_text;
use repository::change_log::taken_at;
use restore::new_cluster::revision_bump::MARGIN;
use restore::{Source, in_both_zones, temporary_snapshot};
use std::path::{Path, PathBuf};
use text::shell::ShellCommand;

const DATABASE: &str = "member/snap/db";

/// Shows what is lost if `source` replaces this node's data. `at` is the restored point in time, if
/// it is later than the backup.
pub(crate) fn show(
    node: &Node,
    disk: &DiskState,
    source: &Source,
    at: Option<Timestamp>,
    is_plan: bool,
    console: &dyn Console,
) {
    let (data_dir, wal_dir) = node.old_data();
    let database = data_dir.join(DATABASE);
    let (old, wal) = match disk {
        DiskState::Readable { .. } => (data_dir, wal_dir),
        // The database is safe to read, because it does not change without quorum.
        DiskState::InUse => (database.clone(), None),
        DiskState::Missing | DiskState::Damaged { .. } => {
            console.print(&since_text(at.or_else(|| moment_of(source)), None, None));
            return;
        }
    };
    // Comparing a later point in time means writing a whole database, so only a dry run does it.
    if source.point.is_some() && !is_plan {
        console.print(&since_text(at, written_at(&database), None));
        console.report("to see which objects will change, rerun with --dry-run");
        return;
    }
    let changes = compare(&old, wal.as_deref(), source, console);
    let text = since_text(
        at.or_else(|| moment_of(source)),
        written_at(&database),
        changes.as_ref().ok(),
    );
    console.print(&text);
    match changes {
        Ok(changes) => {
            console.print(&worst_text(
                &changes,
                &command(&old, wal.as_deref(), source),
            ));
            // A real restore shows the concerns later, when the user can inspect the cluster.
            if is_plan {
                console.show(Shown::Concerns(&changes.concerns));
            }
        }
        Err(error) => console.report(&format!(
            "cannot determine which objects will change: {error}"
        )),
    }
}

fn compare(
    old: &Path,
    wal: Option<&Path>,
    source: &Source,
    console: &dyn Console,
) -> Result<Changes> {
    let monitor = console.progress();
    let later = match source.point {
        None => None,
        Some(_) => Some(temporary_snapshot(source, &*monitor)?),
    };
    let new = later.as_ref().map_or(&source.path, |later| &later.path);
    Changes::read(old, wal, new, None, &*monitor)
}

fn moment_of(source: &Source) -> Option<Timestamp> {
    source.record.as_ref().map(taken_at)
}

fn written_at(database: &Path) -> Option<Timestamp> {
    let modified = database.metadata().ok()?.modified().ok()?;
    Timestamp::try_from(modified).ok()
}

fn since_text(
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    changes: Option<&Changes>,
) -> String {
    match changes.map(|changes| changes.revisions) {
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
    let moment = since.map_or_else(
        || "this snapshot was taken".into(),
        |since| in_both_zones(since, &TimeZone::system()),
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
        None => "all changes".into(),
        // After an earlier revision bump, the difference is not a number of changes.
        Some(MARGIN..) => "all changes".into(),
        Some(1) => "1 change".into(),
        Some(count) => format!("{count} changes"),
    };
    format!("\nYou will lose {count} made since {moment}{time}.\n")
}

fn worst_text(changes: &Changes, command: &str) -> String {
    let mut text = String::new();
    // If the old data has a lower revision, it is unknown which side is newer.
    let worst = changes.worst.iter().filter(|_| changes.revisions > 0);
    for (change, name) in worst {
        text += &format!("  {name}: {}\n", loss_text(*change));
    }
    format!("{text}To review all differences before you continue, run: {command}\n")
}

/// Returns the `diff` command that shows all changes.
fn command(old: &Path, wal: Option<&Path>, source: &Source) -> String {
    let backup = match &source.record {
        // Pass the backup directory, so that `diff` can roll forward with the change log.
        Some(_) => source
            .path
            .parent()
            .map_or_else(PathBuf::new, Path::to_path_buf),
        None => source.path.clone(),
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
