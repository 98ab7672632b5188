//! Measures the disk space that backups use, and that removing them would free.
//!
//! Reflinked files share space, which their block counts include in full. So the physical extents
//! of all files in a repository are compared (FIEMAP), and only those that no other file references
//! count as freed. FIEMAP marks an extent as shared without saying with whom; if only one file in
//! the repository references it, it is shared with a file elsewhere.

use crate::directory::entry::RepositoryEntry;
use crate::directory::repository::Repository;
use disk::regular_file::RegularFile;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;

/// The number of extents between progress reports.
const EXTENTS_PER_PROGRESS: usize = 4096;

/// The disk extents that a repository's entries use.
///
/// A backup may have tens of thousands of extents but shares most of them, so each is stored once,
/// with the set of entries that reference it.
#[derive(Debug, Default)]
pub struct DiskUsage {
    /// The entry names, which `Holders` refers to by index.
    entries: Vec<String>,
    /// Sorted by disk offset, and non-overlapping.
    parts: Vec<HeldExtent>,
    holders: Vec<Holders>,
    /// The size of each entry whose extents the filesystem does not report.
    without_ranges: BTreeMap<String, u64>,
}

/// A set of entry indexes, stored as runs because each backup is a clone of the previous one.
type Holders = Vec<Range<u32>>;

#[derive(Debug, Clone, Copy)]
struct HeldExtent {
    start: u64,
    end: u64,
    /// An index into [`DiskUsage::holders`].
    holders: u32,
    /// Whether the filesystem marks the extent as shared.
    is_shared: bool,
}

impl DiskUsage {
    /// Reads all extents. Calls `progress` regularly, so that a slow disk does not appear hung.
    #[must_use]
    pub fn measure(
        repository: &Repository,
        entries: &[RepositoryEntry],
        progress: &dyn Fn(),
    ) -> DiskUsage {
        let mut usage = DiskUsage::default();
        for (number, entry) in (0..).zip(entries) {
            progress();
            usage.entries.push(entry.name.clone());
            let dir = repository.root().join(&entry.name);
            let mut ranges = Vec::new();
            let read = for_each_extent(&dir, progress, &mut |start, end, is_shared| {
                ranges.push((start..end, is_shared));
            });
            if read.is_ok() {
                usage.add(number, ranges);
            } else {
                let name = entry.name.clone();
                usage.without_ranges.insert(name, entry.disk_bytes);
            }
        }
        usage
    }

    /// Adds an entry's extents. Entries must be added in index order.
    fn add(&mut self, entry: u32, mut ranges: Vec<(Range<u64>, bool)>) {
        ranges.sort_unstable_by_key(|(range, _)| range.start);
        let alone = self.holders_with(Holders::new(), entry);
        // Maps each existing holder set to the same set plus this entry.
        let mut extended: BTreeMap<u32, u32> = BTreeMap::new();
        let mut known = std::mem::take(&mut self.parts).into_iter().peekable();
        let mut parts = ExtentList::default();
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
                let both = *extended.entry(before).or_insert_with(|| {
                    let known = self.holders.get(before as usize).cloned();
                    self.holders_with(known.unwrap_or_default(), entry)
                });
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

    /// Stores the set of `holders` plus `entry`, and returns its index.
    fn holders_with(&mut self, mut holders: Holders, entry: u32) -> u32 {
        match holders.last_mut() {
            Some(last) if last.end == entry => last.end += 1,
            _ => holders.push(entry..entry + 1),
        }
        self.holders.push(holders);
        u32::try_from(self.holders.len() - 1).unwrap_or(u32::MAX)
    }

    /// Returns the total size of all entries, counting shared space once.
    pub fn used_bytes(&self) -> u64 {
        let parts: u64 = self.parts.iter().map(|part| part.end - part.start).sum();
        let others: u64 = self.without_ranges.values().sum();
        parts.saturating_add(others)
    }

    /// Returns the bytes freed by removing all these entries.
    #[must_use]
    pub fn freed_by(&self, removed: &BTreeSet<&str>) -> u64 {
        let names = self.entries.iter();
        let is_removed: Vec<_> = names.map(|name| removed.contains(name.as_str())).collect();
        let all_removed = |holders: &Holders| {
            let mut all = holders.iter().cloned().flatten();
            all.all(|entry| is_removed.get(entry as usize) == Some(&true))
        };
        let is_single = |holders: &Holders| matches!(holders[..], [ref run] if run.len() == 1);
        // For each holder set: whether all its entries are removed, and whether it has only one.
        let sets: Vec<_> = self
            .holders
            .iter()
            .map(|holders| (all_removed(holders), is_single(holders)))
            .collect();
        let parts = self.parts.iter().filter(|part| {
            let (is_free, is_single) = sets.get(part.holders as usize).copied().unwrap_or_default();
            // A shared extent with a single holder is shared with a file outside the repository.
            is_free && !(is_single && part.is_shared)
        });
        let freed_bytes: u64 = parts.map(|part| part.end - part.start).sum();
        let others = self.without_ranges.iter();
        let others = others.filter(|(entry, _)| removed.contains(entry.as_str()));
        freed_bytes.saturating_add(others.map(|(_, bytes)| bytes).sum())
    }
}

/// Extents in disk order. Adjacent ones with the same holders are coalesced.
#[derive(Default)]
struct ExtentList(Vec<HeldExtent>);

impl ExtentList {
    fn push(&mut self, start: u64, end: u64, holders: u32, is_shared: bool) {
        match self.0.last_mut() {
            Some(last)
                if last.end == start && last.holders == holders && last.is_shared == is_shared =>
            {
                last.end = end;
            }
            _ if start < end => self.0.push(HeldExtent {
                start,
                end,
                holders,
                is_shared,
            }),
            _ => {}
        }
    }
}

/// Calls `visit` with the start, end and shared flag of each extent of the files in `dir`.
fn for_each_extent(
    dir: &Path,
    progress: &dyn Fn(),
    visit: &mut dyn FnMut(u64, u64, bool),
) -> io::Result<()> {
    for file in std::fs::read_dir(dir)? {
        let path = file?.path();
        if !path.symlink_metadata()?.is_file() {
            continue;
        }
        for (index, extent) in os::storage::extents(&File::open(&path)?).enumerate() {
            let extent = extent?;
            if index % EXTENTS_PER_PROGRESS == 0 {
                progress();
            }
            if let Some(range) = extent.physical {
                visit(range.start, range.end, extent.is_shared);
            }
        }
    }
    Ok(())
}

/// Accumulates the combined size of backups, using memory only for the extents that they do not
/// share.
#[derive(Debug, Default)]
pub struct DiskUsageAccumulator {
    /// Maps starts to ends. The ranges neither overlap nor touch.
    ranges: BTreeMap<u64, u64>,
    bytes: u64,
}

impl DiskUsageAccumulator {
    pub fn add(&mut self, repository: &Repository, entry: &RepositoryEntry, progress: &dyn Fn()) {
        progress();
        let dir = repository.root().join(&entry.name);
        let added = for_each_extent(&dir, progress, &mut |start, end, _| {
            self.add_range(start, end);
        });
        if added.is_err() {
            self.bytes = self.bytes.saturating_add(entry.disk_bytes);
        }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn add_range(&mut self, mut start: u64, mut end: u64) {
        // Coalesce all overlapping and adjacent ranges.
        while let Some((&known_start, &known_end)) = self.ranges.range(..=end).next_back()
            && known_end >= start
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

/// Returns whether a file is known to have more than `max` extents.
pub fn has_more_extents_than(file: &RegularFile, max: usize) -> bool {
    let extents = os::storage::extents(file.as_file()).take(max.saturating_add(1));
    extents.map_while(Result::ok).count() > max
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Names the entries `a`, `b` and so on.
    fn disk_use(entries: &[&[(u64, u64, bool)]]) -> DiskUsage {
        let mut usage = DiskUsage {
            without_ranges: BTreeMap::from([("t".into(), 7)]),
            ..DiskUsage::default()
        };
        for (number, ranges) in (0u8..).zip(entries) {
            let name = char::from(b'a' + number);
            usage.entries.push(name.into());
            let ranges = ranges.iter();
            let ranges = ranges.map(|(start, end, is_shared)| (*start..*end, *is_shared));
            usage.add(number.into(), ranges.collect());
        }
        usage
    }

    fn freed(entries: &[&[(u64, u64, bool)]], removed: &[&str]) -> u64 {
        disk_use(entries).freed_by(&removed.iter().copied().collect())
    }

    #[test]
    fn combined_usage_is_order_independent() {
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
            let mut space = DiskUsageAccumulator::default();
            for index in 0..ranges.len() {
                let (start, end) = ranges[(index + turn) % ranges.len()];
                space.add_range(start, end);
            }
            assert_eq!(space.bytes(), 50, "{space:?}");
            assert_eq!(space.ranges.len(), 1);
        }
    }

    #[test]
    fn shared_space_counts_once() {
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
        // The middle entry does not hold the shared extent.
        let three: [&[_]; 3] = [
            &[(0, 50, true)],
            &[(60, 70, false)],
            &[(0, 50, true), (50, 60, false)],
        ];
        assert_eq!(freed(&three, &["a", "b"]), 10);
        assert_eq!(freed(&three, &["a", "c"]), 60);
    }

    #[test]
    fn usage_matches_bytewise_model() {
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
            let usage = disk_use(&slices);
            let used = (0..BYTES).filter(|byte| (0..4).any(|entry| holds(entry, *byte)));
            assert_eq!(usage.used_bytes(), used.count() as u64 + 7, "{entries:?}");
            for removed in 0..16 {
                let is_removed = |entry: &usize| removed & (1 << entry) != 0;
                let freed = (0..BYTES).filter(|byte| {
                    let mut holders = (0..4).filter(|entry| holds(*entry, *byte)).peekable();
                    holders.peek().is_some() && holders.all(|entry| is_removed(&entry))
                });
                let names = ["a", "b", "c", "d"];
                let names = (0..4).filter(is_removed).map(|entry| names[entry]);
                let found = usage.freed_by(&names.collect());
                assert_eq!(found, freed.count() as u64, "{removed:b} of {entries:?}");
            }
        }
    }

    #[test]
    fn memory_grows_only_with_unshared_extents() {
        const PIECES: u64 = 10_000;
        // The extents are not adjacent, and each backup relocates one more of them.
        let mut usage = DiskUsage::default();
        for backup in 0..100 {
            let moved = |piece| if piece < backup { PIECES * 9 } else { 0 };
            let extents = (0..PIECES).map(|piece| {
                let start = piece * 8192 + moved(piece) * 8192;
                (start..start + 4096, true)
            });
            usage.entries.push(format!("{backup}"));
            usage.add(backup as u32, extents.collect());
        }
        assert!(
            usage.parts.len() < PIECES as usize + 200,
            "{}",
            usage.parts.len()
        );
        let all: Vec<_> = (0..100).map(|backup| format!("{backup}")).collect();
        assert_eq!(
            usage.freed_by(&all.iter().map(String::as_str).collect()),
            usage.used_bytes() - 2 * 4096,
            "the oldest and the newest one have a piece that is marked as shared, but not here"
        );
    }
}
