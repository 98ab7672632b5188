//! What is known of the space in etcd. Scripts read it as JSON, and so does `kubectl lifeboat space`, also from nodes with another version.

use platform::Platform;
use policy::quota::thresholds::{is_full, is_nearly_full};
use serde::{Deserialize, Serialize};

/// The part of the file that must become free at least.
const MIN_PERCENT_WON: u128 = 10;

/// A cluster, as one look at it has shown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    #[serde(with = "hexadecimal")]
    pub cluster_id: u64,
    pub platform: Platform,
    /// Whether the platform defragments etcd itself.
    pub defragments_itself: bool,
    /// The revision that a quorum has agreed on. `None` without a quorum.
    pub revision: Option<i64>,
    /// Unknown without a quorum, and empty then.
    pub alarms: Vec<Alarm>,
    pub members: Vec<Member>,
    /// What is live, by the newest proven backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<Live>,
}

/// An alarm of etcd.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// The member that has raised it. It may have left the cluster.
    #[serde(with = "hexadecimal")]
    pub member_id: u64,
    /// As etcd names it, such as `NOSPACE`.
    pub kind: String,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    #[serde(with = "hexadecimal")]
    pub id: u64,
    pub name: String,
    /// Whether it is the one that was asked, on this node.
    pub is_here: bool,
    #[serde(flatten)]
    pub state: State,
}

/// Whether a member answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum State {
    Serves(Serving),
    Away {
        problem: String,
        #[serde(skip)]
        absence: Absence,
    },
}

/// What a member that does not answer probably does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Absence {
    /// Unknown: it can be healthy, and only slow or out of reach from here.
    #[default]
    Silent,
    /// Nothing listens at its address: its etcd does not run.
    Down,
    /// It is being defragmented.
    Defragments,
    /// The address that it tells the others does not lead to it from here.
    Elsewhere,
    /// It is a voting member and connected to the local one, but it accepts clients only on the
    /// loopback interface of its own node, as on k0s. Space must be freed on that node.
    LoopbackOnly,
}

/// What a member says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serving {
    pub endpoint: String,
    pub version: String,
    /// The size of its database, with free pages.
    pub size_bytes: u64,
    /// Without free pages. After a compaction of a full etcd it is too large, until something is written.
    pub in_use_bytes: u64,
    /// At which size it refuses writes; `None` if it does not say it.
    pub quota_bytes: Option<u64>,
    /// Whether `quota_bytes` is that of the local member, because this member's own is unknown.
    #[serde(default)]
    pub is_quota_assumed: bool,
    /// Whether it is unknown if a client is reading a snapshot from it.
    #[serde(default)]
    pub is_unmonitored: bool,
    /// The free space of its disk; `None` if it is unknown here.
    pub free_disk_bytes: Option<u64>,
    pub is_leader: bool,
    /// Whether it has no vote yet.
    pub is_learner: bool,
    /// Whether it lacks changes that the others have.
    pub is_behind: bool,
    pub is_defragmenting: bool,
}

/// The newest version of each key: what no compaction removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Live {
    pub keys: u64,
    /// Keys and values.
    pub bytes: u64,
    /// Whether the backup has all that is there now. After deletions, an older one says too much.
    pub is_current: bool,
    /// Whether nothing was written since the backup, so that there is no more than this now.
    pub is_limit: bool,
}

/// IDs, as etcd's own tools print them.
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

impl Facts {
    /// Whether etcd refuses writes.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        self.alarms.iter().any(|alarm| alarm.kind == "NOSPACE")
    }

    /// The members that answer.
    pub fn serving(&self) -> impl Iterator<Item = (&Member, &Serving)> {
        self.members
            .iter()
            .filter_map(|member| match &member.state {
                State::Serves(serving) => Some((member, serving)),
                State::Away { .. } => None,
            })
    }

    /// The members that can be reached only from their own nodes.
    pub fn loopback_only(&self) -> impl Iterator<Item = &Member> {
        self.members
            .iter()
            .filter(|member| member.is_loopback_only())
    }

    /// The members whose NOSPACE alarm can be cleared from this node. The alarm of a member that
    /// cannot be reached remains until space has been freed on its own node.
    pub fn clearable_alarms(&self) -> impl Iterator<Item = u64> {
        let full = self.alarms.iter().filter(|alarm| alarm.kind == "NOSPACE");
        full.map(|alarm| alarm.member_id)
            .filter(|id| self.loopback_only().all(|member| member.id != *id))
    }

    /// Whether any member that answers is nearly full.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.serving().any(|(_, serving)| serving.is_nearly_full())
    }

    /// Whether the objects themselves fill etcd, without any old version.
    #[must_use]
    pub fn is_full_of_objects(&self) -> bool {
        self.objects_reach(is_full)
    }

    /// Whether etcd would still be nearly full without any old version.
    #[must_use]
    pub fn is_nearly_full_of_objects(&self) -> bool {
        self.objects_reach(is_nearly_full)
    }

    fn objects_reach(&self, limit: fn(u64, u64) -> bool) -> bool {
        // Pages that are not full need some more.
        let bytes = self.live.map_or(0, |live| live.bytes + live.bytes / 20);
        let mut quotas = self
            .serving()
            .filter_map(|(_, serving)| serving.quota_bytes);
        quotas.any(|quota| limit(bytes, quota))
    }

    /// The size of a member's database after a compaction and a defragmentation, at most.
    #[must_use]
    pub fn remaining_bytes(&self, member: &Serving) -> u64 {
        // An old backup can have much less than there is now.
        let live = self.live.filter(|live| live.is_current || live.is_limit);
        let live = live.map_or(u64::MAX, |live| live.database_bytes());
        live.min(member.in_use_bytes)
    }

    /// Whether a member is to be defragmented. If one has reached its quota, the others are close to theirs, and would be next.
    pub(super) fn is_to_shrink(&self, member: &Serving) -> bool {
        let is_next = || {
            let is_half_full = member
                .quota_bytes
                .is_some_and(|quota| member.size_bytes >= quota / 2);
            // An earlier run may have done it.
            let is_small = self
                .live
                .is_some_and(|live| member.size_bytes / 3 < live.bytes / 2);
            // An assumed quota can be far larger than the real one.
            (is_half_full || member.is_quota_assumed) && !is_small
        };
        member.is_full() || (self.is_out_of_space() && is_next())
    }

    /// Whether a member is nearly full, unless a backup shows that too little space can be freed.
    pub(super) fn is_worth_shrinking(&self, member: &Serving) -> bool {
        let live = self.live.filter(|live| live.is_current || live.is_limit);
        member.is_nearly_full() && live.is_none_or(|live| can_win(member.size_bytes, live.bytes))
    }

    /// The name of a member for people.
    #[must_use]
    pub fn name_of(&self, id: u64) -> String {
        let member = self.members.iter().find(|member| member.id == id);
        let name = member.map(Member::name).filter(|name| !name.is_empty());
        name.map_or_else(|| format!("{id:x}"), str::to_string)
    }
}

impl Member {
    fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn is_loopback_only(&self) -> bool {
        matches!(self.state, State::Away { absence, .. } if absence == Absence::LoopbackOnly)
    }
}

impl Serving {
    /// Whether there is too little room to clear an alarm. An unknown quota is an obstacle of its own.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.quota_bytes
            .is_some_and(|quota| is_full(self.size_bytes, quota))
    }

    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.quota_bytes
            .is_some_and(|quota| is_nearly_full(self.size_bytes, quota))
    }
}

/// Whether a defragmentation can win a part of a file that counts.
#[must_use]
pub fn can_win(size_bytes: u64, in_use_bytes: u64) -> bool {
    let won = u128::from(size_bytes.saturating_sub(in_use_bytes));
    won * 100 >= u128::from(size_bytes) * MIN_PERCENT_WON && won > 0
}

impl Live {
    /// The size of a database with nothing else in it. Each record has a key of 17 bytes, a head and some numbers, and pages are not full.
    #[must_use]
    pub fn database_bytes(&self) -> u64 {
        const OF_A_RECORD: u64 = 70;
        const EMPTY: u64 = 128 << 10;
        let records = self
            .bytes
            .saturating_add(self.keys.saturating_mul(OF_A_RECORD));
        records.saturating_add(records / 3).saturating_add(EMPTY)
    }
}
