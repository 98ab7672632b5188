//! Finds the point in time just before the selected objects were last deleted.

use super::history_source::LocalHistory;
use crate::error::{QueryError, Result};
use crate::query::ObjectSelector;
use kubernetes_objects::object_selection::{ALL, VOLUMES, parse_resource_args};
use kubernetes_objects::stored;
use repository::directory::Repository;
use repository::timeline::PointInTime;
use state_view::{AccidentalDeletionVerdict, ChangeHistory};

/// Controllers delete these routinely, so their deletions are ignored when `all` is selected.
pub(super) const ROUTINELY_DELETED: &[&str] = &[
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
    pub(super) point: PointInTime,
    /// Whether several objects were deleted individually. Each may have changed between the first
    /// deletion and its own.
    pub(super) is_individual: bool,
}

impl From<PointInTime> for ResolvedTime {
    fn from(point: PointInTime) -> Self {
        ResolvedTime {
            point,
            is_individual: false,
        }
    }
}

pub(super) fn before_deletion(
    repository: &Repository,
    source: &LocalHistory,
    objects: &ObjectSelector,
) -> Result<ResolvedTime> {
    let changes = ChangeHistory::open(repository)?;
    let args = parse_resource_args(&objects.resources).map_err(QueryError::InvalidSelector)?;
    // `kubectl lifeboat restore` always adds volumes to the selection, so ignore them here.
    let only_volumes = args.iter().all(|arg| arg.kind == VOLUMES);
    let args = args.into_iter();
    let args = args.filter(|arg| only_volumes || arg.kind != VOLUMES || arg.name.is_some());
    let (names, kinds): (Vec<_>, Vec<_>) = args.partition(|arg| arg.name.is_some());
    let is_all = kinds.iter().any(|arg| arg.kind == ALL);
    let names = names.into_iter().filter_map(|arg| {
        let name = arg.name?;
        Some(format!("{}/{name}", arg.kind))
    });
    let mut names: Vec<_> = names.collect();
    if let Some(namespace) = &objects.namespace
        && is_all
        && names.is_empty()
    {
        names.push(format!("namespace/{namespace}"));
    }
    let select = |resources: Vec<String>| {
        let objects = ObjectSelector {
            resources,
            ..objects.clone()
        };
        source.selection(&objects, PointInTime::Newest)
    };
    // A namespace that has been recreated must not hide a later deletion inside it.
    let mut named_deletion = None;
    if let [name] = names.as_slice() {
        let keys = select(vec![name.clone()])?;
        for key in keys.single_object_keys().unwrap_or_default() {
            if let Some(last) = changes.last_deletion(&key)? {
                if last.is_gone || !is_all {
                    return Ok(last.before.into());
                }
                named_deletion = Some(last);
            }
        }
    }
    let targets = if is_all || names.is_empty() {
        vec![Vec::from_iter(kinds.into_iter().map(|arg| arg.kind)).join(",")]
    } else {
        names
    };
    let selection = select(targets)?;
    let selects = |key: &[u8], value: &[u8]| {
        let Some(object) = selection.selects(key) else {
            return AccidentalDeletionVerdict::No;
        };
        // Skip these before decoding, because they are numerous and decoding is slow.
        if is_all && ROUTINELY_DELETED.contains(&object.resource.as_str()) {
            return AccidentalDeletionVerdict::No;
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
        let is_helm = || {
            let hook = last
                .as_ref()?
                .pointer("/metadata/annotations/helm.sh~1hook");
            Some(hook.is_some() || object.name.starts_with("sh.helm.release.v1."))
        };
        if !has_labels || (is_all && is_owned() == Some(true)) {
            AccidentalDeletionVerdict::No
        } else if is_all && is_helm() == Some(true) {
            AccidentalDeletionVerdict::OnlyWithOthers
        } else {
            AccidentalDeletionVerdict::Yes
        }
    };
    let last = changes.before_last_deletions(&selection.prefixes(), &selects, false)?;
    let before_namespace = named_deletion.map(|arg| arg.before);
    let newer = match (last, named_deletion.map(|arg| arg.ended)) {
        // Deletions up to the end of the namespace's deletion count as part of it.
        (
            Some(PointInTime::Logged {
                incarnation,
                revision,
            }),
            Some(PointInTime::Logged {
                incarnation: namespace_incarnation,
                revision: end_revision,
            }),
        ) if incarnation == namespace_incarnation && revision <= end_revision => before_namespace,
        (last, _) => last.or(before_namespace),
    };
    if let Some(point) = newer {
        return Ok(ResolvedTime {
            point,
            is_individual: newer == last,
        });
    }
    // The objects may exist again because their namespace was restored.
    if let Some(namespace) = objects.namespace.clone() {
        let namespace = select(vec![format!("namespace/{namespace}")])?;
        for key in namespace.single_object_keys().unwrap_or_default() {
            if let Some(last) = changes.last_deletion(&key)? {
                return Ok(last.before.into());
            }
        }
    }
    // Fall back to deletions of objects that have since been recreated.
    if let Some(point) = changes.before_last_deletions(&selection.prefixes(), &selects, true)? {
        return Ok(point.into());
    }
    let resources = objects.resources.join(" ");
    let resources = resources
        .replace(&format!(",{VOLUMES}"), "")
        .replace(&format!(" {VOLUMES}"), "");
    Err(QueryError::NoDeletions {
        resources,
        namespace: objects.namespace.clone(),
        since: changes.time_range().map(|(since, _)| since),
    })
}
