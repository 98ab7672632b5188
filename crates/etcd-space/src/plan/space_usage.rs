//! Describes a cluster's space usage. Scripts and `kubectl lifeboat space` read it as JSON,
//! possibly from nodes that run another version.

use platform::Platform;
use policy::quota::{is_full, is_nearly_full};
use serde::{Deserialize, Serialize};

/// The minimum share of the file that defragmentation must free to be worthwhile.
const MIN_RECLAIMED_PERCENT: u128 = 10;

/// A cluster's space usage and health at one point in time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSpaceUsage {
    #[serde(with = "hexadecimal")]
    pub cluster_id: u64,
    pub platform: Platform,
    /// Whether the platform defragments etcd itself.
    pub defragments_itself: bool,
    /// The revision agreed by a quorum, or `None` without a quorum.
    pub revision: Option<i64>,
    /// Empty without a quorum, because alarms cannot be read then.
    pub alarms: Vec<EtcdAlarm>,
    pub members: Vec<InspectedMember>,
    /// The live data, as measured in the newest verified backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<LiveDataSize>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdAlarm {
    /// The member that raised the alarm. It may have left the cluster since.
    #[serde(with = "hexadecimal")]
    pub member_id: u64,
    /// etcd's name for the alarm, such as `NOSPACE`.
    pub kind: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InspectedMember {
    #[serde(with = "hexadecimal")]
    pub id: u64,
    pub name: String,
    /// Whether this is the local member.
    pub is_here: bool,
    #[serde(flatten)]
    pub state: MemberAvailability,
}

/// A member's status, or the reason why it is unavailable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum MemberAvailability {
    Serves(MemberDbStatus),
    Away {
        problem: String,
        #[serde(skip)]
        absence: MemberUnavailableReason,
    },
}

/// The likely reason why a member does not respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MemberUnavailableReason {
    /// Unknown: it may be healthy but slow or unreachable from here.
    #[default]
    Unresponsive,
    /// The connection was refused, so etcd is not running.
    Down,
    /// It is being defragmented.
    Defragmenting,
    /// Its advertised address does not reach it from this node.
    Unroutable,
    /// It is a voting member and connected to the local one, but it accepts clients only on the
    /// loopback interface of its own node, as on k0s. Space must be freed on that node.
    LoopbackOnly,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberDbStatus {
    pub endpoint: String,
    pub version: String,
    /// The database size, including free pages.
    pub size_bytes: u64,
    /// The size without free pages. After a full etcd is compacted, this is too high until the next
    /// write.
    pub in_use_bytes: u64,
    /// `None` if the member does not report its quota.
    pub quota_bytes: Option<u64>,
    /// Whether `quota_bytes` is that of the local member, because this member's own is unknown.
    #[serde(default)]
    pub is_quota_assumed: bool,
    /// Whether the member lacks the metric for snapshots in progress.
    #[serde(default)]
    pub is_unmonitored: bool,
    /// `None` if it cannot be determined from this node.
    pub free_disk_bytes: Option<u64>,
    pub is_leader: bool,
    pub is_learner: bool,
    /// Whether its revision lags behind the cluster's.
    pub is_behind: bool,
    pub is_defragmenting: bool,
}

/// The size of the newest version of every key, which compaction cannot remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveDataSize {
    pub keys: u64,
    /// The total size of keys and values.
    pub bytes: u64,
    /// Whether the backup is up to date. After deletions, an older one overestimates.
    pub is_current: bool,
    /// Whether only deletions happened since the backup, so that these numbers are an upper bound.
    pub is_limit: bool,
}

/// Serializes IDs in hexadecimal, as etcd's tools print them.
mod hexadecimal {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(id: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{id:x}"))
    }

    pub(super) fn deserialize<'d, D: Deserializer<'d>>(deserializer: D) -> Result<u64, D::Error> {
        let text = String::deserialize(deserializer)?;
        u64::from_str_radix(&text, 16).map_err(D::Error::custom)
    }
}

impl ClusterSpaceUsage {
    pub fn is_out_of_space(&self) -> bool {
        self.no_space_alarms().next().is_some()
    }

    pub(super) fn no_space_alarms(&self) -> impl Iterator<Item = &EtcdAlarm> {
        self.alarms.iter().filter(|alarm| alarm.kind == "NOSPACE")
    }

    pub fn responding_members(&self) -> impl Iterator<Item = (&InspectedMember, &MemberDbStatus)> {
        self.members
            .iter()
            .filter_map(|member| match &member.state {
                MemberAvailability::Serves(status) => Some((member, status)),
                MemberAvailability::Away { .. } => None,
            })
    }

    pub(crate) fn member_status(&self, id: u64) -> Option<&MemberDbStatus> {
        let mut responding = self.responding_members();
        responding.find_map(|(member, status)| (member.id == id).then_some(status))
    }

    /// Returns the members that are reachable only from their own nodes.
    pub fn loopback_only(&self) -> impl Iterator<Item = &InspectedMember> {
        self.members
            .iter()
            .filter(|member| member.is_loopback_only())
    }

    /// Returns the members whose NOSPACE alarm can be cleared from this node. An unreachable
    /// member's alarm remains until space has been freed on its own node.
    pub fn clearable_alarms(&self) -> impl Iterator<Item = u64> {
        let full = self.no_space_alarms().map(|alarm| alarm.member_id);
        full.filter(|id| self.loopback_only().all(|member| member.id != *id))
    }

    pub fn is_nearly_full(&self) -> bool {
        self.responding_members()
            .any(|(_, status)| status.is_nearly_full())
    }

    /// Returns whether live data alone fills etcd.
    pub fn is_full_of_objects(&self) -> bool {
        self.live_data_reaches(is_full)
    }

    /// Returns whether live data alone nearly fills etcd.
    pub fn is_nearly_full_of_objects(&self) -> bool {
        self.live_data_reaches(is_nearly_full)
    }

    fn live_data_reaches(&self, limit: fn(u64, u64) -> bool) -> bool {
        // Add 5% for partially filled pages.
        let bytes = self.live.map_or(0, |live| live.bytes + live.bytes / 20);
        let mut quotas = self
            .responding_members()
            .filter_map(|(_, status)| status.quota_bytes);
        quotas.any(|quota| limit(bytes, quota))
    }

    /// Returns an upper bound for a member's database size after compaction and defragmentation.
    #[must_use]
    pub fn size_after_defrag(&self, member: &MemberDbStatus) -> u64 {
        // An outdated backup may greatly underestimate the live data.
        let live = self.live.filter(|live| live.is_current || live.is_limit);
        let live = live.map_or(u64::MAX, |live| live.database_bytes());
        live.min(member.in_use_bytes)
    }

    /// Returns whether a member must be defragmented. Once one member has reached its quota, the
    /// others are usually close to theirs.
    pub(super) fn must_defragment(&self, member: &MemberDbStatus) -> bool {
        let is_next = || {
            let is_half_full = member
                .quota_bytes
                .is_some_and(|quota| member.size_bytes >= quota / 2);
            // An earlier run may have defragmented it already.
            let is_small = self
                .live
                .is_some_and(|live| member.size_bytes / 3 < live.bytes / 2);
            // An assumed quota can be far larger than the real one.
            (is_half_full || member.is_quota_assumed) && !is_small
        };
        member.is_full() || (self.is_out_of_space() && is_next())
    }

    /// Returns whether a member is nearly full, unless a backup shows that little can be freed.
    pub(super) fn is_worth_defragmenting(&self, member: &MemberDbStatus) -> bool {
        let live = self.live.filter(|live| live.is_current || live.is_limit);
        member.is_nearly_full()
            && live.is_none_or(|live| has_reclaimable_space(member.size_bytes, live.bytes))
    }

    /// Returns a member's name, or its hexadecimal ID if it has none.
    #[must_use]
    pub fn member_name(&self, id: u64) -> String {
        let member = self.members.iter().find(|member| member.id == id);
        let named = member.filter(|member| !member.name.is_empty());
        named.map_or_else(|| format!("{id:x}"), |member| member.name.clone())
    }
}

impl InspectedMember {
    pub(super) fn is_loopback_only(&self) -> bool {
        matches!(self.state, MemberAvailability::Away { absence, .. } if absence == MemberUnavailableReason::LoopbackOnly)
    }
}

impl MemberDbStatus {
    /// Returns whether the database is too large to clear an alarm. An unknown quota is reported as
    /// a separate refusal.
    pub fn is_full(&self) -> bool {
        self.quota_bytes
            .is_some_and(|quota| is_full(self.size_bytes, quota))
    }

    pub fn is_nearly_full(&self) -> bool {
        self.quota_bytes
            .is_some_and(|quota| is_nearly_full(self.size_bytes, quota))
    }
}

/// Returns whether defragmentation would free a significant share of the file.
pub fn has_reclaimable_space(size_bytes: u64, in_use_bytes: u64) -> bool {
    let freed = u128::from(size_bytes.saturating_sub(in_use_bytes));
    freed * 100 >= u128::from(size_bytes) * MIN_RECLAIMED_PERCENT && freed > 0
}

impl LiveDataSize {
    /// Estimates the size of a database that holds only this data, allowing for partially filled
    /// pages and each record's 17-byte key, header and metadata.
    pub fn database_bytes(&self) -> u64 {
        const RECORD_OVERHEAD_BYTES: u64 = 70;
        const EMPTY_DATABASE_BYTES: u64 = 128 << 10;
        let records = self
            .bytes
            .saturating_add(self.keys.saturating_mul(RECORD_OVERHEAD_BYTES));
        records
            .saturating_add(records / 3)
            .saturating_add(EMPTY_DATABASE_BYTES)
    }
}
