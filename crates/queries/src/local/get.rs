//! Reads objects as they were at a point in time.

use super::before_deletion::{ResolvedTime, before_deletion};
use super::decoder::ObjectDecoder;
use super::source::LocalHistory;
use crate::error::{QueryError, Result};
use crate::query::{GetQuery, LineSink, PointInTime};
use crate::result_line::{ResultLine, wire_name};
use disk::scratch_file::ScratchDir;
use kubernetes_objects::Selector;
use kubernetes_objects::selection::{ObjectSelection, VOLUMES};
use state_view::{
    ChangeHistory, KeyScope, KeySetBuilder, PastKeyValue, RequestedPoint, StateUncertainty,
    StateViewError,
};
use std::cell::Cell;
use std::ops::ControlFlow;
use std::path::Path;

fn resolve(source: &LocalHistory, query: &GetQuery) -> Result<ResolvedTime> {
    match (query.at, source.repository()) {
        (PointInTime::Revision(revision), _) => Ok(RequestedPoint::Revision(revision).into()),
        (PointInTime::Newest, _) => Ok(RequestedPoint::Newest.into()),
        (_, None) => Err(QueryError::TimeInSnapshot),
        (PointInTime::BeforeDeletion, Some(repository)) => {
            before_deletion(repository, source, &query.objects)
        }
        (PointInTime::Time(time), Some(_)) => Ok(RequestedPoint::Time(time).into()),
    }
}

/// Sends the resolved point in time, followed by the objects.
pub(super) fn read(source: &LocalHistory, query: &GetQuery, each_line: LineSink<'_>) -> Result<()> {
    let objects = &query.objects;
    let outdated = source.catch_up(query.at.time());
    let ResolvedTime {
        when,
        is_one_by_one,
    } = resolve(source, query)?;
    let selection = source.selection(objects, when)?;
    let prefixes = selection.prefixes();
    let only_key = selection.single_object_keys();
    let about = match only_key.as_ref().and_then(|keys| keys.first()) {
        Some(key) => KeyScope::Key(key),
        None => KeyScope::Prefixes(&prefixes),
    };
    let past = source.state_at(when, about)?;
    let mut as_of = Some(ResultLine::AsOf {
        revision: past.revision,
        at: past.at,
        life: past.life.as_ref().map(ToString::to_string),
        unrecorded: past.unrecorded.map(|why| why.to_string()),
        outdated,
    });
    // Delay the first line: `kubectl lifeboat` shows a node's error if the node sent nothing.
    let mut each = |line| {
        if let Some(as_of) = as_of.take()
            && each_line(as_of).is_break()
        {
            return ControlFlow::Break(());
        }
        each_line(line)
    };
    let decoder = source.decoder()?;
    let found = Cell::new(0u64);
    let mut take = |one: PastKeyValue<'_>| match to_line(
        &selection,
        objects.selector.as_ref(),
        &one,
        &decoder,
    ) {
        None => ControlFlow::Continue(()),
        Some(line) => {
            found.set(found.get() + 1);
            each(line)
        }
    };
    let scratch = ScratchDir::new(source.repository().map_or(Path::new(""), |one| one.root()));
    let mut changed_later = KeySetBuilder::new(&scratch);
    if let Some(repository) = source.repository().filter(|_| is_one_by_one) {
        ChangeHistory::open(repository)?.for_each_deleted_since(when, &prefixes, &mut |one| {
            // Skip volumes: by the time one is deleted, it has been released from its claim.
            let selected = selection.selects(one.key);
            if selected.is_none_or(|object| object.resource == VOLUMES) {
                return ControlFlow::Continue(());
            }
            changed_later.insert(one.key);
            take(one)
        })?;
    }
    let mut unsure = StateUncertainty::default();
    match &only_key {
        // The object was already sent in its state just before deletion.
        Some(_) if found.get() > 0 => {}
        Some(keys) => {
            for key in keys {
                let of_key = past.visit_key(key, &mut take)?;
                if found.get() > 0 {
                    unsure = of_key;
                    break;
                }
                if of_key != StateUncertainty::default() {
                    unsure = of_key;
                }
            }
        }
        None => {
            let is_selected = |key: &[u8]| selection.selects(key).is_some();
            let mut changed_later = changed_later.finish().map_err(StateViewError::from)?;
            let mut failure = Ok(());
            unsure = past.for_each_key(&prefixes, &is_selected, &mut |one| match changed_later
                .contains(one.key)
            {
                Ok(true) => ControlFlow::Continue(()),
                Ok(false) => take(one),
                Err(error) => {
                    failure = Err(StateViewError::from(error));
                    ControlFlow::Break(())
                }
            })?;
            failure?;
        }
    }
    let is_known = unsure == StateUncertainty::default();
    if unsure.unknown_count > 0 {
        let names = unsure
            .unknown
            .iter()
            .filter_map(|key| selection.selects(key));
        let _ = each(ResultLine::Unsure {
            names: names.map(|object| wire_name(&object)).collect(),
            count: unsure.unknown_count,
        });
    }
    if !unsure.missing.is_empty() {
        let _ = each(ResultLine::Incomplete { of: unsure.missing });
    }
    if is_known && found.get() == 0 {
        source.check_empty_result(&past, &selection)?;
    }
    if let Some(as_of) = as_of.take() {
        let _ = each_line(as_of);
    }
    if is_known && found.get() == 0 && only_key.is_some() {
        return Err(QueryError::DidNotExist(objects.what.join(" ")));
    }
    Ok(())
}

/// Converts a key and value to an output line. Returns `None` if the object is not selected.
fn to_line(
    selection: &ObjectSelection,
    selector: Option<&Selector>,
    one: &PastKeyValue<'_>,
    decoder: &ObjectDecoder,
) -> Option<ResultLine> {
    let object = selection.selects(one.key)?;
    match decoder.read(one.key, one.value, one.revision) {
        Ok(stored) => {
            // Volumes requested along with other objects do not share their labels.
            let is_beside = object.resource == VOLUMES && selection.parts.len() > 1;
            let is_selected =
                is_beside || selector.is_none_or(|selector| selector.selects(&stored.object));
            is_selected.then_some(ResultLine::Object {
                revision: one.revision,
                object: stored.object,
                unknown: stored.unknown,
            })
        }
        // The labels are unreadable too, so the selector cannot be applied.
        Err(reason) => Some(ResultLine::Unreadable {
            name: wire_name(&object),
            reason: reason.to_string(),
        }),
    }
}
