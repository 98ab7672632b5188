//! Random ids.

use crate::new_cluster::token::RestoreId;
use disk::random::random_bytes;
use std::io;

/// An id that no other restore has.
///
/// # Errors
/// The operating system has no random bytes.
pub fn random_id() -> io::Result<RestoreId> {
    random_bytes().map(RestoreId::of_random)
}
