//! Finds the highest revision that clients may have seen, which a restored cluster must exceed.

use super::error::RestoreError;
use super::old_data_dir;
use super::settings::Witnesses;
use crate::new_cluster::revision_bump;
use crate::new_cluster::revision_bump::{Bump, Evidence, Target};
use etcd_file::new_cluster::Facts;
use jiff::Timestamp;
use policy::metadata::Level;
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use std::path::Path;

pub(super) fn target(
    bump: Bump,
    facts: &Facts,
    witnesses: &Witnesses,
    now: Timestamp,
) -> Result<Option<Target>, RestoreError> {
    let evidence = match bump {
        Bump::Auto => of(witnesses)?,
        _ => Vec::new(),
    };
    let (last, current) = (facts.last_record, facts.current_revision);
    Ok(revision_bump::target(bump, last, current, &evidence, now)?)
}

fn of(witnesses: &Witnesses) -> Result<Vec<Evidence>, RestoreError> {
    let mut evidence = witnesses.known.clone();
    for repository in &witnesses.repositories {
        evidence.extend(of_repository(repository)?);
        evidence.extend(of_change_log(repository));
    }
    if let Some(data_dir) = &witnesses.data_dir {
        evidence.push(old_data_dir::evidence(
            data_dir,
            witnesses.wal_dir.as_deref(),
        )?);
    }
    Ok(evidence)
}

/// Returns the last revision in the change log, which is often newer than every backup.
fn of_change_log(root: &Path) -> Option<Evidence> {
    let log = ChangeLog::of(&Repository::open(root).ok()?);
    let newest = log.stored().ok()?.last()?.name;
    Some(Evidence {
        from: format!("the change log as of {}", newest.until),
        revision: newest.to.main(),
        at: Some(newest.until),
    })
}

/// Returns the revisions of all verified backups. Cluster IDs are ignored, because a restore
/// changes them.
fn of_repository(root: &Path) -> Result<Vec<Evidence>, RestoreError> {
    let entries = Repository::open(root)?.entries()?;
    let records = entries.iter().filter_map(|entry| entry.record());
    let proven = records.filter(|record| record.verified.contains(&Level::Content));
    let evidence = proven.flat_map(|record| {
        let own = Evidence {
            from: format!(
                "the backup taken on {} at {}",
                record.node, record.finished_at
            ),
            revision: record.snapshot.reached_revision(),
            at: Some(record.finished_at),
        };
        let seen = record.seen_revision.map(|revision| Evidence {
            from: "another off-site backup".into(),
            revision,
            at: None,
        });
        std::iter::once(own).chain(seen)
    });
    Ok(evidence.collect())
}
