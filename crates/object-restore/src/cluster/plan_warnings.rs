//! Finds reasons why a restore may be incomplete or may not fit into etcd.

use super::history_source::ObjectHistorySource;
use crate::plan::{ObjectAction, ObjectId, ObjectRestorePlan};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt;
use text::escape::{counted, size};
use text::shell::ShellCommand;

/// Something that the user should know before applying a plan.
#[derive(Debug)]
pub enum RestorePlanWarning {
    /// The namespace was also deleted just after `before`.
    DeletedBefore {
        namespace: String,
        before: Timestamp,
    },
    /// Objects of these kinds were deleted shortly before their namespace.
    EmptiedBefore {
        namespace: String,
        deletions: usize,
        kinds: BTreeSet<String>,
    },
    TooLarge {
        bytes: u64,
        free_bytes: u64,
    },
}

impl fmt::Display for RestorePlanWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let restore = ShellCommand::new("kubectl lifeboat restore");
        match self {
            RestorePlanWarning::DeletedBefore { namespace, before } => write!(
                f,
                "namespace {namespace} was deleted more than once, so this plan may not include \
                 all of its original objects. To restore it as it was before the earlier \
                 deletion, run: {}",
                restore
                    .arg(format!("namespace/{namespace}"))
                    .option("--at", before)
            ),
            RestorePlanWarning::EmptiedBefore {
                namespace,
                deletions,
                kinds,
            } => write!(
                f,
                "the change log shows {} in this namespace in the hour before the recovery \
                 point. The deleted objects are not in this plan. To restore them as well, run: {}",
                counted(deletions, "other deletion"),
                restore
                    .arg(Vec::from_iter(kinds.iter().cloned()).join(","))
                    .option("-n", namespace)
            ),
            RestorePlanWarning::TooLarge { bytes, free_bytes } => write!(
                f,
                "warning: restoring these objects requires about {}, but etcd has only {} \
                 available and will reject all writes once it is full. Restore fewer objects, or \
                 free up space first with `kubectl lifeboat space`",
                size(*bytes),
                size(*free_bytes)
            ),
        }
    }
}

/// Warns if the namespace was deleted, recreated and deleted again, because the first deletion may
/// have removed more objects.
pub async fn check_earlier_deletion(
    history: &impl ObjectHistorySource,
    name: &str,
    at: Timestamp,
) -> Option<RestorePlanWarning> {
    let log = history
        .log(&[format!("namespace/{name}")], None)
        .await
        .ok()?;
    // Entries are sorted newest first.
    let deletion_times = log.entries.iter().filter_map(|event| {
        let changes = event.fields.iter();
        changes
            .filter(|change| change.field == "metadata.deletionTimestamp")
            .find_map(|change| change.to.as_ref()?.as_str()?.parse::<Timestamp>().ok())
    });
    // Skip the deletion being restored, whose timestamp has a resolution of one second.
    let mut earlier =
        deletion_times.filter(|time| at.duration_since(*time) > SignedDuration::from_secs(2));
    let before = earlier.next()?;
    let before = before.checked_sub(SignedDuration::from_secs(1)).ok()?;
    let namespace = name.into();
    Some(RestorePlanWarning::DeletedBefore { namespace, before })
}

/// Warns if objects were deleted shortly before their namespace, because the restore omits them.
pub(super) async fn check_emptied_namespace(
    history: &impl ObjectHistorySource,
    name: &str,
    at: Timestamp,
    past: &[Value],
) -> Option<RestorePlanWarning> {
    const LOOKBACK: SignedDuration = SignedDuration::from_hours(1);
    const KINDS: &str =
        "deployments,statefulsets,daemonsets,services,configmaps,secrets,persistentvolumeclaims";
    let log = history.log(&[KINDS.into()], Some(name)).await.ok()?;
    let names: BTreeSet<_> = past
        .iter()
        .map(|restored| ObjectId::from_object(restored).name)
        .collect();
    let deleted = log.entries.iter().filter(|event| event.action == "deleted");
    let deleted = deleted.filter_map(|event| {
        let ago = at.duration_since(event.at?);
        let (kind, full_name) = event.name.split_once(' ')?;
        let object = full_name.rsplit('/').next()?;
        let is_recent = (SignedDuration::ZERO..LOOKBACK).contains(&ago);
        (is_recent && !names.contains(object)).then(|| kind.to_string())
    });
    let deleted: Vec<_> = deleted.collect();
    (!deleted.is_empty()).then(|| RestorePlanWarning::EmptiedBefore {
        namespace: name.into(),
        deletions: deleted.len(),
        kinds: deleted.into_iter().collect(),
    })
}

/// Warns if the new objects would fill etcd, which then rejects all writes.
pub async fn check_etcd_capacity(
    history: &impl ObjectHistorySource,
    plan: &ObjectRestorePlan,
) -> Option<RestorePlanWarning> {
    /// Anything smaller nearly always fits, and the query is slow.
    const MIN_BYTES: u64 = 1 << 20;
    let new = plan
        .items
        .iter()
        .filter(|item| item.action == ObjectAction::Create);
    let bytes: u64 = new.map(|item| item.object.to_string().len() as u64).sum();
    if bytes < MIN_BYTES {
        return None;
    }
    let free_bytes = history.free_bytes().await?;
    (bytes > free_bytes).then_some(RestorePlanWarning::TooLarge { bytes, free_bytes })
}
