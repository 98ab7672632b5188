//! Defines backup metadata and the decisions that are based on it. Uses no disk, network or clock;
//! the current time is an argument.
//!
//! One function decides whether backups are stale. Each caller passes its own clock's time, so
//! stale backups are detected even if the backup server hangs.
//!
//! - [`metadata`], [`failure_reason`]: what is recorded about a backup or a failed run.
//! - [`schedule`]: when backups and uploads are due, and when they are stale.
//! - [`retention`], [`scrub`]: which backups to retain, and which one to scrub next.
//! - [`incarnation`]: groups backups by the span between two resets or restores of etcd.
//! - [`select_latest`], [`time_parser`]: choose the backup to restore, and parse times.
//! - [`quota`]: how full etcd is.

pub mod failure_reason;
pub mod incarnation;
pub mod metadata;
pub mod quota;
pub mod retention;
pub mod schedule;
pub mod scrub;
pub mod select_latest;
pub mod time_parser;
