//! Deletes what fills etcd through the API server, with the rights of the person. `recovery::space::plan` decides which ones.
//!
//! Each object goes by its uid, so one that was made again stays. What fails does not hold up the others, and the same command goes on later.

use super::report::Deletable;
use crate::cli::ask::{Consent, report_step};
use crate::cli::output::{self, one_line};
use anyhow::{Context, anyhow, bail};
use cluster_client::api_error_message;
use futures::{StreamExt, stream};
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, ListParams, PartialObjectMeta, Preconditions,
};
use kube::{Client, ResourceExt, discovery};
use recovery::space::plan::Deletion;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use text::escape::counted;
use text::shell::ShellCommand;

/// Objects of a page. Larger ones let the API server wait for too long when the objects are large.
const PAGE: u32 = 500;
/// How many objects are deleted at the same time.
const AT_ONCE: usize = 32;
const TELL_EVERY: Duration = Duration::from_secs(5);
/// A busy API server refuses some requests.
const TRIES: usize = 4;
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// How many reasons are named.
const MAX_REASONS: usize = 5;
/// A list that takes longer than some minutes has to begin again.
const MAX_LISTS: usize = 100;

type Metadata = PartialObjectMeta<DynamicObject>;

/// The objects of a kind.
pub(super) struct Flood {
    deletion: Deletion,
    resource: ApiResource,
    /// How many can be deleted.
    objects: u64,
    /// How many stay, because etcd refuses to remove their finalizers while it is full.
    held: u64,
    /// The revision at which they were counted, which precedes the backup.
    revision: Option<u64>,
}

/// One page of a list.
struct Page {
    items: Vec<Metadata>,
    /// The token for the next page.
    more: Option<String>,
    revision: Option<u64>,
}

/// What became of the objects.
#[derive(Default)]
struct Outcome {
    deleted: u64,
    has_newer: bool,
    failed: BTreeMap<String, u64>,
}

impl Flood {
    /// Counts the objects. `None` if the cluster does not have this kind.
    async fn of(client: &Client, deletion: Deletion) -> anyhow::Result<Option<Self>> {
        let kind = deletion.kind();
        let group = match discovery::group(client, deletion.group).await {
            Err(kube::Error::Discovery(_)) => return Ok(None),
            group => group.map_err(|error| failed(&kind, &error))?,
        };
        // The preferred version of a group does not have all kinds.
        let resources = group.resources_by_stability();
        let resource = resources.into_iter().map(|(resource, _)| resource);
        let Some(resource) = resource
            .into_iter()
            .find(|one| one.plural == deletion.plural)
        else {
            return Ok(None);
        };
        let mut flood = Flood {
            deletion,
            resource,
            objects: 0,
            held: 0,
            revision: None,
        };
        let mut lists = 0;
        'list: loop {
            (flood.objects, flood.held) = (0, 0);
            let mut next = None;
            loop {
                let Page {
                    items: page,
                    more,
                    revision,
                } = match flood.page(client, next).await {
                    Err(error) if is_too_old(&error) && lists < MAX_LISTS => {
                        lists += 1;
                        continue 'list;
                    }
                    page => page.map_err(|error| failed(&kind, &error))?,
                };
                let held = page.iter().filter(|one| is_held(one)).count() as u64;
                flood.revision = revision;
                flood.held += held;
                flood.objects += page.len() as u64 - held;
                if more.is_none() {
                    return Ok(Some(flood));
                }
                next = more;
            }
        }
    }

    fn all(&self, client: &Client) -> Api<DynamicObject> {
        Api::all_with(client.clone(), &self.resource)
    }

    /// Some objects, and how to ask for the next ones.
    async fn page(&self, client: &Client, next: Option<String>) -> Result<Page, kube::Error> {
        let mut params = ListParams::default().limit(PAGE);
        params.continue_token = next;
        let mut tries = 1;
        let list = loop {
            match self.all(client).list_metadata(&params).await {
                Err(error) if can_pass(&error) && tries < TRIES => {
                    tries += 1;
                    tokio::time::sleep(TRY_AGAIN_AFTER).await;
                }
                list => break list?,
            }
        };
        Ok(Page {
            items: list.items,
            more: list.metadata.continue_.filter(|token| !token.is_empty()),
            revision: list
                .metadata
                .resource_version
                .and_then(|text| text.parse().ok()),
        })
    }

    /// Whether an object was written after the count, so that the backup may not contain it.
    fn is_newer(&self, one: &Metadata) -> bool {
        let written = one
            .resource_version()
            .and_then(|text| text.parse::<u64>().ok());
        written
            .zip(self.revision)
            .is_some_and(|(written, counted)| written > counted)
    }

    async fn delete_one(&self, client: &Client, one: &Metadata) -> Result<(), kube::Error> {
        let api = match one.namespace() {
            Some(namespace) => Api::namespaced_with(client.clone(), &namespace, &self.resource),
            None => self.all(client),
        };
        let params = DeleteParams::background().preconditions(Preconditions {
            uid: one.uid(),
            resource_version: one.resource_version(),
        });
        match api.delete(&one.name_any(), &params).await {
            // Somebody else was faster.
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            deleted => deleted.map(|_| ()),
        }
    }

    /// Deletes all of them, page after page.
    async fn delete(&self, client: &Client) -> anyhow::Result<Outcome> {
        let kind = self.deletion.kind();
        let mut outcome = Outcome::default();
        let mut told = Instant::now();
        let (mut next, mut lists, mut passes) = (None, 0, 1);
        loop {
            let Page {
                items: page, more, ..
            } = match self.page(client, next.take()).await {
                Err(error) if is_too_old(&error) && lists < MAX_LISTS => {
                    lists += 1;
                    continue;
                }
                page => page.map_err(|error| failed(&kind, &error))?,
            };
            let (newer, page): (Vec<_>, Vec<_>) = page
                .into_iter()
                .filter(|one| !is_held(one))
                .partition(|one| self.is_newer(one));
            outcome.has_newer |= !newer.is_empty();
            let before = outcome.deleted;
            let mut deletions = stream::iter(&page)
                .map(async |one| (one, self.delete_one(client, one).await))
                .buffer_unordered(AT_ONCE);
            while let Some((one, deleted)) = deletions.next().await {
                match deleted {
                    Ok(()) => outcome.deleted += 1,
                    Err(error) => outcome.add(&one.name_any(), &api_error_message(&error)),
                }
                if told.elapsed() >= TELL_EVERY {
                    told = Instant::now();
                    report_step(&format!(
                        "deleted {} of {} {kind}",
                        outcome.deleted, self.objects
                    ));
                }
            }
            // What holds for each of hundreds holds for all.
            if !page.is_empty() && outcome.deleted == before && passes == 1 {
                bail!(
                    "cannot delete {kind} ({} deleted so far): {}",
                    outcome.deleted,
                    outcome.reasons()
                );
            }
            next = more;
            if next.is_none() {
                if outcome.failed.is_empty() || passes >= TRIES {
                    return Ok(outcome);
                }
                passes += 1;
                // Once more from the beginning, for those that have failed.
                outcome.failed.clear();
                tokio::time::sleep(TRY_AGAIN_AFTER).await;
            }
        }
    }
}

impl Outcome {
    fn add(&mut self, name: &str, message: &str) {
        // The same reason holds for many objects.
        let reason = message.replace(&format!("\"{name}\" "), "");
        let is_known = self.failed.contains_key(&reason);
        let reason = match is_known || self.failed.len() < MAX_REASONS {
            true => reason,
            false => "other reasons".into(),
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

fn is_held(one: &Metadata) -> bool {
    !one.finalizers().is_empty()
}

/// Whether the list has to begin again, because etcd does not have its revision any more.
fn is_too_old(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 410)
}

/// Whether the same request can succeed a moment later.
fn can_pass(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => status.code == 429 || status.code >= 500,
        _ => true,
    }
}

fn failed(kind: &str, error: &kube::Error) -> anyhow::Error {
    anyhow!("cannot list {kind}: {}", api_error_message(error))
}

/// Counts what can be deleted, lets the person type the number, and deletes it after `back_up` has succeeded. Returns what was there.
pub(super) async fn delete(
    client: &Client,
    wanted: &[Deletion],
    known: &[Deletable],
    (cluster, consent): (&str, Consent),
    back_up: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Vec<Flood>> {
    let mut floods = Vec::new();
    if wanted.is_empty() {
        return Ok(floods);
    }
    for deletion in wanted {
        report_step(&format!("counting {}", deletion.kind()));
        match Flood::of(client, *deletion).await? {
            Some(flood) => floods.push(flood),
            None => output::note(&format!("there are no {} in this cluster", deletion.kind())),
        }
    }
    output::note(table(&floods, known).trim_end());
    floods.retain(|flood| flood.objects > 0);
    let objects: u64 = floods.iter().map(|flood| flood.objects).sum();
    if objects == 0 {
        output::note("There is nothing to delete.");
        return Ok(floods);
    }
    consent.ask_for(
        "the number of objects",
        &objects.to_string(),
        &format!(
            "{cluster}\nThis will take a verified backup and delete {}. Any etcd members that \
             are nearly full will then be defragmented one at a time. A member stops responding \
             while it is being defragmented, so its clients may block and their leases may expire.",
            counted(objects, "object")
        ),
    )?;
    back_up
        .await
        .context("cannot take a backup before deleting objects; no changes were made")?;
    let mut problems = Vec::new();
    for flood in &floods {
        let kind = flood.deletion.kind();
        match flood.delete(client).await {
            Ok(outcome) => {
                report_step(&format!("deleted {} {kind}", outcome.deleted));
                if outcome.has_newer {
                    output::note(&format!(
                        "skipped recently created or modified {kind}, because the backup may not \
                         contain them"
                    ));
                }
                if !outcome.failed.is_empty() {
                    output::note(&format!(
                        "some {kind} could not be deleted: {}",
                        outcome.reasons()
                    ));
                }
            }
            Err(problem) => problems.push(output::with_causes(&problem)),
        }
    }
    // What was deleted can be enough. If not, the next step says so.
    for problem in &problems {
        output::error(problem);
    }
    for (who, command) in writers(&floods) {
        output::note(&format!(
            "If {who} is creating these objects, stop it as soon as etcd accepts writes, or it \
             will fill up the database again. For example, run this in another terminal:\n  \
             {command}"
        ));
    }
    Ok(floods)
}

fn writers(floods: &[Flood]) -> BTreeMap<&'static str, &'static str> {
    let writers = floods.iter().filter_map(|flood| flood.deletion.writer);
    writers.collect()
}

fn table(floods: &[Flood], known: &[Deletable]) -> String {
    let rows = floods.iter().map(|flood| {
        let kind = flood.deletion.kind();
        let size = known.iter().find(|one| one.kind == kind);
        [
            flood.objects.to_string(),
            size.map_or_else(|| "unknown".into(), |one| output::bytes(one.bytes)),
            flood.held.to_string(),
            kind,
        ]
    });
    output::table(["TO DELETE", "SIZE", "SKIPPED (FINALIZERS)", "KIND"], rows)
}

/// Says how to restore the objects.
pub(super) fn tell_way_back(floods: &[Flood]) {
    let kinds = floods.iter().filter(|flood| flood.deletion.comes_back);
    let lines: Vec<_> = kinds
        .map(|flood| {
            let command = ShellCommand::new("kubectl lifeboat restore").arg(flood.deletion.kind());
            format!("\n  {}", command.flag("-A"))
        })
        .collect();
    if !lines.is_empty() {
        output::note(&format!(
            "\nTo restore the deleted objects once there is enough space:{}",
            lines.concat()
        ));
    }
    if floods.iter().any(|flood| !flood.deletion.comes_back) {
        output::note(
            "\nEvents cannot be restored, but you can still view the deleted ones. For example, \
             to list events as of 10 minutes ago:\n  kubectl lifeboat get events -A --at 10m",
        );
    }
}
