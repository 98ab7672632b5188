//! Answers the history queries of a restore by asking the backup servers on the nodes, and collects
//! the objects from their responses.

use super::history_source::{
    ObjectHistoryError, ObjectHistorySource, ObjectLog, ObjectLogEntry, PastObjects,
};
use crate::plan::ObjectId;
use jiff::Timestamp;
use queries::PointInTime;
use queries::QueryWarning;
use queries::remote::{BackupServerClient, command};
use queries::result_line::{
    ResultLine, display_name, earlier_state_warning, incomplete_message, unknown_state_message,
};
use queries::{GetQuery, LogQuery, ObjectSelector};
use serde_json::Value;
use std::collections::BTreeSet;
use text::escape::one_line;

pub struct ServerHistory {
    pub servers: BackupServerClient,
}

fn selector(resources: &[String], namespace: &str) -> ObjectSelector {
    ObjectSelector {
        resources: resources.to_vec(),
        namespace: Some(namespace.into()),
        selector: None,
    }
}

impl ObjectHistorySource for ServerHistory {
    async fn get(
        &self,
        resources: &[String],
        namespace: Option<&str>,
        at: PointInTime,
    ) -> Result<PastObjects, ObjectHistoryError> {
        let default_namespace = at.revision().map_or("", |_| "default");
        let objects = selector(resources, namespace.unwrap_or(default_namespace));
        let command = command::get(&GetQuery { objects, at });
        let FetchedObjects {
            objects, problems, ..
        } = FetchedObjects::from_lines(self.servers.ask(&command).await?);
        Ok(PastObjects { objects, problems })
    }

    async fn log(
        &self,
        resources: &[String],
        namespace: Option<&str>,
    ) -> Result<ObjectLog, ObjectHistoryError> {
        let command = command::log(&LogQuery {
            objects: selector(resources, namespace.unwrap_or_default()),
            since: None,
            limit: u16::MAX,
            status: false,
            sum: false,
            until: None,
        });
        let mut log = ObjectLog::default();
        for line in self.servers.ask(&command).await? {
            match line {
                ResultLine::Reach { since, .. } => log.since = log.since.or(Some(since)),
                ResultLine::Event(event) => log.entries.push(ObjectLogEntry {
                    name: event.name,
                    at: event.at,
                    action: event.what,
                    fields: event.fields,
                }),
                _ => {}
            }
        }
        Ok(log)
    }

    async fn free_bytes(&self) -> Option<u64> {
        let lines = self.servers.ask(&command::top()).await.ok()?;
        lines.iter().find_map(|line| match line {
            ResultLine::Top(top) => top.database.as_ref()?.headroom_bytes(),
            _ => None,
        })
    }
}

/// Objects as of a point in time.
#[derive(Default)]
pub(super) struct FetchedObjects {
    pub(super) objects: Vec<Value>,
    pub(super) at: Option<Timestamp>,
    /// The revision at that time, if it belongs to the current incarnation.
    pub(super) revision: Option<i64>,
    /// Why the objects are from an earlier time than the requested one.
    pub(super) unrecorded: Option<String>,
    /// Whether the node lacks the newest changes.
    pub(super) is_outdated: bool,
    pub(super) warnings: BTreeSet<String>,
    /// Messages about anything that could not be read.
    pub(super) problems: Vec<String>,
}

impl FetchedObjects {
    /// Merges responses. If an object appears in several, the first wins.
    pub(super) fn merge(responses: Vec<FetchedObjects>) -> Self {
        let mut merged = FetchedObjects::default();
        let mut seen = BTreeSet::new();
        for response in responses {
            merged.at = merged.at.max(response.at);
            merged.unrecorded = merged.unrecorded.or(response.unrecorded);
            merged.is_outdated |= response.is_outdated;
            merged.warnings.extend(response.warnings);
            merged.problems.extend(response.problems);
            let objects = response.objects.into_iter();
            let new = objects.filter(|object| seen.insert(ObjectId::from_object(object)));
            merged.objects.extend(new);
        }
        merged
    }

    pub(super) fn from_lines(lines: Vec<ResultLine>) -> Self {
        let mut fetched = FetchedObjects::default();
        for line in lines {
            match line {
                ResultLine::AsOf {
                    at,
                    revision,
                    incarnation,
                    unrecorded,
                    outdated,
                    warnings,
                } => {
                    let previous = incarnation
                        .clone()
                        .map(|span| QueryWarning::EarlierIncarnation(span).to_string());
                    let earlier = unrecorded.as_deref().map(earlier_state_warning);
                    let all = warnings.iter().chain(&previous).chain(&earlier);
                    fetched.warnings = all.map(|warning| one_line(warning)).collect();
                    (fetched.unrecorded, fetched.is_outdated) = (unrecorded, outdated.is_some());
                    fetched.at = at;
                    fetched.revision = Some(revision).filter(|_| incarnation.is_none());
                }
                ResultLine::Object {
                    object, unknown, ..
                } => {
                    if !unknown.is_empty() {
                        let id = ObjectId::from_object(&object);
                        fetched.problems.push(format!(
                            "{id} has fields that this version of etcd-lifeboat does not \
                             recognize; they will not be restored"
                        ));
                    }
                    fetched.objects.push(object);
                }
                ResultLine::Unreadable { name, reason } => {
                    let name = display_name(&name);
                    fetched
                        .problems
                        .push(format!("cannot restore {name}: {reason}"));
                }
                ResultLine::Unsure { names, count } => {
                    fetched.problems.push(unknown_state_message(&names, count))
                }
                ResultLine::Incomplete { of } => fetched.problems.push(incomplete_message(&of)),
                ResultLine::Event(_)
                | ResultLine::Gap { .. }
                | ResultLine::Reach { .. }
                | ResultLine::Top(_)
                | ResultLine::UpgradeCheck(_) => {}
            }
        }
        fetched
    }
}
