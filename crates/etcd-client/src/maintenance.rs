//! What frees space in etcd: compaction, defragmentation, and what belongs to them.

use super::alarm::{Alarm, AlarmKind};
use super::api;
use super::api::kv_client::KvClient;
use super::api::lease_client::LeaseClient;
use super::api::maintenance_client::MaintenanceClient;
use super::{MemberClient, MemberError};
use crate::membership::CHANGE_TIMEOUT;
use std::time::Duration;

/// etcd answers after all its work. A compaction of millions of revisions takes minutes, and so does the defragmentation of a database with
/// many GiB on a slow disk.
const WORK_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The lease of an attempt to write ends by itself if it cannot be revoked.
const ATTEMPT_TTL_S: i64 = 10;

impl MemberClient {
    /// Asks for alarms, or changes one. It needs a quorum.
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
        let answer = self.answered("the alarm request", CHANGE_TIMEOUT, client.alarm(request));
        let answer = answer.await?.map_err(|status| self.refused(status))?;
        Ok(answer.into_inner().alarms)
    }

    /// All alarms of the cluster. It needs a quorum.
    pub async fn alarms(&self) -> Result<Vec<Alarm>, MemberError> {
        let alarms = self.alarm(api::AlarmAction::Get, 0, 0).await?;
        let alarm = |one: api::AlarmMember| Alarm {
            member_id: one.member_id,
            kind: match api::AlarmType::try_from(one.alarm) {
                Ok(api::AlarmType::Nospace) => AlarmKind::NoSpace,
                Ok(api::AlarmType::Corrupt) => AlarmKind::Corrupt,
                _ => AlarmKind::Other(one.alarm),
            },
        };
        Ok(alarms.into_iter().map(alarm).collect())
    }

    /// Clears the alarm of a member for a full database. etcd takes writes again when there is no other alarm.
    pub async fn clear_no_space(&self, member_id: u64) -> Result<(), MemberError> {
        let kind = api::AlarmType::Nospace.into();
        self.alarm(api::AlarmAction::Deactivate, member_id, kind)
            .await?;
        Ok(())
    }

    /// Removes all versions that were replaced up to this revision, in the whole cluster. Returns when they are gone from the database of this
    /// member, also if another request has begun it: etcd waits for that one then (`updateCompactRev` in `server/storage/mvcc/kvstore.go`).
    pub async fn compact(&self, revision: i64) -> Result<(), MemberError> {
        let request = api::CompactionRequest {
            revision,
            physical: true,
        };
        let request = self.request(request, WORK_TIMEOUT);
        let mut client = KvClient::new(self.channel.clone());
        let answer = self.answered(
            "the compaction request",
            WORK_TIMEOUT,
            client.compact(request),
        );
        match answer.await? {
            Err(status) if !status.message().contains("has been compacted") => {
                Err(self.refused(status))
            }
            _ => Ok(()),
        }
    }

    /// Writes the database of this member anew, without its free pages. Meanwhile the member answers almost nothing.
    pub async fn defragment(&self) -> Result<(), MemberError> {
        let request = self.request(api::DefragmentRequest {}, WORK_TIMEOUT);
        let mut client = MaintenanceClient::new(self.channel.clone());
        let answer = self.answered(
            "the defragmentation request",
            WORK_TIMEOUT,
            client.defragment(request),
        );
        answer.await?.map_err(|status| self.refused(status))?;
        Ok(())
    }

    /// Makes another member the leader, if this one still leads.
    pub async fn move_leader(&self, target_id: u64) -> Result<(), MemberError> {
        let request = self.request(api::MoveLeaderRequest { target_id }, CHANGE_TIMEOUT);
        let mut client = MaintenanceClient::new(self.channel.clone());
        let answer = self.answered(
            "the leadership transfer request",
            CHANGE_TIMEOUT,
            client.move_leader(request),
        );
        match answer.await? {
            Err(status) if !status.message().contains("not leader") => Err(self.refused(status)),
            _ => Ok(()),
        }
    }

    /// Writes, and leaves nothing: grants a lease, and revokes it. A full etcd refuses leases like puts (etcd-io/etcd:
    /// `server/etcdserver/apply/capped.go`), and no key and no revision changes. `Ok(false)` if etcd is full.
    pub async fn takes_writes(&self) -> Result<bool, MemberError> {
        let mut client = LeaseClient::new(self.channel.clone());
        let ttl = api::LeaseGrantRequest { ttl: ATTEMPT_TTL_S };
        let request = self.request(ttl, CHANGE_TIMEOUT);
        let answer = client.lease_grant(request);
        let answer = self.answered("the test write", CHANGE_TIMEOUT, answer);
        let id = match answer.await? {
            Ok(granted) => granted.into_inner().id,
            Err(status) if status.message().contains("database space exceeded") => {
                return Ok(false);
            }
            Err(status) => return Err(self.refused(status)),
        };
        let request = self.request(api::LeaseRevokeRequest { id }, CHANGE_TIMEOUT);
        // If this fails, the lease ends in some seconds.
        let _ = tokio::time::timeout(CHANGE_TIMEOUT, client.lease_revoke(request)).await;
        Ok(true)
    }
}
