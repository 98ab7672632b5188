//! Defines the unit, the smallest part of a file that is uploaded.

/// The size of a unit, equal to etcd's database page size on common hardware.
pub const UNIT_BYTES: usize = 4096;
