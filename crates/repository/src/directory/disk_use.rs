//! The disk space that backups use, and that removing them frees.
//!
//! Files can share space: copies that are reflinks, and backups of the same member. A file's number of blocks counts
//! shared space fully. So the physical ranges of all files of a repository are compared (FIEMAP), and only what no other file
//! holds counts as freed. FIEMAP marks a range as shared, but does not say with whom: a marked range that only one file of the
//! repository holds is shared with a file elsewhere.

use crate::directory::entry::Entry;
use crate::directory::handle::Repository;
use disk::regular_file::LocalFile;
use fiemap::FiemapExtentFlags;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;

/// How often reading the ranges of a file reports progress.
const PROGRESS_EACH: usize = 4096;

/// The parts of the disk that the entries of a repository use.
///
/// Each backup may be in tens of thousands of pieces, but shares most of them with others. So what the same entries hold is one part.
#[derive(Debug, Default)]
pub struct DiskUse {
    /// The names of the entries. Holders have their numbers.
    entries: Vec<String>,
    /// In the order of the disk. They do not overlap.
    parts: Vec<Part>,
    /// All sets of entries that hold a part.
    holders: Vec<Holders>,
    /// Space of files whose ranges the filesystem does not report, by name of the entry.
    without_ranges: BTreeMap<String, u64>,
}

/// Some entries, as runs of their numbers: the next backup is a clone of the one before.
type Holders = Vec<Range<u32>>;

#[derive(Debug, Clone, Copy)]
struct Part {
    start: u64,
    end: u64,
    /// Where the set is in [`DiskUse::holders`].
    holders: u32,
    /// Whether the filesystem says that some file shares it.
    is_shared: bool,
}

impl DiskUse {
    /// Reads the ranges of all files.
    ///
    /// `progress` is called for each entry, so that a slow disk is not taken for one that hangs.
    #[must_use]
    pub fn of(repository: &Repository, entries: &[Entry], progress: &dyn Fn()) -> DiskUse {
        let mut disk_use = DiskUse::default();
        for (number, entry) in (0..).zip(entries) {
            progress();
            disk_use.entries.push(entry.name.clone());
            let dir = repository.root().join(&entry.name);
            let mut ranges = Vec::new();
            let read = each_range(&dir, progress, &mut |start, end, is_shared| {
                ranges.push((start..end, is_shared));
            });
            match read {
                Ok(()) => disk_use.add(number, ranges),
                Err(_) => {
                    let name = entry.name.clone();
                    disk_use.without_ranges.insert(name, entry.disk_bytes);
                }
            }
        }
        disk_use
    }

    /// Adds what an entry holds. Entries come in the order of their numbers.
    fn add(&mut self, entry: u32, mut ranges: Vec<(Range<u64>, bool)>) {
        ranges.sort_unstable_by_key(|(range, _)| range.start);
        let alone = self.holders_with(Holders::new(), entry);
        // Each set that there is, with this entry.
        let mut with: BTreeMap<u32, u32> = BTreeMap::new();
        let mut known = std::mem::take(&mut self.parts).into_iter().peekable();
        let mut parts = Parts::default();
        let mut reached = 0;
        for (range, is_shared) in ranges {
            // Two files of an entry may share a range.
            let mut at = range.start.max(reached);
            reached = reached.max(range.end);
            while at < range.end {
                let Some(next) = known.peek_mut().filter(|next| next.start < range.end) else {
                    parts.push(at, range.end, alone, is_shared);
                    break;
                };
                if next.end <= at {
                    parts.push(next.start, next.end, next.holders, next.is_shared);
                    known.next();
                    continue;
                }
                if next.start < at {
                    parts.push(next.start, at, next.holders, next.is_shared);
                    next.start = at;
                }
                if at < next.start {
                    parts.push(at, next.start, alone, is_shared);
                    at = next.start;
                }
                let end = range.end.min(next.end);
                let before = next.holders;
                let both = match with.get(&before) {
                    Some(both) => *both,
                    None => {
                        let known = self.holders.get(before as usize).cloned();
                        let both = self.holders_with(known.unwrap_or_default(), entry);
                        with.insert(before, both);
                        both
                    }
                };
                parts.push(at, end, both, is_shared || next.is_shared);
                next.start = end;
                at = end;
                if next.start == next.end {
                    known.next();
                }
            }
        }
        for part in known {
            parts.push(part.start, part.end, part.holders, part.is_shared);
        }
        self.parts = parts.0;
    }

    /// The set of these holders and an entry.
    fn holders_with(&mut self, mut holders: Holders, entry: u32) -> u32 {
        match holders.last_mut() {
            Some(last) if last.end == entry => last.end += 1,
            _ => holders.push(entry..entry + 1),
        }
        self.holders.push(holders);
        u32::try_from(self.holders.len() - 1).unwrap_or(u32::MAX)
    }

    /// The space that all entries use together. What several of them share counts once.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        let parts: u64 = self.parts.iter().map(|part| part.end - part.start).sum();
        let others: u64 = self.without_ranges.values().sum();
        parts.saturating_add(others)
    }

    /// Bytes that become free when all these entries are removed.
    #[must_use]
    pub fn freed_by(&self, removed: &BTreeSet<&str>) -> u64 {
        let is_removed = |entry: u32| {
            let name = self.entries.get(entry as usize);
            name.is_some_and(|name| removed.contains(name.as_str()))
        };
        let is_removed: Vec<bool> = (0..).map(is_removed).take(self.entries.len()).collect();
        let all_removed = |holders: &Holders| {
            let mut all = holders.iter().cloned().flatten();
            all.all(|entry| is_removed.get(entry as usize) == Some(&true))
        };
        let is_one = |holders: &Holders| matches!(holders[..], [ref one] if one.len() == 1);
        // Whether a part with these holders becomes free, and whether only one entry holds it.
        let sets: Vec<_> = self
            .holders
            .iter()
            .map(|holders| (all_removed(holders), is_one(holders)))
            .collect();
        let parts = self.parts.iter().filter(|part| {
            let (is_free, is_one) = sets.get(part.holders as usize).copied().unwrap_or_default();
            // What the filesystem calls shared, and one entry holds, is shared with a file elsewhere.
            is_free && !(is_one && part.is_shared)
        });
        let freed_bytes: u64 = parts.map(|part| part.end - part.start).sum();
        let others = self.without_ranges.iter();
        let others = others.filter(|(entry, _)| removed.contains(entry.as_str()));
        freed_bytes.saturating_add(others.map(|(_, bytes)| bytes).sum())
    }
}

/// Parts in the order of the disk. Those that touch each other and have the same holders become one.
#[derive(Default)]
struct Parts(Vec<Part>);

impl Parts {
    fn push(&mut self, start: u64, end: u64, holders: u32, is_shared: bool) {
        match self.0.last_mut() {
            Some(last)
                if last.end == start && last.holders == holders && last.is_shared == is_shared =>
            {
                last.end = end;
            }
            _ if start < end => self.0.push(Part {
                start,
                end,
                holders,
                is_shared,
            }),
            _ => {}
        }
    }
}

/// Calls `see` for each part of the disk that the files of a directory use: where it starts, where it ends, and whether it is shared.
fn each_range(
    dir: &Path,
    progress: &dyn Fn(),
    see: &mut dyn FnMut(u64, u64, bool),
) -> io::Result<()> {
    // Such data has no place of its own: it is stored in metadata, or not written yet.
    let without_place =
        FiemapExtentFlags::UNKNOWN | FiemapExtentFlags::DATA_INLINE | FiemapExtentFlags::DELALLOC;
    for file in std::fs::read_dir(dir)? {
        let path = file?.path();
        if !path.symlink_metadata()?.is_file() {
            continue;
        }
        for (place, extent) in fiemap::Fiemap::new(File::open(&path)?).enumerate() {
            let extent = extent?;
            if place % PROGRESS_EACH == 0 {
                progress();
            }
            if !extent.fe_flags.intersects(without_place) {
                let end = extent.fe_physical.saturating_add(extent.fe_length);
                let is_shared = extent.fe_flags.contains(FiemapExtentFlags::SHARED);
                see(extent.fe_physical, end, is_shared);
            }
        }
    }
    Ok(())
}

/// The space that some backups use together. They are added one after another, so that this needs no more memory than what they do not
/// share.
#[derive(Debug, Default)]
pub struct SharedSpace {
    /// Starts and ends. They do not touch each other.
    ranges: BTreeMap<u64, u64>,
    bytes: u64,
}

impl SharedSpace {
    /// Adds a backup. `progress` is called meanwhile.
    pub fn add(&mut self, repository: &Repository, entry: &Entry, progress: &dyn Fn()) {
        progress();
        let dir = repository.root().join(&entry.name);
        let added = each_range(&dir, progress, &mut |start, end, _| {
            self.add_range(start, end);
        });
        if added.is_err() {
            self.bytes = self.bytes.saturating_add(entry.disk_bytes);
        }
    }

    /// The space of all that were added, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn add_range(&mut self, mut start: u64, mut end: u64) {
        // All that touch it become one.
        while let Some((known_start, known_end)) = self
            .ranges
            .range(..=end)
            .next_back()
            .map(|(start, end)| (*start, *end))
            .filter(|(_, known_end)| *known_end >= start)
        {
            self.ranges.remove(&known_start);
            self.bytes = self.bytes.saturating_sub(known_end - known_start);
            start = start.min(known_start);
            end = end.max(known_end);
        }
        self.ranges.insert(start, end);
        self.bytes = self.bytes.saturating_add(end.saturating_sub(start));
    }
}

/// Whether a file is in more pieces on the disk than this. `false` if the filesystem does not say it.
pub fn has_more_pieces_than(file: &LocalFile, most: usize) -> bool {
    let pieces = fiemap::Fiemap::new(file).take(most.saturating_add(1));
    pieces.map_while(Result::ok).count() > most
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What these entries use, which are `a`, `b` and so on.
    fn disk_use(entries: &[&[(u64, u64, bool)]]) -> DiskUse {
        let mut disk_use = DiskUse {
            without_ranges: BTreeMap::from([("t".into(), 7)]),
            ..DiskUse::default()
        };
        for (number, ranges) in (0u8..).zip(entries) {
            let name = char::from(b'a' + number);
            disk_use.entries.push(name.into());
            let ranges = ranges.iter();
            let ranges = ranges.map(|(start, end, is_shared)| (*start..*end, *is_shared));
            disk_use.add(number.into(), ranges.collect());
        }
        disk_use
    }

    fn freed(entries: &[&[(u64, u64, bool)]], removed: &[&str]) -> u64 {
        disk_use(entries).freed_by(&removed.iter().copied().collect())
    }

    #[test]
    fn space_is_counted_once_in_whatever_order_it_is_added() {
        let ranges = [
            (10, 20),
            (30, 40),
            (15, 35),
            (40, 50),
            (0, 5),
            (12, 13),
            (4, 11),
        ];
        for turn in 0..ranges.len() {
            let mut space = SharedSpace::default();
            for place in 0..ranges.len() {
                let (start, end) = ranges[(place + turn) % ranges.len()];
                space.add_range(start, end);
            }
            assert_eq!(space.bytes(), 50, "{space:?}");
            assert_eq!(space.ranges.len(), 1);
        }
    }

    #[test]
    fn what_several_share_is_used_once() {
        let others = [(90, 120, false), (50, 80, false), (200, 210, false)];
        assert_eq!(disk_use(&[&[(0, 100, false)], &others]).used_bytes(), 137);
    }

    #[test]
    fn only_space_that_no_other_file_holds_is_freed() {
        let apart: [&[_]; 2] = [&[(0, 100, false)], &[(200, 260, false)]];
        assert_eq!(freed(&apart, &["a"]), 100);
        assert_eq!(freed(&apart, &["a", "b"]), 160);
        assert_eq!(freed(&apart, &["t"]), 7);
        // Both hold 50 to 100.
        let together: [&[_]; 2] = [&[(0, 50, false), (50, 100, true)], &[(50, 100, true)]];
        assert_eq!(freed(&together, &["a"]), 50);
        assert_eq!(freed(&together, &["b"]), 0);
        assert_eq!(freed(&together, &["a", "b"]), 100);
        // The other holder is not in the repository.
        assert_eq!(freed(&[&[(0, 50, true)]], &["a"]), 0);
        // The one between does not hold it.
        let three: [&[_]; 3] = [
            &[(0, 50, true)],
            &[(60, 70, false)],
            &[(0, 50, true), (50, 60, false)],
        ];
        assert_eq!(freed(&three, &["a", "b"]), 10);
        assert_eq!(freed(&three, &["a", "c"]), 60);
    }

    #[test]
    fn each_byte_counts_for_those_that_hold_it() {
        const BYTES: u64 = 60;
        let mut seed = 1u64;
        let mut random = |below: u64| {
            seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1);
            (seed >> 33) % below
        };
        for _ in 0..500 {
            let mut entries: Vec<Vec<(u64, u64, bool)>> = Vec::new();
            for _ in 0..4 {
                let ranges = (0..random(6)).map(|_| {
                    let start = random(BYTES - 1);
                    (start, start + 1 + random(BYTES - start), false)
                });
                entries.push(ranges.collect());
            }
            let holds = |entry: usize, byte: u64| {
                let mut ranges = entries[entry].iter();
                ranges.any(|(start, end, _)| (*start..*end).contains(&byte))
            };
            let slices: Vec<_> = entries.iter().map(Vec::as_slice).collect();
            let disk_use = disk_use(&slices);
            let used = (0..BYTES).filter(|byte| (0..4).any(|entry| holds(entry, *byte)));
            assert_eq!(
                disk_use.used_bytes(),
                used.count() as u64 + 7,
                "{entries:?}"
            );
            for removed in 0..16 {
                let is_removed = |entry: &usize| removed & (1 << entry) != 0;
                let freed = (0..BYTES).filter(|byte| {
                    let mut holders = (0..4).filter(|entry| holds(*entry, *byte)).peekable();
                    holders.peek().is_some() && holders.all(|entry| is_removed(&entry))
                });
                let names = ["a", "b", "c", "d"];
                let names = (0..4).filter(is_removed).map(|entry| names[entry]);
                let found = disk_use.freed_by(&names.collect());
                assert_eq!(found, freed.count() as u64, "{removed:b} of {entries:?}");
            }
        }
    }

    #[test]
    fn what_is_known_of_many_backups_is_what_differs_between_them() {
        const PIECES: u64 = 10_000;
        // Each piece has a place of its own. One more of them is elsewhere in each backup.
        let mut disk_use = DiskUse::default();
        for backup in 0..100 {
            let moved = |piece| if piece < backup { PIECES * 9 } else { 0 };
            let pieces = (0..PIECES).map(|piece| {
                let start = piece * 8192 + moved(piece) * 8192;
                (start..start + 4096, true)
            });
            disk_use.entries.push(format!("{backup}"));
            disk_use.add(backup as u32, pieces.collect());
        }
        assert!(
            disk_use.parts.len() < PIECES as usize + 200,
            "{}",
            disk_use.parts.len()
        );
        let all: Vec<_> = (0..100).map(|backup| format!("{backup}")).collect();
        assert_eq!(
            disk_use.freed_by(&all.iter().map(String::as_str).collect()),
            disk_use.used_bytes() - 2 * 4096,
            "the oldest and the newest one have a piece that is marked as shared, but not here"
        );
    }
}
