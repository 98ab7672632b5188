//! Watches one `Backup` on behalf of a backup server.

use crate::api_group::read_group;
use crate::error::api_error_message;
use crate::lenient_decode::MaybeParsed;
use crate::watch::single_object::{WatchedObjectChange, watch_one};
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::{Backup, BackupSpec};
use futures::{FutureExt, Stream, StreamExt, stream};
use kube::api::Api;
use kube::{Client, ResourceExt};
use std::collections::BTreeMap;
use std::future::ready;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_secs(5);
const GROUP_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The parts of a `Backup` that a backup server uses.
#[derive(Debug, Clone, PartialEq)]
pub struct WatchedBackup {
    pub spec: BackupSpec,
    pub annotations: BTreeMap<String, String>,
}

pub type WatchedBackupChange = WatchedObjectChange<Box<WatchedBackup>>;

/// Watches the named `Backup`, following it across a migration to another API group. The first item
/// is its current state.
pub fn watch_backup(client: Client, name: &str) -> impl Stream<Item = WatchedBackupChange> + use<> {
    let name = name.to_string();
    let groups = stream::unfold(client, move |client| {
        let name = name.clone();
        async move {
            let changes = match read_group(&client).await {
                Ok(group) => watch_in_group(&client, group, &name).boxed(),
                Err(error) => {
                    let failed = WatchedBackupChange::Failed(api_error_message(&error));
                    let pause = tokio::time::sleep(RETRY_DELAY).map(|()| None);
                    let both = stream::iter([Some(failed)]).chain(stream::once(pause));
                    both.filter_map(ready).boxed()
                }
            };
            Some((changes, client))
        }
    });
    groups.flatten()
}

/// Watches one API group. The stream ends when the cluster switches to another group.
fn watch_in_group(
    client: &Client,
    group: ApiGroup,
    name: &str,
) -> impl Stream<Item = WatchedBackupChange> + use<> {
    let client = client.clone();
    let api: Api<MaybeParsed<Backup>> = Api::all_with(client.clone(), &group);
    let group_changed = wait_for_group_change(client.clone(), group);
    let changes =
        watch_one(api, name).map(|update| (update.change.map(to_backup_change), update.failed));
    let changes = changes.scan(client, move |client, (change, failed)| {
        let client = client.clone();
        async move {
            let is_gone = change == Some(WatchedBackupChange::Absent);
            let keep_watching =
                !(is_gone || failed) || is_group_in_use(&client, group, is_gone).await;
            keep_watching.then_some(change)
        }
    });
    changes.filter_map(ready).take_until(group_changed)
}

/// Waits until the operator leaves the legacy groups. This polls, because their objects can remain,
/// so that no watch event shows the switch.
async fn wait_for_group_change(client: Client, group: ApiGroup) {
    loop {
        tokio::time::sleep(GROUP_POLL_INTERVAL).await;
        if group == ApiGroup::OpenShift && !is_group_in_use(&client, group, false).await {
            return;
        }
    }
}

/// Returns whether `group` is still in use. With `must_be_certain`, retries until the API server
/// responds, because a server without a `Backup` takes no backups.
async fn is_group_in_use(client: &Client, group: ApiGroup, must_be_certain: bool) -> bool {
    loop {
        match read_group(client).await {
            Ok(current) => return current == group,
            Err(_) if !must_be_certain => return true,
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

fn to_backup_change(change: WatchedObjectChange<Backup>) -> WatchedBackupChange {
    change.map(|backup| {
        Box::new(WatchedBackup {
            annotations: backup.annotations().clone(),
            spec: backup.spec,
        })
    })
}
