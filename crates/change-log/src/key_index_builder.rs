//! Builds the key index in one pass over a database, using an external merge sort to bound memory.

use crate::LogPosition;
use crate::key_index::KeyIndexError;
use crate::key_index::table::{ENTRY_BYTES, Entry, Header, hash};
use crate::segment_name::IncarnationId;
use crate::source_database::{IngestError, SourceDatabase};
use etcd_file::{ProgressCallback, ScratchFileFactory, ScratchStorage};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, Write};

/// The number of entries that are sorted in memory (8 MiB).
const RUN_ENTRIES: usize = 1 << 18;
const CHUNK_ENTRIES: usize = 400;

/// Writes the key index for all records of a database up to a position.
pub fn build_key_index(
    database: &SourceDatabase<'_>,
    incarnation: IncarnationId,
    up_to: LogPosition,
    secret: [u64; 2],
    scratch: &dyn ScratchFileFactory,
    progress: ProgressCallback<'_>,
    out: &mut dyn Write,
) -> Result<(), IngestError> {
    let header = Header {
        incarnation,
        up_to,
        secret,
    };
    let mut runs = Runs::default();
    let mut run = Vec::new();
    database.for_each_key(None, up_to, progress, |key, newest| {
        run.push(Entry {
            hash: hash(secret, key),
            newest,
        });
        if run.len() == RUN_ENTRIES {
            runs.add(&mut run, scratch)?;
        }
        Ok(())
    })?;
    out.write_all(&header.to_bytes())?;
    let mut write = |entry: Entry| entry.write_if_live(out);
    if runs.file.is_none() {
        return Ok(newest_per_key(&mut run).try_for_each(write)?);
    }
    runs.add(&mut run, scratch)?;
    drop(run);
    runs.merge(&mut write)?;
    Ok(())
}

/// Sorts the entries by hash and keeps the newest of each key. `run` must be in revision order.
fn newest_per_key(run: &mut Vec<Entry>) -> impl Iterator<Item = Entry> {
    run.sort_by_key(|entry| entry.hash);
    let mut entries = run.drain(..).peekable();
    std::iter::from_fn(move || {
        let mut newest = entries.next()?;
        while let Some(newer) = entries.next_if(|next| next.hash == newest.hash) {
            newest = newer;
        }
        Some(newest)
    })
}

#[derive(Default)]
struct Runs {
    file: Option<Box<dyn ScratchStorage>>,
    bytes: u64,
    /// The byte range of each run in the file.
    ranges: Vec<std::ops::Range<u64>>,
}

impl Runs {
    fn add(&mut self, run: &mut Vec<Entry>, scratch: &dyn ScratchFileFactory) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(scratch.create()?),
        };
        let start = self.bytes;
        let mut buf = Vec::with_capacity(CHUNK_ENTRIES * ENTRY_BYTES);
        let mut entries = newest_per_key(run).peekable();
        while let Some(entry) = entries.next() {
            buf.extend(entry.to_bytes());
            if buf.len() == CHUNK_ENTRIES * ENTRY_BYTES || entries.peek().is_none() {
                file.append(&buf)?;
                self.bytes += buf.len() as u64;
                buf.clear();
            }
        }
        self.ranges.push(start..self.bytes);
        Ok(())
    }

    /// Writes the newest entry of each key, in hash order.
    fn merge(self, write: &mut dyn FnMut(Entry) -> io::Result<()>) -> Result<(), KeyIndexError> {
        let Some(file) = self.file else { return Ok(()) };
        let mut readers: Vec<_> = self
            .ranges
            .into_iter()
            .map(|rest| RunReader {
                rest,
                chunk: Vec::new(),
            })
            .collect();
        // For equal hashes, the entry from the later run is newer and is popped first.
        let mut heads = BinaryHeap::new();
        for (index, reader) in readers.iter_mut().enumerate() {
            if let Some(entry) = reader.next(&*file)? {
                heads.push((Reverse(entry.hash), index, entry.newest));
            }
        }
        let mut last = None;
        while let Some((Reverse(hash), index, newest)) = heads.pop() {
            if last.replace(hash) != Some(hash) {
                write(Entry { hash, newest })?;
            }
            let next = readers.get_mut(index).map(|reader| reader.next(&*file));
            if let Some(entry) = next.transpose()?.flatten() {
                heads.push((Reverse(entry.hash), index, entry.newest));
            }
        }
        Ok(())
    }
}

struct RunReader {
    rest: std::ops::Range<u64>,
    /// Buffered entries, in reverse order.
    chunk: Vec<Entry>,
}

impl RunReader {
    fn next(&mut self, file: &dyn ScratchStorage) -> io::Result<Option<Entry>> {
        if self.chunk.is_empty() && !self.rest.is_empty() {
            let bytes = (self.rest.end - self.rest.start).min((CHUNK_ENTRIES * ENTRY_BYTES) as u64);
            let mut buf = vec![0; bytes as usize];
            file.read_exact_at(&mut buf, self.rest.start)?;
            self.rest.start += bytes;
            self.chunk
                .extend(buf.as_chunks().0.iter().rev().map(Entry::from_bytes));
        }
        Ok(self.chunk.pop())
    }
}
