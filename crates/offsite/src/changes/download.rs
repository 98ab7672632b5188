//! Downloads and authenticates bundles, and turns them into an ordinary change log.

use super::listing::list_bundles;
use super::selection::{ChangeSelection, HistoryChanges};
use crate::catalog::Catalog;
use crate::catalog::resolve::CatalogEntry;
use crate::download::backup::load_manifest;
use crate::download::error::FetchError;
use crate::download::file_assembly::write_error;
use crate::download::packs::get_object;
use crate::encryption::{AgeIdentities, OffsiteDecodeError, decode_object};
use crate::format::{BundleKind, ChangeBundle, PART_BYTES, PartHeader, UploadLineageId};
use crate::store::{Store, StoreError};
use change_log::{LogPosition, MergeError, Segment, SegmentName, merge_tail};
use disk::progress::ProgressMonitor;
use disk::regular_file::RegularFile;
use disk::staging_dir::HiddenStagingDir;
use disk::{durable_file, scratch_file};
use jiff::Timestamp;
use repository::change_log::ChangeLog;
use repository::change_log::withdrawn::WithdrawnChanges;
use repository::timeline::PointInTime;

use restore::RestoreSource;
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::Path;

/// This many bundles are downloaded concurrently, and then merged into one segment.
const BATCH: usize = 12;
/// Allows for the header, the signature and the encryption.
const MAX_OBJECT_BYTES: u64 = 2 * PART_BYTES;
const COMPRESSION_LEVEL: i32 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WantedChanges {
    /// One chain from the backup up to this point, or else to the newest change.
    Until(Option<PointInTime>),
    /// Everything since this time, with any gaps.
    Since(Timestamp),
}

/// Reads the changes of one cluster history.
pub struct ChangeReader<'r> {
    store: &'r dyn Store,
    identities: Option<&'r AgeIdentities>,
    required_signer: Option<&'r str>,
    signers: BTreeMap<UploadLineageId, String>,
    withdrawn: BTreeMap<UploadLineageId, Vec<WithdrawnChanges>>,
    pub changes: HistoryChanges<'r>,
    /// Why bundles were skipped.
    pub problems: Vec<FetchError>,
}

fn invalid(bundle: &ChangeBundle, problem: impl ToString) -> FetchError {
    FetchError::Changes {
        name: bundle.part_name(1),
        problem: problem.to_string(),
    }
}

impl<'r> ChangeReader<'r> {
    /// Lists the changes in the history of `chosen` that had not expired at `since`.
    pub fn new(
        store: &'r dyn Store,
        (catalog, chosen): (&'r Catalog, CatalogEntry<'r>),
        (identities, required_signer): (Option<&'r AgeIdentities>, Option<&'r str>),
        since: Timestamp,
    ) -> Result<Self, StoreError> {
        let (cluster, since) = (
            chosen.backup.key.lineage.cluster,
            since.min(chosen.backup.created),
        );
        let listed = list_bundles(store, cluster, &BundleKind::ALL, since)?;
        Ok(ChangeReader {
            store,
            identities,
            required_signer,
            signers: BTreeMap::new(),
            withdrawn: BTreeMap::new(),
            changes: HistoryChanges::new(catalog, chosen, listed),
            problems: Vec::new(),
        })
    }

    /// Reads the chain that follows a backup, without writing to disk.
    pub fn verify(&mut self, base: i64) -> Result<ChangeSelection, FetchError> {
        loop {
            let selection = self.changes.select(base, None);
            let problems = self.problems.len();
            for batch in selection.bundles.chunks(BATCH) {
                self.read_batch(batch, |reader, bundle| reader.copy(bundle, &mut io::sink()))?;
            }
            if self.problems.len() == problems {
                return Ok(selection);
            }
        }
    }

    /// Replaces the change log inside a backup's directory. The node's own log is not touched.
    pub fn download(
        &mut self,
        backup: &RestoreSource,
        base: i64,
        wanted: WantedChanges,
        monitor: &dyn ProgressMonitor,
    ) -> Result<ChangeSelection, FetchError> {
        let dir = backup.path.parent().unwrap_or(Path::new("."));
        let staging = HiddenStagingDir::create(dir, "", "changes-", str::is_empty)
            .map_err(write_error(dir))?;
        let (new, old) = (ChangeLog::inside(&staging.path), ChangeLog::inside(dir));
        let remove = |log: &ChangeLog| {
            let removed = log
                .dir()
                .exists()
                .then(|| durable_file::remove_recursive(log.dir()));
            removed.unwrap_or(Ok(())).map_err(write_error(dir))
        };
        // Each failed attempt rejects a bundle, and another bundle or chain may replace it.
        let mut fill = || loop {
            remove(&new)?;
            let selection = match wanted {
                WantedChanges::Until(target) => self.changes.select(base, target),
                WantedChanges::Since(since) => self.changes.select_since(since),
            };
            let Some(first) = selection.bundles.first() else {
                return Ok(selection);
            };
            let Some(names) = self.write_log(&selection.bundles, new.dir(), monitor)? else {
                continue;
            };
            if matches!(wanted, WantedChanges::Since(_))
                || new.continues_snapshot(&names, &backup.path)
            {
                // An interrupted restore may need the old log, and the bucket may have lost its end.
                if !is_extended_by(&new, &old) {
                    remove(&old)?;
                    durable_file::publish(new.dir(), old.dir()).map_err(write_error(dir))?;
                }
                return Ok(selection);
            }
            self.problems
                .push(invalid(first, "it does not continue this backup"));
            self.changes.reject(|bundle| bundle.chain == first.chain);
        };
        let selection = fill();
        let _ = durable_file::remove_recursive(&staging.path);
        selection
    }

    /// Returns the names of the new segments, or `None` if a bundle was rejected.
    fn write_log(
        &mut self,
        bundles: &[ChangeBundle],
        dir: &Path,
        monitor: &dyn ProgressMonitor,
    ) -> Result<Option<Vec<SegmentName>>, FetchError> {
        durable_file::create_dir(dir).map_err(write_error(dir))?;
        monitor.step("changes", 0);
        let mut names: Vec<SegmentName> = Vec::new();
        let runs = bundles.chunk_by(|a, b| a.chain == b.chain && a.to >= b.after);
        for batch in runs.flat_map(|run| run.chunks(BATCH)) {
            if monitor.advance(0).is_break() {
                return Err(FetchError::Interrupted);
            }
            let segments = self.read_batch(batch, |reader, bundle| reader.save(bundle, dir))?;
            if segments.len() < batch.len() {
                return Ok(None);
            }
            let mut segments = segments.into_iter().peekable();
            while let Some(&(first, _)) = segments.peek() {
                let group = std::iter::from_fn(|| {
                    segments.next_if(|(name, _)| name.is_thinned == first.is_thinned)
                });
                let after = names
                    .last()
                    .map_or(first.after, |last| last.to.max(first.after));
                names.push(merge_into(dir, group, after).map_err(write_error(dir))?);
            }
        }
        Ok(Some(names))
    }

    /// Reads bundles concurrently. Rejects and omits those that are unusable.
    fn read_batch<T: Send>(
        &mut self,
        batch: &[ChangeBundle],
        read: impl Fn(&Self, &ChangeBundle) -> Result<T, FetchError> + Sync,
    ) -> Result<Vec<T>, FetchError> {
        let Some(first) = batch.first() else {
            return Ok(Vec::new());
        };
        if let Err(error) = self.load_signer(first) {
            self.reject(error, |bundle| bundle.chain.lineage == first.chain.lineage)?;
            return Ok(Vec::new());
        }
        let (this, read) = (&*self, &read);
        let results: Vec<_> = std::thread::scope(|scope| {
            // The retry is for objects that were corrupted in transit.
            let with_retry = move |bundle| {
                read(this, bundle).or_else(|error| {
                    if error.is_lost() {
                        read(this, bundle)
                    } else {
                        Err(error)
                    }
                })
            };
            let threads: Vec<_> = batch
                .iter()
                .map(|bundle| scope.spawn(move || with_retry(bundle)))
                .collect();
            threads
                .into_iter()
                .map(|thread| {
                    thread
                        .join()
                        .unwrap_or_else(|why| std::panic::resume_unwind(why))
                })
                .collect()
        });
        let mut values = Vec::new();
        for (bundle, result) in batch.iter().zip(results) {
            match result {
                Ok(value) => values.push(value),
                Err(error) => self.reject(error, |other| other == bundle)?,
            }
        }
        Ok(values)
    }

    /// Fails if the error is not specific to the rejected bundles.
    fn reject(
        &mut self,
        error: FetchError,
        is_rejected: impl Fn(&ChangeBundle) -> bool,
    ) -> Result<(), FetchError> {
        if !error.is_backup_specific()
            && !matches!(
                error,
                FetchError::Signer { .. } | FetchError::Store(StoreError::TooLarge { .. })
            )
        {
            return Err(error);
        }
        self.problems.push(error);
        self.changes.reject(is_rejected);
        Ok(())
    }

    /// Learns a lineage's signing key and withdrawn changes from its newest readable manifest.
    fn load_signer(&mut self, bundle: &ChangeBundle) -> Result<(), FetchError> {
        let lineage = bundle.chain.lineage;
        if self.signers.contains_key(&lineage) {
            return Ok(());
        }
        let mut loaded = Err(invalid(bundle, "its node has no backup"));
        for backup in self
            .changes
            .backups
            .iter()
            .filter(|own| own.key.lineage.id == lineage)
        {
            loaded = load_manifest(
                self.store,
                &backup.key,
                self.identities,
                self.required_signer,
            );
            if !loaded.as_ref().is_err_and(FetchError::is_lost) {
                break;
            }
        }
        let head = loaded?.head;
        self.signers.insert(lineage, head.signer);
        self.withdrawn.insert(lineage, head.withdrawn);
        Ok(())
    }

    fn save(
        &self,
        bundle: &ChangeBundle,
        dir: &Path,
    ) -> Result<(SegmentName, RegularFile), FetchError> {
        let mut file = scratch_file::create_file(dir).map_err(write_error(dir))?;
        let name = self.copy(bundle, &mut file).map_err(|error| match error {
            FetchError::Write { source, .. } => write_error(dir)(source),
            error => error,
        })?;
        Ok((
            name,
            RegularFile::from_file(file).map_err(write_error(dir))?,
        ))
    }

    /// Writes a bundle's segment to `out`, and returns its name.
    fn copy(&self, bundle: &ChangeBundle, out: &mut dyn Write) -> Result<SegmentName, FetchError> {
        let mut segment = None;
        for name in (1..=bundle.parts).map(|part| bundle.part_name(part)) {
            let object = get_object(self.store, &name, MAX_OBJECT_BYTES)?;
            let unreadable = |source| FetchError::Open {
                name: name.clone(),
                source,
            };
            let content = decode_object(&object, true, self.identities).map_err(unreadable)?;
            let mut bytes = Vec::new();
            let read = content.take(MAX_OBJECT_BYTES).read_to_end(&mut bytes);
            read.map_err(|error| unreadable(OffsiteDecodeError::Damaged(error.to_string())))?;
            let (header, data) =
                PartHeader::decode(&bytes, &name).map_err(|error| invalid(bundle, error))?;
            if self.signers.get(&bundle.chain.lineage) != Some(&header.signer) {
                return Err(invalid(
                    bundle,
                    "it is not signed with the key of its node's backups",
                ));
            }
            out.write_all(data).map_err(write_error(Path::new(&name)))?;
            segment = header.segment.parse::<SegmentName>().ok();
            let mut withdrawn = self
                .withdrawn
                .get(&bundle.chain.lineage)
                .into_iter()
                .flatten();
            if let Some(segment) = &segment
                && withdrawn.any(|range| range.applies_to(segment, header.last_withdrawal))
            {
                return Err(invalid(
                    bundle,
                    "its node withdrew it, because it did not match a backup",
                ));
            }
        }
        let segment = segment.filter(|name| (name.after, name.to) == (bundle.after, bundle.to));
        segment.ok_or_else(|| invalid(bundle, "its name does not match its contents"))
    }
}

/// Returns whether `longer` is intact, and has the last change of `log` too.
fn is_extended_by(log: &ChangeLog, longer: &ChangeLog) -> bool {
    let compare = || {
        let ((own, _), (other, problems)) = (log.history(None).ok()?, longer.history(None).ok()?);
        let revision = own.segments().last()?.to.main();
        let is_intact = problems.is_empty()
            && other
                .segments()
                .iter()
                .all(|name| longer.verify(name).is_ok());
        let checksum = other.first_record_checksum(revision).ok()??;
        Some(
            is_intact
                && other.segments().last()?.to.main() > revision
                && own.first_record_checksum(revision).ok()?? == checksum,
        )
    };
    compare() == Some(true)
}

/// Merges downloaded segments into one that starts exactly at `after`.
fn merge_into(
    dir: &Path,
    files: impl Iterator<Item = (SegmentName, RegularFile)>,
    after: LogPosition,
) -> io::Result<SegmentName> {
    let segments: Result<Vec<_>, _> = files
        .map(|(name, file)| Segment::open(&name, Box::new(file)))
        .collect();
    let segments = segments.map_err(io::Error::other)?;
    let path = dir.join("merged");
    let mut file = durable_file::create(&path)?;
    let header = merge_tail(&segments, (1, after), &[], COMPRESSION_LEVEL, &mut file);
    let name = header
        .and_then(|header| header.name().ok_or(MergeError::NotContiguous))
        .map_err(io::Error::other)?;
    durable_file::sync(&file)?;
    durable_file::move_to(&path, &dir.join(name.to_string()))?;
    Ok(name)
}
