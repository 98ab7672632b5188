//! Creates a Job for each backup server whose restore drill is waiting for etcd.

use super::reconcile_loop::{self, CachedResult};
use crate::cache::Cache;
use crate::context::{Context, post_as};
use crate::options::DRILLS as NAME;
use crate::workloads::drill_job::{DrillImages, drill_job};
use cluster_client::object_names::FIELD_MANAGER;
use drill::job::DEADLINE;
use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) async fn run(context: Arc<Context>, cache: Arc<Cache>, etcd_image: String) {
    let images = DrillImages {
        etcd: &etcd_image,
        worker: &context.options.image,
    };
    let created = CachedResult::default();
    let reconcile = || {
        let requests = pending_requests(&cache);
        let creating = create_jobs(&context, &images, requests.clone());
        created.get(requests, |()| DEADLINE, creating).boxed()
    };
    reconcile_loop::run(&context, &cache, NAME, reconcile).await;
}

/// Returns the Unix time of each node's request. Older requests are from a server that has died, or
/// were restored from a backup.
fn pending_requests(cache: &Cache) -> BTreeMap<String, i64> {
    let requests = cache.node_backups.state().into_iter().filter_map(|node| {
        let at = node
            .status
            .as_ref()?
            .drill
            .as_ref()?
            .job_requested_at
            .as_ref()?;
        let at: Timestamp = at.parse().ok()?;
        let is_recent = Timestamp::now().duration_since(at).unsigned_abs() < DEADLINE;
        is_recent.then(|| (node.name_any(), at.as_second()))
    });
    requests.collect()
}

async fn create_jobs(
    context: &Context,
    images: &DrillImages<'_>,
    requests: BTreeMap<String, i64>,
) -> Result<(), kube::Error> {
    let (jobs, params) = (context.namespaced::<Job>(), post_as(FIELD_MANAGER));
    for (node, request) in requests {
        let job = serde_json::from_value(drill_job(images, &node, request))
            .map_err(kube::Error::SerdeError)?;
        match context.write(jobs.create(&params, &job)).await {
            Ok(job) => tracing::info!("created Job/{} for the drill on {node}", job.name_any()),
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
