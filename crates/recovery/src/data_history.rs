//! Identifies the history of a running member, a stopped one or a backup.

use crate::decision::facts::{BackupFacts, ClusterMember, RunningCluster};
use crate::journal::plan::{History, RestoredRevisions};
use etcd_client::MemberClient;
use etcd_file::origin::{HexId, RestoreOrigin};
use kubernetes_objects::{created_at, object_uid};
use policy::metadata::BackupMetadata;
use restore::{StoppedMemberState, read_stored_value};
use std::path::Path;

/// What a probe needs to tell whether a member has the cluster's data.
#[derive(Clone, Default)]
pub(crate) struct ExpectedData {
    /// The keys at which the `kube-system` namespace may be stored.
    pub(crate) namespace_keys: Vec<String>,
    /// The node's best backup, and its number of keys.
    pub(crate) backup: Option<(BackupFacts, u64)>,
}

impl ExpectedData {
    pub(crate) fn is_lost_in(&self, cluster: &RunningCluster) -> bool {
        self.backup.as_ref().is_some_and(|(backup, _)| {
            backup.shows_reset(&cluster.history, Some(cluster.comparable_revision()))
        })
    }
}

/// `namespace` is the stored `kube-system` namespace.
fn history(
    cluster_id: String,
    namespace: Option<&[u8]>,
    origin: Option<&RestoreOrigin>,
) -> History {
    // A restore by another tool keeps the record of an earlier one.
    let is_own = |origin: &&RestoreOrigin| {
        origin.replaces_parent && origin.cluster_id == HexId::parse(&cluster_id)
    };
    History {
        restore: origin.filter(is_own).map(|origin| RestoredRevisions {
            parent: origin.parent.revision,
            start: origin.start_revision,
        }),
        uid: namespace.and_then(object_uid),
        created_at: namespace.and_then(created_at),
        cluster_id,
    }
}

/// Describes the cluster of a member that responds.
pub(crate) async fn of_running(
    member: &MemberClient,
    (cluster_id, revision): (u64, i64),
    expected: &ExpectedData,
) -> RunningCluster {
    let mut namespace = None;
    for key in &expected.namespace_keys {
        if namespace.is_none() {
            namespace = member.get_serializable(key).await.ok().flatten();
        }
    }
    // Without Kubernetes, nothing in the data identifies the cluster. The request fails if the
    // revision has been compacted, which proves nothing.
    let mut contradicts_backup = false;
    if let Some((backup, keys)) = &expected.backup
        && (backup.history.uid.is_none() || namespace.is_none())
        && (1..=revision).contains(&backup.revision)
    {
        let found = member.count_keys(backup.revision).await;
        // A revision bump stores a record with an empty key, which no range request can include.
        contradicts_backup = found.is_ok_and(|found| !(found..=found + 1).contains(keys));
    }
    let members = member.members().await.unwrap_or_default().into_iter();
    let members = members.map(|member| ClusterMember {
        name: name_or_id(member.name, member.id),
        id: member.id,
        peer_urls: member.peer_urls,
        client_urls: member.client_urls,
        is_learner: member.learner,
    });
    let mut members: Vec<_> = members.collect();
    members.sort_by_key(|member| member.id);
    RunningCluster {
        history: history(format!("{cluster_id:x}"), namespace.as_deref(), None),
        revision,
        contradicts_backup,
        endpoint: member.endpoint().into(),
        members,
    }
}

/// Reading each of `keys` can take a pass over the whole database.
pub(crate) fn of_stopped(member: &StoppedMemberState, keys: &[String]) -> History {
    let cluster_id = member.cluster_id.map(|id| format!("{id:x}"));
    history(
        cluster_id.unwrap_or_default(),
        read_namespace(&member.database, keys).as_deref(),
        member.facts.origin.as_ref(),
    )
}

/// `keys` are read only if the metadata does not identify the cluster.
pub(crate) fn of_backup(path: &Path, record: Option<&BackupMetadata>, keys: &[String]) -> History {
    let cluster_id = record.map(|record| record.member.cluster_id.clone());
    let origin = record.and_then(|record| record.restore.as_ref());
    let recorded = record.and_then(|record| record.cluster.as_ref());
    let keys = if recorded.is_some() { &[] } else { keys };
    let namespace = read_namespace(path, keys);
    let mut history = history(cluster_id.unwrap_or_default(), namespace.as_deref(), origin);
    if let Some(cluster) = recorded {
        (history.uid, history.created_at) = (Some(cluster.uid.clone()), cluster.created_at);
    }
    history
}

fn read_namespace(data: &Path, keys: &[String]) -> Option<Vec<u8>> {
    keys.iter().find_map(|key| read_stored_value(data, key))
}

/// Falls back to the ID, because a member that has never started has no name.
pub(crate) fn name_or_id(name: String, id: u64) -> String {
    if name.is_empty() {
        format!("{id:x}")
    } else {
        name
    }
}
