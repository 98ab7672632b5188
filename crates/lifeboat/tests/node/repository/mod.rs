//! Tests the backup directory: its contents, and the handling of corrupt backups.

mod contents;
mod corruption;
