//! Generates random restore IDs.

use crate::new_cluster::token::RestoreId;
use disk::random::random_bytes;
use std::io;

pub fn random_restore_id() -> io::Result<RestoreId> {
    random_bytes().map(RestoreId::from_random)
}
