//! Prepares a database to seed a new cluster by replacing its members and resetting its raft
//! position (etcd-io/etcd: `etcdutl/snapshot/v3_snapshot.go`).

use crate::bolt::{BoltRewrite, InMemoryBucket, RewriteError};
use crate::membership::{NewClusterMember, StoredMember};
use crate::mvcc::bucket_names::{
    ALARM_BUCKET, FINISHED_COMPACTION, KEY_BUCKET, META_BUCKET, SCHEDULED_COMPACTION,
};
use crate::mvcc::startup_checks::{CORRUPT, NO_SPACE, parse_alarm};
use crate::mvcc::{ParseRevisionError, Revision, RevisionKey};
use crate::origin::{HexId, RestoreOrigin};
use serde::Deserialize;

const MEMBERS: &[u8] = b"members";
const MEMBERS_REMOVED: &[u8] = b"members_removed";
const CLUSTER: &[u8] = b"cluster";
const CONSISTENT_INDEX: &[u8] = b"consistent_index";
const STORAGE_VERSION: &[u8] = b"storageVersion";
const TERM: &[u8] = b"term";

/// The revisions, versions, alarms and membership recorded in a database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseInfo {
    /// The revision of the last record, or 0. `etcdutl --bump-revision` counts from here.
    pub last_record: i64,
    /// The revision at which a member starts from this database.
    pub current_revision: i64,
    /// The raft index of the last entry that the database reflects.
    pub consistent_index: Option<u64>,
    /// The storage version, from etcd 3.6 on.
    pub storage_version: Option<String>,
    /// The version that the members agreed on, from etcd 3.5 on.
    pub cluster_version: Option<String>,
    /// The IDs of members with a `CORRUPT` alarm.
    pub corrupt: Vec<u64>,
    /// Whether a `NOSPACE` alarm is active, so that etcd rejects writes.
    pub has_no_space: bool,
    /// `None` if a member cannot be decoded, which is harmless because a new cluster replaces them.
    pub membership: Option<Membership>,
    /// The target version of a downgrade in progress.
    pub downgrade: Option<String>,
    /// The record of the last restore by etcd-lifeboat.
    pub origin: Option<RestoreOrigin>,
}

impl DatabaseInfo {
    /// Returns whether this database's origin record names the history of `other` as its parent.
    pub fn is_restored_from(&self, other: &DatabaseInfo) -> bool {
        let mut members = other.membership.iter().flat_map(|all| &all.members);
        self.origin
            .as_ref()
            .is_some_and(|RestoreOrigin { parent, .. }| {
                parent.restore == other.origin.as_ref().map(|origin| origin.id)
                    && members.any(|member| parent.members.contains(&HexId(member.id)))
            })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The current members, sorted by ID.
    pub members: Vec<StoredMember>,
    pub removed: Vec<u64>,
}

impl Membership {
    fn parse(members: &InMemoryBucket, removed: &InMemoryBucket) -> Option<Self> {
        let members = members.values().map(|json| serde_json::from_slice(json));
        let mut members: Vec<StoredMember> = members.collect::<Result<_, _>>().ok()?;
        members.sort_by_key(|member| member.id);
        let removed = removed.keys().map(|key| {
            let id = std::str::from_utf8(key).ok()?;
            u64::from_str_radix(id, 16).ok()
        });
        Some(Membership {
            members,
            removed: removed.collect::<Option<_>>()?,
        })
    }
}

/// The state of a downgrade (etcd-io/etcd: `server/etcdserver/version/downgrade.go`).
#[derive(Deserialize)]
struct Downgrade {
    #[serde(default, rename = "target-version")]
    target: String,
    #[serde(default)]
    enabled: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum DatabaseInfoError {
    #[error(transparent)]
    Read(#[from] RewriteError),
    #[error("{location}: {problem}")]
    NotARevision {
        location: &'static str,
        problem: ParseRevisionError,
    },
    #[error("the alarm bucket contains an entry that etcd cannot decode")]
    Alarm,
}

/// Reads a database's metadata from its last record and its small buckets.
pub fn read_database_info(
    rewrite: &BoltRewrite<'_, '_>,
) -> Result<DatabaseInfo, DatabaseInfoError> {
    let revision = |location, key: &[u8]| match RevisionKey::parse(key) {
        Ok(key) => Ok(key.revision.main),
        Err(problem) => Err(DatabaseInfoError::NotARevision { location, problem }),
    };
    let text = |entries: &InMemoryBucket, key: &[u8]| {
        let value = entries.get(key)?;
        Some(String::from_utf8_lossy(value).into_owned())
    };
    let last_record = match rewrite.last_key(KEY_BUCKET)? {
        Some(key) => revision("the last record", &key)?,
        None => 0,
    };
    let meta = rewrite.read(META_BUCKET)?;
    let mut current_revision = last_record.max(1);
    for (name, key) in [
        ("scheduledCompactRev", SCHEDULED_COMPACTION),
        ("finishedCompactRev", FINISHED_COMPACTION),
    ] {
        if let Some(compacted) = meta.get(key) {
            current_revision = current_revision.max(revision(name, compacted)?);
        }
    }
    let (mut corrupt, mut has_no_space) = (Vec::new(), false);
    for key in rewrite.read(ALARM_BUCKET)?.keys() {
        let (member, alarm) = parse_alarm(key).map_err(|_| DatabaseInfoError::Alarm)?;
        if alarm == CORRUPT {
            corrupt.push(member);
        }
        has_no_space |= alarm == NO_SPACE;
    }
    let cluster = rewrite.read(CLUSTER)?;
    let downgrade = cluster.get(&b"downgrade"[..]);
    let downgrade = downgrade.and_then(|json| serde_json::from_slice::<Downgrade>(json).ok());
    let index = meta
        .get(CONSISTENT_INDEX)
        .and_then(|index| index.first_chunk());
    Ok(DatabaseInfo {
        origin: RestoreOrigin::read(rewrite)?,
        last_record,
        current_revision,
        consistent_index: index.map(|index| u64::from_be_bytes(*index)),
        storage_version: text(&meta, STORAGE_VERSION),
        cluster_version: text(&cluster, b"clusterVersion"),
        corrupt,
        has_no_space,
        membership: Membership::parse(&rewrite.read(MEMBERS)?, &rewrite.read(MEMBERS_REMOVED)?),
        downgrade: downgrade
            .filter(|downgrade| downgrade.enabled)
            .map(|downgrade| downgrade.target),
    })
}

/// The changes to make for a new cluster.
#[derive(Debug, Clone, Default)]
pub struct NewClusterOptions {
    /// The new members. Setting them also resets the raft index and term to match a WAL that only
    /// adds these members.
    pub members: Option<Vec<NewClusterMember>>,
    /// The new cluster's initial revision, which must exceed the last record's. All earlier
    /// revisions are marked as compacted, which forces watchers to relist.
    pub revision: Option<i64>,
    /// The new origin record. `None` keeps the existing one.
    pub origin: Option<RestoreOrigin>,
}

/// Applies `changes`, leaving users, leases, versions, keys and any `CORRUPT` alarm intact.
///
/// `NOSPACE` alarms are removed. They belong to members that the new cluster does not have, and
/// would block writes until cleared manually, even with a larger quota. If the database still
/// exceeds the quota, the next write raises the alarm again (etcd-io/etcd: `quotaAlarmer.check` in
/// `server/etcdserver/api/v3rpc/quota.go`).
pub fn apply_cluster_changes(
    rewrite: &mut BoltRewrite<'_, '_>,
    changes: &NewClusterOptions,
) -> Result<(), RewriteError> {
    let mut meta = rewrite.read(META_BUCKET)?;
    if let Some(members) = &changes.members {
        set_members(rewrite, &mut meta, members)?;
    }
    if let Some(origin) = &changes.origin {
        origin.write(rewrite)?;
    }
    let mut alarms = rewrite.read(ALARM_BUCKET)?;
    let before = alarms.len();
    alarms.retain(|key, _| !matches!(parse_alarm(key), Ok((_, NO_SPACE))));
    if alarms.len() < before {
        rewrite.replace(ALARM_BUCKET, alarms)?;
    }
    if let Some(main) = changes.revision {
        let key = Revision::first_of(main).to_key();
        rewrite.append(KEY_BUCKET, &key, b"")?;
        meta.insert(SCHEDULED_COMPACTION.into(), key);
    }
    rewrite.replace(META_BUCKET, meta)
}

/// Replaces the members like [`apply_cluster_changes`], but keeps all alarms, because they determine which
/// requests etcd rejects during a replay.
pub fn prepare_replay(
    rewrite: &mut BoltRewrite<'_, '_>,
    members: &[NewClusterMember],
) -> Result<(), RewriteError> {
    let mut meta = rewrite.read(META_BUCKET)?;
    set_members(rewrite, &mut meta, members)?;
    rewrite.replace(META_BUCKET, meta)
}

/// Returns whether a member has an active alarm.
pub fn has_alarm(rewrite: &BoltRewrite<'_, '_>, member_id: u64) -> Result<bool, RewriteError> {
    let alarms = rewrite.read(ALARM_BUCKET)?;
    let mut alarms = alarms.keys().map(|key| parse_alarm(key));
    Ok(alarms.any(|alarm| alarm.is_ok_and(|(member, _)| member == member_id)))
}

fn set_members(
    rewrite: &mut BoltRewrite<'_, '_>,
    meta: &mut InMemoryBucket,
    members: &[NewClusterMember],
) -> Result<(), RewriteError> {
    let entries = members.iter().map(|member| (member.key(), member.json()));
    rewrite.replace(MEMBERS, entries.collect())?;
    rewrite.replace(MEMBERS_REMOVED, InMemoryBucket::new())?;
    if !rewrite.has_bucket(CLUSTER) {
        rewrite.replace(CLUSTER, InMemoryBucket::new())?;
    }
    let index = members.len() as u64;
    meta.insert(CONSISTENT_INDEX.into(), index.to_be_bytes().into());
    meta.insert(TERM.into(), 1u64.to_be_bytes().into());
    Ok(())
}
