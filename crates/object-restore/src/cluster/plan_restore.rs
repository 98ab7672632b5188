//! Computes a restore plan from past objects and the live state of the cluster.

use super::add_related_objects::add_last_volume_states;
use super::dry_run::validate;
use super::dynamic_client::DynamicClient;
use super::error::ObjectRestoreError;
use super::event::RestoreEventSink;
use super::field_changes::ObjectFieldChanges;
use super::history_source::ObjectHistorySource;
use super::live_objects::read_live;
use super::plan_warnings::{RestorePlanWarning, check_emptied_namespace};
use super::retain_volumes::retain_volumes;
use crate::plan::{ObjectId, ObjectRestoreOptions, ObjectRestorePlan, build_restore_plan};
use jiff::Timestamp;
use serde_json::Value;
use std::collections::BTreeMap;

/// The input of [`plan_restore`], besides the objects.
pub struct RestorePlanRequest<'o> {
    pub restore: ObjectRestoreOptions,
    /// The time that the objects are from.
    pub at: Option<Timestamp>,
    /// The namespace, if it is restored with all of its contents.
    pub namespace: Option<&'o str>,
    /// Patch volumes that are about to be deleted, instead of only reporting them. Planning makes
    /// no other change.
    pub retain_volumes: bool,
    /// Populate [`ValidatedRestorePlan::originals`].
    pub keep_originals: bool,
}

pub struct ValidatedRestorePlan {
    pub plan: ObjectRestorePlan,
    /// The live objects that the plan is based on.
    pub live: BTreeMap<ObjectId, Value>,
    /// The past objects, without the plan's edits.
    pub originals: Option<Vec<Value>>,
    pub changes: Vec<ObjectFieldChanges>,
    /// The number of objects not validated because their namespace or kind does not exist yet.
    pub unvalidated: usize,
    /// Messages about objects that were skipped because the user may not read them.
    pub forbidden: Vec<String>,
    /// Set if the namespace was emptied before it was deleted.
    pub emptied: Option<RestorePlanWarning>,
}

/// Plans the restore of the objects in `past`. Fails if a namespace does not finish terminating.
pub async fn plan_restore(
    api: &mut DynamicClient,
    history: &impl ObjectHistorySource,
    mut past: Vec<Value>,
    options: &RestorePlanRequest<'_>,
    sink: RestoreEventSink<'_>,
) -> Result<ValidatedRestorePlan, ObjectRestoreError> {
    retain_volumes(api, &past, options.retain_volumes, sink).await?;
    let (live, forbidden) = read_live(api, &mut past, sink).await?;
    add_last_volume_states(history, &mut past, options.at, &live).await?;
    let originals = options.keep_originals.then(|| past.clone());
    let emptied = match options.namespace.zip(options.at) {
        Some((namespace, at)) => check_emptied_namespace(history, namespace, at, &past).await,
        None => None,
    };
    let mut plan = build_restore_plan(past, &live, &options.restore);
    let (unvalidated, changes) = validate(api, &mut plan, &live).await;
    Ok(ValidatedRestorePlan {
        plan,
        live,
        originals,
        changes,
        unvalidated,
        forbidden,
        emptied,
    })
}
