//! Generates reproducible random numbers.

/// A deterministic generator, so that a failure can be reproduced from its history number.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Random(0x9E37_79B9_7F4A_7C15_u64.wrapping_mul(seed.wrapping_add(1)))
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % end
    }
}
