//! Gets random bytes from the operating system for unique names and IDs.

use std::io;

pub fn random_bytes() -> io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    match os::storage::read_random(&mut bytes) {
        Ok(filled) if filled == bytes.len() => Ok(bytes),
        Ok(_) => Err(io::Error::other("cannot generate random bytes")),
        Err(error) => Err(io::Error::other(format!(
            "cannot generate random bytes: {error}"
        ))),
    }
}
