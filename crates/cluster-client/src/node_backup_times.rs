//! Derives timestamps from a `NodeBackup`'s status and managed fields.

use crate::object_names::SERVER_MANAGER;
use cluster_api::resources::NodeBackup;
use jiff::Timestamp;
use kube::Client;
use kube::api::{Api, ListParams};

/// Estimates when a node's newest verified backup appeared, for a node not observed before. This is
/// the time of the status write if the last run took that backup, or else its completion time.
pub fn estimate_newest_seen_at(report: &NodeBackup, now: Timestamp) -> Option<Timestamp> {
    let status = report.status.as_ref()?;
    let newest = status.last_verified.as_ref()?;
    let written = last_server_write_time(report).unwrap_or(now).min(now);
    let Ok(finished) = newest.finished_at.parse::<Timestamp>() else {
        return Some(written);
    };
    let is_from_last_run = status.last_attempt.as_ref().is_some_and(|attempt| {
        let started = attempt.started_at.parse::<Timestamp>();
        attempt.succeeded && started.is_ok_and(|started| started <= finished)
    });
    Some(if is_from_last_run {
        written
    } else {
        finished.min(written)
    })
}

pub fn creation_time(metadata: &kube::api::ObjectMeta) -> Timestamp {
    let created = metadata.creation_timestamp.as_ref();
    created.map_or(Timestamp::UNIX_EPOCH, |time| time.0)
}

/// Returns when the backup server last wrote its `NodeBackup`, by the API server's clock.
pub fn last_server_write_time(report: &NodeBackup) -> Option<Timestamp> {
    last_write_time(report, SERVER_MANAGER)
}

/// Returns when a field manager last wrote a `NodeBackup`, by the API server's clock.
pub fn last_write_time(report: &NodeBackup, name: &str) -> Option<Timestamp> {
    let managers = report.metadata.managed_fields.iter().flatten();
    managers
        .filter(|manager| manager.manager.as_deref() == Some(name))
        .filter_map(|manager| manager.time.as_ref())
        .map(|time| time.0)
        .max()
}

/// Returns the URL that nodes upload to, or `None` if there is none or it cannot be read.
pub async fn offsite_url(client: &Client) -> Option<String> {
    let nodes: Api<NodeBackup> = Api::all(client.clone());
    let nodes = nodes.list(&ListParams::default()).await.ok()?;
    nodes
        .into_iter()
        .find_map(|node| Some(node.status?.offsite?.url))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn writes_by_other_managers_do_not_refresh_backup() {
        let written = |manager: &str, time: &str| json!({"manager": manager, "operation": "Update", "apiVersion": "v1", "time": time});
        let report: NodeBackup = serde_json::from_value(json!({
            "apiVersion": "lifeboat.etcd.io/v1alpha1",
            "kind": "NodeBackup",
            "metadata": {"name": "a", "managedFields": [
                written(SERVER_MANAGER, "2026-11-22T03:00:05Z"),
                written("kubectl-label", "2026-11-22T09:00:00Z"),
            ]},
            "spec": {},
            "status": {
                "lastVerified": {"name": "b", "finishedAt": "2026-11-22T03:00:00Z"},
                "lastAttempt": {"startedAt": "2026-11-22T03:00:00Z", "succeeded": true},
            },
        }))
        .unwrap();
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        assert_eq!(
            estimate_newest_seen_at(&report, at("2026-11-22T10:00:00Z")),
            Some(at("2026-11-22T03:00:05Z"))
        );
        // If the last run did not take the newest backup, the backup's completion time is used.
        let mut removed = report.clone();
        let status = removed.status.as_mut().unwrap();
        status.last_verified.as_mut().unwrap().finished_at = "2026-11-22T01:00:00Z".into();
        assert_eq!(
            estimate_newest_seen_at(&removed, at("2026-11-22T10:00:00Z")),
            Some(at("2026-11-22T01:00:00Z"))
        );
    }
}
