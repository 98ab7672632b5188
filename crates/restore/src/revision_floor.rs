//! Finds the highest revision that clients may have seen, which a restored cluster must exceed.

use super::error::RestoreError;
use super::old_data_dir;
use super::settings::RevisionSources;
use crate::new_cluster::revision_bump;
use crate::new_cluster::revision_bump::{BumpTarget, RevisionBump, RevisionEvidence};
use etcd_file::new_cluster::DatabaseInfo;
use jiff::Timestamp;
use policy::metadata::Level;
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use std::path::Path;

pub(super) fn choose_bump_target(
    bump: RevisionBump,
    facts: &DatabaseInfo,
    witnesses: &RevisionSources,
    now: Timestamp,
) -> Result<Option<BumpTarget>, RestoreError> {
    let evidence = match bump {
        RevisionBump::Auto => collect_evidence(witnesses)?,
        _ => Vec::new(),
    };
    let (last, current) = (facts.last_record, facts.current_revision);
    Ok(revision_bump::resolve_bump(
        bump, last, current, &evidence, now,
    )?)
}

fn collect_evidence(witnesses: &RevisionSources) -> Result<Vec<RevisionEvidence>, RestoreError> {
    let mut evidence = witnesses.known.clone();
    for repository in &witnesses.repositories {
        evidence.extend(repository_evidence(repository)?);
        evidence.extend(change_log_evidence(repository));
    }
    if let Some(data_dir) = &witnesses.data_dir {
        evidence.push(old_data_dir::revision_evidence(
            data_dir,
            witnesses.wal_dir.as_deref(),
        )?);
    }
    Ok(evidence)
}

/// Returns the last revision in the change log, which is often newer than every backup.
fn change_log_evidence(root: &Path) -> Option<RevisionEvidence> {
    let log = ChangeLog::for_repository(&Repository::open(root).ok()?);
    let newest = log.list_segments().ok()?.last()?.name;
    Some(RevisionEvidence {
        from: format!("the change log as of {}", newest.until),
        revision: newest.to.main(),
        at: Some(newest.until),
    })
}

/// Returns the revisions of all verified backups. Cluster IDs are ignored, because a restore
/// changes them.
fn repository_evidence(root: &Path) -> Result<Vec<RevisionEvidence>, RestoreError> {
    let entries = Repository::open(root)?.entries()?;
    let records = entries.iter().filter_map(|entry| entry.metadata());
    let proven = records.filter(|record| record.verified.contains(&Level::Content));
    let evidence = proven.flat_map(|record| {
        let own = RevisionEvidence {
            from: format!(
                "the backup taken on {} at {}",
                record.node, record.finished_at
            ),
            revision: record.snapshot.reached_revision(),
            at: Some(record.finished_at),
        };
        let seen = record.seen_revision.map(|revision| RevisionEvidence {
            from: "another off-site backup".into(),
            revision,
            at: None,
        });
        std::iter::once(own).chain(seen)
    });
    Ok(evidence.collect())
}
