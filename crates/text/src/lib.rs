//! Formats text that is safe to print or to paste into a shell.
//!
//! - [`escape`]: escapes untrusted text for a terminal.
//! - [`shell`], [`manual_steps`]: command lines and numbered steps for an administrator.
//! - [`error_chain`], [`mod@hex`], [`size`]: error chains, hexadecimal and byte counts.

pub mod error_chain;
pub mod escape;
pub mod hex;
pub mod manual_steps;
pub mod shell;
pub mod size;
pub mod time;
