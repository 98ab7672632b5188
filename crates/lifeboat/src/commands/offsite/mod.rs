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
    #[command(flatten)]
    Read(ReadCommand),
    Probe(setup::ProbeArgs),
    Prune(prune::Args),
}

// The commands that neither add nor remove backups, which the kubectl plugin also offers.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum ReadCommand {
    Fetch(download::Args),
    Keygen(setup::KeygenArgs),
    Lifecycle(setup::LifecycleArgs),
    List(list::Args),
    Verify(verify::Args),
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    match args.command {
        Command::Copy(args) => upload::run(args),
        Command::Read(command) => read(command),
        Command::Probe(args) => setup::probe(args),
        Command::Prune(args) => prune::run(args),
    }
}

pub(crate) fn read(command: ReadCommand) -> anyhow::Result<u8> {
    match command {
        ReadCommand::Fetch(args) => download::run(args),
        ReadCommand::Keygen(args) => setup::keygen(args),
        ReadCommand::Lifecycle(args) => setup::lifecycle(args),
        ReadCommand::List(args) => list::run(args),
        ReadCommand::Verify(args) => verify::run(args),
    }
}
