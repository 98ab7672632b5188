//! Deletes an `EtcdBackup` whose Job is gone. The Kubernetes garbage collector does not, because
//! the `EtcdBackup` is cluster-scoped and its owner is namespaced.

use super::reconcile_loop::{self, CachedResult};
use crate::cache::Cache;
use crate::context::Context;
use crate::options::BACKUP_REMOVAL as NAME;
use cluster_api::resources::EtcdBackup;
use futures::FutureExt;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, Preconditions};
use policy::metadata::is_valid_origin;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long to wait before rechecking a Job that is not in the cache.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq)]
struct JobReference {
    name: String,
    /// Set for owners. The Job in the status has no UID.
    uid: Option<String>,
}

/// Returns the Jobs that an `EtcdBackup` refers to. It is deleted if any of them is gone.
fn job_references(request: &EtcdBackup) -> Vec<JobReference> {
    let owners = request.owner_references().iter();
    let mut references: Vec<_> = owners
        .filter(|owner| owner.kind == "Job")
        .map(|owner| JobReference {
            name: owner.name.clone(),
            uid: Some(owner.uid.clone()),
        })
        .collect();
    let job = request
        .status
        .as_ref()
        .and_then(|status| status.backup_job.as_ref());
    references.extend(job.map(|job| JobReference {
        name: job.name.clone(),
        uid: None,
    }));
    references
}

pub(crate) async fn run(context: Arc<Context>, cache: Arc<Cache>) {
    let removed = CachedResult::default();
    let reconcile = || {
        let candidates = orphan_candidates(&cache);
        let inputs: Vec<_> = candidates
            .iter()
            .map(|(request, missing)| (request.uid(), missing.clone()))
            .collect();
        let removing = delete_orphans(&context, candidates);
        async { removed.get(inputs, |()| RECHECK_INTERVAL, removing).await }.boxed()
    };
    reconcile_loop::run(&context, &cache, NAME, reconcile).await;
}

/// Returns the `EtcdBackup`s that refer to a Job missing from the cache, sorted by UID.
fn orphan_candidates(cache: &Cache) -> Vec<(Arc<EtcdBackup>, Vec<JobReference>)> {
    let jobs = cache.jobs.state();
    let names: BTreeSet<_> = jobs.iter().map(|job| job.name_any()).collect();
    let uids: BTreeSet<_> = jobs.iter().filter_map(|job| job.uid()).collect();
    let exists = |reference: &JobReference| match &reference.uid {
        Some(uid) => uids.contains(uid),
        None => names.contains(&reference.name),
    };
    let mut candidates = Vec::new();
    for request in cache.requests.state() {
        let mut missing = job_references(&request);
        missing.retain(|reference| !exists(reference));
        if request.metadata.deletion_timestamp.is_none() && !missing.is_empty() {
            candidates.push((request, missing));
        }
    }
    candidates.sort_by_key(|(request, _)| request.uid());
    candidates
}

async fn delete_orphans(
    context: &Context,
    candidates: Vec<(Arc<EtcdBackup>, Vec<JobReference>)>,
) -> Result<(), kube::Error> {
    // An error for one request does not stop the others.
    let mut failed = None;
    for (request, jobs) in candidates {
        for missing in &jobs {
            // An uncached Job may still exist, if it has other labels or was just created.
            match job_exists(context, missing).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => {
                    failed = Some(error);
                    continue;
                }
            }
            if let Err(error) = delete_request(context, &request, missing).await {
                failed = Some(error);
            }
            break;
        }
    }
    failed.map_or(Ok(()), Err)
}

async fn job_exists(context: &Context, reference: &JobReference) -> Result<bool, kube::Error> {
    // The name is untrusted input. No Job can have an invalid one.
    if !is_valid_origin(&reference.name) {
        return Ok(false);
    }
    let jobs: Api<Job> = context.namespaced();
    let job = jobs.get_opt(&reference.name).await?;
    Ok(job.is_some_and(|job| reference.uid.is_none() || job.uid() == reference.uid))
}

async fn delete_request(
    context: &Context,
    request: &EtcdBackup,
    missing: &JobReference,
) -> Result<(), kube::Error> {
    let name = request.name_any();
    tracing::info!(
        "deleting EtcdBackup/{name}: its Job {:?} no longer exists",
        missing.name
    );
    let requests: Api<EtcdBackup> = Api::all_with(context.client.clone(), &context.cluster.group);
    // Do not delete a newer EtcdBackup with the same name.
    let params = DeleteParams::default().preconditions(Preconditions {
        uid: request.uid(),
        resource_version: None,
    });
    match context.write(requests.delete(&name, &params)).await {
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        other => other.map(|_| ()),
    }
}
