//! Lists the ways in which a restored state can differ from the cluster at the recovery point.

use super::roll_database::{
    EXPIRED_LEASE_TTL_S, changes_to, map_changes_error, not_reached, uncompacted_revisions,
};
use crate::error::RestoreError;
use crate::source::RestoreSource;
use change_log::SourceDatabase;
use disk::progress::ProgressMonitor;
use disk::scratch_file;
use text::escape::counted;

/// Reads all changes as a restore would, without writing a database. Returns the ways in which the
/// restored state can differ from the cluster at the recovery point, if the source has one.
pub fn point_in_time_caveats(
    source: &RestoreSource,
    monitor: &dyn ProgressMonitor,
) -> Result<Vec<String>, RestoreError> {
    let Some(point) = &source.point else {
        return Ok(Vec::new());
    };
    if uncompacted_revisions(source)?.contains(&point.revision) {
        return Ok(vec![format!(
            "etcd users, roles and leases are restored as they were when the snapshot was \
             taken, not as of the recovery point. Keys whose lease is not in the snapshot \
             will expire {EXPIRED_LEASE_TTL_S}s after the restore"
        )]);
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
    let mut caveats = vec![
        "the change log does not cover etcd users and roles, so they are restored as they were \
         when the backup was taken. The same applies to leases with no attached keys"
            .to_string(),
    ];
    caveats.extend(new_key);
    if !changes.omitted_prefixes().is_empty() {
        caveats.push(format!(
            "the change log excludes some prefixes ({}), so keys under them are restored as they \
             were when the backup was taken",
            changes.omitted_prefixes().join(", ")
        ));
    }
    let logged = history.lease_ttls(changes.leases());
    let logged = logged.map_err(|error| failed(&error))?;
    let leases = changes.leases();
    let unlogged = || leases.iter().filter(|id| !logged.contains_key(id));
    let in_backup = database.lease_ttls(unlogged().copied());
    let unknown = unlogged().count() - in_backup.map_err(|error| failed(&error))?.len();
    if unknown > 0 {
        caveats.push(format!(
            "no TTL was recorded for {}. The attached keys will expire {EXPIRED_LEASE_TTL_S}s after \
             the restore unless their leases are renewed",
            counted(unknown, "lease")
        ));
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
