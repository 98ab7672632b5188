//! Defines backup metadata and the decisions that are based on it. Uses no disk, network or clock;
//! the current time is an argument.
//!
//! One function decides whether backups are stale. Each caller passes its own clock's time, so
//! stale backups are detected even if the backup server hangs.

pub mod duration_parser;
pub mod failure_reason;
pub mod incarnation;
pub mod metadata;
pub mod quota;
pub mod replacement;
pub mod retention;
pub mod schedule;
pub mod scrub;
pub mod select_latest;
pub mod size_parser;
pub mod source_selection;
pub mod time_parser;
