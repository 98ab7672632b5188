//! Completes a verified snapshot with its block hashes, its archive and, last, its metadata.

use crate::control_plane_archive::archive_control_plane;
use crate::error::{Result, check_not_stopped, write_error};
use crate::reclaim_space::SpaceGuard;
use crate::settings::BackupRunSettings;
use crate::snapshot_source::CapturedSnapshot;
use crate::verify::SnapshotCheckOutcome;
use disk::durable_file;
use disk::progress::SharedMonitor;
use etcd_client::{MemberListEntry, MemberStatus};
use jiff::Timestamp;
use kubernetes_objects::{created_at, object_uid};
use policy::metadata::{
    self, BackupMetadata, KubernetesClusterIdentity, Level, QuotaUsage, RecordedClusterMember,
    SnapshotSource, SourceMemberMetadata,
};
use repository::directory::file_names::{METADATA_FILE, archive_file, snapshot_file};
use repository::directory::stored_backup::MAX_METADATA_BYTES;
use repository::directory::{StagingDir, block_hashes};
use repository::verify::report::snapshot_metadata;
use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Instant;
use text::display::hex;

/// The file paths of a backup in progress. They are owned so that they can move to other threads.
#[derive(Clone)]
pub(crate) struct StagingPaths {
    pub(crate) snapshot: PathBuf,
    snapshot_name: String,
    archive: PathBuf,
    archive_name: String,
    blocks: PathBuf,
    record: PathBuf,
}

impl StagingPaths {
    pub(crate) fn new(staging: &StagingDir) -> StagingPaths {
        let snapshot_name = snapshot_file(staging.name());
        let archive_name = archive_file(staging.name());
        StagingPaths {
            snapshot: staging.path(&snapshot_name),
            archive: staging.path(&archive_name),
            snapshot_name,
            archive_name,
            blocks: staging.path(block_hashes::FILE),
            record: staging.path(METADATA_FILE),
        }
    }
}

/// The duration of each step of a backup run.
#[derive(Clone)]
pub(super) struct StepTimings {
    since: Instant,
    pub(super) took_ms: BTreeMap<String, u64>,
}

impl Default for StepTimings {
    fn default() -> Self {
        StepTimings {
            since: Instant::now(),
            took_ms: BTreeMap::new(),
        }
    }
}

impl StepTimings {
    /// Adds the time since the last call to a step.
    pub(super) fn end(&mut self, step: &str) {
        let took_ms = u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        *self.took_ms.entry(step.into()).or_default() += took_ms;
        self.since = Instant::now();
    }
}

pub(crate) struct VerifiedSnapshot {
    pub(crate) sequence: u64,
    pub(crate) source: SnapshotSource,
    pub(crate) source_reason: String,
    pub(crate) status: MemberStatus,
    pub(crate) peers: Vec<MemberListEntry>,
    pub(crate) linearized: bool,
    pub(crate) started_at: Timestamp,
    pub(crate) captured: CapturedSnapshot,
    pub(crate) checked: SnapshotCheckOutcome,
    pub(crate) verified: Vec<Level>,
    pub(crate) compared_at: Option<Timestamp>,
    pub(crate) warnings: Vec<String>,
    pub(crate) took: StepTimings,
}

/// Writes the block hashes and the archive, and returns the backup's metadata.
pub(crate) fn write_hashes_and_archive(
    settings: &BackupRunSettings,
    files: &StagingPaths,
    space: &SpaceGuard,
    snapshot: VerifiedSnapshot,
    now: fn() -> Timestamp,
    monitor: &SharedMonitor,
) -> Result<BackupMetadata> {
    let VerifiedSnapshot {
        status,
        peers,
        captured,
        checked,
        mut warnings,
        mut took,
        ..
    } = snapshot;
    let mut sha256 = BTreeMap::from([(files.snapshot_name.clone(), captured.file_sha256)]);
    let (written, summary) = (captured.written, checked.summary);
    let mut written_bytes = written.file_bytes;
    durable_file::write(&files.blocks, &written.blocks).map_err(write_error(&files.blocks))?;
    sha256.insert(
        block_hashes::FILE.into(),
        hex(digest(&SHA256, &written.blocks).as_ref()),
    );
    written_bytes += written.blocks.len() as u64;
    let mut archive_missing = settings.archive_missing.clone();
    if let Some((root, dirs)) = &settings.resources {
        let archived = archive_control_plane(root, dirs, &files.archive, space, monitor)?;
        warnings.extend(archived.warnings);
        archive_missing.extend(archived.missing);
        if let Some((digest, bytes)) = archived.file {
            sha256.insert(files.archive_name.clone(), digest);
            written_bytes += bytes;
        }
        took.end("resources");
    }
    check_not_stopped(&**monitor)?;
    Ok(BackupMetadata {
        is_brought: false,
        seen_revision: None,
        version: metadata::VERSION,
        sequence: snapshot.sequence,
        origin: settings.origin.clone(),
        history_of: None,
        trigger: settings.trigger.clone(),
        started_at: snapshot.started_at,
        finished_at: now(),
        node: settings.node.clone(),
        platform: settings.platform.clone(),
        etcd: settings.etcd.clone(),
        not_backed_up: settings.not_backed_up.clone(),
        member: member_metadata(&status, &peers),
        cluster: summary.captured.values().find_map(cluster_metadata),
        restore: summary.origin.clone(),
        // Set when the backup is published.
        incarnation: None,
        repository_id: None,
        members: peers.iter().map(cluster_member).collect(),
        linearized: snapshot.linearized,
        snapshot: snapshot_metadata(&summary, captured.data_bytes, written.file_bytes),
        space: Some(QuotaUsage {
            full: summary.is_out_of_space,
            defragmented_bytes: summary.in_use_bytes,
            // Set when the members have answered.
            quota_bytes: None,
            unknown_quotas: 0,
            forecast: None,
        }),
        sha256,
        written_bytes,
        source: snapshot.source,
        source_reason: snapshot.source_reason,
        shares_pages_with: written
            .shared
            .as_ref()
            .map(|shared| shared.base_name.clone()),
        changed_bytes: written.changed_bytes,
        verified: snapshot.verified,
        incomplete: checked.incomplete,
        not_restorable: checked.not_restorable,
        damage: None,
        read_back: Some(checked.read_back),
        archive_missing,
        encryption: settings.encryption.clone(),
        compared_at: snapshot.compared_at,
        took_ms: took.took_ms,
        warnings,
        record_sha256: None,
    })
}

/// Writes the metadata, which completes the backup.
pub(crate) fn write_backup_metadata(files: &StagingPaths, record: &BackupMetadata) -> Result<()> {
    let path = &files.record;
    let json = record
        .to_json()
        .map_err(|error| write_error(path)(io::Error::other(error)))?;
    if json.len() as u64 > MAX_METADATA_BYTES {
        let problem = format!(
            "the backup metadata is too large: {} bytes (limit {MAX_METADATA_BYTES})",
            json.len()
        );
        return Err(write_error(path)(io::Error::other(problem)));
    }
    durable_file::write(path, &json).map_err(write_error(path))
}

fn member_metadata(status: &MemberStatus, peers: &[MemberListEntry]) -> SourceMemberMetadata {
    let name = peers
        .iter()
        .find(|peer| peer.id == status.member_id)
        .map(|peer| peer.name.clone());
    SourceMemberMetadata {
        id: format!("{:x}", status.member_id),
        name: name.unwrap_or_default(),
        cluster_id: format!("{:x}", status.cluster_id),
        etcd_version: status.version.clone(),
        leader: status.leader == status.member_id,
    }
}

/// Extracts the cluster identity from the kube-system namespace. Returns `None` if it is encrypted.
fn cluster_metadata(namespace: &[u8]) -> Option<KubernetesClusterIdentity> {
    Some(KubernetesClusterIdentity {
        uid: object_uid(namespace)?,
        created_at: created_at(namespace),
    })
}

fn cluster_member(peer: &MemberListEntry) -> RecordedClusterMember {
    RecordedClusterMember {
        id: format!("{:x}", peer.id),
        name: peer.name.clone(),
        peer_urls: peer.peer_urls.clone(),
        learner: peer.learner,
    }
}
