//! Random ids.

use backup_plan::restore::token::RestoreId;
use rustix::rand::{GetRandomFlags, getrandom};
use std::io;

/// An id that no other restore has.
///
/// # Errors
/// The operating system has no random bytes.
pub fn random_id() -> io::Result<RestoreId> {
    let mut bytes = [0; 16];
    match getrandom(&mut bytes, GetRandomFlags::empty()) {
        Ok(filled) if filled == bytes.len() => Ok(RestoreId::of_random(bytes)),
        Ok(_) => Err(io::Error::other("cannot generate random bytes")),
        Err(error) => Err(io::Error::other(format!(
            "cannot generate random bytes: {error}"
        ))),
    }
}
