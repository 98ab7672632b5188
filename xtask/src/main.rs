//! Implements `cargo xtask`, the development tasks for etcd-lifeboat.

mod archive;
mod bench;
mod bill_of_materials;
mod book;
mod catalog;
pub mod command;
mod conformance;
mod demo;
mod dependencies;
mod dice;
mod dist;
pub mod etcd;
mod fuzz;
mod image;
mod image_layout;
mod licenses;
mod manual;
mod packages;
mod plugins;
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

/// Development tasks for etcd-lifeboat
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the formatting check, the lints, and the unit and integration tests
    Test(test::Args),
    /// Download or build the etcd versions that the tests use
    Etcd,
    /// Run a real Kubernetes control plane on this machine
    #[command(disable_help_flag = true)]
    Cluster(ForwardedArgs),
    /// Download or build the Kubernetes versions that the tests use
    #[command(disable_help_flag = true)]
    Kubernetes(ForwardedArgs),
    /// Run the fuzz targets, which needs a nightly compiler
    Fuzz(fuzz::Args),
    /// Regenerate the Helm chart, the Kyverno exceptions and the reference pages
    Generate,
    /// Regenerate the table of stored types from the Kubernetes and OpenShift Go modules
    Types,
    /// Regenerate the table of removals in each Kubernetes and etcd release
    Upgrades,
    /// Back up a local three-member etcd cluster, break it, and recover
    Demo(demo::Args),
    /// Run backup servers for a long time while injecting faults
    Soak(soak::Args),
    /// Damage a member at random and follow the recovery advice, for many seeds
    Recovery(recovery::Args),
    /// Check that every command returns the requested point in time or fails, for many seeds
    Conformance(conformance::Args),
    /// Simulate many cluster histories and check which off-site backup is selected
    Catalog(catalog::Args),
    /// Build another version and test it together with this one
    Skew(skew::Args),
    /// Build the documentation as a book, in target/book
    Book,
    /// Build static Linux binaries, and the kubectl plugin for macOS and Windows
    Dist(release::Platforms),
    /// Build the kubectl plugin for macOS and Windows without optimization
    Plugins(plugins::Args),
    /// Test the Windows plugin under Wine against a real cluster
    Wine,
    /// Build a container image for all architectures
    Image,
    /// Build the release files in target/release-VERSION
    Release(release::Args),
    /// Build Debian and RPM packages for all architectures
    Packages,
    /// Run benchmarks against etcd's own tools
    Bench(bench::Args),
}

/// Arguments forwarded to a binary that is built on demand.
#[derive(clap::Args)]
struct ForwardedArgs {
    /// Arguments for the command; see its `--help`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<std::ffi::OsString>,
}

fn in_cluster_crate(name: &str, passed: &ForwardedArgs) -> anyhow::Result<()> {
    let status = xtask::command::cargo()
        .args(["run", "--quiet", "--package", "xtask-cluster", "--", name])
        .args(&passed.args)
        .current_dir(std::env::current_dir()?)
        .status()?;
    // The child has already printed any error.
    std::process::exit(status.code().unwrap_or(1));
}

fn generate_cli_reference() -> anyhow::Result<()> {
    let mut test = xtask::command::cargo();
    // With --workspace, the features are those of a test run, so nothing is built twice.
    test.args([
        "test",
        "--quiet",
        "--workspace",
        "--test",
        "node",
        "cli::reference::",
    ]);
    xtask::command::run(test.env("LIFEBOAT_UPDATE_DOCS", "1"))
}

fn main() -> anyhow::Result<()> {
    match Cli::parse().command {
        Command::Test(args) => test::run(&args),
        Command::Etcd => xtask::etcd::run(),
        Command::Fuzz(args) => fuzz::run(&args),
        Command::Generate => {
            generate_cli_reference()?;
            in_cluster_crate("generate", &ForwardedArgs { args: Vec::new() })
        }
        Command::Types => types::run(),
        Command::Upgrades => types::upgrades(),
        Command::Demo(args) => demo::run(&args),
        Command::Catalog(args) => catalog::run(&args),
        Command::Conformance(args) => conformance::run(&args),
        Command::Recovery(args) => recovery::run(&args),
        Command::Skew(args) => skew::run(&args),
        Command::Soak(args) => soak::run(&args),
        Command::Kubernetes(args) => in_cluster_crate("kubernetes", &args),
        Command::Cluster(args) => in_cluster_crate("cluster", &args),
        Command::Book => book::run(),
        Command::Dist(platforms) => platforms.build().map(drop),
        Command::Plugins(args) => plugins::run(&args),
        Command::Wine => plugins::test_under_wine(),
        Command::Image => image::run(),
        Command::Release(args) => release::run(&args),
        Command::Packages => packages::run(),
        Command::Bench(args) => bench::run(&args),
    }
}
