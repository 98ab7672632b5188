//! Generates tables from the Kubernetes, etcd and OpenShift sources: the stored types (`cargo xtask
//! types`) and what each release removes (`cargo xtask upgrades`).

use anyhow::Result;
use std::process::{Command, Stdio};
use xtask::command::{output, root};

const TYPES: &str = "crates/kubernetes-objects/src/stored/types.txt";
const RELEASES: &str = "crates/upgrade-check/src/releases.txt";

pub(crate) fn run() -> Result<()> {
    write("types", TYPES)
}

pub(crate) fn upgrades() -> Result<()> {
    write("upgrades", RELEASES)
}

fn write(module: &str, table: &str) -> Result<()> {
    let module = root().join("xtask/kubernetes").join(module);
    let mut command = Command::new("go");
    // The generator logs what it skips, and a new release's sources may need a newer Go.
    command.stderr(Stdio::inherit()).env("GOTOOLCHAIN", "auto");
    let text = output(command.current_dir(module).args(["run", "."]))?;
    std::fs::write(root().join(table), text)?;
    println!("{table}");
    Ok(())
}
