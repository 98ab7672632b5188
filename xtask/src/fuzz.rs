//! `cargo xtask fuzz` runs the fuzz targets.

use anyhow::{Context, Result};
use std::process::Command;
use xtask::command::{root, run as run_command};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Time to run each target
    #[arg(long, default_value = "600", value_name = "SECONDS")]
    seconds: u64,
    /// Run only this target
    #[arg(long)]
    target: Option<String>,
}

const TARGETS: [&str; 11] = [
    "bolt",
    "revision",
    "value",
    "trailer",
    "record",
    "cron",
    "node_files",
    "environment_file",
    "rewrite",
    "wal",
    "diff",
];
/// Memory use above this limit counts as a leak; etcd-file guarantees a lower bound.
const MEMORY_LIMIT_MIB: u64 = 512;

/// Runs each target for the given time, and stops at the first crash.
pub(crate) fn run(args: &Args) -> Result<()> {
    for target in TARGETS {
        if args.target.as_deref().is_some_and(|only| only != target) {
            continue;
        }
        // New inputs go to the first directory; the second holds the seeds and is not modified.
        let found = format!("fuzz/target/corpus/{target}");
        std::fs::create_dir_all(root().join(&found)).with_context(|| found.clone())?;
        run_command(
            Command::new("cargo")
                .args(["+nightly", "fuzz", "run", target, &found])
                .arg(format!("fuzz/corpus/{target}"))
                .arg("--")
                .arg(format!("-max_total_time={}", args.seconds))
                .arg(format!("-rss_limit_mb={MEMORY_LIMIT_MIB}"))
                .args(["-max_len=65536", "-timeout=10", "-print_final_stats=1"])
                .current_dir(root()),
        )?;
    }
    Ok(())
}
