//! Formats text that is safe to print or to paste into a shell.
//!
//! - [`escape`]: escapes untrusted text for a terminal.
//! - [`shell`], [`instruction`]: command lines and numbered steps for an administrator.
//! - [`causes`], [`mod@hex`], [`size`]: error chains, hexadecimal and byte counts.

pub mod causes;
pub mod escape;
pub mod hex;
pub mod instruction;
pub mod shell;
pub mod size;
pub mod time;
