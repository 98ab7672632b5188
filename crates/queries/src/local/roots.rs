//! Detects the key prefix (root) of an API server. Several API servers can share one etcd cluster,
//! each with its own `--etcd-prefix`.

use crate::error::{QueryError, Result};
use disk::regular_file::LocalFile;
use history::state_view::{Changes, Found, Past};
use jiff::Timestamp;
use kubernetes_objects::selection::{Roots, USUAL_ROOTS, begins_with_usual_root};
use repository::directory::Repository;
use std::cell::RefCell;
use std::ops::ControlFlow;

/// The maximum number of roots listed in a message.
const NAMED: usize = 5;

/// Checks an empty result, and fails if the objects are under other roots. `given` is the root that
/// the user chose.
pub(super) fn look_elsewhere(
    given: Option<&str>,
    past: &Past,
    roots: &[String],
    is_everything: bool,
) -> Result<()> {
    if !is_everything && given.is_none() {
        return Ok(());
    }
    let (own, others): (Vec<_>, Vec<_>) = all(past)?
        .into_iter()
        .partition(|root| roots.contains(root));
    if others.is_empty() || (!is_everything && !own.is_empty()) {
        return Ok(());
    }
    Err(QueryError::WrongPrefix {
        prefix: given.map(name),
        others: names(&others),
    })
}

pub(super) fn usual() -> Vec<String> {
    USUAL_ROOTS.map(str::to_string).to_vec()
}

/// Detects the roots to search, in order, when the user specifies none.
pub(super) fn of_one_server(past: &Past, repository: Option<&Repository>) -> Result<Vec<String>> {
    let file = LocalFile::open(&past.source().path);
    if file.is_ok_and(|file| begins_with_usual_root(&file)) {
        return Ok(usual());
    }
    let mut found = all(past)?;
    if let Some(repository) = repository.filter(|_| found.is_empty()) {
        // All objects may have been deleted.
        found = changed(repository)?;
    }
    let is_usual = |root: &String| USUAL_ROOTS.contains(&root.as_str());
    match found.as_slice() {
        [] => Ok(usual()),
        several if several.iter().any(is_usual) => Ok(usual()),
        [_] => Ok(found),
        several => Err(QueryError::AmbiguousPrefix(names(several))),
    }
}

/// Returns all roots, including those of recently deleted objects. Reads every key.
fn all(past: &Past) -> Result<Vec<String>> {
    let roots = RefCell::new(Roots::default());
    let see = |key: &[u8]| {
        roots.borrow_mut().see(key);
        false
    };
    let nothing = &mut |_: Found<'_>| ControlFlow::Continue(());
    past.each(&[Vec::new()], &see, nothing)?;
    Ok(roots.into_inner().all())
}

/// Returns the roots in the change log. Reads the entire log.
fn changed(repository: &Repository) -> Result<Vec<String>> {
    let mut roots = Roots::default();
    let always = (Timestamp::MIN, Timestamp::MAX);
    Changes::of(repository)?.each(b"", always, &mut |change| {
        roots.see(change.key);
        ControlFlow::Continue(())
    })?;
    Ok(roots.all())
}

/// Formats a root as a value for `--etcd-prefix`.
pub(super) fn name(root: &str) -> String {
    match root.trim_end_matches('/') {
        "" => "/".into(),
        name => text::escape::one_line(name),
    }
}

fn names(roots: &[String]) -> String {
    let named: Vec<_> = roots.iter().take(NAMED).map(|root| name(root)).collect();
    let named = named.join(", ");
    match roots.len().saturating_sub(NAMED) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
