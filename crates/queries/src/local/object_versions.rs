//! Reads the versions of the selected objects from the change log, and describes each change.

use super::history_source::LocalHistory;
use super::object_decoder::{DecodeError, ObjectDecoder};
use crate::error::{QueryError, Result};
use crate::query::ObjectSelector;
use crate::result_line::{ObjectChangeEvent, ResultLine, wire_name};
use disk::scratch_file::ScratchDir;
use jiff::Timestamp;
use kubernetes_objects::object_selection::ObjectSelection;
use kubernetes_objects::stored::DecodedObject;
use kubernetes_objects::{LabelSelector, ObjectIdentity, diff_fields, last_writer};
use repository::timeline::PointInTime;
use serde_json::Value;
use state_view::{ChangeHistory, KeyChange};
use std::ops::ControlFlow;

/// The object after a change, or why it is unreadable.
pub(super) type DecodedVersion = Result<DecodedObject, DecodeError>;

pub(super) type VersionVisitor<'e> = &'e mut dyn FnMut(
    &ObjectIdentity,
    &KeyChange<'_>,
    Option<DecodedVersion>,
) -> Result<ControlFlow<()>>;

pub(super) struct VersionReader<'s> {
    changes: ChangeHistory,
    selection: ObjectSelection,
    selector: Option<LabelSelector>,
    source: &'s LocalHistory,
    decoder: ObjectDecoder,
    time_range: (Timestamp, Timestamp),
}

impl<'s> VersionReader<'s> {
    pub(super) fn open(source: &'s LocalHistory, objects: &ObjectSelector) -> Result<Self> {
        let repository = source.repository().ok_or(QueryError::ChangesInSnapshot)?;
        source.catch_up(None);
        let changes = ChangeHistory::open(repository)?;
        let time_range = changes
            .time_range_with_gaps()
            .ok_or(QueryError::EmptyChangeLog)?;
        Ok(VersionReader {
            selection: source.selection(objects, PointInTime::Newest)?,
            selector: objects.selector.clone(),
            decoder: source.decoder()?,
            changes,
            time_range,
            source,
        })
    }

    /// Restricts the history to the incarnation that was current at `time`.
    pub(super) fn for_incarnation_at(mut self, time: Timestamp) -> Self {
        self.changes = self.changes.limit_to_incarnation_at(time);
        self.time_range = self
            .changes
            .time_range_with_gaps()
            .unwrap_or(self.time_range);
        self
    }

    /// Visits each object's last version before the period and all its versions within it. A
    /// deletion has no state.
    pub(super) fn each(
        &self,
        period: (Timestamp, Timestamp),
        visit: VersionVisitor<'_>,
    ) -> Result<ControlFlow<()>> {
        let mut is_empty = true;
        for prefix in self.selection.prefixes() {
            let mut result = Ok(ControlFlow::Continue(()));
            self.changes
                .for_each_change(&prefix, period, &mut |change| {
                    if matches!(result, Ok(ControlFlow::Continue(())))
                        && let Some(object) = self.selection.selects(change.key)
                    {
                        is_empty = false;
                        let read = |value| self.decoder.read(change.key, value, change.revision);
                        result = visit(&object, &change, change.value.map(read));
                    }
                    *result.as_ref().unwrap_or(&ControlFlow::Break(()))
                })?;
            if result?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        if is_empty {
            self.source.check_empty_changes(&self.selection)?;
        }
        Ok(ControlFlow::Continue(()))
    }

    pub(super) fn scratch(&self) -> &ScratchDir {
        self.changes.scratch()
    }

    /// Returns whether either state matches the label selector. A deletion has only the old state.
    pub(super) fn selects(&self, states: [Option<&DecodedObject>; 2]) -> bool {
        let mut states = states.into_iter().flatten();
        let selector = self.selector.as_ref();
        selector.is_none_or(|selector| states.any(|state| selector.selects(&state.object)))
    }

    /// Returns the gaps between `since` and `until`, and the period that the change log covers.
    pub(super) fn coverage(
        &self,
        since: Timestamp,
        until: Timestamp,
    ) -> (Vec<ResultLine>, ResultLine) {
        let gaps = self.changes.gaps().into_iter();
        let gaps = gaps
            .filter(|gap| gap.to > since && gap.from < until)
            .map(|gap| ResultLine::Gap {
                from: gap.from,
                to: gap.to,
                ended: gap.ended.map(|incarnation| incarnation.to_string()),
            });
        let gaps = gaps.collect();
        let (first, until) = self.time_range;
        let since = since.max(first);
        let left_out = 0;
        let time_range = ResultLine::Reach {
            since,
            until,
            left_out,
        };
        (gaps, time_range)
    }
}

/// Returns whether two `managedFields` entries describe the same write.
fn is_same_writer(left: &Value, right: &Value) -> bool {
    ["manager", "operation", "subresource", "time"]
        .iter()
        .all(|part| left.get(part) == right.get(part))
}

/// Returns whether `fields` contains a field that `baseline` lacks.
fn has_extra_fields(fields: &Value, baseline: &Value) -> bool {
    let Some(fields) = fields.as_object() else {
        return false;
    };
    fields
        .iter()
        .any(|(name, children)| match baseline.get(name) {
            None => true,
            Some(baseline) => has_extra_fields(children, baseline),
        })
}

fn managed_fields(object: &Value) -> Option<&Vec<Value>> {
    object.pointer("/metadata/managedFields")?.as_array()
}

/// Returns the field manager that made a change, identified by its new `managedFields` entry.
/// Entries for the `scale` subresource have no time, and a deletion adds no entry.
pub(super) fn find_field_manager<'n>(last: Option<&Value>, current: &'n Value) -> Option<&'n str> {
    let Some(last) = last else {
        return last_writer(current).map(|(by, _)| by);
    };
    let (old, entries) = (managed_fields(last), managed_fields(current)?);
    let is_new = |entry: &&Value| {
        let Some(old) = old else { return true };
        // Removing a field only shrinks other managers' entries, which does not make them new.
        let mut before = old
            .iter()
            .filter(|old_entry| is_same_writer(old_entry, entry));
        before.all(|old_entry| has_extra_fields(&entry["fieldsV1"], &old_entry["fieldsV1"]))
    };
    let new = entries.iter().filter(is_new);
    let time = |entry: &'n Value| entry.get("time").and_then(Value::as_str);
    // An entry without a time counts as the newest.
    let newest = new.max_by_key(|entry| (time(entry).is_none(), time(entry)));
    let replicas = |object: &Value| object.pointer("/spec/replicas").cloned();
    let rescaled = || {
        let scaled = replicas(last) != replicas(current);
        entries.iter().find(|entry| scaled && time(entry).is_none())
    };
    let is_marked = |object: &Value| object.pointer("/metadata/deletionTimestamp").is_some();
    let is_deletion = is_marked(current) && !is_marked(last);
    let entry = newest.or_else(|| rescaled().filter(|_| !is_deletion))?;
    entry.get("manager")?.as_str()
}

/// Describes a change, or returns `None` if no relevant field changed. `last` is `None` if the
/// object did not exist or its previous state is unknown.
pub(super) fn describe_change(
    object: &ObjectIdentity,
    change: &KeyChange<'_>,
    last: Option<&DecodedObject>,
    current: Option<&DecodedVersion>,
    with_status: bool,
) -> Option<ObjectChangeEvent> {
    let (current, reason) = match current {
        Some(Ok(current)) => (Some(current), None),
        Some(Err(reason)) => (None, Some(reason)),
        None => (None, None),
    };
    let by = current
        .and_then(|current| find_field_manager(last.map(|last| &last.object), &current.object));
    let event = |action: &str, fields| ObjectChangeEvent {
        name: wire_name(object),
        revision: change.revision,
        at: change.at,
        is_exact: change.is_exact,
        by: by.map(str::to_string),
        what: action.into(),
        reason: reason.map(ToString::to_string),
        fields,
    };
    if change.is_deletion {
        return Some(event("deleted", Vec::new()));
    }
    match (last, current) {
        (Some(last), Some(current)) => {
            let mut fields = diff_fields(&last.object, &current.object);
            fields.retain(|change| with_status || !change.field.starts_with("status"));
            (!fields.is_empty()).then(|| event("changed", fields))
        }
        (_, None) => Some(event("changed, and is unreadable", Vec::new())),
        (None, Some(_)) if change.version == 1 => Some(event("created", Vec::new())),
        (None, Some(_)) => Some(event("changed, from an unknown state", Vec::new())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn attributes_change_to_its_field_manager() {
        let object = |managers: Value, more: Value| {
            let mut metadata = json!({"managedFields": managers});
            let more = more.as_object().unwrap().clone();
            metadata.as_object_mut().unwrap().extend(more);
            json!({"metadata": metadata})
        };
        let label = json!({"manager": "kubectl-label", "time": "2026-12-20T10:00:00Z"});
        let scale = json!({"manager": "kubectl", "subresource": "scale"});
        let labelled = object(json!([label]), json!({}));
        let scaled = object(json!([label, scale]), json!({}));
        assert_eq!(find_field_manager(None, &labelled), Some("kubectl-label"));
        assert_eq!(
            find_field_manager(Some(&labelled), &scaled),
            Some("kubectl")
        );
        let mut rescaled = scaled.clone();
        rescaled["spec"] = json!({"replicas": 3});
        assert_eq!(
            find_field_manager(Some(&scaled), &rescaled),
            Some("kubectl")
        );
        // Removing a field leaves no record of the manager.
        let fields = |fields: Value| {
            let entry =
                json!({"manager": "helm", "time": "2026-12-20T10:00:00Z", "fieldsV1": fields});
            object(json!([entry]), json!({}))
        };
        let both = fields(json!({"f:a": {}, "f:b": {}}));
        let old_entry = fields(json!({"f:a": {}}));
        assert_eq!(find_field_manager(Some(&both), &old_entry), None);
        assert_eq!(find_field_manager(Some(&old_entry), &both), Some("helm"));
        let deleted = json!({"deletionTimestamp": "2026-12-20T10:00:05Z"});
        let marked = object(json!([label, scale]), deleted);
        assert_eq!(find_field_manager(Some(&scaled), &marked), None);
    }
}
