//! Implements the `cargo xtask` commands that need the Kubernetes libraries.

mod cluster;
mod control_plane;
mod generate;
mod holder;
mod kit;
mod kubelets;
mod kubernetes;
mod make;
mod measure;
mod reference;
mod stability;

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
    /// Run a real Kubernetes control plane on this machine
    Cluster(cluster::Args),
    /// Download or build the Kubernetes versions that the tests use
    Kubernetes(kubernetes::Args),
    /// Regenerate the files derived from the Rust types
    Generate,
}

fn main() -> anyhow::Result<()> {
    match Cli::parse().command {
        Command::Cluster(args) => cluster::run(args),
        Command::Kubernetes(args) => kubernetes::run(&args),
        Command::Generate => generate::run(),
    }
}
