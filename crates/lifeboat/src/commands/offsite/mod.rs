//! `etcd-lifeboat offsite`: copies of backups outside of the node.

mod copy;
mod fetch;
mod keygen;
mod lifecycle;
mod list;
mod place;
mod probe;
mod prune;
mod verify;

/// Manage off-site backups in object storage or on another disk
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Copy(copy::Args),
    Fetch(fetch::Args),
    Keygen(keygen::Args),
    Lifecycle(lifecycle::Args),
    List(list::Args),
    Probe(probe::Args),
    Prune(prune::Args),
    Verify(verify::Args),
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    match args.command {
        Command::Copy(args) => copy::run(args),
        Command::Fetch(args) => fetch::run(args),
        Command::Keygen(args) => keygen::run(args),
        Command::Lifecycle(args) => lifecycle::run(args),
        Command::List(args) => list::run(args),
        Command::Probe(args) => probe::run(args),
        Command::Prune(args) => prune::run(args),
        Command::Verify(args) => verify::run(args),
    }
}
