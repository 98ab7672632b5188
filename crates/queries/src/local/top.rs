//! Measures which resources use the most space in etcd, and who writes them.

use super::roots::{look_elsewhere, name};
use super::source::LocalHistory;
use super::tally::{Counts, Group, OTHERS, Tally};
use crate::error::{QueryError, Result};
use crate::line::{Fill, Top};
use disk::scratch_file::ScratchDir;
use history::state_view::{About, Changes, Past, When};
use jiff::{SignedDuration, Timestamp};
use kubernetes_objects::selection::{Part, Selection, USUAL_ROOTS, root_of};
use kubernetes_objects::{last_writer, object_of};
use std::ops::ControlFlow;

const DAY: SignedDuration = SignedDuration::from_hours(24);

/// `chosen` selects the objects under the prefix that the user specified.
fn group_of(key: &[u8], chosen: Option<&Selection>) -> Group {
    let root = match chosen {
        Some(chosen) => chosen.roots.first().map(String::as_str),
        None => root_of(key),
    };
    let root = root.filter(|root| !USUAL_ROOTS.contains(root));
    let object = match chosen {
        Some(chosen) => chosen.selects(key),
        None => object_of(key, ""),
    };
    let (resource, namespace) = object.map_or((OTHERS.into(), None), |object| {
        (object.resource, object.namespace)
    });
    Group {
        etcd_prefix: root.map(name),
        resource,
        namespace,
    }
}

/// Computes usage from the newest backup and the change log, largest group first.
pub(super) fn read(source: &LocalHistory) -> Result<Top> {
    let repository = source.repository().ok_or(QueryError::ChangesInSnapshot)?;
    source.catch_up(None);
    let scratch = ScratchDir::new(repository.root());
    let mut tally = Tally::new(&scratch);
    let chosen = source.root.clone().map(|root| Selection {
        roots: vec![root],
        parts: vec![Part {
            resource: None,
            name: None,
        }],
        namespace: None,
    });
    let chosen = chosen.as_ref();
    let everything = chosen.map_or_else(|| vec![Vec::new()], Selection::prefixes);
    let past = Past::open(repository, When::Newest, About::Prefixes(&everything))?;
    past.each(&everything, &|_| true, &mut |one| {
        let counts = Counts {
            objects: 1,
            bytes: (one.key.len() + one.value.len()) as u64,
            ..Counts::default()
        };
        tally.add(group_of(one.key, chosen), None, counts);
        ControlFlow::Continue(())
    })?;
    let changes = Changes::of(repository)?;
    let at = past.at.unwrap_or(Timestamp::UNIX_EPOCH);
    let (first, until) = changes.reach().unwrap_or((at, at));
    let since = until.checked_sub(DAY).unwrap_or(first).max(first);
    let decoder = source.decoder()?;
    let root = everything.first().map_or(&[][..], Vec::as_slice);
    changes.each(root, (since, Timestamp::MAX), &mut |change| {
        if change.is_before {
            return ControlFlow::Continue(());
        }
        let value = change.value.unwrap_or_default();
        let counts = Counts {
            changes: 1,
            changed_bytes: (change.key.len() + value.len()) as u64,
            ..Counts::default()
        };
        let read = decoder.read(change.key, value, change.revision).ok();
        let writer = read.as_ref().and_then(|read| last_writer(&read.object));
        tally.add(
            group_of(change.key, chosen),
            writer.map(|(by, _)| by),
            counts,
        );
        ControlFlow::Continue(())
    })?;
    let all = tally.finish().map_err(QueryError::Tally)?;
    if let Some(chosen) = chosen.filter(|_| all.is_empty()) {
        look_elsewhere(source.root.as_deref(), &past, &chosen.roots, false)?;
    }
    Ok(Top {
        since,
        until,
        database: Fill::of(repository)?,
        all,
    })
}
