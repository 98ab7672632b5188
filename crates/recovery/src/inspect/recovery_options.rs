//! Finds and validates the recovery options of this node.

use crate::console::Console;
use crate::inspect::{cluster_identity, etcd_binary};
use crate::journal::Journal;
use crate::local_node::LocalNode;
use restore::{
    CandidateBackupFilter, MemberRecoveryFiles, RecoveryOptions, RestoreError, SourceCheckOptions,
};
use std::path::{Path, PathBuf};

/// Returns the source checks for the node, relaxed by any flags recorded in `journal`.
pub(crate) fn source_check_options(
    node: &LocalNode,
    journal: Option<&Journal>,
) -> SourceCheckOptions {
    SourceCheckOptions {
        etcd_version: etcd_binary::version(node),
        skip_hash_check: journal.is_some_and(|journal| journal.skip_hash_check),
        allow_corrupt_alarm: journal.is_some_and(|journal| journal.allow_corrupt_alarm),
    }
}

/// Validates the backups in the history of `latest`, and `member`, which is a pair of data and WAL
/// directories.
pub(crate) fn find(
    node: &LocalNode,
    latest: Option<&str>,
    member: Option<(PathBuf, Option<PathBuf>)>,
    checks: SourceCheckOptions,
    console: &dyn Console,
) -> RecoveryOptions {
    let backups = CandidateBackupFilter {
        root: &node.backup_path,
        latest,
        is_same_cluster: &|backup| cluster_identity::may_belong_to_cluster(node, backup),
    };
    with_member(node, &backups, member, checks, console)
}

/// Validates a member without comparing it with any backup.
pub(crate) fn find_without_backups(
    node: &LocalNode,
    member: (PathBuf, Option<PathBuf>),
    console: &dyn Console,
) -> RecoveryOptions {
    let backups = CandidateBackupFilter {
        root: &node.backup_path,
        latest: None,
        is_same_cluster: &|_| false,
    };
    let checks = source_check_options(node, None);
    with_member(node, &backups, Some(member), checks, console)
}

fn with_member(
    node: &LocalNode,
    backups: &CandidateBackupFilter<'_>,
    member: Option<(PathBuf, Option<PathBuf>)>,
    checks: SourceCheckOptions,
    console: &dyn Console,
) -> RecoveryOptions {
    let etcd = |dir: &Path| {
        etcd_binary::locate_or_extract(node, &dir.join("etcd")).map_err(RestoreError::not_replayed)
    };
    let exists = |data_dir: &Path| data_dir.join("member").symlink_metadata().is_ok();
    let member = member.as_ref();
    let member = member.filter(|(data_dir, _)| node.can_restore_disk() && exists(data_dir));
    let member = member.map(|(data_dir, wal_dir)| MemberRecoveryFiles {
        data_dir,
        wal_dir: wal_dir.as_deref(),
        etcd: &etcd,
    });
    RecoveryOptions::find(backups, member.as_ref(), checks, &*console.progress())
}
