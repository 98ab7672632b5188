//! Reads objects as they were at a point in time.

use super::history_source::LocalHistory;
use super::last_deletion_time::{ResolvedTime, before_deletion};
use super::object_decoder::ObjectDecoder;
use crate::error::{QueryError, Result};
use crate::query::{GetQuery, ResultLineSink};
use crate::result_line::{ResultLine, wire_name};
use disk::scratch_file::ScratchDir;
use kubernetes_objects::LabelSelector;
use kubernetes_objects::object_selection::{ObjectSelection, VOLUMES};
use repository::directory::Repository;
use repository::timeline::PointInTime;
use state_view::{
    ChangeHistory, KeyScope, OnDiskKeySetBuilder, PastKeyValue, StateUncertainty, StateViewError,
};
use std::cell::Cell;
use std::ops::ControlFlow;

fn resolve(source: &LocalHistory, query: &GetQuery) -> Result<ResolvedTime> {
    match (query.at, source.repository()) {
        (PointInTime::BeforeDeletion, Some(repository)) => {
            before_deletion(repository, source, &query.objects)
        }
        (point, _) => Ok(point.into()),
    }
}

/// Sends the resolved point in time, followed by the objects.
pub(super) fn read(
    source: &LocalHistory,
    query: &GetQuery,
    sink: ResultLineSink<'_>,
) -> Result<()> {
    let objects = &query.objects;
    let outdated = source.catch_up(query.at.time());
    let ResolvedTime {
        point,
        is_individual,
    } = resolve(source, query)?;
    let selection = source.selection(objects, point)?;
    let prefixes = selection.prefixes();
    let only_key = selection.single_object_keys();
    let scope = match only_key.as_ref().and_then(|keys| keys.first()) {
        Some(key) => KeyScope::Key(key),
        None => KeyScope::Prefixes(&prefixes),
    };
    let past = source.state_at(point, scope)?;
    let mut as_of = Some(ResultLine::AsOf {
        revision: past.revision,
        at: past.at,
        incarnation: past.incarnation.as_ref().map(ToString::to_string),
        unrecorded: past.unrecorded.map(|reason| reason.to_string()),
        outdated,
        warnings: past.caveats.iter().map(ToString::to_string).collect(),
    });
    // Delay the first line: `kubectl lifeboat` shows a node's error if the node sent nothing.
    let mut emit = |line| {
        if let Some(as_of) = as_of.take()
            && sink(as_of).is_break()
        {
            return ControlFlow::Break(());
        }
        sink(line)
    };
    let decoder = source.decoder()?;
    let count = Cell::new(0u64);
    let mut visit = |entry: PastKeyValue<'_>| {
        let Some(line) = to_line(&selection, objects.selector.as_ref(), &entry, &decoder) else {
            return ControlFlow::Continue(());
        };
        count.set(count.get() + 1);
        emit(line)
    };
    let dir = source.repository().map(Repository::scratch_dir);
    let scratch = ScratchDir::new(&dir.unwrap_or_default());
    let mut changed_later = OnDiskKeySetBuilder::new(&scratch);
    if let Some(repository) = source.repository().filter(|_| is_individual) {
        ChangeHistory::open(repository)?.for_each_deleted_since(
            point,
            &prefixes,
            &mut |entry| {
                // Skip volumes: by the time one is deleted, it has been released from its claim.
                let selected = selection.selects(entry.key);
                if selected.is_none_or(|object| object.resource == VOLUMES) {
                    return ControlFlow::Continue(());
                }
                changed_later.insert(entry.key);
                visit(entry)
            },
        )?;
    }
    let mut uncertainty = StateUncertainty::default();
    match &only_key {
        // The object was already sent in its state just before deletion.
        Some(_) if count.get() > 0 => {}
        Some(keys) => {
            for key in keys {
                let key_uncertainty = past.visit_key(key, &mut visit)?;
                if count.get() > 0 {
                    uncertainty = key_uncertainty;
                    break;
                }
                if key_uncertainty != StateUncertainty::default() {
                    uncertainty = key_uncertainty;
                }
            }
        }
        None => {
            let is_selected = |key: &[u8]| selection.selects(key).is_some();
            let mut changed_later = changed_later.finish().map_err(StateViewError::from)?;
            let mut failure = Ok(());
            uncertainty =
                past.for_each_key(&prefixes, &is_selected, &mut |entry| match changed_later
                    .contains(entry.key)
                {
                    Ok(true) => ControlFlow::Continue(()),
                    Ok(false) => visit(entry),
                    Err(error) => {
                        failure = Err(StateViewError::from(error));
                        ControlFlow::Break(())
                    }
                })?;
            failure?;
        }
    }
    let is_known = uncertainty == StateUncertainty::default();
    if uncertainty.unknown_count > 0 {
        let names = uncertainty
            .unknown
            .iter()
            .filter_map(|key| selection.selects(key));
        let _ = emit(ResultLine::Unsure {
            names: names.map(|object| wire_name(&object)).collect(),
            count: uncertainty.unknown_count,
        });
    }
    if !uncertainty.missing.is_empty() {
        let _ = emit(ResultLine::Incomplete {
            of: uncertainty.missing,
        });
    }
    if is_known && count.get() == 0 {
        source.check_empty_result(&past, &selection)?;
    }
    if let Some(as_of) = as_of.take() {
        let _ = sink(as_of);
    }
    if is_known && count.get() == 0 && only_key.is_some() {
        return Err(QueryError::DidNotExist(objects.resources.join(" ")));
    }
    Ok(())
}

/// Converts a key and value to an output line. Returns `None` if the object is not selected.
fn to_line(
    selection: &ObjectSelection,
    selector: Option<&LabelSelector>,
    entry: &PastKeyValue<'_>,
    decoder: &ObjectDecoder,
) -> Option<ResultLine> {
    let object = selection.selects(entry.key)?;
    match decoder.read(entry.key, entry.value, entry.revision) {
        Ok(stored) => {
            // Volumes requested along with other objects do not share their labels.
            let is_extra_volume = object.resource == VOLUMES && selection.parts.len() > 1;
            let is_selected =
                is_extra_volume || selector.is_none_or(|selector| selector.selects(&stored.object));
            is_selected.then_some(ResultLine::Object {
                revision: entry.revision,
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
