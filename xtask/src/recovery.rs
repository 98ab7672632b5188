//! `cargo xtask recovery` corrupts a member at random and follows the advice, for many seeds.

use anyhow::Result;
use std::path::PathBuf;
use xtask::command::{cargo, run as run_command};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of seeds
    #[arg(long, default_value = "1000")]
    seeds: u64,
    /// First seed to run
    #[arg(long, default_value = "0")]
    first: u64,
    /// Diagnose and restore with this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    xtask::etcd::run()?;
    let mut tests = cargo();
    tests
        .args(["test", "-p", "lifeboat", "--test", "node"])
        .args(["--", "--ignored", "--nocapture", "many_seeds"])
        .env("LIFEBOAT_TEST_SEEDS", args.seeds.to_string())
        .env("LIFEBOAT_TEST_FIRST_SEED", args.first.to_string());
    if let Some(program) = &args.program {
        tests.env("LIFEBOAT_TEST_OTHER_PROGRAM", program.canonicalize()?);
    }
    run_command(&mut tests)
}
