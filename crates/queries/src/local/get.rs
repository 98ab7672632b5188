//! Reads objects on a node: out of its backups and its change log, or out of one snapshot.

use super::before_deletion::{Before, before_deletion};
use super::keys::Reader;
use super::line::{DID_NOT_EXIST, Line};
use super::now::catch_up;
use super::object_source::ObjectSource;
use super::which::{BEFORE_DELETION, PlaceArgs, WhenArgs, WhichArgs};
use anyhow::bail;
use disk::scratch_file::ScratchDir;
use history::state_view::{About, Changes, Found, KeySetBuilder, PastError, Unsure, When};
use jiff::Zoned;
use kubernetes_objects::selection::{Selection, VOLUMES};
use kubernetes_objects::{Object, Selector};
use policy::point_in_time::moment;
use std::cell::Cell;
use std::ops::ControlFlow;
use std::path::Path;

/// The moment that a person means.
fn moment_of(place: &ObjectSource, when: &WhenArgs, which: &WhichArgs) -> anyhow::Result<Before> {
    if let Some(revision) = when.at_revision {
        return Ok(When::Revision(revision).into());
    }
    match (place.repository(), when.at.as_deref()) {
        (_, None) => Ok(When::Newest.into()),
        (None, Some(_)) => {
            bail!(
                "--at cannot be used with --from: a backup or snapshot captures only one point \
                 in time"
            )
        }
        (Some(repository), Some(BEFORE_DELETION)) => before_deletion(repository, place, which),
        (Some(_), Some(text)) => Ok(When::Time(moment(text, &Zoned::now())?).into()),
    }
}

/// A name for people.
pub(super) fn name_of(object: &Object) -> String {
    let namespace = object.namespace.as_ref();
    let namespace = namespace.map_or_else(String::new, |namespace| format!("{namespace}/"));
    let resource = match object.resource.as_str() {
        // As etcd has them.
        "specs" => "services",
        resource => resource,
    };
    format!("{resource} {namespace}{}", object.name)
}

/// Passes the objects of a moment, after the moment itself.
pub(super) fn read(
    which: &WhichArgs,
    when: &WhenArgs,
    args: &PlaceArgs,
    each_line: &mut dyn FnMut(Line) -> ControlFlow<()>,
) -> anyhow::Result<()> {
    let place = ObjectSource::open(args)?;
    let mut outdated = None;
    if let Some(repository) = place.repository() {
        let at = when.at.as_deref().filter(|at| *at != BEFORE_DELETION);
        let until = at.map(|at| moment(at, &Zoned::now())).transpose()?;
        outdated = catch_up(repository, until);
    }
    let Before {
        when,
        is_one_by_one,
    } = moment_of(&place, when, which)?;
    let selection = place.selection(which, when)?;
    let prefixes = selection.prefixes();
    let only_key = selection.only_key();
    let about = match only_key.as_ref().and_then(|keys| keys.first()) {
        Some(key) => About::Key(key),
        None => About::Prefixes(&prefixes),
    };
    let past = place.past(when, about)?;
    let mut as_of = Some(Line::AsOf {
        revision: past.revision,
        at: past.at,
        life: past.life.as_ref().map(ToString::to_string),
        unrecorded: past.unrecorded.map(|why| why.to_string()),
        outdated,
    });
    // `kubectl lifeboat` shows the reason of a node that has sent nothing.
    let mut each = |line| {
        if let Some(as_of) = as_of.take()
            && each_line(as_of).is_break()
        {
            return ControlFlow::Break(());
        }
        each_line(line)
    };
    let reader = Reader::new(args.encryption_config.as_deref(), place.archives()?)?;
    let found = Cell::new(0u64);
    let mut take = |one: Found<'_>| match shown(&selection, which.selector.as_ref(), &one, &reader)
    {
        None => ControlFlow::Continue(()),
        Some(line) => {
            found.set(found.get() + 1);
            each(line)
        }
    };
    let scratch = ScratchDir::new(place.repository().map_or(Path::new(""), |one| one.root()));
    let mut changed_later = KeySetBuilder::new(&scratch);
    if let Some(repository) = place.repository().filter(|_| is_one_by_one) {
        Changes::of(repository)?.deleted_since(when, &prefixes, &mut |one| {
            // A volume that was released says nothing about the claim that it had.
            let selected = selection.selects(one.key);
            if selected.is_none_or(|object| object.resource == VOLUMES) {
                return ControlFlow::Continue(());
            }
            changed_later.insert(one.key);
            take(one)
        })?;
    }
    let mut unsure = Unsure::default();
    match &only_key {
        // It was found as it was just before its deletion.
        Some(_) if found.get() > 0 => {}
        Some(keys) => {
            for key in keys {
                let of_key = past.one(key, &mut take)?;
                if found.get() > 0 {
                    unsure = of_key;
                    break;
                }
                if of_key != Unsure::default() {
                    unsure = of_key;
                }
            }
        }
        None => {
            let is_selected = |key: &[u8]| selection.selects(key).is_some();
            let mut changed_later = changed_later.finish().map_err(PastError::from)?;
            let mut failure = Ok(());
            unsure = past.each(&prefixes, &is_selected, &mut |one| match changed_later
                .contains(one.key)
            {
                Ok(true) => ControlFlow::Continue(()),
                Ok(false) => take(one),
                Err(error) => {
                    failure = Err(PastError::from(error));
                    ControlFlow::Break(())
                }
            })?;
            failure?;
        }
    }
    let is_known = unsure == Unsure::default();
    if unsure.unknown_count > 0 {
        let names = unsure
            .unknown
            .iter()
            .filter_map(|key| selection.selects(key));
        let _ = each(Line::Unsure {
            names: names.map(|object| name_of(&object)).collect(),
            count: unsure.unknown_count,
        });
    }
    if !unsure.missing.is_empty() {
        let _ = each(Line::Incomplete { of: unsure.missing });
    }
    if is_known && found.get() == 0 {
        place.look_elsewhere(&past, &selection)?;
    }
    if let Some(as_of) = as_of.take() {
        let _ = each_line(as_of);
    }
    if is_known && found.get() == 0 && only_key.is_some() {
        bail!("{} {DID_NOT_EXIST}", which.what.join(" "));
    }
    Ok(())
}

/// What is shown of a key. `None` if it is not selected.
fn shown(
    selection: &Selection,
    selector: Option<&Selector>,
    one: &Found<'_>,
    reader: &Reader,
) -> Option<Line> {
    let object = selection.selects(one.key)?;
    match reader.read(one.key, one.value, one.revision) {
        Ok(stored) => {
            // Volumes that come with other objects have other labels.
            let is_beside = object.resource == VOLUMES && selection.parts.len() > 1;
            let is_selected =
                is_beside || selector.is_none_or(|selector| selector.selects(&stored.object));
            is_selected.then_some(Line::Object {
                revision: one.revision,
                object: stored.object,
                unknown: stored.unknown,
            })
        }
        // Its labels are unknown, too.
        Err(reason) => Some(Line::Unreadable {
            name: name_of(&object),
            reason,
        }),
    }
}
