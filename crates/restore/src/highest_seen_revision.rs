//! Finds the highest revision that clients may have seen, which a restored cluster must exceed.

use super::error::RestoreError;
use super::settings::ObservedRevisionSources;
use super::stopped_member_state::StoppedMemberState;
use crate::new_cluster::revision_bump::{
    BumpedRevision, ObservedRevision, RevisionBump, resolve_bump,
};
use etcd_file::new_cluster::DatabaseInfo;
use jiff::Timestamp;
use policy::metadata::Level;
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use repository::logbook::file::Logbook;
use std::path::Path;

pub(super) fn choose_bump_target(
    bump: RevisionBump,
    info: &DatabaseInfo,
    sources: &ObservedRevisionSources,
    now: Timestamp,
) -> Result<Option<BumpedRevision>, RestoreError> {
    let evidence = match bump {
        RevisionBump::Auto => collect_evidence(sources)?,
        _ => Vec::new(),
    };
    let (last, current) = (info.last_record, info.current_revision);
    Ok(resolve_bump(bump, last, current, &evidence, now)?)
}

fn collect_evidence(
    sources: &ObservedRevisionSources,
) -> Result<Vec<ObservedRevision>, RestoreError> {
    let mut evidence = sources.known.clone();
    for repository in &sources.repositories {
        evidence.extend(repository_evidence(repository)?);
        evidence.extend(change_log_evidence(repository));
        evidence.extend(logbook_evidence(repository));
    }
    if let Some(data_dir) = &sources.data_dir {
        let member = StoppedMemberState::read(data_dir, sources.wal_dir.as_deref())?;
        evidence.push(ObservedRevision {
            from: format!("data directory {}", data_dir.display()),
            revision: member.revision,
            at: member.written_at,
        });
    }
    Ok(evidence)
}

/// Returns the last revision in the change log, which is often newer than every backup.
fn change_log_evidence(root: &Path) -> Option<ObservedRevision> {
    let log = ChangeLog::for_repository(&Repository::open(root).ok()?);
    let newest = log.list_segments().ok()?.last()?.name;
    Some(ObservedRevision {
        from: format!("the change log as of {}", newest.until),
        revision: newest.to.main(),
        at: Some(newest.until),
    })
}

/// Returns the revisions of all verified backups. Cluster IDs are ignored, because a restore
/// changes them.
fn repository_evidence(root: &Path) -> Result<Vec<ObservedRevision>, RestoreError> {
    let entries = Repository::open(root)?.entries()?;
    let records = entries.iter().filter_map(|entry| entry.metadata());
    let verified = records.filter(|record| record.verified.contains(&Level::Content));
    let evidence = verified.flat_map(|record| {
        let reached = ObservedRevision {
            from: format!(
                "the backup taken on {} at {}",
                record.node, record.finished_at
            ),
            revision: record.snapshot.reached_revision(),
            at: Some(record.finished_at),
        };
        let seen = record.seen_revision.map(|revision| ObservedRevision {
            from: "another off-site backup".into(),
            revision,
            at: None,
        });
        std::iter::once(reached).chain(seen)
    });
    Ok(evidence.collect())
}

/// Returns where the last restored cluster started. It may have been lost before its first backup.
fn logbook_evidence(root: &Path) -> Option<ObservedRevision> {
    let restore = Logbook::for_repository(&Repository::open(root).ok()?).last_replacement()?;
    Some(ObservedRevision {
        from: format!("a restore on this node at {:.0}", restore.at),
        revision: restore.what.revision?,
        at: Some(restore.at),
    })
}
