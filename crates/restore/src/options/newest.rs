//! `restore --newest`: chooses the best recovery option.

use crate::cli::output;
use crate::cli::progress_bar::Bar;
use crate::commands::cluster_restore::terminal::options_table;
use anyhow::Context;
use restore::options::ranking::{RecoverySource, best};
use restore::{Accepted, Backups, MemberFiles, OldMember, RecoveryOptions, RestorePoint};
use std::path::{Path, PathBuf};

/// `restore` never starts another program.
const NO_REPLAY: &str = "`restore` cannot replay the WAL because that requires starting etcd; use \
    `etcd-lifeboat cluster-restore --newest` instead";

pub(super) struct Newest {
    /// A backup directory, or the database of the replaced member.
    pub(super) path: PathBuf,
    pub(super) point: Option<RestorePoint>,
    pub(super) is_database: bool,
}

/// `latest` is the backup whose history counts, and `replaced` are the data and WAL directories of
/// the member that is replaced.
pub(super) fn find(
    root: &Path,
    latest: Option<&Path>,
    replaced: Option<(&Path, Option<&Path>)>,
    accepted: Accepted,
) -> anyhow::Result<Newest> {
    let backups = Backups {
        root,
        latest: latest.and_then(|path| path.file_name()?.to_str()),
        is_of_cluster: &|_| true,
    };
    let etcd = |_: &Path| Err(NO_REPLAY.to_string());
    let member = replaced.map(|(data_dir, wal_dir)| MemberFiles {
        data_dir,
        wal_dir,
        etcd: &etcd,
    });
    let options = RecoveryOptions::find(&backups, member.as_ref(), accepted, &Bar::new());
    let chosen = best(&options.all);
    let rows = chosen.map(|chosen| output::table(["NEWEST", ""], options.rows(chosen)));
    let text = options_table(&options.all) + &rows.unwrap_or_default();
    if !text.is_empty() {
        output::note(text.trim_end());
    }
    let chosen = chosen.with_context(|| {
        let root = root.display();
        format!(
            "no usable backups found in {root}, and no usable etcd data directory. Use \
             --backup-dir to search another directory, or --replaces to recover from a stopped \
             member's data directory"
        )
    })?;
    let path = match (chosen.source.backup(), replaced) {
        (None, Some((data_dir, wal_dir))) => OldMember::salvage(data_dir, wal_dir)?.0.database,
        (backup, _) => root.join(backup.unwrap_or_default()),
    };
    let point = match (&chosen.source, chosen.revision) {
        (RecoverySource::BackupAndChangeLog { history, .. }, Some(revision)) => {
            Some(RestorePoint {
                repository: root.into(),
                life: *history,
                revision,
            })
        }
        _ => None,
    };
    Ok(Newest {
        path,
        point,
        is_database: chosen.source.backup().is_none(),
    })
}
