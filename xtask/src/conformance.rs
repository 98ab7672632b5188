//! `cargo xtask conformance` checks that every command returns the requested point in time or
//! fails, for many seeds.

use anyhow::{Result, ensure};
use std::path::PathBuf;
use xtask::command::{cargo, run as run_command};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of seeds. With 30 or more, every combination of a command, a source and a kind of
    /// point must be covered
    #[arg(long, default_value = "30")]
    seeds: u64,
    /// First seed to run
    #[arg(long, default_value = "0")]
    first: u64,
    /// Number of seeds to run in parallel
    #[arg(long, default_value = "10")]
    jobs: u64,
    /// Test this binary instead of the checkout's
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Copy the backups, the bucket and the server logs of failed seeds to this new directory
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    xtask::etcd::run()?;
    let mut tests = cargo();
    tests
        .args(["test", "-p", "lifeboat", "--test", "node"])
        .args(["--", "--ignored", "--nocapture", "conformance::"])
        .env("LIFEBOAT_TEST_SEEDS", args.seeds.to_string())
        .env("LIFEBOAT_TEST_FIRST_SEED", args.first.to_string())
        .env("LIFEBOAT_TEST_JOBS", args.jobs.to_string());
    if let Some(program) = &args.program {
        tests.env("LIFEBOAT_TEST_OTHER_PROGRAM", program.canonicalize()?);
    }
    if let Some(dir) = &args.keep {
        ensure!(!dir.exists(), "{} already exists", dir.display());
        tests.env("LIFEBOAT_TEST_KEEP", std::path::absolute(dir)?);
    }
    run_command(&mut tests)
}
