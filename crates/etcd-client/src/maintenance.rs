//! Implements the calls for reclaiming space: compaction, defragmentation, alarms and leadership
//! transfer.

use super::api::kv_client::KvClient;
use super::api::lease_client::LeaseClient;
use super::api::maintenance_client::MaintenanceClient;
use super::{Alarm, AlarmKind, MemberClient, MemberError, api};
use crate::membership::CHANGE_TIMEOUT;
use std::time::Duration;

/// etcd responds only when it is done. Compacting millions of revisions takes minutes, as does
/// defragmenting many GiB on a slow disk.
const MAINTENANCE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The TTL of the lease used to probe for writes, in case it cannot be revoked.
const PROBE_LEASE_TTL_S: i64 = 10;

impl MemberClient {
    /// Lists or changes alarms. Requires a quorum.
    pub(super) async fn alarm(
        &self,
        action: api::AlarmAction,
        member_id: u64,
        alarm: i32,
    ) -> Result<Vec<api::AlarmMember>, MemberError> {
        let request = api::AlarmRequest {
            action: action.into(),
            member_id,
            alarm,
        };
        let request = self.request(request, CHANGE_TIMEOUT);
        let mut client = MaintenanceClient::new(self.channel.clone());
        let response = self
            .call("the alarm request", CHANGE_TIMEOUT, client.alarm(request))
            .await?;
        Ok(response.alarms)
    }

    /// Lists the cluster's alarms. Requires a quorum.
    pub async fn alarms(&self) -> Result<Vec<Alarm>, MemberError> {
        let alarms = self.alarm(api::AlarmAction::Get, 0, 0).await?;
        let alarm = |raw: api::AlarmMember| Alarm {
            member_id: raw.member_id,
            kind: match api::AlarmType::try_from(raw.alarm) {
                Ok(api::AlarmType::Nospace) => AlarmKind::NoSpace,
                Ok(api::AlarmType::Corrupt) => AlarmKind::Corrupt,
                _ => AlarmKind::Other(raw.alarm),
            },
        };
        Ok(alarms.into_iter().map(alarm).collect())
    }

    /// Disarms a member's NOSPACE alarm. etcd accepts writes again once no alarm remains.
    pub async fn disarm_no_space_alarm(&self, member_id: u64) -> Result<(), MemberError> {
        let kind = api::AlarmType::Nospace.into();
        self.alarm(api::AlarmAction::Deactivate, member_id, kind)
            .await?;
        Ok(())
    }

    /// Compacts the cluster's history up to `revision` and waits until this member has physically
    /// removed it. If another request started the compaction, etcd waits for that one
    /// (`updateCompactRev` in `server/storage/mvcc/kvstore.go`).
    pub async fn compact(&self, revision: i64) -> Result<(), MemberError> {
        let request = api::CompactionRequest {
            revision,
            physical: true,
        };
        let request = self.request(request, MAINTENANCE_TIMEOUT);
        let mut client = KvClient::new(self.channel.clone());
        let pending = self.await_response(
            "the compaction request",
            MAINTENANCE_TIMEOUT,
            client.compact(request),
        );
        match pending.await? {
            Err(status) if !status.message().contains("has been compacted") => {
                Err(self.map_status(status))
            }
            _ => Ok(()),
        }
    }

    /// Defragments this member's database. The member serves almost no requests meanwhile.
    pub async fn defragment(&self) -> Result<(), MemberError> {
        let request = self.request(api::DefragmentRequest {}, MAINTENANCE_TIMEOUT);
        let mut client = MaintenanceClient::new(self.channel.clone());
        self.call(
            "the defragmentation request",
            MAINTENANCE_TIMEOUT,
            client.defragment(request),
        )
        .await?;
        Ok(())
    }

    /// Transfers leadership to `target_id`. Does nothing if this member is not the leader.
    pub async fn move_leader(&self, target_id: u64) -> Result<(), MemberError> {
        let request = self.request(api::MoveLeaderRequest { target_id }, CHANGE_TIMEOUT);
        let mut client = MaintenanceClient::new(self.channel.clone());
        let pending = self.await_response(
            "the leadership transfer request",
            CHANGE_TIMEOUT,
            client.move_leader(request),
        );
        match pending.await? {
            Err(status) if !status.message().contains("not leader") => Err(self.map_status(status)),
            _ => Ok(()),
        }
    }

    /// Probes for writes by granting and revoking a lease, which changes no key or revision.
    /// Returns false if etcd is out of space, when it rejects leases just like puts (etcd-io/etcd:
    /// `server/etcdserver/apply/capped.go`).
    pub async fn accepts_writes(&self) -> Result<bool, MemberError> {
        let mut client = LeaseClient::new(self.channel.clone());
        let ttl = api::LeaseGrantRequest {
            ttl: PROBE_LEASE_TTL_S,
        };
        let request = self.request(ttl, CHANGE_TIMEOUT);
        let pending = client.lease_grant(request);
        let pending = self.await_response("the test write", CHANGE_TIMEOUT, pending);
        let id = match pending.await? {
            Ok(granted) => granted.into_inner().id,
            Err(status) if status.message().contains("database space exceeded") => {
                return Ok(false);
            }
            Err(status) => return Err(self.map_status(status)),
        };
        let request = self.request(api::LeaseRevokeRequest { id }, CHANGE_TIMEOUT);
        // If this fails, the lease expires within seconds.
        let _ = tokio::time::timeout(CHANGE_TIMEOUT, client.lease_revoke(request)).await;
        Ok(true)
    }
}
