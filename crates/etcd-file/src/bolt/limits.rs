//! Defines the limits that a bbolt file must stay within.

/// Longest key that bbolt accepts, in bytes.
pub const MAX_KEY_BYTES: u32 = 32768;

/// The maximum tree depth, including nested buckets. Real etcd trees have at most five levels.
pub const MAX_DEPTH: usize = 64;

/// The maximum number of pages that can be checked, which needs an 8 MiB bitmap. With 4 KiB pages
/// this is 256 GiB, 32 times the largest database that etcd recommends.
pub const MAX_PAGES: u64 = 1 << 26;
