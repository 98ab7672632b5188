//! Reads the commit and the uncommitted changes of this checkout.

use anyhow::{Context, Result};
use std::process::Command;
use xtask::command::{output, root};

pub(crate) struct CheckoutInfo {
    pub(crate) commit: String,
    /// The commit time in RFC 3339, which is the only timestamp in a release.
    pub(crate) time: String,
    /// Files with changes that are not committed, as `git status --short` lists them.
    pub(crate) changes: String,
}

impl CheckoutInfo {
    pub(crate) fn read() -> Result<CheckoutInfo> {
        let git = |args: &[&str]| output(Command::new("git").args(args).current_dir(root()));
        let seconds = git(&["log", "-1", "--format=%ct"])?;
        let time = jiff::Timestamp::from_second(seconds.trim().parse()?);
        Ok(CheckoutInfo {
            commit: git(&["rev-parse", "HEAD"])?.trim().to_string(),
            time: time.context("invalid commit time")?.to_string(),
            changes: git(&["status", "--short"])?,
        })
    }
}
