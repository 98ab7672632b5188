//! Measures which resources use the most space in etcd, and who writes them.

use super::history_source::LocalHistory;
use crate::error::{QueryError, Result};
use crate::local::detect_etcd_prefix::{check_other_roots, display_root};
use crate::local::usage_tally::{OTHERS, UsageCounts, UsageGroup, UsageTally};
use crate::result_line::{DatabaseUsage, StorageUsageReport};
use disk::scratch_file::ScratchDir;
use jiff::{SignedDuration, Timestamp};
use kubernetes_objects::object_selection::{
    DEFAULT_KEY_ROOTS, ObjectSelection, ResourceSelector, infer_root,
};
use kubernetes_objects::{last_writer, parse_object_key};
use repository::timeline::PointInTime;
use state_view::{ChangeHistory, KeyScope, StateView};
use std::ops::ControlFlow;

const DAY: SignedDuration = SignedDuration::from_hours(24);

/// `selection` covers the objects under the prefix that the user specified.
fn group_for_key(key: &[u8], selection: Option<&ObjectSelection>) -> UsageGroup {
    let root = match selection {
        Some(selection) => selection.roots.first().map(String::as_str),
        None => infer_root(key),
    };
    let root = root.filter(|root| !DEFAULT_KEY_ROOTS.contains(root));
    let object = match selection {
        Some(selection) => selection.selects(key),
        None => parse_object_key(key, ""),
    };
    let (resource, namespace) = object.map_or((OTHERS.into(), None), |object| {
        (object.resource, object.namespace)
    });
    UsageGroup {
        etcd_prefix: root.map(display_root),
        resource,
        namespace,
    }
}

/// Computes usage from the newest backup and the change log, largest group first.
pub(super) fn read(source: &LocalHistory) -> Result<StorageUsageReport> {
    let repository = source.repository().ok_or(QueryError::ChangesInSnapshot)?;
    source.catch_up(None);
    let scratch = ScratchDir::new(&repository.scratch_dir());
    let mut tally = UsageTally::new(&scratch);
    let selection = source.root.clone().map(|root| ObjectSelection {
        roots: vec![root],
        parts: vec![ResourceSelector {
            resource: None,
            name: None,
        }],
        namespace: None,
    });
    let selection = selection.as_ref();
    let everything = selection.map_or_else(|| vec![Vec::new()], ObjectSelection::prefixes);
    let past = StateView::open(
        repository,
        PointInTime::Newest,
        KeyScope::Prefixes(&everything),
    )?;
    past.for_each_key(&everything, &|_| true, &mut |entry| {
        let counts = UsageCounts {
            objects: 1,
            bytes: (entry.key.len() + entry.value.len()) as u64,
            ..UsageCounts::default()
        };
        tally.add(group_for_key(entry.key, selection), None, counts);
        ControlFlow::Continue(())
    })?;
    let changes = ChangeHistory::open(repository)?;
    let at = past.at.unwrap_or(Timestamp::UNIX_EPOCH);
    let (first, until) = changes.time_range().unwrap_or((at, at));
    let since = until.checked_sub(DAY).unwrap_or(first).max(first);
    let decoder = source.decoder()?;
    let root = everything.first().map_or(&[][..], Vec::as_slice);
    changes.for_each_change(root, (since, Timestamp::MAX), &mut |change| {
        if change.is_before {
            return ControlFlow::Continue(());
        }
        let value = change.value.unwrap_or_default();
        let counts = UsageCounts {
            changes: 1,
            changed_bytes: (change.key.len() + value.len()) as u64,
            ..UsageCounts::default()
        };
        let read = decoder.read(change.key, value, change.revision).ok();
        let writer = read.as_ref().and_then(|read| last_writer(&read.object));
        tally.add(
            group_for_key(change.key, selection),
            writer.map(|(by, _)| by),
            counts,
        );
        ControlFlow::Continue(())
    })?;
    let usage = tally.finish().map_err(QueryError::Tally)?;
    if let Some(selection) = selection.filter(|_| usage.is_empty()) {
        check_other_roots(source.root.as_deref(), &past, &selection.roots, false)?;
    }
    Ok(StorageUsageReport {
        since,
        until,
        database: DatabaseUsage::from_backups(repository)?,
        all: usage,
    })
}
