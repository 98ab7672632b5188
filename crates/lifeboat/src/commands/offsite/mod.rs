//! Implements `etcd-lifeboat offsite`. The module `upload` is `copy`, and `download` is `fetch`.

mod download;
mod list;
mod prune;
mod setup;
mod upload;
mod verify;

use jiff::Timestamp;
use offsite::catalog::filter::OffsiteFilter;
use offsite::store::{Store, StoreSettings, StoreUrl};
use std::path::PathBuf;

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

/// The off-site destination.
#[derive(Debug, clap::Args)]
struct DestinationArgs {
    /// Off-site destination: s3://BUCKET/PREFIX, az://CONTAINER/PREFIX, gs://BUCKET/PREFIX or
    /// file:///DIRECTORY
    #[arg(value_name = "URL")]
    place: StoreUrl,
    /// Directory containing credentials and settings, such as a mounted Secret. Each file overrides
    /// the environment variable of the same name
    #[arg(long, value_name = "DIR")]
    credentials: Option<PathBuf>,
}

impl DestinationArgs {
    fn open(&self) -> anyhow::Result<Box<dyn Store + Send>> {
        self.open_with(StoreSettings::default())
    }

    fn open_with(&self, settings: StoreSettings) -> anyhow::Result<Box<dyn Store + Send>> {
        Ok(self.place.open(&StoreSettings {
            credentials: self.credentials.clone(),
            ..settings
        })?)
    }
}

/// Filters for off-site backups.
#[derive(Debug, clap::Args)]
struct FilterArgs {
    /// Only include backups from this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Only include backups from this cluster
    #[arg(long, value_name = "ID", value_parser = |text: &str| u64::from_str_radix(text, 16))]
    cluster: Option<u64>,
}

impl FilterArgs {
    fn to_filter(&self) -> OffsiteFilter<'_> {
        OffsiteFilter {
            node: self.node.as_deref(),
            cluster: self.cluster,
        }
    }
}

/// Formats a time in UTC, to the minute.
fn format_utc(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%M").to_string()
}
