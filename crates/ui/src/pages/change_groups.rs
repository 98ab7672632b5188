//! Groups the changes in a time window by client and namespace, most relevant first.

use crate::index::entries::IndexedChange;
use crate::view::change_list::is_by_tool;
use jiff::Timestamp;
use queries::browse::ChangeKind;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    Tool,
    /// Deleting an object or a field leaves no trace of the client, but is often done by a user.
    Unattributed,
    Controller,
}

pub(super) struct ChangeGroup<'c> {
    pub(super) origin: Origin,
    pub(super) client: Option<&'c str>,
    pub(super) namespace: &'c str,
    pub(super) changes: Vec<&'c IndexedChange>,
}

/// An object that is created without a client is empty, as a default ServiceAccount is.
fn is_routine(change: &IndexedChange) -> bool {
    change.is_routine || change.client.is_none() && change.kind == ChangeKind::Created
}

/// Lower is more relevant to something that happened at `at`.
fn relevance(change: &IndexedChange, at: Timestamp) -> impl Ord + use<> {
    let is_namespace_deletion =
        change.object.is_namespace() && change.kind == ChangeKind::Terminating;
    (
        is_routine(change),
        !is_namespace_deletion,
        change.at.duration_since(at).abs(),
        std::cmp::Reverse(change.id),
    )
}

pub(super) fn group<'c>(
    changes: impl Iterator<Item = &'c IndexedChange>,
    at: Timestamp,
) -> Vec<ChangeGroup<'c>> {
    let mut by_client: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for change in changes {
        by_client
            .entry((change.client.as_deref(), change.object.scope()))
            .or_default()
            .push(change);
    }
    let groups = by_client
        .into_iter()
        .map(|((client, namespace), mut changes)| {
            changes.sort_by_key(|change| relevance(change, at));
            let origin = match changes.first() {
                Some(first) if is_by_tool(first) => Origin::Tool,
                Some(first) if client.is_none() && !is_routine(first) => Origin::Unattributed,
                _ => Origin::Controller,
            };
            ChangeGroup {
                origin,
                client,
                namespace,
                changes,
            }
        });
    let mut groups: Vec<_> = groups.collect();
    groups.sort_by_key(|group| {
        (
            group.origin,
            group.changes.first().map(|first| relevance(first, at)),
        )
    });
    groups
}
