//! Plans a restore without changing anything on disk.

use super::error::RestoreError;
use super::refusal::RestoreRefusal;
use super::settings::{ClusterIdSeed, RestoreSettings};
use super::source::RestoreSource;
use crate::highest_seen_revision::choose_bump_target;
use crate::metadata_and_cleanup;
use crate::new_cluster::origin::PlannedOrigin;
use crate::new_cluster::revision_bump::{BumpedRevision, RevisionBump};
use crate::new_cluster::token::RestoreId;
use crate::recovery_target::PointInTimeRevision;
use crate::rewrite_database::read_database_info;
use crate::verify::{VerificationMethod, verify_against_source};
use change_log::{KeyVersion, LogRecordKind};
use disk::progress::ProgressMonitor;
use disk::scratch_file;
use etcd_file::membership::{NewClusterMember, cluster_id};
use etcd_file::new_cluster::DatabaseInfo;
use etcd_file::origin::RestoreOrigin;
use etcd_file::snapshot_trailer::sha256;
use jiff::Timestamp;
use platform::etcd_version::EtcdVersion;
use repository::change_log::ChangeLog;
use repository::directory::{FilesystemSpace, Repository};
use repository::timeline::TimelineError;
use ring::digest::{Context, SHA256};
use std::net::ToSocketAddrs;
use std::ops::ControlFlow;
use std::path::Path;
use text::shell::ShellCommand;

/// Space for everything but the database: WAL, Raft snapshot, restore metadata and directories.
const OVERHEAD_BYTES: u64 = 4 << 20;

/// A validated description of a restore that has not started yet.
pub struct RestorePlan {
    pub(super) source: RestoreSource,
    /// The requested settings, with absolute paths.
    pub settings: RestoreSettings,
    pub facts: DatabaseInfo,
    /// The members, sorted by ID.
    pub members: Vec<NewClusterMember>,
    pub member_id: u64,
    pub cluster_id: u64,
    /// The cluster token from which the member and cluster IDs are derived.
    pub token: String,
    /// The ID to pass when restoring the other members. `None` if a token was given.
    pub restore_id: Option<RestoreId>,
    /// The bumped revision, or `None` without a revision bump.
    pub target: Option<BumpedRevision>,
    /// The etcd version that the data directory is built for.
    pub etcd_version: EtcdVersion,
    /// An upper bound on the size of the data directory.
    pub needed_bytes: u64,
    /// The free space on the destination filesystem.
    pub free_bytes: u64,
}

/// Options that control which sources a restore accepts.
#[derive(Debug, Clone, Copy, Default)]
pub struct SourceCheckOptions {
    /// The etcd version that will be started. `None` means the version that wrote the data.
    pub etcd_version: Option<EtcdVersion>,
    pub skip_hash_check: bool,
    pub allow_corrupt_alarm: bool,
}

impl SourceCheckOptions {
    /// Disables the hash check, because a member's database has no SHA-256 trailer.
    pub(super) fn without_hash(self) -> Self {
        SourceCheckOptions {
            skip_hash_check: true,
            ..self
        }
    }

    /// Runs the checks that read only a few pages. Also returns the etcd version that will start.
    fn check(self, source: &RestoreSource) -> Result<(DatabaseInfo, EtcdVersion), RestoreError> {
        let path = source.path.clone();
        if source.trailer.is_none() && !self.skip_hash_check {
            return Err(RestoreError::NoTrailer { path });
        }
        let info = source.facts()?;
        let data_version = EtcdVersion::minimum_for_data(
            info.storage_version.as_deref(),
            info.cluster_version.as_deref(),
        )?;
        let etcd_version = data_version.resolve_target(self.etcd_version)?;
        match RestoreRefusal::corrupt_alarm(&info).filter(|_| !self.allow_corrupt_alarm) {
            Some(refusal) => Err(RestoreError::Refused { path, refusal }),
            None => Ok((info, etcd_version)),
        }
    }

    /// Runs every check that a cluster restore applies to its source.
    pub fn verify(
        self,
        source: &RestoreSource,
        monitor: &dyn ProgressMonitor,
    ) -> Result<DatabaseInfo, RestoreError> {
        self.verify_integrity(source, monitor)?;
        let (info, _) = self.check(source)?;
        let path = source.path.clone();
        match RestoreRefusal::downgrade(&info) {
            Some(refusal) => Err(RestoreError::Refused { path, refusal }),
            None => Ok(info),
        }
    }

    fn verify_integrity(
        self,
        source: &RestoreSource,
        monitor: &dyn ProgressMonitor,
    ) -> Result<VerificationMethod, RestoreError> {
        let skip = self.skip_hash_check;
        verify_against_source(source, &source.file, skip, &scratch_file::dir(), monitor)
    }

    fn from_settings(settings: &RestoreSettings) -> Self {
        SourceCheckOptions {
            etcd_version: settings.etcd_version,
            skip_hash_check: settings.skip_hash_check,
            allow_corrupt_alarm: settings.allow_corrupt_alarm,
        }
    }
}

impl RestorePlan {
    /// Verifies the source in place. The restore itself verifies its copy instead.
    pub fn verify_source(
        &self,
        monitor: &dyn ProgressMonitor,
    ) -> Result<VerificationMethod, RestoreError> {
        SourceCheckOptions::from_settings(&self.settings).verify_integrity(&self.source, monitor)
    }

    pub fn source(&self) -> &RestoreSource {
        &self.source
    }

    pub(super) fn origin(&self) -> RestoreOrigin {
        // Other members share neither this node's random numbers nor, if they are given only the
        // snapshot file, the backup's metadata.
        let is_alone = self.members.len() == 1;
        let seed = match self.settings.identity {
            ClusterIdSeed::Token(_) if is_alone => &self.settings.id,
            _ => &self.token,
        };
        let planned = PlannedOrigin {
            source: &self.facts,
            first_backup: self.source.first_backup().filter(|_| is_alone),
            seed: seed.as_bytes(),
            cluster_id: Some(self.cluster_id),
            start_revision: self.revision(),
            replaces_parent: self.settings.replaces_parent,
        };
        planned.into_record()
    }

    /// Returns the initial revision of the restored cluster, including any bump.
    pub fn revision(&self) -> i64 {
        let current = self.facts.current_revision;
        self.target
            .as_ref()
            .map_or(current, |target| target.revision)
    }
}

/// Plans a restore. Reads only as much of the snapshot as necessary, and does not verify it.
pub fn plan_restore(
    settings: &RestoreSettings,
    advertised: &[String],
    now: Timestamp,
) -> Result<RestorePlan, RestoreError> {
    let settings = settings.resolved()?;
    settings
        .cluster
        .check(&settings.name, advertised, &same_addresses)?;
    if let (ClusterIdSeed::Restore { is_given: true, .. }, RevisionBump::Auto) =
        (&settings.identity, settings.bump)
    {
        return Err(RestoreError::AutoWithId);
    }
    let mut source = RestoreSource::open(&settings.source)?;
    source.point.clone_from(&settings.point);
    source.replaces_parent = settings.replaces_parent;
    metadata_and_cleanup::check_empty(&settings.data_dir, settings.wal_dir.as_deref())?;
    let (info, etcd_version) = SourceCheckOptions::from_settings(&settings).check(&source)?;
    let mut target = choose_bump_target(settings.bump, &info, &settings.revision_sources, now)?;
    // A user-supplied token does not cover the revision, so members with different revisions could
    // form a cluster.
    if let (ClusterIdSeed::Token(_), RevisionBump::Auto, Some(target)) =
        (&settings.identity, settings.bump, &mut target)
        && settings.cluster.members().len() > 1
    {
        target.warnings.push(format!(
            "--bump-revision auto may choose a different revision on each node, which would make \
             the members serve inconsistent data. Use `auto` on this node only, and pass `{}` on \
             the other nodes",
            ShellCommand::fragment().option("--bump-to-revision", target.revision)
        ));
    }
    let revision = target.as_ref().map(|target| target.revision);
    let (token, restore_id) = derive_token(&settings, &source, revision)?;
    let members = settings.cluster.members().iter();
    let members = members.map(|(name, urls)| NewClusterMember::new(name, urls.clone(), &token));
    let mut members: Vec<_> = members.collect();
    members.sort_by_key(|member| member.id);
    let local = members.iter().find(|member| member.name == settings.name);
    let needed_bytes = source.data_bytes.saturating_add(OVERHEAD_BYTES);
    let free_bytes = ensure_space(&settings.data_dir, needed_bytes)?;
    Ok(RestorePlan {
        member_id: local.map_or(0, |local| local.id),
        cluster_id: cluster_id(&members),
        members,
        source,
        facts: info,
        token,
        restore_id,
        target,
        etcd_version,
        settings,
        needed_bytes,
        free_bytes,
    })
}

fn derive_token(
    settings: &RestoreSettings,
    source: &RestoreSource,
    revision: Option<i64>,
) -> Result<(String, Option<RestoreId>), RestoreError> {
    let (id, is_given) = match &settings.identity {
        ClusterIdSeed::Token(token) => return Ok((token.clone(), None)),
        ClusterIdSeed::Restore { id, is_given } => (id, *is_given),
    };
    // An unchecked trailer may be the hash of different data.
    let sha256 = match source.trailer.filter(|_| !settings.skip_hash_check) {
        Some(trailer) => trailer,
        None => sha256(&source.file, source.data_bytes, &mut |_| {
            ControlFlow::Continue(())
        })
        .map_err(|failure| RestoreError::from_failure(&source.path, failure))?,
    };
    // Members with different recovery points or change logs must not form a cluster.
    let changes = match &source.point {
        Some(point) if settings.cluster.members().len() > 1 => {
            let info = read_database_info(&source.data(), &source.path)?;
            let is_later = point.revision > info.current_revision;
            let digest = is_later.then(|| digest_of_changes(point, info.current_revision));
            digest.transpose()?
        }
        _ => None,
    };
    let data = source.identity_at(&sha256, changes);
    if is_given && id.conflicts_with(&data, revision) {
        let path = source.path.clone();
        return Err(RestoreError::IdMismatch { path });
    }
    let id = if is_given {
        id.clone()
    } else {
        id.bound_to(&data, revision)
    };
    Ok((id.token(&data, revision), Some(id)))
}

/// Returns the SHA-256 of the final state of each key that changed between `after` and `point`.
/// Members restored together must get identical data, but each reads its own node's change log.
fn digest_of_changes(point: &PointInTimeRevision, after: i64) -> Result<[u8; 32], RestoreError> {
    let log = ChangeLog::for_repository(&Repository::open(&point.repository)?);
    let (history, _) = log.history(log.find_incarnation(point.incarnation)?)?;
    let mut hash = Context::new(&SHA256);
    let mut last: Option<(Vec<u8>, Vec<u8>)> = None;
    let state = |version: &KeyVersion<'_>| {
        let record = version.record;
        let mut state = record.revision.to_key().to_vec();
        match record.kind {
            LogRecordKind::Deletion => {}
            _ => state.extend_from_slice(record.stored),
        }
        state
    };
    let mut add = |last: Option<(Vec<u8>, Vec<u8>)>| {
        for part in last.iter().flat_map(|(key, state)| [key, state]) {
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        }
    };
    let read = history.for_each_version(b"", after, point.revision, &mut |version| {
        if version.record.revision.main > after {
            let key = version.record.key;
            if last.as_ref().is_some_and(|(before, _)| before != key) {
                add(last.take());
            }
            last = Some((key.to_vec(), state(&version)));
        }
        ControlFlow::Continue(())
    });
    read.map_err(TimelineError::from)?;
    add(last);
    let mut digest = [0; 32];
    digest.copy_from_slice(hash.finish().as_ref());
    Ok(digest)
}

/// Checks that `needed_bytes` fit in `dir`, and returns the free space.
pub(super) fn ensure_space(dir: &Path, needed_bytes: u64) -> Result<u64, RestoreError> {
    let free_bytes = free_bytes(dir)?;
    if free_bytes < needed_bytes {
        return Err(RestoreError::InsufficientSpace {
            path: dir.into(),
            free_bytes,
            needed_bytes,
        });
    }
    Ok(free_bytes)
}

/// Returns the free space on the filesystem of `dir`, which need not exist yet.
pub(super) fn free_bytes(dir: &Path) -> Result<u64, RestoreError> {
    let existing = dir.ancestors().find(|path| path.is_dir());
    let existing = existing.unwrap_or(Path::new("."));
    let space = FilesystemSpace::measure(existing).map_err(|error| {
        RestoreError::io("check the free space in", existing)(std::io::Error::other(error))
    })?;
    Ok(space.free_bytes)
}

/// Returns whether two URL lists resolve to the same addresses, as etcd compares them.
fn same_addresses(left: &[String], right: &[String]) -> bool {
    let resolved = |urls: &[String]| {
        let mut endpoints = Vec::new();
        for url in urls {
            let (scheme, rest) = url.split_once("://")?;
            let mut addresses: Vec<_> = rest.to_socket_addrs().ok()?.collect();
            addresses.sort();
            endpoints.push((scheme.to_string(), addresses.first().copied()?));
        }
        endpoints.sort();
        Some(endpoints)
    };
    let both = resolved(left).zip(resolved(right));
    both.is_some_and(|(left, right)| left == right)
}
