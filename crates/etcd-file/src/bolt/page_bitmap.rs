//! Stores a set of pages as one bit per page.

/// A set of page or record numbers below a fixed bound.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bitmap {
    words: Vec<u64>,
}

impl Bitmap {
    pub(crate) fn new(bits: u64) -> Self {
        Bitmap {
            words: vec![0; bits.div_ceil(64) as usize],
        }
    }

    /// Adds `bit`. Returns false if it is already present or out of range.
    pub(crate) fn insert(&mut self, bit: u64) -> bool {
        match self.words.get_mut((bit / 64) as usize) {
            Some(word) => {
                let mask = 1 << (bit % 64);
                let new = *word & mask == 0;
                *word |= mask;
                new
            }
            None => false,
        }
    }

    pub(crate) fn intersects(&self, other: &Bitmap) -> bool {
        self.words
            .iter()
            .zip(&other.words)
            .any(|(own, other)| own & other != 0)
    }

    pub(crate) fn contains(&self, bit: u64) -> bool {
        self.words
            .get((bit / 64) as usize)
            .is_some_and(|word| word & (1 << (bit % 64)) != 0)
    }
}
