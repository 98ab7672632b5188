//! Lists the ways in which a restored state can differ from the cluster at the recovery point.

use super::roll_database::{
    EXPIRED_LEASE_TTL_S, changes_to, map_changes_error, not_reached, uncompacted_revisions,
};
use crate::caveat::{Caveat, CaveatKind};
use crate::error::RestoreError;
use crate::source::RestoreSource;
use change_log::SourceDatabase;
use disk::progress::ProgressMonitor;
use disk::scratch_file;
use etcd_file::bolt::BoltFile;
use std::path::Path;
use text::escape::counted;

/// Reads all changes as a restore would, without writing a database. Returns the caveats that
/// depend on their content.
pub fn point_in_time_caveats(
    source: &RestoreSource,
    monitor: &dyn ProgressMonitor,
) -> Result<Vec<Caveat>, RestoreError> {
    let Some(point) = &source.point else {
        return Ok(Vec::new());
    };
    if uncompacted_revisions(source)?.contains(&point.revision) {
        return Ok(Vec::new());
    }
    let failed = |problem: &dyn ToString| not_reached(point, problem);
    let data = source.data();
    let database = SourceDatabase::open(&data).map_err(|error| failed(&error))?;
    let (history, mut changes) = changes_to(point, &database, &scratch_file::dir(), monitor)?;
    let unreadable = |error| map_changes_error(point, error);
    let mut new_key = None;
    while let Some((key, stored)) = changes.next().map_err(unreadable)? {
        let record = change_log::LogRecord::parse(key.revision, key.tombstone, stored);
        new_key = new_key.or_else(|| unknown_key_caveat(source, &record?));
    }
    let mut caveats = Vec::from_iter(new_key.map(|text| CaveatKind::EncryptionKey.with(text)));
    if !changes.omitted_prefixes().is_empty() {
        caveats.push(CaveatKind::UnloggedKeys.with(format!(
            "the change log excludes some prefixes ({}), so keys under them are restored as they \
             were when the backup was taken",
            changes.omitted_prefixes().join(", ")
        )));
    }
    let logged = history.lease_ttls(changes.leases());
    let logged = logged.map_err(|error| failed(&error))?;
    let leases = changes.leases();
    let unlogged = || leases.iter().filter(|id| !logged.contains_key(id));
    let in_backup = database.lease_ttls(unlogged().copied());
    let unknown = unlogged().count() - in_backup.map_err(|error| failed(&error))?.len();
    if unknown > 0 {
        caveats.push(CaveatKind::Leases.with(format!("no TTL was recorded for {}. The attached keys will expire {EXPIRED_LEASE_TTL_S}s after \
             the restore unless their leases are renewed",
            counted(unknown, "lease"))));
    }
    Ok(caveats)
}

/// Warns if a change is encrypted with a key that the backup's encryption configuration lacks.
fn unknown_key_caveat(
    source: &RestoreSource,
    record: &change_log::LogRecord<'_>,
) -> Option<String> {
    let used = kubernetes_objects::stored::parse_encryption_prefix(record.value()?)?;
    let providers = source
        .record
        .as_ref()?
        .encryption
        .iter()
        .flat_map(|group| &group.providers);
    let mut known = providers.flat_map(|own| own.keys.iter().chain(&own.plugin));
    (!known.any(|name| *name == used.key)).then(|| {
        format!(
            "the change at revision {} is encrypted with {used}, which this backup does not \
             contain. Unless the API server has that key, it cannot read the restored objects; \
             use a newer backup or an earlier recovery point",
            record.revision.main
        )
    })
}

/// The `auth` bucket. Every change to a user or role increments the revision, which starts at 1, and
/// so does disabling authentication (etcd: `commitRevision` in `server/auth/store.go`).
#[derive(Clone, Copy, PartialEq, Eq)]
struct AuthState {
    revision: u64,
    is_enabled: bool,
}

impl AuthState {
    /// Returns `None` if the state is unknown.
    fn read(backup: &Path) -> Option<Self> {
        let source = RestoreSource::open(backup).ok()?;
        let data = source.data();
        let bolt = BoltFile::open(&data).ok()?;
        let mut bucket = bolt.cursor(b"auth").ok()??;
        let revision = bucket.find(b"authRevision").ok()??;
        let revision = u64::from_be_bytes(revision.value.in_memory()?.try_into().ok()?);
        let enabled = bucket.find(b"authEnabled").ok()?;
        let is_enabled = enabled.is_some_and(|item| item.value.in_memory() == Some(&[1][..]));
        Some(AuthState {
            revision,
            is_enabled,
        })
    }

    fn caveat(state: Option<Self>) -> Caveat {
        let status = match state {
            Some(AuthState {
                is_enabled: true, ..
            }) => "enabled",
            Some(_) => "disabled",
            None => "set",
        };
        CaveatKind::Authentication.with(format!(
            "etcd authentication will be {status}, as it was when the backup was taken. etcd users \
             and roles are also restored as of that time"
        ))
    }
}

/// Returns the caveats about state that has no revisions, for a recovery point after `backup`.
/// `next` is a backup from after the recovery point, which can show that nothing changed.
pub fn caveats_after_backup(backup: &Path, next: Option<&Path>) -> Vec<Caveat> {
    let auth = AuthState::read(backup);
    let is_unchanged = auth.is_some() && auth == next.and_then(AuthState::read);
    let mut caveats = Vec::from_iter((!is_unchanged).then(|| AuthState::caveat(auth)));
    caveats.push(CaveatKind::Leases.with(
        "etcd leases with no attached keys are restored as they were when the backup was taken",
    ));
    caveats
}

/// Returns the caveats about state that has no revisions, for a recovery point before `backup`.
pub(super) fn caveats_before_backup(backup: &Path) -> Vec<Caveat> {
    let auth = AuthState::read(backup);
    let was_never_used = auth.is_some_and(|auth| auth.revision <= 1 && !auth.is_enabled);
    let mut caveats = Vec::from_iter((!was_never_used).then(|| AuthState::caveat(auth)));
    caveats.push(CaveatKind::Leases.with(format!(
        "etcd leases are restored as they were when the snapshot was taken, not as of the \
         recovery point. Keys whose lease is not in the snapshot will expire \
         {EXPIRED_LEASE_TTL_S} s after the restore"
    )));
    caveats
}
