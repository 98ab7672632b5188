//! Formats text that is safe to print or to paste into a shell.

pub mod error_chain;
pub mod escape;
pub mod hex;
pub mod manual_steps;
pub mod shell;
pub mod size;
pub mod time;
