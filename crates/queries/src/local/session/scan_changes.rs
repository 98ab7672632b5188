//! Lists the changes in a span of the log, one time slice at a time.

use super::classify::{is_routine, noise_class, object_ref};
use crate::browse::{
    BrowseReply, ChangeId, ChangeKind, LogSpan, NoiseClass, NoiseFilter, RecordedChange,
};
use crate::local::object_decoder::ObjectDecoder;
use crate::local::object_versions::find_field_manager;
use change_log::{LogHistory, LogRecord, LogRecordKind, MultiSegmentError};
use jiff::{SignedDuration, Timestamp};
use kubernetes_objects::object_selection::ObjectSelection;
use kubernetes_objects::{
    FieldChange, ObjectIdentity, diff_fields, is_status_update, kubectl_name, last_writer,
};
use repository::change_log::maintenance::is_ephemeral_prefix;
use serde_json::Value;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::time::{Duration, Instant};

/// A page that is requested during indexing waits for at most one slice.
const TIME_SLICE: Duration = Duration::from_millis(50);
const MAX_CHANGES_PER_REPLY: usize = 1000;

pub(super) struct ChangeScan<'s> {
    pub(super) history: &'s LogHistory<'static>,
    pub(super) selection: &'s ObjectSelection,
    pub(super) decoder: &'s ObjectDecoder,
    pub(super) span: LogSpan,
    pub(super) noise: Option<NoiseFilter>,
}

/// What has been read of the current key.
#[derive(Default)]
struct KeyProgress {
    key: Vec<u8>,
    object: Option<ObjectIdentity>,
    /// The last value, which outlives a deletion because it names the object's kind.
    value: Vec<u8>,
    has_value: bool,
    changes: Vec<RecordedChange>,
}

impl KeyProgress {
    fn flush(&mut self, reply: &mut dyn FnMut(BrowseReply)) {
        if let Some(object) = self.object.as_ref().filter(|_| !self.changes.is_empty()) {
            reply(BrowseReply::Object(
                object_ref(&self.key, object, &self.value),
                std::mem::take(&mut self.changes),
            ));
        }
    }
}

impl ChangeScan<'_> {
    pub(super) fn run(
        &self,
        first_key: &str,
        reply: &mut dyn FnMut(BrowseReply),
    ) -> Result<(), MultiSegmentError> {
        // The slice starts after the seek. Otherwise, a slow seek would leave time for only one key.
        let mut start = None;
        let mut counts = BTreeMap::new();
        let mut current = KeyProgress::default();
        let mut records = self.history.records_from(first_key.as_bytes())?;
        while let Some((record, _)) = records.next()? {
            if record.key != current.key {
                current.flush(reply);
                if !current.key.is_empty()
                    && start.get_or_insert_with(Instant::now).elapsed() > TIME_SLICE
                    && let Ok(key) = str::from_utf8(record.key)
                {
                    reply(BrowseReply::ResumeAt(key.into()));
                    break;
                }
                current = KeyProgress {
                    key: record.key.into(),
                    object: self.selection.selects(record.key),
                    ..KeyProgress::default()
                };
            }
            let Some(object) = &current.object else {
                continue;
            };
            if self.span.after < record.revision.main && record.revision.main <= self.span.to {
                let previous = current.has_value.then_some(current.value.as_slice());
                current
                    .changes
                    .extend(self.list_or_count(object, previous, &record, &mut counts));
            }
            let value = record.value();
            current.has_value = value.is_some();
            if let Some(value) = value {
                value.clone_into(&mut current.value);
            }
            if current.changes.len() >= MAX_CHANGES_PER_REPLY {
                current.flush(reply);
            }
        }
        current.flush(reply);
        for ((minute, class), count) in counts {
            reply(BrowseReply::Noise(minute, class, count));
        }
        let omitted = self.history.omitted_prefixes(self.span.after, self.span.to);
        for prefix in omitted
            .into_iter()
            .filter(|prefix| !is_ephemeral_prefix(prefix))
        {
            let resource = kubectl_name(
                prefix
                    .trim_matches('/')
                    .split_once('/')
                    .map_or(prefix, |(_, resource)| resource),
            );
            reply(BrowseReply::Warning(format!(
                "{resource} are excluded from all or part of the change log"
            )));
        }
        Ok(())
    }

    /// Returns a change if the request asks for it, and counts it if it is noise.
    fn list_or_count(
        &self,
        object: &ObjectIdentity,
        previous: Option<&[u8]>,
        record: &LogRecord<'_>,
        counts: &mut BTreeMap<(i64, NoiseClass), u64>,
    ) -> Option<RecordedChange> {
        let marks = self.history.marks_around_revision(record.revision.main);
        let latest = marks.until.map_or(self.span.until, |mark| mark.at);
        let at = marks.second().unwrap_or(latest);
        if self
            .noise
            .as_ref()
            .is_some_and(|noise| at < noise.since || at > noise.until)
        {
            return None;
        }
        let wanted = self.noise.as_ref().map(|noise| noise.class);
        let mut count = |class| *counts.entry((at.as_second() / 60, class)).or_default() += 1;

        let value = record.value();
        let class = noise_class(object)
            .or_else(|| is_status_update(previous?, value?).then_some(NoiseClass::Status));
        if let Some(class) = class.filter(|_| class != wanted) {
            count(class);
            return None;
        }
        let decode = |value| self.decoder.read(record.key, value, 0).ok();
        let decoded = [previous, value].map(|value| value.and_then(decode));
        let [old, new] = decoded
            .each_ref()
            .map(|version| version.as_ref().map(|version| &version.object));
        // A field from a newer Kubernetes version may have changed as well.
        let is_fully_decoded = decoded
            .iter()
            .flatten()
            .all(|version| version.unknown.is_empty());
        let class = class.or_else(|| {
            (is_fully_decoded && diff_fields(old?, new?).iter().all(FieldChange::is_status))
                .then_some(NoiseClass::Status)
        });
        if class != wanted {
            class.into_iter().for_each(count);
            return None;
        }

        let kind = change_kind(record, old, new);
        // Clients can set the times in `managedFields`, so those count only between the marks.
        let before = marks.after.map(|mark| mark.at);
        let written_at = |object: Option<&Value>| Some(last_writer(object?)?.1);
        let is_plausible = |time: &Timestamp| {
            Some(*time) > written_at(old) && Some(*time) >= before && *time <= latest
        };
        let is_comparable = old.is_some() || kind == ChangeKind::Created;
        let exact = marks
            .second()
            .or(written_at(new).filter(|time| is_comparable && is_plausible(time)));
        let mut digest = DefaultHasher::new();
        digest.write(value.unwrap_or_default());
        // Times have a resolution of one second, and a point in time includes its whole second.
        let before = exact
            .or(before)
            .and_then(|time| time.checked_sub(SignedDuration::from_secs(1)).ok());
        Some(RecordedChange {
            id: ChangeId {
                incarnation: self.span.incarnation,
                revision: record.revision.main,
            },
            kind,
            at: exact.unwrap_or(latest),
            is_exact: exact.is_some(),
            before,
            client: new
                .filter(|_| is_comparable)
                .and_then(|new| find_field_manager(old, new))
                .map(Box::from),
            is_routine: is_routine(object, new.or(old)),
            digest: digest.finish() as u32,
        })
    }
}

fn change_kind(record: &LogRecord<'_>, old: Option<&Value>, new: Option<&Value>) -> ChangeKind {
    let is_marked = |object: &Value| object.pointer("/metadata/deletionTimestamp").is_some();
    match (record.kind, old.map(is_marked), new.map(is_marked)) {
        (LogRecordKind::Deletion, Some(true), _) => ChangeKind::Finalized,
        (LogRecordKind::Deletion, ..) => ChangeKind::Deleted,
        (_, Some(false) | None, Some(true)) => ChangeKind::Terminating,
        _ if record.key_value().version == 1 => ChangeKind::Created,
        _ => ChangeKind::Updated,
    }
}
