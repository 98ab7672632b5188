//! Provides what the commands share: argument handling, terminal I/O and process setup.

pub(crate) mod backup_source;
pub(crate) mod color;
pub(crate) mod exit_code;
pub(crate) mod flags;
pub(crate) mod help;
pub(crate) mod history_source;
#[cfg(feature = "offsite")]
pub(crate) mod offsite_download;
pub(crate) mod output;
pub(crate) mod process_setup;
pub(crate) mod progress_bar;
pub(crate) mod prompt;
#[cfg(feature = "offsite")]
mod remote_backup;
#[cfg(feature = "offsite")]
pub(crate) mod signal_guard;
pub(crate) mod verify_report;
