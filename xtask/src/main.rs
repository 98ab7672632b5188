//! Commands for the developers of etcd-lifeboat.

mod archive;
mod bench;
mod bill_of_materials;
mod book;
mod demo;
mod dependencies;
mod dice;
mod dist;
mod fuzz;
mod image;
mod image_layout;
mod licenses;
mod manual;
mod packages;
mod recovery;
mod release;
mod skew;
mod soak;
mod soak_file;
mod soak_torn;
mod source;
mod test;
mod types;

use clap::{Parser, Subcommand};

/// Commands for the developers of etcd-lifeboat.
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run all tests: formatting, lints, unit and integration tests beside real servers
    Test(test::Args),
    /// Get the etcd versions that the tests run beside
    Etcd,
    /// A real Kubernetes control plane on this machine, in one command
    #[command(disable_help_flag = true)]
    Cluster(Passed),
    /// Get the Kubernetes that the tests run beside
    #[command(disable_help_flag = true)]
    Kubernetes(Passed),
    /// Run the fuzz targets, which needs a nightly compiler
    Fuzz(fuzz::Args),
    /// Write the files that come from the program's own types
    Generate,
    /// Write the table of the types that API servers store, from the Go modules of Kubernetes and OpenShift
    Types,
    /// Write the table of what each release of Kubernetes and etcd no longer has, from their Go modules
    Upgrades,
    /// Watch three nodes keep backups of a real cluster, for a minute
    Demo,
    /// Let servers run for long under disturbances, or kill one over and over
    Soak(soak::Args),
    /// Damage a member at random and follow the recovery advice, for many seeds
    Recovery(recovery::Args),
    /// Test this version beside another one, which it builds
    Skew(skew::Args),
    /// Build the documentation as a book, in target/book
    Book,
    /// Build static programs for all architectures
    Dist,
    /// Build a container image for all architectures
    Image,
    /// Make all that people install, in target/release-VERSION
    Release(release::Args),
    /// Build packages for Debian and for systems with RPM, for all architectures
    Packages,
    /// Measure beside etcd's own tools
    Bench(bench::Args),
}

/// For a program that is built only when it is needed.
#[derive(clap::Args)]
struct Passed {
    /// See `--help` of the command
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<std::ffi::OsString>,
}

fn in_cluster_crate(name: &str, passed: &Passed) -> anyhow::Result<()> {
    let status = xtask::command::cargo()
        .args(["run", "--quiet", "--package", "xtask-cluster", "--", name])
        .args(&passed.args)
        .current_dir(std::env::current_dir()?)
        .status()?;
    // It has said why.
    std::process::exit(status.code().unwrap_or(1));
}

fn main() -> anyhow::Result<()> {
    match Cli::parse().command {
        Command::Test(args) => test::run(&args),
        Command::Etcd => xtask::etcd::run(),
        Command::Fuzz(args) => fuzz::run(&args),
        Command::Generate => in_cluster_crate("generate", &Passed { args: Vec::new() }),
        Command::Types => types::run(),
        Command::Upgrades => types::upgrades(),
        Command::Demo => demo::run(),
        Command::Recovery(args) => recovery::run(&args),
        Command::Skew(args) => skew::run(&args),
        Command::Soak(args) => soak::run(&args),
        Command::Kubernetes(args) => in_cluster_crate("kubernetes", &args),
        Command::Cluster(args) => in_cluster_crate("cluster", &args),
        Command::Book => book::run(),
        Command::Dist => dist::run().map(drop),
        Command::Image => image::run(),
        Command::Release(args) => release::run(&args),
        Command::Packages => packages::run(),
        Command::Bench(args) => bench::run(&args),
    }
}
