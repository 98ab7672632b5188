//! Computes a restore plan from past objects and the live state of the cluster.

use super::api::Api;
use super::changes::Changes;
use super::error::Error;
use super::event::Sink;
use super::history::History;
use super::live::read_live;
use super::related::add_last_volumes;
use super::retain_volumes::retain_volumes;
use super::validate::validate;
use super::warnings::{Warning, emptied_before};
use crate::plan::{Id, Plan, Wishes, plan};
use jiff::Timestamp;
use serde_json::Value;
use std::collections::BTreeMap;

/// The input of [`plan_restore`], besides the objects.
pub struct PlanOptions<'o> {
    pub wishes: Wishes,
    /// The time that the objects are from.
    pub at: Option<Timestamp>,
    /// The namespace, if it is restored with all of its contents.
    pub namespace: Option<&'o str>,
    /// Patch volumes that are about to be deleted, instead of only reporting them. Planning makes
    /// no other change.
    pub retain_volumes: bool,
    /// Populate [`RestorePlan::originals`].
    pub keep_originals: bool,
}

/// A plan that the API server has validated.
pub struct RestorePlan {
    pub plan: Plan,
    /// The live objects that the plan is based on.
    pub live: BTreeMap<Id, Value>,
    /// The past objects, without the plan's edits.
    pub originals: Option<Vec<Value>>,
    /// The changes to existing objects.
    pub changes: Vec<Changes>,
    /// The number of objects not validated because their namespace or kind does not exist yet.
    pub unvalidated: usize,
    /// Messages about objects that were skipped because the user may not read them.
    pub forbidden: Vec<String>,
    /// Set if the namespace was emptied before it was deleted.
    pub emptied: Option<Warning>,
}

/// Plans the restore of the objects in `past`. Fails if a namespace does not finish terminating.
pub async fn plan_restore(
    api: &mut Api,
    history: &impl History,
    mut past: Vec<Value>,
    options: &PlanOptions<'_>,
    sink: Sink<'_>,
) -> Result<RestorePlan, Error> {
    retain_volumes(api, &past, options.retain_volumes, sink).await?;
    let (live, forbidden) = read_live(api, &mut past, sink).await?;
    add_last_volumes(history, &mut past, options.at, &live).await?;
    let originals = options.keep_originals.then(|| past.clone());
    let emptied = match options.namespace.zip(options.at) {
        Some((namespace, at)) => emptied_before(history, namespace, at, &past).await,
        None => None,
    };
    let mut plan = plan(past, &live, &options.wishes);
    let (unvalidated, changes) = validate(api, &mut plan, &live).await;
    Ok(RestorePlan {
        plan,
        live,
        originals,
        changes,
        unvalidated,
        forbidden,
        emptied,
    })
}
