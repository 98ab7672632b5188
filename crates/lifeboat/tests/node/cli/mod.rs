//! Tests of the command line, its help and its reference.

mod help;
mod reference;
mod spellings;
mod tutorial;
