//! Runs the built binary to generate its man pages and shell completions.

use crate::dist::{self, ReleaseBinary};
use anyhow::{Context, Result};
use std::process::Command;
use xtask::command::output;

/// A file's name and contents.
pub(crate) type File = (String, Vec<u8>);

pub(crate) fn pages(programs: &[ReleaseBinary]) -> Result<Vec<File>> {
    let dir = tempfile::tempdir()?;
    output(program(programs)?.arg("man-pages").arg(dir.path()))?;
    let mut pages = Vec::new();
    for entry in std::fs::read_dir(dir.path())? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        pages.push((name, std::fs::read(entry.path())?));
    }
    pages.sort();
    Ok(pages)
}

/// Returns the completion scripts under the file names that the shells expect.
pub(crate) fn completions(programs: &[ReleaseBinary]) -> Result<Vec<File>> {
    let script = |(shell, name): (&str, &str)| {
        let script = output(program(programs)?.args(["completions", shell]))?;
        Ok((name.to_string(), script.into_bytes()))
    };
    let names = [
        ("bash", "etcd-lifeboat"),
        ("zsh", "_etcd-lifeboat"),
        ("fish", "etcd-lifeboat.fish"),
    ];
    names.into_iter().map(script).collect()
}

/// Returns a command for the binary that runs on this machine.
pub(crate) fn program(programs: &[ReleaseBinary]) -> Result<Command> {
    let mut here = programs.iter().filter(|built| dist::runs_here(built));
    let built = here.next().context("no binary for this architecture")?;
    Ok(Command::new(&built.path))
}
