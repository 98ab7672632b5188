//! Implements `etcd-lifeboat man-pages`.

use crate::cli::exit_code;
use anyhow::Context;
use clap::Command;
use std::path::PathBuf;

/// Write man pages to a directory
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat man-pages /usr/local/share/man/man1")]
pub(crate) struct Args {
    /// Output directory; it must already exist
    dir: PathBuf,
}

pub(crate) fn run(args: Args, command: Command) -> anyhow::Result<u8> {
    // Keep the pages identical across architectures.
    let command = command.long_version(None);
    clap_mangen::generate_to(command, &args.dir)
        .with_context(|| format!("cannot write man pages to {}", args.dir.display()))?;
    Ok(exit_code::SUCCESS)
}
