//! Answers the history queries of a restore by asking the backup servers on the nodes.

use super::fetched_objects::FetchedObjects;
use object_restore::cluster::{
    ObjectHistoryError, ObjectHistorySource, ObjectLog, ObjectLogEntry, PastObjects, PointInTime,
};
use queries::remote::{BackupServerClient, command};
use queries::result_line::ResultLine;
use queries::{GetQuery, LogQuery, ObjectSelector};

pub(super) struct ServerHistory {
    pub(super) servers: BackupServerClient,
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
        point: PointInTime,
    ) -> Result<PastObjects, ObjectHistoryError> {
        let (at, default_namespace) = match point {
            PointInTime::Latest => (queries::PointInTime::Newest, ""),
            PointInTime::Time(at) => (queries::PointInTime::Time(at), ""),
            PointInTime::Revision(revision) => {
                (queries::PointInTime::Revision(revision), "default")
            }
            PointInTime::BeforeDeletion => (queries::PointInTime::BeforeDeletion, ""),
        };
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
