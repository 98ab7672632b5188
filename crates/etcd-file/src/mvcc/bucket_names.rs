//! Names the etcd buckets that several modules read.

pub(crate) const KEY_BUCKET: &[u8] = b"key";
pub(crate) const LEASE_BUCKET: &[u8] = b"lease";
pub(crate) const META_BUCKET: &[u8] = b"meta";
