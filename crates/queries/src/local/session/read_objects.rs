//! Reads the names of all objects, and single versions of one object.

use super::classify::{noise_class, object_ref};
use super::open_segments::OpenSegments;
use super::state_shortcut;
use crate::browse::{BrowseReply, ChangeDetails, FieldExcerpt, ObjectState};
use crate::error::{QueryError, Result};
use crate::local::history_source::LocalHistory;
use crate::local::object_decoder::ObjectDecoder;
use crate::query::QueryWarning;
use crate::result_line::{earlier_state_warning, incomplete_message};
use change_log::{LogHistory, LogRecord, LogRecordKind, LoggedKeyState};
use etcd_file::mvcc::Revision;
use jiff::Timestamp;
use kubernetes_objects::diff_fields;
use kubernetes_objects::object_selection::ObjectSelection;
use repository::timeline::PointInTime;
use serde_json::Value;
use state_view::{KeyScope, StateUncertainty, StateViewError};
use std::ops::ControlFlow;

const MAX_FIELDS: usize = 8;
const MAX_VALUE_CHARS: usize = 300;

pub(super) fn names(
    source: &LocalHistory,
    selection: &ObjectSelection,
    reply: &mut dyn FnMut(BrowseReply),
) -> Result<()> {
    let prefixes = selection.prefixes();
    let state = source.state_at(PointInTime::Newest, KeyScope::Prefixes(&prefixes))?;
    let select = |key: &[u8]| {
        selection
            .selects(key)
            .filter(|object| noise_class(object).is_none())
    };
    reply(BrowseReply::Revision(state.revision));
    let uncertainty =
        state.for_each_key(&prefixes, &|key| select(key).is_some(), &mut |entry| {
            if let Some(object) = select(entry.key) {
                reply(BrowseReply::Object(
                    object_ref(entry.key, &object, entry.value),
                    Vec::new(),
                ));
            }
            ControlFlow::Continue(())
        })?;
    if !uncertainty.missing.is_empty() {
        reply(BrowseReply::Warning(incomplete_message(
            &uncertainty.missing,
        )));
    }
    Ok(())
}

#[derive(Default)]
struct Version {
    object: Option<Value>,
    problem: Option<String>,
}

impl Version {
    fn unknown(problem: impl ToString) -> Self {
        Version {
            object: None,
            problem: Some(problem.to_string()),
        }
    }

    fn decode(decoder: &ObjectDecoder, key: &[u8], value: &[u8], revision: i64) -> Self {
        const UNKNOWN_FIELDS: &str = "this version of etcd-lifeboat cannot display all fields";
        match decoder.read(key, value, revision) {
            Ok(decoded) => Version {
                problem: (!decoded.unknown.is_empty()).then(|| UNKNOWN_FIELDS.into()),
                object: Some(decoded.object),
            },
            Err(error) => Version::unknown(error),
        }
    }

    fn into_state(self, with_object: bool) -> ObjectState {
        ObjectState {
            json: self
                .object
                .filter(|_| with_object)
                .map(|object| object.to_string()),
            problem: self.problem,
        }
    }
}

pub(super) fn state(
    source: &LocalHistory,
    segments: &mut OpenSegments,
    decoder: &ObjectDecoder,
    key: &[u8],
    at: Option<Timestamp>,
) -> Result<ObjectState> {
    let known = at.and_then(|at| match state_shortcut::look_up(segments, key, at)? {
        (_, LoggedKeyState::Exists { revision, stored }) => {
            let record = LogRecord::parse(Revision::first_of(revision), false, stored.as_ref()?)?;
            Some(Version::decode(decoder, key, record.value()?, revision))
        }
        (_, LoggedKeyState::Deleted { .. } | LoggedKeyState::NotCreated) => {
            Some(Version::default())
        }
        (revision, LoggedKeyState::NotChanged) => {
            let (newest, written) = query_state(source, decoder, key, None).ok()?;
            (written? <= revision).then_some(newest)
        }
        (_, LoggedKeyState::Unknown) => None,
    });
    let version = match known {
        Some(version) => version,
        None => query_state(source, decoder, key, at)?.0,
    };
    Ok(version.into_state(true))
}

/// Reads a key as `get` does. Also returns the revision at which it was written.
fn query_state(
    source: &LocalHistory,
    decoder: &ObjectDecoder,
    key: &[u8],
    at: Option<Timestamp>,
) -> Result<(Version, Option<i64>)> {
    let state = source.state_at(
        at.map_or(PointInTime::Newest, PointInTime::Time),
        KeyScope::Key(key),
    )?;
    let (mut version, mut written) = (Version::default(), None);
    let uncertainty = state.visit_key(key, &mut |entry| {
        version = Version::decode(decoder, key, entry.value, entry.revision);
        written = Some(entry.revision);
        ControlFlow::Break(())
    })?;
    let problems = [
        version.problem,
        (uncertainty != StateUncertainty::default())
            .then(|| "the state is uncertain because the change log is incomplete".into()),
        state
            .unrecorded
            .map(|reason| earlier_state_warning(&reason.to_string())),
        state
            .incarnation
            .as_ref()
            .map(|span| QueryWarning::EarlierIncarnation(span.to_string()).to_string()),
    ];
    version.problem = problems
        .into_iter()
        .flatten()
        .chain(state.caveats.iter().map(ToString::to_string))
        .reduce(|all, next| format!("{all}; {next}"));
    Ok((version, written))
}

pub(super) fn details(
    history: &LogHistory<'_>,
    decoder: &ObjectDecoder,
    key: &[u8],
    revision: i64,
    with_objects: bool,
) -> Result<ChangeDetails> {
    let mut before = Version::unknown("the previous version is not in the change log");
    let mut after = Version::unknown(QueryError::Expired);
    let read =
        history.for_each_version(key, revision.saturating_sub(1), revision, &mut |version| {
            let record = version.record;
            if record.key != key {
                return ControlFlow::Break(());
            }
            let version = match record.value() {
                Some(value) => Version::decode(decoder, key, value, record.revision.main),
                None if record.kind == LogRecordKind::Deletion => Version::default(),
                None => Version::unknown("this version is too large for the change log"),
            };
            if record.revision.main < revision {
                before = version;
                return ControlFlow::Continue(());
            }
            if record.key_value().version == 1 {
                before = Version::default();
            }
            after = version;
            ControlFlow::Break(())
        });
    read.map_err(StateViewError::from)?;
    let of_kind = |kind: &str| {
        after
            .object
            .as_ref()
            .filter(|object| object["kind"] == kind)
    };
    let changes = before
        .object
        .as_ref()
        .zip(after.object.as_ref())
        .map(|(from, to)| diff_fields(from, to));
    let fields = FieldExcerpt::from_changes(
        changes.unwrap_or_default(),
        of_kind("Secret").is_some(),
        MAX_VALUE_CHARS,
    );
    let message = of_kind("Event").and_then(|event| event["message"].as_str());
    Ok(ChangeDetails {
        field_count: fields.len(),
        fields: fields.into_iter().take(MAX_FIELDS).collect(),
        message: message.map(|message| message.chars().take(MAX_VALUE_CHARS).collect()),
        before: before.into_state(with_objects),
        after: after.into_state(with_objects),
    })
}
