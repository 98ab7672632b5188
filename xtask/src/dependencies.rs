//! Lists the crates that are linked into the release binary, excluding build-time dependencies.

use anyhow::{Context, Result};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use xtask::command::{cargo, output, root};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Dependency {
    pub(crate) name: String,
    pub(crate) version: String,
    /// An SPDX license expression.
    pub(crate) license: String,
    /// The registry's checksum of the crate. Workspace crates have none.
    pub(crate) sha256: Option<String>,
    /// The local directory with the crate's sources.
    pub(crate) sources: PathBuf,
}

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    version: String,
    license: Option<String>,
    manifest_path: PathBuf,
}

/// Returns the name and license of each runtime library that a target's toolchain links statically.
pub(crate) fn runtime_libraries(triple: &str) -> &'static [(&'static str, &'static str)] {
    if triple.ends_with("windows-gnu") {
        &[
            ("libgcc", "GPL-3.0-or-later WITH GCC-exception-3.1"),
            ("mingw-w64", "ZPL-2.1"),
        ]
    } else if triple.ends_with("darwin") {
        &[("zig-compiler-rt", "MIT")]
    } else {
        &[("musl", "MIT")]
    }
}

/// Returns the crates linked for a target, sorted by name.
pub(crate) fn linked(triple: &str) -> Result<Vec<Dependency>> {
    // `cargo metadata` resolves features for the whole workspace, `cargo tree` for one package.
    let tree = output(cargo().args([
        "tree",
        "--locked",
        "--package=lifeboat",
        "--edges=normal,no-proc-macro",
        "--prefix=none",
        "--format={p}",
        "--target",
        triple,
    ]))?;
    let linked: BTreeSet<_> = tree.lines().filter_map(name_and_version).collect();
    let metadata = ["metadata", "--locked", "--format-version=1"];
    let metadata: Metadata = serde_json::from_str(&output(cargo().args(metadata))?)?;
    let checksums = checksums()?;
    let mut found = Vec::new();
    for package in metadata.packages {
        let key = (package.name, package.version);
        if linked.contains(&key) {
            let sources = package.manifest_path.parent();
            found.push(Dependency {
                sha256: checksums.get(&key).cloned(),
                license: license(package.license.as_deref()),
                sources: sources.context("manifest has no parent directory")?.into(),
                name: key.0,
                version: key.1,
            });
        }
    }
    found.sort();
    anyhow::ensure!(
        found.len() == linked.len(),
        "cargo metadata lists only {} of the {} crates reported by cargo tree",
        found.len(),
        linked.len()
    );
    Ok(found)
}

/// Older crates write `MIT/Apache-2.0`, which is not a valid SPDX expression.
fn license(written: Option<&str>) -> String {
    let choices = written.unwrap_or("NOASSERTION").split('/');
    let choices: Vec<_> = choices.map(str::trim).collect();
    choices.join(" OR ")
}

/// Parses a line such as `serde v1.0.228 (*)`.
fn name_and_version(line: &str) -> Option<(String, String)> {
    let (name, rest) = line.split_once(" v")?;
    let version = rest.split(' ').next()?;
    Some((name.into(), version.into()))
}

/// Returns the checksums of the registry crates in the lock file.
fn checksums() -> Result<BTreeMap<(String, String), String>> {
    let lock = std::fs::read_to_string(root().join("Cargo.lock"))?;
    let packages = lock.split("[[package]]\n").skip(1);
    let of = |package: &str| {
        let field = |name: &str| {
            let mut lines = package.lines();
            let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(" = \""))?;
            Some(value.trim_end_matches('"').to_string())
        };
        Some(((field("name")?, field("version")?), field("checksum")?))
    };
    Ok(packages.filter_map(of).collect())
}
