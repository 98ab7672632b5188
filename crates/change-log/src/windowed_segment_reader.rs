//! Reads many segments at once within a fixed memory budget.
//!
//! A block has 512 KiB, and a burst of changes leaves hundreds of segments, so there is no room for
//! a block of each. Each segment gets a window of the budget instead, and its block is decompressed
//! again when the window is used up. That costs CPU time only when there are many segments, and
//! needs no temporary file on the disk that etcd uses.

use crate::record::{LogRecord, RecordLocation};
use crate::segment_reader::{Segment, SegmentError, UNREADABLE_RECORD};

/// Returns the largest window size at which all segments fit in the budget. Small segments leave
/// more for the others.
pub(crate) fn window_bytes(segments: &[&Segment<'_>], mut budget_bytes: usize) -> usize {
    let mut sizes: Vec<_> = segments
        .iter()
        .map(|segment| segment.max_block_bytes())
        .collect();
    sizes.sort_unstable();
    for (index, size) in sizes.iter().enumerate() {
        let share = budget_bytes / (sizes.len() - index);
        if *size > share {
            return share;
        }
        budget_bytes -= size;
    }
    usize::MAX
}

/// State shared by the windows of all segments.
pub(crate) struct SharedBlockCache {
    prefix: Box<[u8]>,
    /// Keys before this one are skipped. It starts with `prefix`.
    first_key: Box<[u8]>,
    window_bytes: usize,
    /// The most recently decompressed block. `block_of` holds its segment index and block index.
    block: Vec<u8>,
    block_of: Option<(usize, usize)>,
}

impl SharedBlockCache {
    pub(crate) fn new(prefix: &[u8], first_key: &[u8], window_bytes: usize) -> Self {
        SharedBlockCache {
            prefix: prefix.into(),
            first_key: first_key.into(),
            window_bytes,
            block: Vec::new(),
            block_of: None,
        }
    }

    fn load(&mut self, window: &SegmentWindow<'_, '_>, block: usize) -> Result<(), SegmentError> {
        let target = Some((window.index, block));
        if self.block_of != target {
            // Freed first, so that two blocks are never in memory.
            (self.block, self.block_of) = (Vec::new(), None);
            self.block = window.segment.read_block(block)?;
            self.block_of = target;
        }
        Ok(())
    }
}

/// The location of the current record.
enum CurrentRecord {
    InWindow(RecordLocation),
    /// In the block with this index, because it is larger than the window.
    InBlock(usize, RecordLocation),
}

/// A cursor over the records of one segment that have the prefix.
pub(crate) struct SegmentWindow<'s, 'f> {
    segment: &'s Segment<'f>,
    index: usize,
    /// Complete records, copied from a block.
    bytes: Vec<u8>,
    current: Option<CurrentRecord>,
    /// The block, and the offset in it, of the first record after the window. `None` if there is
    /// none with the prefix.
    rest: Option<(usize, usize)>,
}

impl<'s, 'f> SegmentWindow<'s, 'f> {
    /// Creates a cursor before the first record. `index` is unique among the users of `shared`.
    pub(crate) fn new(segment: &'s Segment<'f>, index: usize, shared: &SharedBlockCache) -> Self {
        SegmentWindow {
            segment,
            index,
            bytes: Vec::new(),
            current: None,
            rest: Some((segment.first_block_for(&shared.first_key), 0)),
        }
    }

    pub(crate) fn current<'r>(
        &'r self,
        shared: &'r mut SharedBlockCache,
    ) -> Result<Option<LogRecord<'r>>, SegmentError> {
        Ok(match &self.current {
            None => None,
            Some(CurrentRecord::InWindow(location)) => location.record(&self.bytes),
            Some(CurrentRecord::InBlock(block, location)) => {
                shared.load(self, *block)?;
                location.record(&shared.block)
            }
        })
    }

    pub(crate) fn advance(&mut self, shared: &mut SharedBlockCache) -> Result<(), SegmentError> {
        if let Some(CurrentRecord::InWindow(location)) = self.current.take() {
            self.current =
                RecordLocation::at(&self.bytes, location.end()).map(CurrentRecord::InWindow);
        }
        while self.current.is_none() {
            let has_block = |(block, _): &(usize, usize)| *block < self.segment.block_count();
            let Some((block, offset)) = self.rest.filter(has_block) else {
                self.bytes = Vec::new();
                break;
            };
            shared.load(self, block)?;
            self.fill(shared, block, offset)?;
        }
        Ok(())
    }

    /// Copies as many records from the loaded block as fit in the window.
    fn fill(
        &mut self,
        shared: &SharedBlockCache,
        block: usize,
        offset: usize,
    ) -> Result<(), SegmentError> {
        let bytes = shared.block.as_slice();
        let (mut start, mut end, mut is_last) = (offset, offset, false);
        while end < bytes.len() {
            let location = RecordLocation::at(bytes, end).ok_or(UNREADABLE_RECORD)?;
            let key = location.record(bytes).ok_or(UNREADABLE_RECORD)?.key;
            if !key.starts_with(&shared.prefix) || key < &*shared.first_key {
                is_last = key > &*shared.first_key;
                if is_last || start < end {
                    break;
                }
                start = location.end();
            } else if location.end() - start > shared.window_bytes {
                if start == end {
                    (start, end) = (location.end(), location.end());
                    self.current = Some(CurrentRecord::InBlock(block, location));
                }
                break;
            }
            end = location.end();
        }
        self.rest = if is_last {
            None
        } else if end < bytes.len() {
            Some((block, end))
        } else {
            Some((block + 1, 0))
        };
        if let Some(records) = bytes.get(start..end).filter(|records| !records.is_empty()) {
            // A buffer that grows a little with each refill fragments the heap, so a window that
            // will be refilled gets its full size at once.
            let capacity = match self.rest {
                Some(_) => shared.window_bytes.min(self.segment.max_block_bytes()),
                None => records.len(),
            };
            self.bytes.clear();
            self.bytes.reserve_exact(capacity);
            self.bytes.extend_from_slice(records);
            self.current = RecordLocation::at(&self.bytes, 0).map(CurrentRecord::InWindow);
        }
        Ok(())
    }
}
