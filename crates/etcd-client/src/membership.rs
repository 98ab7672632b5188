//! Lists and changes the members of a cluster.

use super::api;
use super::api::cluster_client::ClusterClient;
use super::{MemberClient, MemberError, MemberListEntry};
use std::time::Duration;
use tonic::Code;

/// The timeout for requests that need a quorum.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

impl MemberClient {
    /// Reads the member list linearizably.
    pub async fn linearizable_members(&self) -> Result<Vec<MemberListEntry>, MemberError> {
        self.list_members(true, CHANGE_TIMEOUT).await
    }

    /// Adds a learner and returns its ID.
    pub async fn add_learner(&self, peer_urls: Vec<String>) -> Result<u64, MemberError> {
        let request = api::MemberAddRequest {
            peer_ur_ls: peer_urls,
            is_learner: true,
        };
        let request = self.request(request, CHANGE_TIMEOUT);
        let mut client = ClusterClient::new(self.channel.clone());
        let response = self
            .call(
                "the request to add a member",
                CHANGE_TIMEOUT,
                client.member_add(request),
            )
            .await?;
        Ok(response.member.unwrap_or_default().id)
    }

    pub async fn remove_member(&self, id: u64) -> Result<(), MemberError> {
        let request = self.request(api::MemberRemoveRequest { id }, CHANGE_TIMEOUT);
        let mut client = ClusterClient::new(self.channel.clone());
        self.call(
            "the request to remove a member",
            CHANGE_TIMEOUT,
            client.member_remove(request),
        )
        .await?;
        Ok(())
    }

    /// Promotes a learner. Returns false if it has not caught up yet.
    pub async fn promote(&self, id: u64) -> Result<bool, MemberError> {
        let request = self.request(api::MemberPromoteRequest { id }, CHANGE_TIMEOUT);
        let mut client = ClusterClient::new(self.channel.clone());
        let pending = self.await_response(
            "the request to promote a member",
            CHANGE_TIMEOUT,
            client.member_promote(request),
        );
        match pending.await? {
            Ok(_) => Ok(true),
            Err(status)
                if status.code() == Code::FailedPrecondition
                    && status.message().contains("in sync") =>
            {
                Ok(false)
            }
            Err(status) => Err(self.map_status(status)),
        }
    }

    /// Disarms the alarms of members that are not in `members`, and returns how many there were.
    /// etcd never clears them, and a NOSPACE alarm blocks all writes.
    pub async fn disarm_orphaned_alarms(&self, members: &[u64]) -> Result<usize, MemberError> {
        let alarms = self.alarm(api::AlarmAction::Get, 0, 0).await?;
        let mut removed = 0;
        for orphan in alarms
            .iter()
            .filter(|alarm| !members.contains(&alarm.member_id))
        {
            self.alarm(api::AlarmAction::Deactivate, orphan.member_id, orphan.alarm)
                .await?;
            removed += 1;
        }
        Ok(removed)
    }
}
