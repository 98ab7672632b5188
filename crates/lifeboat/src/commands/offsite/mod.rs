//! Implements `etcd-lifeboat offsite`, with one module per subcommand.
//!
//! `upload` is `copy`, `download` is `fetch`, and `destination_args` defines the shared arguments.

mod destination_args;
mod download;
mod keygen;
mod lifecycle;
mod list;
mod probe;
mod prune;
mod upload;
mod verify;

/// Manage off-site backups in object storage or on another disk
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Copy(upload::Args),
    Fetch(download::Args),
    Keygen(keygen::Args),
    Lifecycle(lifecycle::Args),
    List(list::Args),
    Probe(probe::Args),
    Prune(prune::Args),
    Verify(verify::Args),
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    match args.command {
        Command::Copy(args) => upload::run(args),
        Command::Fetch(args) => download::run(args),
        Command::Keygen(args) => keygen::run(args),
        Command::Lifecycle(args) => lifecycle::run(args),
        Command::List(args) => list::run(args),
        Command::Probe(args) => probe::run(args),
        Command::Prune(args) => prune::run(args),
        Command::Verify(args) => verify::run(args),
    }
}
