//! Implements `etcd-lifeboat completions` and `man-pages`, which describe the command line.

use crate::cli::{exit_code, output};
use anyhow::Context;
use clap::Command;
use clap_complete::Shell;
use std::path::PathBuf;

/// Print a shell completion script
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat completions bash > /etc/bash_completion.d/etcd-lifeboat
  etcd-lifeboat completions zsh > /usr/local/share/zsh/site-functions/_etcd-lifeboat")]
pub(crate) struct CompletionsArgs {
    /// Shell to generate the script for
    shell: Shell,
}

pub(crate) fn completions(args: CompletionsArgs, mut command: Command) -> anyhow::Result<u8> {
    let mut text = Vec::new();
    clap_complete::generate(args.shell, &mut command, "etcd-lifeboat", &mut text);
    output::print(&String::from_utf8_lossy(&text));
    Ok(exit_code::SUCCESS)
}

/// Write man pages to a directory
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat man-pages /usr/local/share/man/man1")]
pub(crate) struct ManPagesArgs {
    /// Output directory; it must already exist
    dir: PathBuf,
}

pub(crate) fn man_pages(args: ManPagesArgs, command: Command) -> anyhow::Result<u8> {
    // Keep the pages identical across architectures.
    let command = command.long_version(None);
    clap_mangen::generate_to(command, &args.dir)
        .with_context(|| format!("cannot write man pages to {}", args.dir.display()))?;
    Ok(exit_code::SUCCESS)
}
