//! Formatting of text that is safe to print or to paste into a shell.

pub mod causes;
pub mod escape;
pub mod hex;
pub mod instruction;
pub mod shell;
pub mod size;
pub mod time;
