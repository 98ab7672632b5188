//! Summarizes a database's content and checks that etcd can load it.
//!
//! This runs as a visitor of the structural check, so the file is read only once.

use super::bucket_names::{ALARM_BUCKET, KEY_BUCKET, LEASE_BUCKET, META_BUCKET};
use super::key_tracker::{KeyHasher, KeyObserver, KeyRecord, KeyTracker};
use super::{KeyValue, KeyValueDecodeError, Revision, RevisionKey};
use crate::bolt::page_bitmap::Bitmap;
use crate::bolt::{BoltFile, BucketEntry, BucketVisitor, CursorError};
use crate::finding::{Finding, Findings, printable};
use crate::mvcc::key_history_check::ChainChecker;
use crate::mvcc::key_value::CapturedKeyValues;
use crate::mvcc::startup_checks;
use crate::mvcc::startup_checks::{CORRUPT, NO_SPACE};
use crate::origin::{MAX_ORIGIN_BYTES, ORIGIN_BUCKET, ORIGIN_KEY, RestoreOrigin};
use crate::{FileAccessError, ScratchFileFactory};
use crc32c::crc32c_append;

/// Half the largest possible revision, leaving room for a revision bump. etcd crashes at the
/// largest one.
const MAX_REVISION: i64 = 1 << 62;

/// A summary of a database's content.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContentSummary {
    /// The hash that `etcdutl snapshot status` shows: CRC-32C over all buckets, keys and values.
    pub status_hash: u32,
    /// The revision of the last record, which `etcdutl snapshot status` shows; 0 without records.
    pub revision: i64,
    /// The revision at which a member starts from this file. At least `revision`.
    pub current_revision: i64,
    /// The revision up to which history is compacted, or -1.
    pub compact_revision: i64,
    /// Number of keys with a value at the newest revision.
    pub live_keys: u64,
    /// Whether `live_keys` includes the empty key, which a revision bump leaves behind for good.
    /// `etcdutl` counts it, but clients cannot see it.
    pub has_bump_marker: bool,
    /// Number of stored changes, including deletions.
    pub records: u64,
    /// The raft index of the last entry that the file reflects.
    pub consistent_index: Option<u64>,
    /// The storage version, from etcd 3.6 on.
    pub storage_version: Option<String>,
    /// The version that the members agreed on, from etcd 3.5 on.
    pub cluster_version: Option<String>,
    /// Number of members of the cluster that the file comes from.
    pub members: u64,
    /// Whether a `NOSPACE` alarm is active, so that etcd rejects writes.
    pub is_out_of_space: bool,
    /// The size of the pages in use, which is what remains after defragmentation.
    pub in_use_bytes: u64,
    /// The record of the last restore by etcd-lifeboat.
    pub origin: Option<RestoreOrigin>,
    /// The newest values of the requested keys.
    pub captured: CapturedKeyValues,
    /// Marks the records that hold live values, for HashKV.
    pub(super) live_records: LiveRecords,
}

/// A bitmap with one bit per record, or `None` if that would exceed 8 MiB.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LiveRecords(Option<Bitmap>);

impl LiveRecords {
    pub(super) const MAX: u64 = 1 << 26;

    fn new(records: u64) -> Self {
        LiveRecords((records <= Self::MAX).then(|| Bitmap::new(records)))
    }

    fn add(&mut self, index: u32) {
        if let Some(live) = &mut self.0 {
            live.insert(index.into());
        }
    }

    /// Returns whether the record at `index` is live, or `None` if there are too many to track.
    pub(super) fn contains(&self, index: u64) -> Option<bool> {
        Some(self.0.as_ref()?.contains(index))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Bucket {
    Key,
    Meta,
    Cluster,
    Members,
    MembersRemoved,
    Alarm,
    Lease,
    Auth,
    AuthUsers,
    AuthRoles,
    Origin,
    Other,
}

/// Checks and summarizes a database's content.
pub struct ContentChecker<'s> {
    hasher: KeyHasher,
    keys: KeyTracker<'s>,
    chains: ChainChecker,
    bucket: Bucket,
    bucket_name: Vec<u8>,
    has_key_bucket: bool,
    has_meta_bucket: bool,
    last: Option<Revision>,
    scheduled_compact: Option<i64>,
    finished_compact: Option<i64>,
    /// Incomplete until `finish`.
    summary: ContentSummary,
    findings: Findings,
}

impl<'s> ContentChecker<'s> {
    /// Creates a checker that spills keys to `scratch` and captures the values of `captured`.
    pub fn new(scratch: &'s dyn ScratchFileFactory, captured: CapturedKeyValues) -> Self {
        ContentChecker {
            hasher: KeyHasher::new(),
            keys: KeyTracker::new(scratch),
            chains: ChainChecker::default(),
            bucket: Bucket::Other,
            bucket_name: Vec::new(),
            has_key_bucket: false,
            has_meta_bucket: false,
            last: None,
            scheduled_compact: None,
            finished_compact: None,
            summary: ContentSummary {
                captured,
                ..ContentSummary::default()
            },
            findings: Findings::default(),
        }
    }

    /// Completes the check. Returns the summary, the content findings and the missing-record
    /// findings.
    pub fn finish(
        self,
        bolt: &BoltFile<'_>,
    ) -> Result<(ContentSummary, Findings, Findings), FileAccessError> {
        let mut findings = self.findings;
        for (name, exists) in [
            (KEY_BUCKET, self.has_key_bucket),
            (META_BUCKET, self.has_meta_bucket),
        ] {
            if !exists {
                let name = printable(name);
                findings.push(Finding::error(format!(
                    "bucket \"{name}\" is missing: this is not an etcd 3 database"
                )));
            }
        }
        // etcd 3.4 does not write the index until the first record.
        let no_index = self.summary.consistent_index.is_none_or(|index| index == 0);
        if self.has_meta_bucket && self.summary.records > 0 && no_index {
            let problem =
                "consistent_index is missing or 0: this file was not written by an etcd member";
            findings.push(Finding::error(problem).in_bucket(META_BUCKET));
        }
        let finished = self.finished_compact.unwrap_or(-1);
        let scheduled = self.scheduled_compact.unwrap_or(-1);
        let revision = self.last.map_or(0, |last| last.main);
        if finished > scheduled {
            let problem = format!(
                "finished compaction revision {finished} is greater than scheduled \
                 compaction revision {scheduled}"
            );
            findings.push(Finding::warning(problem).in_bucket(META_BUCKET));
        }

        let mut counter = LiveKeyCounter {
            chains: self.chains,
            live_keys: 0,
            live_records: LiveRecords::new(self.summary.records),
            leases: LeaseLookup::new(bolt)?,
        };
        self.keys.finish(&mut counter)?;
        let leases = counter.leases;
        if leases.missing > 0 {
            let problem = format!(
                "some keys will never expire because their lease does not exist (affected keys: \
                 {}, example lease ID: {})",
                leases.missing, leases.example
            );
            findings.push(Finding::warning(problem).in_bucket(LEASE_BUCKET));
        }
        let compact_revision = finished.max(scheduled);
        let gaps = counter.chains.report(&mut findings);
        let missing = gaps.report(compact_revision);
        let summary = ContentSummary {
            revision,
            current_revision: revision.max(compact_revision).max(1),
            compact_revision,
            live_keys: counter.live_keys,
            live_records: counter.live_records,
            // The caller sets `in_use_bytes` once all pages have been counted.
            ..self.summary
        };
        Ok((summary, findings, missing))
    }

    fn record(&mut self, entry: &mut BucketEntry<'_>) -> Result<(), FileAccessError> {
        let (page, offset_bytes) = (entry.page, entry.offset_bytes);
        let mut report = |problem: String| {
            let finding = Finding::error(problem).on_page(page, offset_bytes);
            self.findings.push(finding.in_bucket(KEY_BUCKET));
        };
        let (revision, tombstone) = match RevisionKey::parse(entry.key) {
            Ok(key) => (key.revision, key.tombstone),
            Err(error) => {
                report(error.to_string());
                return Ok(());
            }
        };
        // The tombstone flag is not part of the revision, so this is a duplicate either way.
        if self.last == Some(revision) {
            report(format!("record at revision {revision}: duplicate revision"));
        }
        if revision.main > MAX_REVISION {
            report(format!(
                "record at revision {revision}: the revision is implausibly high, and etcd \
                 would be unable to accept writes"
            ));
        }
        let last = self.last.replace(revision);
        let index = u32::try_from(self.summary.records).unwrap_or(u32::MAX);
        self.summary.records += 1;
        // A revision bump writes a marker record with an empty value, which decodes as the empty
        // key.
        let bump_marker = !tombstone && entry.value.is_empty();
        self.summary.has_bump_marker |= bump_marker;
        // The gap before a marker is expected.
        if !bump_marker {
            let gaps = &mut self.chains.gaps;
            gaps.record(last, revision, (page, offset_bytes));
        }
        let kv = match KeyValue::decode(&mut entry.value) {
            Ok(kv) => kv,
            Err(KeyValueDecodeError::Failed(failure)) => return Err(failure),
            Err(error) => {
                report(format!("record at revision {revision}: {error}"));
                return Ok(());
            }
        };
        if !tombstone && !bump_marker {
            let problem = if kv.mod_revision != revision.main {
                Some(format!(
                    "mod_revision is {}, expected {}",
                    kv.mod_revision, revision.main
                ))
            } else if kv.create_revision > kv.mod_revision || kv.create_revision < 1 {
                Some(format!(
                    "create_revision is {}, expected 1 to {}",
                    kv.create_revision, kv.mod_revision
                ))
            } else if kv.version < 1 {
                Some(format!("version is {}, expected at least 1", kv.version))
            } else if (kv.version == 1) != (kv.create_revision == kv.mod_revision) {
                Some(format!(
                    "version {} is inconsistent with create_revision {}",
                    kv.version, kv.create_revision
                ))
            } else {
                None
            };
            if let Some(problem) = problem {
                report(format!("record at revision {revision}: {problem}"));
            }
        }
        let value = &mut entry.value;
        self.summary.captured.record(&kv, tombstone, value)?;
        let key = self
            .hasher
            .hash(|each| value.for_each_chunk(kv.key.start, kv.key.end, each))?;
        let record = KeyRecord {
            revision: revision.main,
            index,
            tombstone,
            create_revision: kv.create_revision,
            version: kv.version,
            lease: kv.lease,
        };
        self.keys.push(key, record, &mut self.chains)
    }

    fn meta(&mut self, entry: &BucketEntry<'_>) {
        let mut report = |problem: String| {
            let finding = Finding::error(problem).on_page(entry.page, entry.offset_bytes);
            self.findings.push(finding.in_bucket(META_BUCKET));
        };
        let value = entry.value.in_memory().unwrap_or_default();
        match entry.key {
            b"consistent_index" => match value.try_into() {
                Ok(bytes) => self.summary.consistent_index = Some(u64::from_be_bytes(bytes)),
                Err(_) => report(format!(
                    "consistent_index is {} bytes, expected 8",
                    entry.value.len()
                )),
            },
            name @ (b"scheduledCompactRev" | b"finishedCompactRev") => {
                match RevisionKey::parse(value) {
                    Ok(key) if key.revision.main > MAX_REVISION => report(format!(
                        "{} is {}: the revision is implausibly high, and etcd would be \
                         unable to accept writes",
                        printable(name),
                        key.revision.main
                    )),
                    Ok(key) if name == b"scheduledCompactRev" => {
                        self.scheduled_compact = Some(key.revision.main);
                    }
                    Ok(key) => self.finished_compact = Some(key.revision.main),
                    Err(error) => report(format!("{}: {error}", printable(name))),
                }
            }
            b"term" if value.len() != 8 => {
                report(format!("term is {} bytes, expected 8", entry.value.len()));
            }
            b"storageVersion" => {
                self.summary.storage_version = Some(printable(value));
                if let Err(problem) = startup_checks::check_storage_version(value) {
                    self.add(entry, problem);
                }
            }
            _ => {}
        }
    }

    fn member(&mut self, entry: &BucketEntry<'_>) {
        #[derive(serde::Deserialize)]
        struct Member {
            id: u64,
        }
        self.summary.members += 1;
        if let Err(problem) = startup_checks::check_member_id(entry.key) {
            self.add(entry, problem);
            return;
        }
        let value = entry.value.in_memory().unwrap_or_default();
        let problem = match serde_json::from_slice::<Member>(value) {
            Ok(Member { id }) if format!("{id:x}").as_bytes() == entry.key => return,
            Ok(Member { id }) => format!(
                "member {}: stored ID {id:x} does not match the key",
                printable(entry.key)
            ),
            Err(error) => format!("member {}: invalid JSON: {error}", printable(entry.key)),
        };
        self.add(entry, Finding::error(problem));
    }

    /// Checks a value that etcd decodes at startup. The size limit is far above etcd's request
    /// limit.
    fn check_startup_value(
        &mut self,
        bucket: Bucket,
        entry: &mut BucketEntry<'_>,
    ) -> Result<(), FileAccessError> {
        const MAX_BYTES: u64 = 16 << 20;
        let (key, len) = (entry.key, entry.value.len());
        if len > MAX_BYTES {
            let problem = format!("value is {len} bytes, expected at most {MAX_BYTES}");
            self.add(entry, Finding::error(problem));
            return Ok(());
        }
        let value = entry.value.read_all()?;
        let checked = match bucket {
            Bucket::Lease => startup_checks::check_lease(key, &value),
            Bucket::Auth => startup_checks::check_auth(key, &value),
            Bucket::AuthUsers => startup_checks::check_user(key, &value),
            Bucket::AuthRoles => startup_checks::check_role(key, &value),
            Bucket::MembersRemoved => startup_checks::check_member_id(key),
            Bucket::Alarm => startup_checks::parse_alarm(key).and_then(|(member, alarm)| {
                self.summary.is_out_of_space |= alarm == NO_SPACE;
                Err(alarm_warning(member, alarm))
            }),
            _ => {
                if key == b"clusterVersion" {
                    self.summary.cluster_version = Some(printable(&value));
                }
                startup_checks::check_cluster(key, &value)
            }
        };
        if let Err(problem) = checked {
            self.add(entry, problem);
        }
        Ok(())
    }

    /// Reports a finding at an element of the current bucket.
    fn add(&mut self, entry: &BucketEntry<'_>, finding: Finding) {
        let finding = finding.on_page(entry.page, entry.offset_bytes);
        self.findings.push(finding.in_bucket(&self.bucket_name));
    }
}

fn alarm_warning(member: u64, alarm: u64) -> Finding {
    let name = match alarm {
        NO_SPACE => "NOSPACE (the database reached its quota)".to_string(),
        CORRUPT => "CORRUPT (etcd detected a data mismatch between members)".to_string(),
        other => format!("unknown type {other}"),
    };
    Finding::warning(format!("member {member:x} has an active alarm: {name}"))
}

impl BucketVisitor for ContentChecker<'_> {
    fn bucket(&mut self, name: &[u8]) {
        self.summary.status_hash = crc32c_append(self.summary.status_hash, name);
        self.bucket = match name {
            KEY_BUCKET => Bucket::Key,
            META_BUCKET => Bucket::Meta,
            LEASE_BUCKET => Bucket::Lease,
            b"cluster" => Bucket::Cluster,
            b"members" => Bucket::Members,
            b"members_removed" => Bucket::MembersRemoved,
            ALARM_BUCKET => Bucket::Alarm,
            b"auth" => Bucket::Auth,
            b"authUsers" => Bucket::AuthUsers,
            b"authRoles" => Bucket::AuthRoles,
            ORIGIN_BUCKET => Bucket::Origin,
            _ => Bucket::Other,
        };
        self.bucket_name = name.to_vec();
        self.has_key_bucket |= self.bucket == Bucket::Key;
        self.has_meta_bucket |= self.bucket == Bucket::Meta;
    }

    fn entry(&mut self, mut entry: BucketEntry<'_>) -> Result<(), FileAccessError> {
        let mut hash = crc32c_append(self.summary.status_hash, entry.key);
        let len = entry.value.len();
        entry
            .value
            .for_each_chunk(0, len, |chunk| hash = crc32c_append(hash, chunk))?;
        self.summary.status_hash = hash;
        if entry.is_bucket {
            let name = printable(entry.key);
            let problem =
                format!("unexpected nested bucket \"{name}\": etcd does not nest buckets");
            self.add(&entry, Finding::error(problem));
            return Ok(());
        }
        match self.bucket {
            Bucket::Key => self.record(&mut entry)?,
            Bucket::Meta => self.meta(&entry),
            Bucket::Members => self.member(&entry),
            Bucket::Origin if entry.key == ORIGIN_KEY && len <= MAX_ORIGIN_BYTES => {
                self.summary.origin = RestoreOrigin::parse(&entry.value.read_all()?);
            }
            Bucket::Origin | Bucket::Other => {}
            other => self.check_startup_value(other, &mut entry)?,
        }
        Ok(())
    }
}

/// Counts the live keys, and looks up their leases.
struct LiveKeyCounter<'b, 'f> {
    chains: ChainChecker,
    live_keys: u64,
    live_records: LiveRecords,
    leases: LeaseLookup<'b, 'f>,
}

impl KeyObserver for LiveKeyCounter<'_, '_> {
    fn record(&mut self, before: Option<&KeyRecord>, record: &KeyRecord) {
        self.chains.record(before, record);
    }

    fn newest(&mut self, record: &KeyRecord) -> Result<(), FileAccessError> {
        if record.tombstone {
            return Ok(());
        }
        self.live_keys += 1;
        self.live_records.add(record.index);
        if record.lease != 0 {
            self.leases.look_up(record.lease)?;
        }
        Ok(())
    }
}

/// Looks up leases, caching recent hits because many keys share a lease.
struct LeaseLookup<'b, 'f> {
    bucket: Option<crate::bolt::Cursor<'b, 'f>>,
    found: Vec<i64>,
    missing: u64,
    example: String,
}

impl<'b, 'f> LeaseLookup<'b, 'f> {
    const CACHE_SIZE: usize = 4096;

    fn new(bolt: &'b BoltFile<'f>) -> Result<Self, FileAccessError> {
        Ok(LeaseLookup {
            bucket: ignore_corruption(bolt.cursor(LEASE_BUCKET))?.flatten(),
            found: vec![0; Self::CACHE_SIZE],
            missing: 0,
            example: String::new(),
        })
    }

    fn look_up(&mut self, lease: i64) -> Result<(), FileAccessError> {
        let slot = lease.cast_unsigned() as usize % Self::CACHE_SIZE;
        if self.found.get(slot) == Some(&lease) {
            return Ok(());
        }
        let key = lease.to_be_bytes();
        let exists = match &mut self.bucket {
            None => false,
            Some(bucket) => ignore_corruption(bucket.find(&key))?.flatten().is_some(),
        };
        if !exists {
            self.missing += 1;
            self.example = format!("{lease:x}");
        } else if let Some(found) = self.found.get_mut(slot) {
            *found = lease;
        }
        Ok(())
    }
}

/// Treats corruption as "not found", since the structural check already reports it.
fn ignore_corruption<T>(result: Result<T, CursorError>) -> Result<Option<T>, FileAccessError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(CursorError::Damaged(_)) => Ok(None),
        Err(CursorError::Failed(failure)) => Err(failure),
    }
}
