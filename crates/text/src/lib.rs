//! Formats text that is safe to print or to paste into a shell.

pub mod display;
pub mod escape;
pub mod manual_steps;
pub mod shell;
pub mod tabular;
