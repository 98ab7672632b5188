//! Detects the key prefix (root) of an API server. Several API servers can share one etcd cluster,
//! each with its own `--etcd-prefix`.

use crate::error::{QueryError, Result};
use disk::regular_file::RegularFile;
use jiff::Timestamp;
use kubernetes_objects::object_selection::{
    DEFAULT_KEY_ROOTS, EtcdPrefixCollector, starts_with_default_root,
};
use repository::directory::Repository;
use state_view::{ChangeHistory, PastKeyValue, StateView};
use std::cell::RefCell;
use std::ops::ControlFlow;

const MAX_LISTED_ROOTS: usize = 5;

/// Checks an empty result, and fails if the objects are under other roots. `requested` is the root
/// that the user chose.
pub(super) fn check_other_roots(
    requested: Option<&str>,
    past: &StateView,
    roots: &[String],
    is_everything: bool,
) -> Result<()> {
    if !is_everything && requested.is_none() {
        return Ok(());
    }
    let (own, others): (Vec<_>, Vec<_>) = scan_roots(past)?
        .into_iter()
        .partition(|root| roots.contains(root));
    if others.is_empty() || (!is_everything && !own.is_empty()) {
        return Ok(());
    }
    Err(QueryError::WrongPrefix {
        prefix: requested.map(display_root),
        others: display_roots(&others),
    })
}

pub(super) fn default_roots() -> Vec<String> {
    DEFAULT_KEY_ROOTS.map(str::to_string).to_vec()
}

/// Detects the roots to search, in order, when the user specifies none.
pub(super) fn detect_roots(
    past: &StateView,
    repository: Option<&Repository>,
) -> Result<Vec<String>> {
    let file = RegularFile::open(&past.source().path);
    if file.is_ok_and(|file| starts_with_default_root(&file)) {
        return Ok(default_roots());
    }
    let mut roots = scan_roots(past)?;
    if let Some(repository) = repository.filter(|_| roots.is_empty()) {
        // All objects may have been deleted.
        roots = roots_in_change_log(repository)?;
    }
    let is_default = |root: &String| DEFAULT_KEY_ROOTS.contains(&root.as_str());
    match roots.as_slice() {
        [] => Ok(default_roots()),
        several if several.iter().any(is_default) => Ok(default_roots()),
        [_] => Ok(roots),
        several => Err(QueryError::AmbiguousPrefix(display_roots(several))),
    }
}

/// Returns all roots, including those of recently deleted objects. Reads every key.
fn scan_roots(past: &StateView) -> Result<Vec<String>> {
    let roots = RefCell::new(EtcdPrefixCollector::default());
    let observe = |key: &[u8]| {
        roots.borrow_mut().observe(key);
        false
    };
    let ignore = &mut |_: PastKeyValue<'_>| ControlFlow::Continue(());
    past.for_each_key(&[Vec::new()], &observe, ignore)?;
    Ok(roots.into_inner().into_sorted())
}

/// Returns the roots in the change log. Reads the entire log.
fn roots_in_change_log(repository: &Repository) -> Result<Vec<String>> {
    let mut roots = EtcdPrefixCollector::default();
    let all_time = (Timestamp::MIN, Timestamp::MAX);
    ChangeHistory::open(repository)?.for_each_change(b"", all_time, &mut |change| {
        roots.observe(change.key);
        ControlFlow::Continue(())
    })?;
    Ok(roots.into_sorted())
}

/// Formats a root as a value for `--etcd-prefix`.
pub(super) fn display_root(root: &str) -> String {
    match root.trim_end_matches('/') {
        "" => "/".into(),
        name => text::escape::one_line(name),
    }
}

fn display_roots(roots: &[String]) -> String {
    let named: Vec<_> = roots
        .iter()
        .take(MAX_LISTED_ROOTS)
        .map(|root| display_root(root))
        .collect();
    let named = named.join(", ");
    match roots.len().saturating_sub(MAX_LISTED_ROOTS) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
