//! Implements `etcd-lifeboat offsite`. The module `upload` is `copy`, and `download` is `fetch`.

mod destination_args;
mod download;
mod list;
mod prune;
mod setup;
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
    Keygen(setup::KeygenArgs),
    Lifecycle(setup::LifecycleArgs),
    List(list::Args),
    Probe(setup::ProbeArgs),
    Prune(prune::Args),
    Verify(verify::Args),
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    match args.command {
        Command::Copy(args) => upload::run(args),
        Command::Fetch(args) => download::run(args),
        Command::Keygen(args) => setup::keygen(args),
        Command::Lifecycle(args) => setup::lifecycle(args),
        Command::List(args) => list::run(args),
        Command::Probe(args) => setup::probe(args),
        Command::Prune(args) => prune::run(args),
        Command::Verify(args) => verify::run(args),
    }
}
