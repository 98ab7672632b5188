//! Reports `Backup`s and `EtcdBackup`s in the inactive API group through the log, an event and the
//! unreadable objects metric.

use crate::context::Context;
use cluster_api::conditions::StatusReason;
use cluster_client::api_group::list_ignored_objects;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Also the grace period for a migration, during which objects exist in both groups.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) async fn run(context: Arc<Context>) {
    let mut reported = BTreeMap::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut current = BTreeMap::new();
        for ignored in list_ignored_objects(&context.client, context.cluster.group).await {
            let object = &ignored.object;
            let name = format!("{:?} {:?}", object.api_version, object.name);
            if !reported.contains_key(&name) {
                tracing::warn!("{}", ignored.problem);
                let reason = StatusReason::WrongApiGroup;
                context
                    .events
                    .warning(object, reason, &ignored.problem)
                    .await;
            }
            current.insert(name, ignored.problem);
        }
        context.state.update(|state| {
            state
                .unreadable
                .retain(|name, _| !reported.contains_key(name));
            state.unreadable.extend(current.clone());
        });
        reported = current;
    }
}
