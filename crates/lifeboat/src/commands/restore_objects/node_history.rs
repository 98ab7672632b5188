//! Answers the history queries of a restore by asking the backup servers on the nodes.

use super::past::Past;
use crate::commands::objects::in_cluster::NodesArgs;
use crate::commands::objects::in_cluster::{get_command, log_command};
use queries::line::Line;
use crate::commands::objects::which::{WhenArgs, WhichArgs};
use kube::Client;
use queries::BEFORE_DELETION;
use object_restore::cluster::{Found, History, HistoryError, Log, LogEntry, PointInTime};

pub(super) struct NodeHistory<'n> {
    pub(super) nodes: &'n NodesArgs,
    pub(super) client: Client,
}

fn which(what: &[String], namespace: Option<&str>) -> WhichArgs {
    WhichArgs {
        what: what.to_vec(),
        namespace: namespace.map(str::to_string),
        all_namespaces: false,
        selector: None,
    }
}

impl History for NodeHistory<'_> {
    async fn get(
        &self,
        what: &[String],
        namespace: Option<&str>,
        when: PointInTime,
    ) -> Result<Found, HistoryError> {
        let (at, at_revision, default_namespace) = match when {
            PointInTime::Latest => (None, None, ""),
            PointInTime::Time(at) => (Some(at.to_string()), None, ""),
            PointInTime::Revision(revision) => (None, Some(revision), "default"),
            PointInTime::BeforeDeletion => (Some(BEFORE_DELETION.into()), None, ""),
        };
        let when = WhenArgs { at, at_revision };
        let command = get_command(&which(what, namespace), &when, default_namespace)?;
        let Past {
            objects, problems, ..
        } = Past::of(self.nodes.ask(&self.client, &command).await?);
        Ok(Found { objects, problems })
    }

    async fn log(&self, what: &[String], namespace: Option<&str>) -> Result<Log, HistoryError> {
        let command = log_command(&which(what, namespace));
        let mut log = Log::default();
        for line in self.nodes.ask(&self.client, &command).await? {
            match line {
                Line::Reach { since, .. } => log.since = log.since.or(Some(since)),
                Line::Event(event) => log.entries.push(LogEntry {
                    name: event.name,
                    at: event.at,
                    what: event.what,
                    fields: event.fields,
                }),
                _ => {}
            }
        }
        Ok(log)
    }

    async fn free_bytes(&self) -> Option<u64> {
        let lines = self.nodes.ask(&self.client, &queries::remote::command::top()).await.ok()?;
        lines.iter().find_map(|line| match line {
            Line::Top(top) => top.database.as_ref()?.room_bytes(),
            _ => None,
        })
    }
}
