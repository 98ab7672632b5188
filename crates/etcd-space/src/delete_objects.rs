//! Deletes the objects that fill etcd through the API server, with the user's permissions.
//!
//! Deletions are conditional on the UID, so recreated objects survive. A failure does not block
//! other deletions, and rerunning the command resumes.

use crate::plan::DeletableResource;
use cluster_client::api_error_message;
use futures::{StreamExt, stream};
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, ListParams, PartialObjectMeta, Preconditions,
};
use kube::{Client, ResourceExt, discovery};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use text::escape::one_line;

/// Larger pages take the API server too long if the objects are large.
const PAGE_SIZE: u32 = 500;
const MAX_CONCURRENT_DELETES: usize = 32;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// A busy API server rejects some requests.
const MAX_ATTEMPTS: usize = 4;
const RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_REASONS: usize = 5;
/// A list must restart when its continue token expires, which takes a few minutes.
const MAX_LIST_RESTARTS: usize = 100;

type Metadata = PartialObjectMeta<DynamicObject>;

#[derive(Debug, thiserror::Error)]
pub enum BulkDeleteError {
    #[error("cannot list {kind}: {}", api_error_message(error))]
    List {
        kind: String,
        error: Box<kube::Error>,
    },
    #[error("cannot delete {kind} ({deleted} deleted so far): {reasons}")]
    Delete {
        kind: String,
        deleted: u64,
        reasons: String,
    },
}

/// Progress in counting or deleting one resource type.
#[derive(Debug, thiserror::Error)]
pub enum BulkDeleteEvent {
    #[error("counting {0}")]
    Counting(String),
    #[error("the API server does not serve {0}")]
    NoSuchKind(String),
    #[error("deleted {deleted} of {total} {kind}")]
    Progress {
        kind: String,
        deleted: u64,
        total: u64,
    },
    #[error("deleted {deleted} {kind}")]
    Deleted { kind: String, deleted: u64 },
    #[error("skipped recently created or modified {0}, because the backup may not contain them")]
    SkippedNewer(String),
    #[error("some {kind} could not be deleted: {reasons}")]
    SomeFailed { kind: String, reasons: String },
}

pub struct DeletionCandidates {
    pub deletion: DeletableResource,
    resource: ApiResource,
    pub objects: u64,
    /// The number of objects with finalizers, which cannot be removed while etcd is full.
    pub held: u64,
    /// The revision at which they were counted, which precedes the backup.
    revision: Option<u64>,
}

struct Page {
    items: Vec<Metadata>,
    continue_token: Option<String>,
    revision: Option<u64>,
}

#[derive(Default)]
struct BulkDeleteOutcome {
    deleted: u64,
    has_newer: bool,
    failed: BTreeMap<String, u64>,
}

impl DeletionCandidates {
    /// Counts the objects, or returns `None` if the cluster does not serve the resource type.
    async fn count(
        client: &Client,
        deletion: DeletableResource,
    ) -> Result<Option<Self>, BulkDeleteError> {
        let kind = deletion.kind();
        let group = match discovery::group(client, deletion.group).await {
            Err(kube::Error::Discovery(_)) => return Ok(None),
            group => group.map_err(|error| list_error(&kind, error))?,
        };
        // A group's preferred version may not include all of its resources.
        let mut resources = group.resources_by_stability().into_iter();
        let Some((resource, _)) = resources.find(|(item, _)| item.plural == deletion.plural) else {
            return Ok(None);
        };
        let mut candidates = DeletionCandidates {
            deletion,
            resource,
            objects: 0,
            held: 0,
            revision: None,
        };
        let (mut next, mut restarts) = (None, 0);
        loop {
            let page = match candidates.fetch_page(client, next.take()).await {
                Err(error) if is_list_expired(&error) && restarts < MAX_LIST_RESTARTS => {
                    restarts += 1;
                    (candidates.objects, candidates.held) = (0, 0);
                    continue;
                }
                page => page.map_err(|error| list_error(&kind, error))?,
            };
            let items = page.items;
            let held = items.iter().filter(|item| has_finalizers(item)).count() as u64;
            candidates.revision = page.revision;
            candidates.held += held;
            candidates.objects += items.len() as u64 - held;
            next = page.continue_token;
            if next.is_none() {
                return Ok(Some(candidates));
            }
        }
    }

    fn cluster_wide_api(&self, client: &Client) -> Api<DynamicObject> {
        Api::all_with(client.clone(), &self.resource)
    }

    /// Fetches one page, retrying transient errors.
    async fn fetch_page(&self, client: &Client, next: Option<String>) -> Result<Page, kube::Error> {
        let mut params = ListParams::default().limit(PAGE_SIZE);
        params.continue_token = next;
        let mut attempts = 1;
        let list = loop {
            match self.cluster_wide_api(client).list_metadata(&params).await {
                Err(error) if is_transient(&error) && attempts < MAX_ATTEMPTS => {
                    attempts += 1;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                list => break list?,
            }
        };
        let revision = list.metadata.resource_version;
        Ok(Page {
            items: list.items,
            continue_token: list.metadata.continue_.filter(|token| !token.is_empty()),
            revision: revision.and_then(|text| text.parse().ok()),
        })
    }

    /// Returns whether an object was written after the count, so the backup may not contain it.
    fn is_newer(&self, object: &Metadata) -> bool {
        let written = object
            .resource_version()
            .and_then(|text| text.parse::<u64>().ok());
        written
            .zip(self.revision)
            .is_some_and(|(written, counted)| written > counted)
    }

    async fn delete_one(&self, client: &Client, object: &Metadata) -> Result<(), kube::Error> {
        let api = match object.namespace() {
            Some(namespace) => Api::namespaced_with(client.clone(), &namespace, &self.resource),
            None => self.cluster_wide_api(client),
        };
        let params = DeleteParams::background().preconditions(Preconditions {
            uid: object.uid(),
            resource_version: object.resource_version(),
        });
        match api.delete(&object.name_any(), &params).await {
            // Already deleted.
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            deleted => deleted.map(|_| ()),
        }
    }

    async fn delete(
        &self,
        client: &Client,
        sink: &dyn Fn(BulkDeleteEvent),
    ) -> Result<BulkDeleteOutcome, BulkDeleteError> {
        let kind = self.deletion.kind();
        let mut outcome = BulkDeleteOutcome::default();
        let mut last_report = Instant::now();
        let (mut next, mut restarts, mut passes) = (None, 0, 1);
        loop {
            let page = match self.fetch_page(client, next.take()).await {
                Err(error) if is_list_expired(&error) && restarts < MAX_LIST_RESTARTS => {
                    restarts += 1;
                    continue;
                }
                page => page.map_err(|error| list_error(&kind, error))?,
            };
            let (newer, objects): (Vec<_>, Vec<_>) = page
                .items
                .into_iter()
                .filter(|object| !has_finalizers(object))
                .partition(|object| self.is_newer(object));
            outcome.has_newer |= !newer.is_empty();
            let before = outcome.deleted;
            let mut deletions = stream::iter(&objects)
                .map(async |object| (object, self.delete_one(client, object).await))
                .buffer_unordered(MAX_CONCURRENT_DELETES);
            while let Some((object, deleted)) = deletions.next().await {
                match deleted {
                    Ok(()) => outcome.deleted += 1,
                    Err(error) => {
                        outcome.record_failure(&object.name_any(), &api_error_message(&error))
                    }
                }
                if last_report.elapsed() >= REPORT_INTERVAL {
                    last_report = Instant::now();
                    sink(BulkDeleteEvent::Progress {
                        kind: kind.clone(),
                        deleted: outcome.deleted,
                        total: self.objects,
                    });
                }
            }
            // If every deletion on a page fails, the rest would fail too.
            if !objects.is_empty() && outcome.deleted == before && passes == 1 {
                return Err(BulkDeleteError::Delete {
                    kind,
                    deleted: outcome.deleted,
                    reasons: outcome.reasons(),
                });
            }
            next = page.continue_token;
            if next.is_none() {
                if outcome.failed.is_empty() || passes >= MAX_ATTEMPTS {
                    return Ok(outcome);
                }
                passes += 1;
                // Start another pass to retry the failed deletions.
                outcome.failed.clear();
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

impl BulkDeleteOutcome {
    fn record_failure(&mut self, name: &str, message: &str) {
        // Strip the object's name so that identical reasons are grouped.
        let reason = message.replace(&format!("\"{name}\" "), "");
        let is_known = self.failed.contains_key(&reason);
        let reason = if is_known || self.failed.len() < MAX_REASONS {
            reason
        } else {
            "other reasons".into()
        };
        *self.failed.entry(reason).or_default() += 1;
    }

    fn reasons(&self) -> String {
        let reasons = self.failed.iter();
        let reasons: Vec<_> = reasons
            .map(|(reason, count)| format!("{count} × {}", one_line(reason)))
            .collect();
        reasons.join("; ")
    }
}

fn has_finalizers(object: &Metadata) -> bool {
    !object.finalizers().is_empty()
}

/// Returns whether the list must restart because its revision was compacted.
fn is_list_expired(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 410)
}

fn is_transient(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => status.code == 429 || status.code >= 500,
        _ => true,
    }
}

fn list_error(kind: &str, error: kube::Error) -> BulkDeleteError {
    BulkDeleteError::List {
        kind: kind.into(),
        error: Box::new(error),
    }
}

/// Counts the objects of each type in `resources` that the cluster serves.
pub async fn count(
    client: &Client,
    resources: &[DeletableResource],
    sink: &dyn Fn(BulkDeleteEvent),
) -> Result<Vec<DeletionCandidates>, BulkDeleteError> {
    let mut counted = Vec::new();
    for deletion in resources {
        sink(BulkDeleteEvent::Counting(deletion.kind()));
        match DeletionCandidates::count(client, *deletion).await? {
            Some(candidates) => counted.push(candidates),
            None => sink(BulkDeleteEvent::NoSuchKind(deletion.kind())),
        }
    }
    Ok(counted)
}

/// Deletes the counted objects, and returns the errors of the kinds that failed. The caller must
/// take a backup between [`count`] and this call.
pub async fn delete(
    client: &Client,
    counted: &[DeletionCandidates],
    sink: &dyn Fn(BulkDeleteEvent),
) -> Vec<BulkDeleteError> {
    let mut errors = Vec::new();
    for candidates in counted {
        let kind = candidates.deletion.kind();
        match candidates.delete(client, sink).await {
            Ok(outcome) => {
                sink(BulkDeleteEvent::Deleted {
                    kind: kind.clone(),
                    deleted: outcome.deleted,
                });
                if outcome.has_newer {
                    sink(BulkDeleteEvent::SkippedNewer(kind.clone()));
                }
                if !outcome.failed.is_empty() {
                    let reasons = outcome.reasons();
                    sink(BulkDeleteEvent::SomeFailed { kind, reasons });
                }
            }
            Err(error) => errors.push(error),
        }
    }
    errors
}
