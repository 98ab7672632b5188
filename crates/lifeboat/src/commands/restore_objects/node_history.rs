//! Answers the history queries of a restore by asking the backup servers on the nodes.

use crate::commands::objects::in_cluster::NodeSelectionArgs;
use crate::commands::objects::in_cluster::{get_command, log_command};
use crate::commands::objects::selector_args::{ObjectSelectorArgs, PointInTimeArgs};
use crate::commands::restore_objects::fetched_objects::FetchedObjects;
use kube::Client;
use object_restore::cluster::{
    HistoryError, ObjectHistory, ObjectLog, ObjectLogEntry, PastObjects, PointInTime,
};
use queries::BEFORE_DELETION;
use queries::result_line::ResultLine;

pub(super) struct NodeHistory<'n> {
    pub(super) nodes: &'n NodeSelectionArgs,
    pub(super) client: Client,
}

fn selector_args(what: &[String], namespace: Option<&str>) -> ObjectSelectorArgs {
    ObjectSelectorArgs {
        what: what.to_vec(),
        namespace: namespace.map(str::to_string),
        all_namespaces: false,
        selector: None,
    }
}

impl ObjectHistory for NodeHistory<'_> {
    async fn get(
        &self,
        what: &[String],
        namespace: Option<&str>,
        when: PointInTime,
    ) -> Result<PastObjects, HistoryError> {
        let (at, at_revision, default_namespace) = match when {
            PointInTime::Latest => (None, None, ""),
            PointInTime::Time(at) => (Some(at.to_string()), None, ""),
            PointInTime::Revision(revision) => (None, Some(revision), "default"),
            PointInTime::BeforeDeletion => (Some(BEFORE_DELETION.into()), None, ""),
        };
        let when = PointInTimeArgs { at, at_revision };
        let command = get_command(&selector_args(what, namespace), &when, default_namespace)?;
        let FetchedObjects {
            objects, problems, ..
        } = FetchedObjects::from_lines(self.nodes.query_nodes(&self.client, &command).await?);
        Ok(PastObjects { objects, problems })
    }

    async fn log(
        &self,
        what: &[String],
        namespace: Option<&str>,
    ) -> Result<ObjectLog, HistoryError> {
        let command = log_command(&selector_args(what, namespace));
        let mut log = ObjectLog::default();
        for line in self.nodes.query_nodes(&self.client, &command).await? {
            match line {
                ResultLine::Reach { since, .. } => log.since = log.since.or(Some(since)),
                ResultLine::Event(event) => log.entries.push(ObjectLogEntry {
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
        let lines = self
            .nodes
            .query_nodes(&self.client, &queries::remote::command::top())
            .await
            .ok()?;
        lines.iter().find_map(|line| match line {
            ResultLine::Top(top) => top.database.as_ref()?.headroom_bytes(),
            _ => None,
        })
    }
}
