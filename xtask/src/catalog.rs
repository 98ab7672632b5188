//! `cargo xtask catalog` runs the simulation of the off-site catalog for many seeds.

use anyhow::Result;
use xtask::command::{cargo, run as run_command};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of histories
    #[arg(long, default_value = "100000")]
    seeds: u64,
    /// First seed to run
    #[arg(long, default_value = "0")]
    first: u64,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let mut tests = cargo();
    tests
        .args([
            "test",
            "--release",
            "-p",
            "offsite",
            "--test",
            "integration",
        ])
        .args([
            "--",
            "--nocapture",
            "simulation::random_histories",
            "simulation::changes::random",
        ])
        .env("LIFEBOAT_TEST_SEEDS", args.seeds.to_string())
        .env("LIFEBOAT_TEST_FIRST_SEED", args.first.to_string());
    run_command(&mut tests)
}
