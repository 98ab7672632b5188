//! Tests of the backup directory.

mod contents;
mod corruption;
