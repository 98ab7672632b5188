//! Sorts key-value records in bounded memory with an external merge sort.
//!
//! Runs that have been merged the same number of times form a level and share a scratch file. A
//! full level is merged into one run of the next, so each record is written at most once per level.

use crate::{ScratchFileFactory, ScratchStorage};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io;
use std::ops::Range;

/// The size of the in-memory run.
const RUN_BYTES: usize = 6 << 20;
/// Up to this many bytes of records need no scratch file, so small inputs can be sorted on a full
/// or read-only disk.
const MAX_UNSPILLED_BYTES: usize = 1 << 20;
/// The merge fan-in. Each run needs a buffer and its next key in memory.
const MAX_RUNS: usize = 128;
const BUFFER_BYTES: usize = 16 << 10;
/// Each record starts with the lengths of its key and value.
const HEAD_BYTES: usize = 4 + 4;

/// Collects records in any order and sorts them by key.
pub struct ExternalSorter<'s> {
    scratch: &'s dyn ScratchFileFactory,
    limits: Limits,
    only_newest: bool,
    bytes: Vec<u8>,
    records: Vec<RecordSpan>,
    /// The longest record so far, in bytes.
    longest: usize,
    /// Keyed by the number of merges. Higher levels are older.
    levels: BTreeMap<usize, Level>,
}

struct Limits {
    run_bytes: usize,
    max_runs: usize,
}

struct RecordSpan {
    start: usize,
    key_end: usize,
    end: usize,
}

/// Consecutive runs in one scratch file, oldest first.
struct Level {
    file: Box<dyn ScratchStorage>,
    runs: Vec<Range<u64>>,
}

impl<'s> ExternalSorter<'s> {
    /// Creates a stable sorter that keeps all records.
    #[must_use]
    pub fn keep_all(scratch: &'s dyn ScratchFileFactory) -> Self {
        Self::new(scratch, false)
    }

    /// Creates a sorter that keeps only the last record pushed for each key.
    #[must_use]
    pub fn keep_last(scratch: &'s dyn ScratchFileFactory) -> Self {
        Self::new(scratch, true)
    }

    fn new(scratch: &'s dyn ScratchFileFactory, only_newest: bool) -> Self {
        ExternalSorter {
            scratch,
            limits: Limits {
                run_bytes: RUN_BYTES,
                max_runs: MAX_RUNS,
            },
            only_newest,
            bytes: Vec::new(),
            records: Vec::new(),
            longest: 0,
            levels: BTreeMap::new(),
        }
    }

    pub fn push(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let bytes = HEAD_BYTES + key.len() + value.len();
        if !self.records.is_empty() && self.bytes.len() + bytes > self.limits.run_bytes {
            self.end_run()?;
        }
        let start = self.bytes.len();
        // Grow by doubling, but not beyond the size of a run.
        if start + bytes > self.bytes.capacity() {
            let doubled = (2 * start).min(self.limits.run_bytes);
            self.bytes.reserve_exact(doubled.max(start + bytes) - start);
        }
        self.bytes.extend(encode_lengths(key, value)?);
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.records.push(RecordSpan {
            start,
            key_end: start + HEAD_BYTES + key.len(),
            end: start + bytes,
        });
        self.longest = self.longest.max(bytes);
        Ok(())
    }

    fn end_run(&mut self) -> io::Result<()> {
        let bytes = &self.bytes;
        let part = |range: Range<usize>| bytes.get(range).unwrap_or_default();
        let key = |span: &RecordSpan| part(span.start + HEAD_BYTES..span.key_end);
        self.records.sort_unstable_by(|span, other| {
            (key(span), span.start).cmp(&(key(other), other.start))
        });
        let mut run = RunWriter::begin(&mut self.levels, 0, self.scratch)?;
        let mut records = self.records.iter().peekable();
        while let Some(span) = records.next() {
            let is_replaced =
                self.only_newest && records.peek().is_some_and(|next| key(next) == key(span));
            if !is_replaced {
                run.write(part(span.start..span.end))?;
            }
        }
        run.end()?;
        self.bytes.clear();
        self.records.clear();
        let mut depth = 0;
        while let Some(level) = self.levels.get(&depth)
            && level.runs.len() >= self.limits.max_runs
        {
            self.merge(depth)?;
            depth += 1;
        }
        Ok(())
    }

    /// Merges a level into one run of the next level.
    fn merge(&mut self, depth: usize) -> io::Result<()> {
        let Some(level) = self.levels.remove(&depth) else {
            return Ok(());
        };
        let mut sorted = SortedRecords::from_levels([level], self.only_newest, self.longest)?;
        let mut run = RunWriter::begin(&mut self.levels, depth + 1, self.scratch)?;
        while let Some((key, value)) = sorted.next()? {
            run.write(&encode_lengths(key, value)?)?;
            run.write(key)?;
            run.write(value)?;
        }
        run.end()
    }

    pub fn finish(mut self) -> io::Result<SortedRecords> {
        if self.levels.is_empty() && self.bytes.len() <= MAX_UNSPILLED_BYTES {
            let file = Box::new(Vec::<u8>::new());
            let runs = Vec::new();
            self.levels.insert(0, Level { file, runs });
        }
        if !self.records.is_empty() {
            self.end_run()?;
        }
        self.bytes = Vec::new();
        self.records = Vec::new();
        let runs = |levels: &BTreeMap<usize, Level>| -> usize {
            levels.values().map(|level| level.runs.len()).sum()
        };
        let mut depth = 0;
        while runs(&self.levels) > self.limits.max_runs {
            self.merge(depth)?;
            depth += 1;
        }
        let older_first = self.levels.into_values().rev();
        SortedRecords::from_levels(older_first, self.only_newest, self.longest)
    }
}

/// Returns a sort key that puts higher numbers first.
#[must_use]
pub fn descending(number: i64) -> [u8; 8] {
    (number ^ i64::MAX).to_be_bytes()
}

/// The inverse of [`descending`].
#[must_use]
pub fn from_descending(key: [u8; 8]) -> i64 {
    i64::from_be_bytes(key) ^ i64::MAX
}

fn encode_lengths(key: &[u8], value: &[u8]) -> io::Result<[u8; HEAD_BYTES]> {
    let len = |bytes: &[u8]| u32::try_from(bytes.len()).map_err(io::Error::other);
    let head = u64::from(len(key)?) | u64::from(len(value)?) << 32;
    Ok(head.to_le_bytes())
}

/// Appends a run to a level.
struct RunWriter<'l> {
    level: &'l mut Level,
    start: u64,
    buffer: Vec<u8>,
}

impl<'l> RunWriter<'l> {
    fn begin(
        levels: &'l mut BTreeMap<usize, Level>,
        depth: usize,
        scratch: &dyn ScratchFileFactory,
    ) -> io::Result<Self> {
        use std::collections::btree_map::Entry;
        let level = match levels.entry(depth) {
            Entry::Occupied(level) => level.into_mut(),
            Entry::Vacant(slot) => slot.insert(Level {
                file: scratch.create()?,
                runs: Vec::new(),
            }),
        };
        Ok(RunWriter {
            start: level.runs.last().map_or(0, |last| last.end),
            level,
            buffer: Vec::with_capacity(2 * BUFFER_BYTES),
        })
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.buffer.len() + bytes.len() > 2 * BUFFER_BYTES {
            self.level.file.append(&self.buffer)?;
            self.buffer.clear();
        }
        if bytes.len() > BUFFER_BYTES {
            return self.level.file.append(bytes);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn end(self) -> io::Result<()> {
        self.level.file.append(&self.buffer)?;
        let end = self.level.file.size_bytes()?;
        self.level.runs.push(self.start..end);
        Ok(())
    }
}

/// A cursor over the sorted records.
pub struct SortedRecords {
    files: Vec<Box<dyn ScratchStorage>>,
    /// Oldest first.
    runs: Vec<RunReader>,
    /// The next record of each run.
    next: BinaryHeap<Reverse<RunHead>>,
    only_newest: bool,
    longest: usize,
    key: Vec<u8>,
    value: Vec<u8>,
}

/// Ordered so that, for equal keys, the older run comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RunHead {
    key: Vec<u8>,
    run: usize,
    value_bytes: usize,
}

impl SortedRecords {
    fn from_levels(
        levels: impl IntoIterator<Item = Level>,
        only_newest: bool,
        longest: usize,
    ) -> io::Result<Self> {
        let mut sorted = SortedRecords {
            files: Vec::new(),
            runs: Vec::new(),
            next: BinaryHeap::new(),
            only_newest,
            longest,
            key: Vec::new(),
            value: Vec::new(),
        };
        for level in levels {
            let file = sorted.files.len();
            sorted.files.push(level.file);
            let runs = level.runs.into_iter().map(|rest| RunReader {
                file,
                start: rest.start,
                rest,
                buffer: Vec::new(),
                at: 0,
            });
            sorted.runs.extend(runs);
        }
        sorted.rewind()?;
        Ok(sorted)
    }

    /// Returns to the first record.
    pub fn rewind(&mut self) -> io::Result<()> {
        self.next.clear();
        for run in &mut self.runs {
            run.rest.start = run.start;
            run.buffer.clear();
        }
        (0..self.runs.len()).try_for_each(|run| self.queue_next(run, Vec::new()))
    }

    /// Queues the next record of a run. `key` is a buffer to reuse.
    fn queue_next(&mut self, run: usize, mut key: Vec<u8>) -> io::Result<()> {
        let Some(reader) = self.runs.get_mut(run).filter(|run| !run.is_at_end()) else {
            return Ok(());
        };
        let mut head = [0; HEAD_BYTES];
        reader.read(&self.files, &mut head)?;
        let head = u64::from_le_bytes(head);
        let (key_bytes, value_bytes) = (head as u32 as usize, (head >> 32) as usize);
        if HEAD_BYTES + key_bytes + value_bytes > self.longest {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the data read back differs from what was written",
            ));
        }
        key.resize(key_bytes, 0);
        reader.read(&self.files, &mut key)?;
        self.next.push(Reverse(RunHead {
            key,
            run,
            value_bytes,
        }));
        Ok(())
    }

    /// Returns the next key and value.
    // Not an iterator: the record is in a buffer that the next call replaces.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> io::Result<Option<(&[u8], &[u8])>> {
        loop {
            let Some(Reverse(next)) = self.next.pop() else {
                return Ok(None);
            };
            if let Some(reader) = self.runs.get_mut(next.run) {
                self.value.resize(next.value_bytes, 0);
                reader.read(&self.files, &mut self.value)?;
            }
            let used = std::mem::replace(&mut self.key, next.key);
            self.queue_next(next.run, used)?;
            let following = self.next.peek();
            let is_replaced = following.is_some_and(|Reverse(next)| next.key == self.key);
            if !(self.only_newest && is_replaced) {
                break;
            }
        }
        Ok(Some((&self.key, &self.value)))
    }
}

struct RunReader {
    /// An index into `SortedRecords::files`.
    file: usize,
    start: u64,
    /// The file range that has not been buffered yet.
    rest: Range<u64>,
    buffer: Vec<u8>,
    at: usize,
}

impl RunReader {
    fn is_at_end(&self) -> bool {
        self.rest.is_empty() && self.at >= self.buffer.len()
    }

    fn read(&mut self, files: &[Box<dyn ScratchStorage>], mut out: &mut [u8]) -> io::Result<()> {
        while !out.is_empty() {
            if self.at >= self.buffer.len() {
                let bytes = (self.rest.end - self.rest.start).min(BUFFER_BYTES as u64);
                let (Some(file), true) = (files.get(self.file), bytes > 0) else {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                };
                self.buffer.resize(bytes as usize, 0);
                file.read_exact_at(&mut self.buffer, self.rest.start)?;
                self.rest.start += bytes;
                self.at = 0;
            }
            let ready = self.buffer.get(self.at..).unwrap_or_default();
            let len = ready.len().min(out.len());
            let (now, later) = out.split_at_mut(len);
            now.copy_from_slice(ready.get(..len).unwrap_or_default());
            self.at += len;
            out = later;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scratch() -> io::Result<Box<dyn ScratchStorage>> {
        Ok(Box::new(Vec::<u8>::new()))
    }

    fn value(number: u32) -> Vec<u8> {
        let len = if number % 100 == 7 { 40_000 } else { 20 };
        [&number.to_le_bytes()[..], &vec![number as u8; len]].concat()
    }

    #[test]
    fn sort_is_stable_across_merge_levels() {
        for (records, only_newest) in [0, 1, 50, 700, 3000]
            .into_iter()
            .flat_map(|records| [(records, false), (records, true)])
        {
            let mut sorter = ExternalSorter::new(&scratch, only_newest);
            sorter.limits = Limits {
                run_bytes: 900,
                max_runs: 3,
            };
            let mut wanted: BTreeMap<Vec<u8>, Vec<u32>> = BTreeMap::new();
            for number in 0..records {
                let key = format!("key-{}", number * 7919 % 257).into_bytes();
                sorter.push(&key, &value(number)).unwrap();
                let of_key = wanted.entry(key).or_default();
                if only_newest {
                    of_key.clear();
                }
                of_key.push(number);
            }
            let mut sorted = sorter.finish().unwrap();
            assert!(sorted.runs.len() <= 3);
            for (key, numbers) in wanted {
                for number in numbers {
                    let found = sorted.next().unwrap();
                    assert_eq!(found, Some((&key[..], &value(number)[..])));
                }
            }
            assert_eq!(sorted.next().unwrap(), None);
        }
    }

    #[test]
    fn corrupt_scratch_file_fails_without_allocating() {
        let level = Level {
            file: Box::new(vec![0xff; 100]),
            runs: std::iter::once(0..100).collect(),
        };
        let error = SortedRecords::from_levels([level], false, 50)
            .err()
            .unwrap();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
