//! Plans a restore without changing anything on disk.

use super::error::RestoreError;
use super::refusal::Refusal;
use super::settings::{Identity, RestoreSettings};
use super::source::Source;
use crate::database_facts::read_facts;
use crate::leftovers;
use crate::new_cluster::revision_bump::{Bump, Target};
use crate::new_cluster::token::RestoreId;
use crate::point_in_time::member_agreement::digest_of_changes;
use crate::revision_floor::target;
use crate::verify::{Proof, prove};
use disk::progress::Monitor;
use disk::scratch_file;
use etcd_file::membership::{MemberIdentity, cluster_id};
use etcd_file::new_cluster::Facts;
use etcd_file::snapshot_file::sha256;
use jiff::Timestamp;
use platform::etcd_version::EtcdVersion;
use repository::directory::Space;
use std::net::ToSocketAddrs;
use std::ops::ControlFlow;
use std::path::Path;
use text::shell::ShellCommand;

/// Space for everything but the database: WAL, Raft snapshot, restore metadata and directories.
const OTHER_BYTES: u64 = 4 << 20;

/// A validated description of a restore that has not started yet.
pub struct Plan {
    pub(super) source: Source,
    /// The requested settings, with absolute paths.
    pub settings: RestoreSettings,
    pub facts: Facts,
    /// The members, sorted by ID.
    pub members: Vec<MemberIdentity>,
    pub member_id: u64,
    pub cluster_id: u64,
    /// The cluster token from which the member and cluster IDs are derived.
    pub token: String,
    /// The ID to pass when restoring the other members. `None` if a token was given.
    pub restore_id: Option<RestoreId>,
    /// The bumped revision, or `None` without a revision bump.
    pub target: Option<Target>,
    /// The etcd version that the data directory is built for.
    pub etcd_version: EtcdVersion,
    /// An upper bound on the size of the data directory.
    pub needed_bytes: u64,
    /// The free space on the destination filesystem.
    pub free_bytes: u64,
}

/// Options that control which sources a restore accepts.
#[derive(Debug, Clone, Copy, Default)]
pub struct Accepted {
    /// The etcd version that will be started. `None` means the version that wrote the data.
    pub etcd_version: Option<EtcdVersion>,
    pub skip_hash_check: bool,
    pub allow_corrupt_alarm: bool,
}

impl Accepted {
    /// Disables the hash check, because a member's database has no SHA-256 trailer.
    pub(super) fn without_hash(self) -> Self {
        Accepted {
            skip_hash_check: true,
            ..self
        }
    }

    /// Runs the checks that read only a few pages. Also returns the etcd version that will start.
    fn check(self, source: &Source) -> Result<(Facts, EtcdVersion), RestoreError> {
        let path = source.path.clone();
        if source.trailer.is_none() && !self.skip_hash_check {
            return Err(RestoreError::NoTrailer { path });
        }
        let facts = source.facts()?;
        let data_version = EtcdVersion::of_data(
            facts.storage_version.as_deref(),
            facts.cluster_version.as_deref(),
        )?;
        let etcd_version = data_version.for_data(self.etcd_version)?;
        match Refusal::corrupt_alarm(&facts).filter(|_| !self.allow_corrupt_alarm) {
            Some(refusal) => Err(RestoreError::Refused { path, refusal }),
            None => Ok((facts, etcd_version)),
        }
    }

    /// Runs every check that a cluster restore applies to its source.
    pub(super) fn verify(
        self,
        source: &Source,
        monitor: &dyn Monitor,
    ) -> Result<Facts, RestoreError> {
        self.prove(source, monitor)?;
        let (facts, _) = self.check(source)?;
        let path = source.path.clone();
        match Refusal::downgrade(&facts) {
            Some(refusal) => Err(RestoreError::Refused { path, refusal }),
            None => Ok(facts),
        }
    }

    fn prove(self, source: &Source, monitor: &dyn Monitor) -> Result<Proof, RestoreError> {
        let skip = self.skip_hash_check;
        prove(source, &source.file, skip, &scratch_file::dir(), monitor)
    }

    fn of(settings: &RestoreSettings) -> Self {
        Accepted {
            etcd_version: settings.etcd_version,
            skip_hash_check: settings.skip_hash_check,
            allow_corrupt_alarm: settings.allow_corrupt_alarm,
        }
    }
}

impl Plan {
    /// Verifies the source in place. The restore itself verifies its copy instead.
    pub fn prove_source(&self, monitor: &dyn Monitor) -> Result<Proof, RestoreError> {
        Accepted::of(&self.settings).prove(&self.source, monitor)
    }

    #[must_use]
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// Returns the initial revision of the restored cluster, including any bump.
    #[must_use]
    pub fn revision(&self) -> i64 {
        let current = self.facts.current_revision;
        self.target
            .as_ref()
            .map_or(current, |target| target.revision)
    }
}

/// Plans a restore. Reads only as much of the snapshot as necessary, and does not verify it.
pub fn plan(
    settings: &RestoreSettings,
    advertised: &[String],
    now: Timestamp,
) -> Result<Plan, RestoreError> {
    let settings = settings.resolved()?;
    settings
        .cluster
        .check(&settings.name, advertised, &same_addresses)?;
    if let (Identity::Restore { is_given: true, .. }, Bump::Auto) =
        (&settings.identity, settings.bump)
    {
        return Err(RestoreError::AutoWithId);
    }
    let mut source = Source::open(&settings.source)?;
    source.point.clone_from(&settings.point);
    leftovers::check(&settings.data_dir, settings.wal_dir.as_deref())?;
    let (facts, etcd_version) = Accepted::of(&settings).check(&source)?;
    let mut target = target(settings.bump, &facts, &settings.witnesses, now)?;
    // A user-supplied token does not cover the revision, so members with different revisions could
    // form a cluster.
    if let (Identity::Token(_), Bump::Auto, Some(target)) =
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
    let (token, restore_id) = token(
        &settings,
        &source,
        target.as_ref().map(|target| target.revision),
    )?;
    let mut members: Vec<_> = settings
        .cluster
        .members()
        .iter()
        .map(|(name, urls)| MemberIdentity::new(name, urls.clone(), &token))
        .collect();
    members.sort_by_key(|member| member.id);
    let own = members.iter().find(|member| member.name == settings.name);
    let needed_bytes = source.data_bytes.saturating_add(OTHER_BYTES);
    let free_bytes = free_bytes(&settings.data_dir)?;
    if free_bytes < needed_bytes {
        return Err(RestoreError::InsufficientSpace {
            path: settings.data_dir.clone(),
            free_bytes,
            needed_bytes,
        });
    }
    Ok(Plan {
        member_id: own.map_or(0, |own| own.id),
        cluster_id: cluster_id(&members),
        members,
        source,
        facts,
        token,
        restore_id,
        target,
        etcd_version,
        settings,
        needed_bytes,
        free_bytes,
    })
}

fn token(
    settings: &RestoreSettings,
    source: &Source,
    revision: Option<i64>,
) -> Result<(String, Option<RestoreId>), RestoreError> {
    let (id, is_given) = match &settings.identity {
        Identity::Token(token) => return Ok((token.clone(), None)),
        Identity::Restore { id, is_given } => (id, *is_given),
    };
    // An unchecked trailer may be the hash of different data.
    let sha256 = match source.trailer.filter(|_| !settings.skip_hash_check) {
        Some(trailer) => trailer,
        None => sha256(&source.file, source.data_bytes, &mut |_| {
            ControlFlow::Continue(())
        })
        .map_err(|failure| RestoreError::failed(&source.path, failure))?,
    };
    // Members with different recovery points or change logs must not form a cluster.
    let changes = match &source.point {
        Some(point) if settings.cluster.members().len() > 1 => {
            let facts = read_facts(&source.data(), &source.path)?;
            let is_later = point.revision > facts.current_revision;
            let digest = is_later.then(|| digest_of_changes(point, facts.current_revision));
            digest.transpose()?
        }
        _ => None,
    };
    let data = source.identity_at(&sha256, changes);
    if is_given && id.is_for_other(&data, revision) {
        let path = source.path.clone();
        return Err(RestoreError::NotAsOnFirstNode { path });
    }
    let id = match is_given {
        true => id.clone(),
        false => id.made_for(&data, revision),
    };
    Ok((id.token(&data, revision), Some(id)))
}

/// Returns the free space on the filesystem of `dir`, which need not exist yet.
pub(super) fn free_bytes(dir: &Path) -> Result<u64, RestoreError> {
    let existing = dir
        .ancestors()
        .find(|path| path.is_dir())
        .unwrap_or(Path::new("."));
    let space = Space::at(existing).map_err(|error| {
        RestoreError::io("check the free space in", existing)(std::io::Error::other(error))
    })?;
    Ok(space.free_bytes)
}

/// Returns whether two URL lists resolve to the same addresses, as etcd compares them.
fn same_addresses(one: &[String], other: &[String]) -> bool {
    let resolved = |urls: &[String]| {
        let mut all = Vec::new();
        for url in urls {
            let (scheme, rest) = url.split_once("://")?;
            let mut addresses: Vec<_> = rest.to_socket_addrs().ok()?.collect();
            addresses.sort();
            all.push((scheme.to_string(), addresses.first().copied()?));
        }
        all.sort();
        Some(all)
    };
    match (resolved(one), resolved(other)) {
        (Some(one), Some(other)) => one == other,
        _ => false,
    }
}
