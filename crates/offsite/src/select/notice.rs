//! Defines the notes and warnings that arise while an off-site backup is selected and downloaded.

use crate::catalog::backups::OffsiteBackup;
use crate::download::error::{ChangeGap, FetchError};
use crate::format::UploadLineageId;
use crate::store::StoreError;
use change_log::TimestampedRevision;
use std::path::Path;
use text::shell::ShellCommand;

/// Receives each notice as it arises.
pub type SelectionNoticeSink<'n> = &'n dyn Fn(SelectionNotice<'_>);

/// Something that the user should know, but that does not prevent the download.
#[derive(Debug, thiserror::Error)]
pub enum SelectionNotice<'n> {
    #[error("the destination has changes up to {:.0} (revision {})", .0.at, .0.revision)]
    NewestChange(TimestampedRevision),
    #[error("this cluster history has no uploaded changes after the backup")]
    NoChanges,
    #[error(
        "note: this cluster was restored to revision {shared}. The history that it replaced reached \
         revision {reached}; to use that one, select URL#@{}", .parent.key.lineage.id
)]
    Replaced {
        shared: i64,
        reached: i64,
        parent: &'n OffsiteBackup,
    },
    #[error("warning: this revision is from before etcd was reset or restored")]
    RevisionWasRolledBack,
    #[error("warning: another cluster history has changes up to {:.0} (revision {}). To use them instead, \
         select URL#@{lineage}", .end.at, .end.revision)]
    ChangesElsewhere {
        lineage: UploadLineageId,
        end: TimestampedRevision,
    },
    #[error("warning: {0}")]
    Gap(ChangeGap),
    #[error("warning: cannot check for changes made after this backup: {0}")]
    ChangesUnknown(&'n StoreError),
    #[error("warning: skipped some uploaded changes: {0}")]
    SkippedChanges(&'n FetchError),
    #[error("warning: etcd was rolled back after {:.0} (revision {}), so revision numbers were reused. To \
         restore data from before the rollback, specify a time with --at", .0.at, .0.revision)]
    RolledBack(TimestampedRevision),

    #[error(
        "warning: check that backup {} has the data that you want. etcd was reset, restored or \
         cloned, and node {} has a backup of a different cluster history ({}). To use that backup \
         instead, select {} without any filters",
        .chosen.backup, .other.node(), describe_revision(.other.reached), .other.exact_name()
    )]
    OtherHistory {
        chosen: &'n OffsiteBackup,
        other: &'n OffsiteBackup,
    },
    #[error(
        "using backup {} from node {} (revision {}) instead of the one you specified",
        .0.backup, .0.key.lineage.node, .0.revision
    )]
    Corresponding(&'n OffsiteBackup),
    #[error(
        "warning: cannot list the other off-site backups: {0}\nIf the cluster was \
         restored after this backup was taken, the revision bump may be too small and watch \
         clients could miss changes.\nTo retry, move the downloaded backup out of the way \
         and download it again. Alternatively, set the revision manually with `restore \
         --bump-to-revision`."
    )]
    ListFailed(&'n StoreError),
    #[error(
        "warning: node {} has a more recent off-site backup ({}). The data from node {} \
         has not changed since backup {} and may be out of date. To use the more recent backup, \
         specify `{}` or URL#NODE",
        .newer.key.lineage.node, .newer.backup, .chosen.key.lineage.node, .unchanged_since.backup,
        ShellCommand::fragment().option("--node", &.newer.key.lineage.node)
    )]
    NewerOnOtherNode {
        chosen: &'n OffsiteBackup,
        newer: &'n OffsiteBackup,
        unchanged_since: &'n OffsiteBackup,
    },
    #[error(
        "warning: node {} has a more recent backup ({}, revision {}), but it \
         cannot be used because its manifest is missing. Either the upload did not finish or the \
         manifest was deleted. If the bucket is versioned, you may be able to recover the \
         manifest", .0.node(), .0.backup, .0.revision
    )]
    MissingManifest(&'n OffsiteBackup),
    #[error(
        "warning: this backup was downloaded earlier, so the revision bump may be based on \
         outdated information. Other off-site backups show that the cluster reached revision \
         {seen}. If the restore plan shows a lower starting revision, watch clients \
         could miss changes. In that case, move {path} out of the way and download the \
         backup again"
    )]
    StaleRevisionBump { seen: i64, path: &'n Path },
    #[error(
        "warning: the etcd member on node {} had no quorum when backup {} was taken, so changes \
         after revision {} may be missing. {}",
        .copy.key.lineage.node, .copy.backup, .copy.revision, quorum_advice(*.newer, .store)
    )]
    NoQuorum {
        copy: &'n OffsiteBackup,
        newer: Option<&'n OffsiteBackup>,
        store: &'n str,
    },
    #[error(
        "warning: the most recent off-site backup, {}, is not restorable; using {} from \
         node {} instead. Cause: {error}",
        .newest.backup, .used.backup, .used.key.lineage.node
    )]
    Fallback {
        newest: &'n OffsiteBackup,
        used: &'n OffsiteBackup,
        error: &'n FetchError,
    },
}

fn describe_revision(revision: i64) -> String {
    match revision {
        ..=1 => "an empty etcd".into(),
        _ => format!("revision {revision}"),
    }
}

fn quorum_advice(newer: Option<&OffsiteBackup>, store: &str) -> String {
    match newer {
        Some(newer) => format!(
            "Backup {} from {} has more recent data (revision {}). To use that backup, specify \
             its name without selecting a node",
            newer.backup, newer.key.lineage.node, newer.revision
        ),
        None => format!(
            "If the other members kept running, their backups may be more recent; run `{}` to \
             find them",
            list_command(store)
        ),
    }
}

pub fn list_command(store: &str) -> String {
    ShellCommand::new("etcd-lifeboat offsite list")
        .arg(store)
        .to_string()
}
