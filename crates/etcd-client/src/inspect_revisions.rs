//! Inspects the changes in a range of revisions by replaying them through a watch.

use super::api::event::EventType;
use super::error::with_timeout;
use super::watch::WatchError;
use super::{MemberClient, MemberError, api};
use prost::Message;
use std::time::Duration;

/// The time limit for reading changes. If there are too many to read in this time, the backup is
/// stale.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(30);

impl MemberClient {
    /// Returns true if all changes after `since`, up to `until`, are deletions. Returns false if
    /// some have been compacted.
    pub async fn has_only_deletions(&self, since: i64, until: i64) -> Result<bool, MemberError> {
        if since >= until {
            return Ok(since == until);
        }
        let is_deletion = |event: &api::Event| event.r#type() == EventType::Delete;
        self.all_changes_match(since.saturating_add(1), until, is_deletion)
            .await
    }

    /// Returns true if `revision` changed several keys, as a prefix deletion does.
    pub async fn changed_multiple_keys(&self, revision: i64) -> Result<bool, MemberError> {
        let mut keys = 0;
        let count = |event: &api::Event| {
            keys += u64::from(event_revision(event) == Some(revision));
            true
        };
        self.all_changes_match(revision, revision, count).await?;
        Ok(keys > 1)
    }

    /// Returns true if etcd still has all events in `first..=last` and each satisfies the
    /// predicate, which may also see some later events.
    async fn all_changes_match(
        &self,
        first: i64,
        last: i64,
        predicate: impl FnMut(&api::Event) -> bool,
    ) -> Result<bool, MemberError> {
        let reading = self.read_changes(first, last, predicate);
        let request = "the request for recent changes";
        with_timeout(&self.endpoint, request, REPLAY_TIMEOUT, reading).await?
    }

    async fn read_changes(
        &self,
        first: i64,
        last: i64,
        mut predicate: impl FnMut(&api::Event) -> bool,
    ) -> Result<bool, MemberError> {
        let mut responses = self.open_watch(first, true).await?;
        // Every revision has at least one event, so the last one is always reached.
        loop {
            let response = match responses.next().await {
                Ok(response) => response,
                Err(WatchError::Member(error)) => return Err(error),
                Err(_) => return Ok(false),
            };
            if !response.events.iter().all(&mut predicate) {
                return Ok(false);
            }
            let reached = response.events.last().and_then(event_revision);
            if !response.fragment && reached >= Some(last) {
                return Ok(true);
            }
        }
    }
}

fn event_revision(event: &api::Event) -> Option<i64> {
    let record = api::KeyValue::decode(event.kv.clone()).ok()?;
    Some(record.mod_revision)
}
