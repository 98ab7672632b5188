//! Stores a set of any size in temporary files, for lookups in ascending order.

use etcd_file::ScratchFileFactory;
use etcd_file::external_sort::{ExternalSorter, SortedRecords};
use std::io;

/// Collects members in any order. Errors are deferred to `finish`, because members come from
/// callbacks that cannot fail.
pub struct OnDiskKeySetBuilder<'s>(io::Result<ExternalSorter<'s>>);

impl<'s> OnDiskKeySetBuilder<'s> {
    #[must_use]
    pub fn new(scratch: &'s dyn ScratchFileFactory) -> Self {
        OnDiskKeySetBuilder(Ok(ExternalSorter::keep_last(scratch)))
    }

    pub fn insert(&mut self, key: &[u8]) {
        if let Ok(sorter) = &mut self.0
            && let Err(error) = sorter.push(key, b"")
        {
            self.0 = Err(error);
        }
    }

    pub fn finish(self) -> io::Result<OnDiskKeySet> {
        let mut set = OnDiskKeySet {
            sorted: self.0?.finish()?,
            next: None,
        };
        set.advance()?;
        Ok(set)
    }
}

pub struct OnDiskKeySet {
    sorted: SortedRecords,
    /// The smallest member that has not been skipped.
    next: Option<Vec<u8>>,
}

impl OnDiskKeySet {
    /// Returns whether `key` is a member. Keys must be looked up in ascending order.
    pub fn contains(&mut self, key: &[u8]) -> io::Result<bool> {
        while self.next.as_deref().is_some_and(|next| next < key) {
            self.advance()?;
        }
        Ok(self.next.as_deref() == Some(key))
    }

    /// Removes and returns the smallest member.
    pub(super) fn pop_first(&mut self) -> io::Result<Option<Vec<u8>>> {
        let first = self.next.take();
        self.advance()?;
        Ok(first)
    }

    fn advance(&mut self) -> io::Result<()> {
        self.next = self.sorted.next()?.map(|(key, _)| key.to_vec());
        Ok(())
    }
}
