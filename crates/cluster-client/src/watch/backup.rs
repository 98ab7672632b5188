//! Watches one `Backup` on behalf of a backup server.

use crate::api_group::read_group;
use crate::error::api_error_message;
use crate::lenient::Lenient;
use crate::watch::single_object::{Change, watch_one};
use cluster_api::api_group::Group;
use cluster_api::resources::{Backup, BackupSpec};
use futures::{FutureExt, Stream, StreamExt, stream};
use kube::api::Api;
use kube::{Client, ResourceExt};
use std::collections::BTreeMap;
use std::future::ready;
use std::time::Duration;

const LOOK_AGAIN: Duration = Duration::from_secs(5);
const GROUP_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The parts of a `Backup` that a backup server uses.
#[derive(Debug, Clone, PartialEq)]
pub struct FollowedBackup {
    pub spec: BackupSpec,
    pub annotations: BTreeMap<String, String>,
}

pub type BackupChange = Change<Box<FollowedBackup>>;

/// Watches the named `Backup`, following it across a migration to another API group. The first item
/// is its current state.
pub fn watch_backup(client: Client, name: &str) -> impl Stream<Item = BackupChange> + use<> {
    let name = name.to_string();
    let groups = stream::unfold(client, move |client| {
        let name = name.clone();
        async move {
            let changes = match read_group(&client).await {
                Ok(group) => watch_in(&client, group, &name).boxed(),
                Err(error) => {
                    let failed = BackupChange::Failed(api_error_message(&error));
                    let pause = tokio::time::sleep(LOOK_AGAIN).map(|()| None);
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
fn watch_in(client: &Client, group: Group, name: &str) -> impl Stream<Item = BackupChange> + use<> {
    let client = client.clone();
    let all: Api<Lenient<Backup>> = Api::all_with(client.clone(), &group);
    let left = wait_until_left(client.clone(), group);
    let changes = watch_one(all, name).map(|seen| (seen.change.map(change_of), seen.failed));
    let changes = changes.scan(client, move |client, (change, failed)| {
        let client = client.clone();
        async move {
            let is_gone = change == Some(BackupChange::Gone);
            let stays = !(is_gone || failed) || is_still_in(&client, group, is_gone).await;
            stays.then_some(change)
        }
    });
    changes.filter_map(ready).take_until(left)
}

/// Waits until the operator leaves the legacy groups. This polls, because their objects can remain,
/// so that no watch event shows the switch.
async fn wait_until_left(client: Client, group: Group) {
    loop {
        tokio::time::sleep(GROUP_POLL_INTERVAL).await;
        if group == Group::OpenShift && !is_still_in(&client, group, false).await {
            return;
        }
    }
}

/// Returns whether `group` is still in use. With `must_be_certain`, retries until the API server
/// responds, because a server without a `Backup` takes no backups.
async fn is_still_in(client: &Client, group: Group, must_be_certain: bool) -> bool {
    loop {
        match read_group(client).await {
            Ok(now) => return now == group,
            Err(_) if !must_be_certain => return true,
            Err(_) => tokio::time::sleep(LOOK_AGAIN).await,
        }
    }
}

fn change_of(change: Change<Backup>) -> BackupChange {
    match change {
        Change::Is(backup) => Change::Is(Box::new(FollowedBackup {
            annotations: backup.annotations().clone(),
            spec: backup.spec,
        })),
        Change::Gone => Change::Gone,
        Change::Failed(problem) => Change::Failed(problem),
    }
}
