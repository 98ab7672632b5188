//! Finds the point in time just before the selected objects were last deleted.

use super::source::LocalHistory;
use crate::error::{QueryError, Result};
use crate::query::ObjectSelector;
use kubernetes_objects::selection::{ALL, VOLUMES, parse_resource_args};
use kubernetes_objects::stored;
use repository::directory::Repository;
use state_view::{ChangeHistory, DeletionRelevance, RequestedPoint};

/// Controllers delete these routinely, so their deletions are ignored when `all` is selected.
const ROUTINELY_DELETED: &[&str] = &[
    "events",
    "leases",
    "endpointslices",
    "endpoints",
    "replicasets",
    "controllerrevisions",
    "jobs",
    "masterleases",
    "persistentvolumes",
];

pub(super) struct ResolvedTime {
    pub(super) when: RequestedPoint,
    /// Whether several objects were deleted individually. Each may have changed between the first
    /// deletion and its own.
    pub(super) is_one_by_one: bool,
}

impl From<RequestedPoint> for ResolvedTime {
    fn from(when: RequestedPoint) -> Self {
        ResolvedTime {
            when,
            is_one_by_one: false,
        }
    }
}

pub(super) fn before_deletion(
    repository: &Repository,
    source: &LocalHistory,
    objects: &ObjectSelector,
) -> Result<ResolvedTime> {
    let changes = ChangeHistory::open(repository)?;
    let all = parse_resource_args(&objects.what).map_err(QueryError::InvalidSelector)?;
    // `kubectl lifeboat restore` always adds volumes to the selection, so ignore them here.
    let is_alone = all.iter().all(|one| one.kind == VOLUMES);
    let all = all.into_iter();
    let all = all.filter(|one| is_alone || one.kind != VOLUMES || one.name.is_some());
    let (names, kinds): (Vec<_>, Vec<_>) = all.partition(|one| one.name.is_some());
    let is_all = kinds.iter().any(|one| one.kind == ALL);
    let names = names.into_iter().filter_map(|one| {
        let name = one.name?;
        Some(format!("{}/{name}", one.kind))
    });
    let mut names: Vec<_> = names.collect();
    if let Some(namespace) = objects
        .namespace
        .clone()
        .filter(|_| is_all && names.is_empty())
    {
        names.push(format!("namespace/{namespace}"));
    }
    let of = |what: Vec<String>| ObjectSelector {
        what,
        ..objects.clone()
    };
    // A namespace that has been recreated must not hide a later deletion inside it.
    let mut of_one = None;
    if let [name] = names.as_slice() {
        let keys = source.selection(&of(vec![name.clone()]), RequestedPoint::Newest)?;
        for key in keys.single_object_keys().unwrap_or_default() {
            if let Some(last) = changes.last_deletion(&key)? {
                if last.is_gone || !is_all {
                    return Ok(last.before.into());
                }
                of_one = Some(last);
            }
        }
    }
    let wanted = if is_all || names.is_empty() {
        vec![Vec::from_iter(kinds.into_iter().map(|one| one.kind)).join(",")]
    } else {
        names
    };
    let selection = source.selection(&of(wanted), RequestedPoint::Newest)?;
    let selects = |key: &[u8], value: &[u8]| {
        let Some(object) = selection.selects(key) else {
            return DeletionRelevance::No;
        };
        // Skip these before decoding, because they are numerous and decoding is slow.
        if is_all && ROUTINELY_DELETED.contains(&object.resource.as_str()) {
            return DeletionRelevance::No;
        }
        let last = stored::read(value, 0).ok().map(|last| last.object);
        let is_owned = || {
            let owners = last.as_ref()?.pointer("/metadata/ownerReferences")?;
            Some(!owners.as_array()?.is_empty())
        };
        let has_labels = objects.selector.as_ref().is_none_or(|selector| {
            // An unreadable object might match.
            last.as_ref().is_none_or(|last| selector.selects(last))
        });
        // Helm routinely deletes old releases and successful hooks.
        let is_of_helm = || {
            let hook = last
                .as_ref()?
                .pointer("/metadata/annotations/helm.sh~1hook");
            Some(hook.is_some() || object.name.starts_with("sh.helm.release.v1."))
        };
        if !has_labels || (is_all && is_owned() == Some(true)) {
            DeletionRelevance::No
        } else if is_all && is_of_helm() == Some(true) {
            DeletionRelevance::Beside
        } else {
            DeletionRelevance::Yes
        }
    };
    let last = changes.before_last_deletions(&selection.prefixes(), &selects, false)?;
    let before_namespace = of_one.map(|one| one.before);
    let newer = match (last, of_one.map(|one| one.ended)) {
        // Deletions up to the end of the namespace's deletion count as part of it.
        (
            Some(RequestedPoint::Logged { life, revision }),
            Some(RequestedPoint::Logged {
                life: of_namespace,
                revision: ended,
            }),
        ) if life == of_namespace && revision <= ended => before_namespace,
        (last, _) => last.or(before_namespace),
    };
    if let Some(when) = newer {
        return Ok(ResolvedTime {
            when,
            is_one_by_one: newer == last,
        });
    }
    // The objects may exist again because their namespace was restored.
    if let Some(namespace) = objects.namespace.clone() {
        let namespace = source.selection(
            &of(vec![format!("namespace/{namespace}")]),
            RequestedPoint::Newest,
        )?;
        for key in namespace.single_object_keys().unwrap_or_default() {
            if let Some(last) = changes.last_deletion(&key)? {
                return Ok(last.before.into());
            }
        }
    }
    // Fall back to deletions of objects that have since been recreated.
    if let Some(when) = changes.before_last_deletions(&selection.prefixes(), &selects, true)? {
        return Ok(when.into());
    }
    let what = objects.what.join(" ");
    let what = what
        .replace(&format!(",{VOLUMES}"), "")
        .replace(&format!(" {VOLUMES}"), "");
    Err(QueryError::NoDeletions {
        what,
        namespace: objects.namespace.clone(),
        since: changes.time_range().map(|(since, _)| since),
    })
}
