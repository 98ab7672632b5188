//! Downloads the packs of a backup concurrently.

use crate::download::error::FetchError;
use crate::encryption::{AgeIdentities, OffsiteDecodeError, decode_object};
use crate::format::{
    Manifest, ManifestPack, OffsiteObjectKey, PackExtent, ROOT, UNIT_BYTES, sha256_hex,
};
use crate::pack_listing::mark_corrupt;
use crate::store::{Store, StoreError};
use bytes::Bytes;
use disk::progress::ProgressMonitor;
use std::io::Read;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver};

const MAX_PACK_BYTES: u64 = 64 << 20;
/// Overlaps transfers with decrypting, decompressing and writing. With 4 MiB packs, this takes
/// about 40 MiB. Larger packs get fewer readers, so that together they stay within
/// `MAX_PACK_BYTES`. More readers would time out on the slowest supported link.
const MAX_CONCURRENT_PACKS: u64 = 6;

/// Receives a file index, the index of a unit in that file, and the data from that unit on.
pub(crate) type UnitSink<'t> = dyn Fn(usize, u64, &[u8]) -> Result<(), FetchError> + Sync + 't;

/// Reads all packs of a backup, and passes their units to `sink` in any order. `consume` runs
/// concurrently and can wait for individual packs. If several packs fail, reports the first.
pub(crate) fn read_packs<F>(
    store: &dyn Store,
    Manifest { head, extents, .. }: &Manifest,
    identities: Option<&AgeIdentities>,
    monitor: &dyn ProgressMonitor,
    sink: &UnitSink<'_>,
    consume: impl FnOnce(&mut PackProgress<'_>) -> Result<F, FetchError>,
) -> Result<F, FetchError> {
    monitor.step(
        "downloading",
        head.packs.iter().map(|pack| pack.bytes).sum(),
    );
    let file_extents = sorted_extents(extents);
    let largest = head.packs.iter().map(|pack| pack.bytes).max();
    let readers = MAX_PACK_BYTES / largest.unwrap_or_default().max(1);
    // Unpack one pack per CPU at a time. More would starve the snapshot's SHA-256, which would then
    // finish long after the download, on a single CPU.
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let cpu_slots: &[Mutex<()>] = &(0..cpus).map(|_| Mutex::new(())).collect::<Vec<_>>();
    let next = AtomicUsize::new(0);
    let (sender, results) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..readers.clamp(1, MAX_CONCURRENT_PACKS) {
            let (sender, next, file_extents) = (sender.clone(), &next, &file_extents);
            scope.spawn(move || {
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let Some(pack) = head.packs.get(index) else {
                        break;
                    };
                    let read = download_pack(store, pack).and_then(|object| {
                        let _slot = cpu_slots.get(index % cpus).map(Mutex::lock);
                        let extents = extents_in_pack(file_extents, index);
                        unpack(&object, pack, identities, extents, sink)
                    });
                    if read.is_err() {
                        next.store(head.packs.len(), Ordering::Relaxed);
                    }
                    // The receiver has given up, so the remaining packs are not needed.
                    if sender.send((index, read)).is_err() {
                        break;
                    }
                }
            });
        }
        drop(sender);
        let mut progress = PackProgress {
            packs: &head.packs,
            is_done: vec![false; head.packs.len()],
            results,
            monitor,
        };
        let output = consume(&mut progress)?;
        for index in 0..head.packs.len() {
            progress.wait_for(index)?;
        }
        Ok(output)
    })
}

/// Tracks which packs have been downloaded.
pub(crate) struct PackProgress<'a> {
    packs: &'a [ManifestPack],
    is_done: Vec<bool>,
    results: Receiver<(usize, Result<(), FetchError>)>,
    monitor: &'a dyn ProgressMonitor,
}

impl PackProgress<'_> {
    pub(crate) fn is_pending(&self, index: usize) -> bool {
        self.is_done.get(index) == Some(&false)
    }

    /// Waits until all units of a pack have been delivered.
    pub(crate) fn wait_for(&mut self, index: usize) -> Result<(), FetchError> {
        while self.is_pending(index) {
            let Ok((index, read)) = self.results.recv() else {
                // A reader panicked; the scope propagates the panic.
                return Err(FetchError::Interrupted);
            };
            if let Err(error) = read {
                // Several packs can fail at once. They start in order, so the earliest failure is
                // among these.
                let others = self.results.iter();
                let others = others.filter_map(|(index, read)| Some((index, read.err()?)));
                let first = others
                    .chain([(index, error)])
                    .min_by_key(|(index, _)| *index);
                return first.map_or(Err(FetchError::Interrupted), |(_, error)| Err(error));
            }
            if let Some(is_done) = self.is_done.get_mut(index) {
                *is_done = true;
            }
            let bytes = self.packs.get(index).map_or(0, |pack| pack.bytes);
            self.report_progress(bytes)?;
        }
        Ok(())
    }

    /// Reports progress. Fails if the download was canceled.
    pub(crate) fn report_progress(&self, bytes: u64) -> Result<(), FetchError> {
        if self.monitor.advance(bytes).is_break() {
            return Err(FetchError::Interrupted);
        }
        Ok(())
    }
}

/// Reads an object, and distinguishes one unreadable object from an unreachable store.
pub(crate) fn get_object(
    store: &dyn Store,
    name: &str,
    max_bytes: u64,
) -> Result<Bytes, FetchError> {
    store.get(name, max_bytes).map_err(|error| match error {
        StoreError::Failed { .. } if store.list_dirs(ROOT).is_ok() => FetchError::Unreadable(error),
        error => error.into(),
    })
}

/// The index of a file, and one of its extents.
type FileExtent = (usize, PackExtent);

/// Returns the extents of all files, sorted by pack and offset.
fn sorted_extents(extents: &[Vec<PackExtent>]) -> Vec<FileExtent> {
    let files = extents.iter().enumerate();
    let all = files.flat_map(|(file, extents)| extents.iter().map(move |extent| (file, *extent)));
    let mut all: Vec<_> = all.collect();
    all.sort_by_key(|(_, extent)| (extent.pack, extent.offset));
    all
}

fn extents_in_pack(file_extents: &[FileExtent], index: usize) -> &[FileExtent] {
    let before =
        |end: usize| file_extents.partition_point(|(_, extent)| (extent.pack as usize) < end);
    file_extents
        .get(before(index)..before(index + 1))
        .unwrap_or_default()
}

/// Downloads a pack and checks its SHA-256.
fn download_pack(store: &dyn Store, pack: &ManifestPack) -> Result<Bytes, FetchError> {
    let name = format!("{ROOT}/{}", pack.key);
    let mut object = get_object(store, &name, MAX_PACK_BYTES)?;
    let mut actual = sha256_hex(&object);
    if actual != pack.sha256 {
        // Retry once, in case the object was corrupted in transit.
        drop(object);
        object = get_object(store, &name, MAX_PACK_BYTES)?;
        actual = sha256_hex(&object);
    }
    if actual != pack.sha256 {
        return Err(FetchError::Pack {
            is_marked: mark_corrupt(store, &name),
            name,
            found: actual,
            expected: pack.sha256.clone(),
        });
    }
    Ok(object)
}

fn unpack(
    object: &[u8],
    pack: &ManifestPack,
    identities: Option<&AgeIdentities>,
    file_extents: &[FileExtent],
    sink: &UnitSink<'_>,
) -> Result<(), FetchError> {
    /// How many units are decompressed at once. This is one zstd frame.
    const BUFFER_UNITS: u64 = 64;
    let open_error = |source| FetchError::Open {
        name: format!("{ROOT}/{}", pack.key),
        source,
    };
    let is_encrypted = OffsiteObjectKey::parse_relative(&pack.key).is_some_and(|key| key.encrypted);
    let mut content = decode_object(object, is_encrypted, identities).map_err(open_error)?;
    let corrupt = |problem: &str| open_error(OffsiteDecodeError::Damaged(problem.into()));
    let mut read = |units: u64, buffer: &mut Vec<u8>| {
        buffer.resize(units as usize * UNIT_BYTES, 0);
        let read = content.read_exact(buffer);
        read.map_err(|error| corrupt(&error.to_string()))
    };
    let mut buffer = Vec::new();
    // Two files can share a unit, which is then still in the buffer.
    let (mut start, mut end) = (0, 0);
    for (file, extent) in file_extents {
        let mut done = 0;
        while done < extent.units {
            let target = extent.offset + done;
            while target >= end {
                let units = BUFFER_UNITS.min(pack.units.saturating_sub(end));
                if units == 0 {
                    return Err(corrupt("the pack is truncated"));
                }
                read(units, &mut buffer)?;
                (start, end) = (end, end + units);
            }
            let Some(skipped) = target.checked_sub(start) else {
                return Err(corrupt("the pack has overlapping extents"));
            };
            let units = (extent.units - done).min(end - target);
            let from = skipped as usize * UNIT_BYTES;
            let bytes = buffer.get(from..from + units as usize * UNIT_BYTES);
            sink(*file, extent.start + done, bytes.unwrap_or_default())?;
            done += units;
        }
    }
    Ok(())
}
