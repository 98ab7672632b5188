//! Reads plain etcd keys: their state at a point in time, their differences and their changes.

use crate::error::{QueryError, Result};
use crate::local::LocalHistory;
use crate::local::catch_up;
use crate::query::{QueryWarning, WarningHandler};
use disk::scratch_file::ScratchDir;
use etcd_file::external_sort::{ExternalSorter, SortedRecords, descending};
use jiff::Timestamp;
use repository::directory::Repository;
use repository::timeline::PointInTime;
use state_view::{ChangeHistory, HistoryGap, KeyChange, KeyScope, PastKeyValue, StateView};
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::rc::Rc;
use text::display::format_local;

pub struct KeyRange {
    pub start: Vec<u8>,
    pub is_prefix: bool,
}

impl KeyRange {
    fn contains(&self, key: &[u8]) -> bool {
        // The empty key marks a revision bump, and is invisible to clients.
        !key.is_empty() && (key == self.start || self.is_prefix && key.starts_with(&self.start))
    }
}

pub struct PastKeyspace {
    past: Rc<StateView>,
}

impl PastKeyspace {
    pub fn open(history: &LocalHistory, keys: &KeyRange, when: PointInTime) -> Result<Self> {
        history.catch_up(when.time());
        let past = history.state_at(when, KeyScope::Prefixes(std::slice::from_ref(&keys.start)))?;
        Ok(PastKeyspace { past })
    }

    /// Returns whether this is the requested state, rather than the closest one or one of several.
    pub fn is_requested_state(&self) -> bool {
        self.past.unrecorded.is_none() && !self.past.is_ambiguous && !self.past.has_gap()
    }

    /// Reports the ways in which the state may differ from the requested one.
    pub fn warn(&self, warn: &WarningHandler) {
        let past = &self.past;
        if let Some(reason) = past
            .source()
            .record
            .as_ref()
            .and_then(|record| record.not_restorable.clone())
        {
            warn(QueryWarning::NotRestorable(reason));
        }
        if let Some(reason) = past.unrecorded {
            warn(QueryWarning::EarlierState(reason.to_string()));
        }
        if let Some(incarnation) = &past.incarnation {
            warn(QueryWarning::EarlierIncarnation(incarnation.to_string()));
        }
        for caveat in &past.caveats {
            warn(QueryWarning::Caveat(caveat.clone()));
        }
    }

    pub fn describe(&self) -> String {
        match self.past.at {
            Some(at) => format!("revision {} ({})", self.past.revision, format_local(at)),
            None if self.past.revision == i64::MAX => "the snapshot".into(),
            None => format!("revision {}", self.past.revision),
        }
    }

    /// Visits the keys in order. Returns a warning if the state is uncertain.
    pub fn each<E: From<QueryError>>(
        &self,
        keys: &KeyRange,
        each: &mut dyn FnMut(PastKeyValue<'_>) -> Result<(), E>,
    ) -> Result<Option<QueryWarning>, E> {
        let mut result = Ok(());
        let prefixes = std::slice::from_ref(&keys.start);
        let uncertainty = self
            .past
            .for_each_key(prefixes, &|key| keys.contains(key), &mut |entry| {
                result = each(entry);
                match result {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(_) => ControlFlow::Break(()),
                }
            })
            .map_err(QueryError::from)?;
        result?;
        if !uncertainty.missing.is_empty() && !self.past.has_gap() {
            return Ok(Some(QueryWarning::UnloggedKeys(uncertainty.missing)));
        }
        let is_certain = uncertainty.unknown_count == 0 && uncertainty.missing.is_empty();
        Ok((!is_certain).then(|| QueryWarning::UncertainKeys {
            state: self.describe(),
        }))
    }
}

/// A key with its old and new values. A value is `None` if the key did not exist.
pub type KeyDifference = (Vec<u8>, [Option<Vec<u8>>; 2]);

/// Visits the keys whose values differ between two points in time. Returns descriptions of the two
/// states, and a warning for each uncertain one.
pub fn diff(
    root: &Path,
    keys: &KeyRange,
    between: [PointInTime; 2],
    warn: &WarningHandler,
    each: &mut dyn FnMut(KeyDifference),
) -> Result<(Vec<String>, Vec<QueryWarning>)> {
    const OLD: u8 = 0;
    const NEW: u8 = 1;
    let scratch = ScratchDir::new(&Repository::open_as_owner(root)?.scratch_dir());
    let mut sorter = ExternalSorter::keep_all(&scratch);
    let (mut described, mut warnings) = (Vec::new(), Vec::new());
    for (side, when) in [OLD, NEW].into_iter().zip(between) {
        let history = LocalHistory::from_directory(
            Repository::open_as_owner(root)?,
            Default::default(),
            warn.clone(),
        );
        let state = PastKeyspace::open(&history, keys, when)?;
        state.warn(warn);
        warnings.extend(state.each(keys, &mut |entry| {
            let value = [&[side], entry.value].concat();
            sorter.push(entry.key, &value).map_err(QueryError::Scratch)
        })?);
        described.push(state.describe());
    }
    let mut compare = |(key, [old, new]): KeyDifference| {
        if old != new {
            each((key, [old, new]));
        }
    };
    let (mut sorted, mut current) = (sorter.finish()?, None::<KeyDifference>);
    while let Some((key, value)) = sorted.next()? {
        current.take_if(|(known, _)| known != key).map(&mut compare);
        let (_, [old, new]) = current.get_or_insert_with(|| (key.into(), [None, None]));
        match value.split_first() {
            Some((&OLD, value)) => *old = Some(value.to_vec()),
            other => *new = other.map(|(_, value)| value.to_vec()),
        }
    }
    current.map(&mut compare);
    Ok((described, warnings))
}

pub struct KeyLogEntry<'c> {
    pub key: &'c [u8],
    /// `None` for a deletion, and if values were not requested or not recorded.
    pub value: Option<&'c [u8]>,
    pub revision: i64,
    /// 1 if the change created the key.
    pub version: i64,
    pub is_deletion: bool,
    pub at: Option<Timestamp>,
    /// Whether the change was made at that time, rather than shortly before it.
    pub is_exact: bool,
}

/// The key's length, whether a value follows, and the other fields of a [`KeyLogEntry`].
type Header = (usize, bool, i64, i64, bool, Option<Timestamp>, bool);

impl<'c> KeyLogEntry<'c> {
    /// Encodes a change for the sorter: a line of JSON, the key and the value.
    fn encode(change: &KeyChange<'_>, with_value: bool) -> io::Result<Vec<u8>> {
        let value = change.value.filter(|_| with_value && !change.is_deletion);
        let key = change.key;
        let header: Header = (
            key.len(),
            value.is_some(),
            change.revision,
            change.version,
            change.is_deletion,
            change.at,
            change.is_exact,
        );
        let header = serde_json::to_vec(&header)?;
        Ok([&header, &b"\n"[..], key, value.unwrap_or_default()].concat())
    }

    fn decode(bytes: &'c [u8]) -> io::Result<Self> {
        let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
        let (key_len, has_value, revision, version, is_deletion, at, is_exact): Header =
            serde_json::from_slice(parts.next().unwrap_or_default())?;
        let rest = parts.next().and_then(|rest| rest.split_at_checked(key_len));
        let (key, value) = rest.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(KeyLogEntry {
            key,
            value: has_value.then_some(value),
            revision,
            version,
            is_deletion,
            at,
            is_exact,
        })
    }
}

/// The changes to a range of keys, the newest first.
pub struct KeyLog {
    sorted: SortedRecords,
    pub period: (Timestamp, Timestamp),
    pub gaps: Vec<HistoryGap>,
}

impl KeyLog {
    pub fn open(
        root: &Path,
        keys: &KeyRange,
        since: Timestamp,
        with_values: bool,
        warn: &WarningHandler,
    ) -> Result<Self> {
        let repository = Repository::open_as_owner(root)?;
        catch_up(&repository, None, warn);
        let changes = ChangeHistory::open(&repository)?;
        let (first, last) = changes
            .time_range_with_gaps()
            .ok_or_else(|| QueryError::NoChangeLog(root.into()))?;
        let (mut sorter, mut failure) = (ExternalSorter::keep_all(changes.scratch()), Ok(()));
        changes.for_each_change(&keys.start, (since, Timestamp::MAX), &mut |change| {
            if !change.is_before && keys.contains(change.key) {
                let order = [change.incarnation as i64, change.revision].map(descending);
                let encoded = KeyLogEntry::encode(&change, with_values);
                failure = encoded.and_then(|bytes| sorter.push(order.as_flattened(), &bytes));
            }
            failure
                .as_ref()
                .map_or(ControlFlow::Break(()), |()| ControlFlow::Continue(()))
        })?;
        let sorted = failure.and_then(|()| sorter.finish());
        let mut gaps = changes.gaps();
        gaps.retain(|gap| gap.to >= since);
        Ok(KeyLog {
            sorted: sorted.map_err(QueryError::Sort)?,
            period: (first.max(since), last),
            gaps,
        })
    }

    pub fn next_change(&mut self) -> Result<Option<KeyLogEntry<'_>>> {
        let next = self.sorted.next()?;
        Ok(next
            .map(|(_, bytes)| KeyLogEntry::decode(bytes))
            .transpose()?)
    }
}
