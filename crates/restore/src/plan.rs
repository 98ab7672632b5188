//! What a restore will do, found out without a change.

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

/// Beside the database: the log, raft's snapshot, the record of the restore, and directories.
const OTHER_BYTES: u64 = 4 << 20;

/// What will be done.
pub struct Plan {
    pub(super) source: Source,
    /// What was ordered, with absolute paths.
    pub settings: RestoreSettings,
    /// What the database says about itself.
    pub facts: Facts,
    /// The members, in the order of their ids.
    pub members: Vec<MemberIdentity>,
    /// The id of the member itself.
    pub member_id: u64,
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The token from which the ids follow.
    pub token: String,
    /// What the other members of this restore need. `None` if a token was given.
    pub restore_id: Option<RestoreId>,
    /// The revision at which the cluster begins. `None` if it stays as it is.
    pub target: Option<Target>,
    /// The version of etcd for which the data directory is made.
    pub etcd_version: EtcdVersion,
    /// Bytes that the data directory can need.
    pub needed_bytes: u64,
    /// Bytes that are free where it is made.
    pub free_bytes: u64,
}

/// What a restore is told to accept.
#[derive(Debug, Clone, Copy, Default)]
pub struct Accepted {
    /// The version of etcd that will start. `None` stands for that of the data.
    pub etcd_version: Option<EtcdVersion>,
    pub skip_hash_check: bool,
    pub allow_corrupt_alarm: bool,
}

impl Accepted {
    /// The same for the database of a member, which has no SHA-256.
    pub(super) fn without_hash(self) -> Self {
        Accepted {
            skip_hash_check: true,
            ..self
        }
    }

    /// The checks that read only a few pages. Also returns the version that will start.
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

    /// Every check that the restore of a cluster applies to its source.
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
    /// Verifies the source where it is. The restore verifies its copy instead.
    ///
    /// # Errors
    /// The source is damaged.
    pub fn prove_source(&self, monitor: &dyn Monitor) -> Result<Proof, RestoreError> {
        Accepted::of(&self.settings).prove(&self.source, monitor)
    }

    /// The snapshot.
    #[must_use]
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// The revision at which the cluster begins, raised or not.
    #[must_use]
    pub fn revision(&self) -> i64 {
        let current = self.facts.current_revision;
        self.target
            .as_ref()
            .map_or(current, |target| target.revision)
    }
}

/// Finds out what a restore will do. Reads the snapshot only as far as that needs, and does not prove it.
///
/// # Errors
/// Why it can't be restored.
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
    // A token that people give does not contain the revision, so members with different ones would form a cluster.
    if let (Identity::Token(_), Bump::Auto, Some(target)) =
        (&settings.identity, settings.bump, &mut target)
        && settings.cluster.members().len() > 1
    {
        target.warnings.push(format!(
            "--bump-revision auto may choose a different revision on each node, which would \
             make the members serve inconsistent data. Use `auto` for one member only, and \
             pass `{}` when restoring the others",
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
    // Without a comparison, the SHA-256 at the end may be that of other data.
    let sha256 = match source.trailer.filter(|_| !settings.skip_hash_check) {
        Some(trailer) => trailer,
        None => sha256(&source.file, source.data_bytes, &mut |_| {
            ControlFlow::Continue(())
        })
        .map_err(|failure| RestoreError::failed(&source.path, failure))?,
    };
    // Members that are restored to different moments, or whose logs differ, must not meet.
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

/// Free bytes of the filesystem on which a directory is, or will be.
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

/// Whether URLs lead to the same addresses, as etcd compares them.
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
