//! Explains why pods do not start, which the kubelet often reports only in events.

use k8s_openapi::api::core::v1::{ContainerState, Event, Pod};

/// Fills in the missing message of each waiting container from its pod's newest warning event.
pub(crate) fn fill_waiting_messages(pods: &mut [Pod], mut events: Vec<Event>) {
    events.sort_by_key(|event| {
        let last = event.last_timestamp.as_ref().map(|time| time.0);
        last.or(event.event_time.as_ref().map(|time| time.0))
    });
    for pod in pods {
        let is_own = |event: &&Event| event.involved_object.uid == pod.metadata.uid;
        let Some(newest) = events.iter().rfind(is_own) else {
            continue;
        };
        let reason = newest.message.clone().unwrap_or_default();
        let status = pod.status.iter_mut();
        let containers = status.flat_map(|status| status.container_statuses.iter_mut().flatten());
        for container in containers {
            if let Some(ContainerState {
                waiting: Some(waiting),
                ..
            }) = &mut container.state
                && waiting.message.as_ref().is_none_or(String::is_empty)
            {
                waiting.message = Some(reason.clone());
            }
        }
    }
}
