//! Provides real etcd binaries for the tests.
//!
//! Binaries that are already installed are used as they are. Otherwise 3.4 and 3.5 are unpacked
//! from Debian's packages into the cache, and 3.6 and 3.7 are built from the Go modules in
//! `xtask/etcd`.

use crate::command::{output, root, run as run_command};
use anyhow::{Context, Result, bail};
use std::path::Path;
use std::process::Command;
use test_support::etcd_binaries::{
    EtcdInstallation, EtcdMinorVersion, VERSIONS, cache_dir, dump_logs, find, in_dir,
};

const DEBIAN_KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Runs `cargo xtask etcd`.
pub fn run() -> Result<()> {
    let missing = provide();
    for version in VERSIONS {
        if let Some(binaries) = find(version) {
            println!("etcd {version}: {}", binaries.etcd.display());
        }
    }
    match missing.as_slice() {
        [] => Ok(()),
        missing => bail!("{}", missing.join("\n")),
    }
}

/// Provides all missing versions, and returns an error message for each one that failed.
pub fn provide() -> Vec<String> {
    let get = |version: &EtcdMinorVersion| {
        let error = provide_version(*version).err()?;
        Some(format!("cannot install etcd {version}: {error:#}"))
    };
    let mut missing: Vec<String> = VERSIONS.iter().filter_map(get).collect();
    if let Err(error) = provide_dump_logs() {
        missing.push(format!("cannot build etcd-dump-logs: {error:#}"));
    }
    missing
}

/// Builds `etcd-dump-logs`, etcd's WAL reader, from the 3.6 sources.
fn provide_dump_logs() -> Result<()> {
    let program = dump_logs();
    if program.is_file() {
        return Ok(());
    }
    let version = EtcdMinorVersion(3, 6);
    let staging = staging(version)?;
    let built = staging.path().join("etcd-dump-logs");
    build(version, "go.etcd.io/etcd/v3/tools/etcd-dump-logs", &built)?;
    std::fs::rename(&built, &program).with_context(|| format!("rename to {}", program.display()))
}

/// Returns any available version, or else provides the one that is quickest to get.
pub fn provide_one() -> Result<EtcdInstallation> {
    if let Some(binaries) = VERSIONS.into_iter().rev().find_map(find) {
        return Ok(binaries);
    }
    let mut problems = Vec::new();
    // Try the packaged versions first, since the others must be built.
    for version in [
        EtcdMinorVersion(3, 5),
        EtcdMinorVersion(3, 4),
        EtcdMinorVersion(3, 6),
    ] {
        match provide_version(version) {
            Ok(()) => return find(version).context("etcd not found after installation"),
            Err(error) => problems.push(format!("cannot install etcd {version}: {error:#}")),
        }
    }
    bail!("{}", problems.join("\n"))
}

fn provide_version(version: EtcdMinorVersion) -> Result<()> {
    if find(version).is_some() {
        return Ok(());
    }
    match version {
        EtcdMinorVersion(3, 4) => from_debian(version, "bookworm"),
        EtcdMinorVersion(3, 5) => from_debian(version, "trixie"),
        _ => from_go(version),
    }
}

/// Creates a staging directory in the cache, so that a version is published with one rename.
fn staging(version: EtcdMinorVersion) -> Result<tempfile::TempDir> {
    let cache = cache_dir();
    std::fs::create_dir_all(&cache).with_context(|| format!("create {}", cache.display()))?;
    tempfile::Builder::new()
        .prefix(&format!(".{version}-"))
        .tempdir_in(&cache)
        .with_context(|| format!("create a directory in {}", cache.display()))
}

fn publish(staging: &Path, version: EtcdMinorVersion) -> Result<()> {
    if in_dir(staging, version).is_none() {
        bail!("the staged files do not include etcd {version} and its etcdctl");
    }
    let place = cache_dir().join(version.to_string());
    if place.exists() {
        std::fs::remove_dir_all(&place)?;
    }
    std::fs::rename(staging, &place).with_context(|| format!("rename to {}", place.display()))
}

fn from_debian(version: EtcdMinorVersion, suite: &str) -> Result<()> {
    let site = debian_site().context("find the configured Debian mirror")?;
    let staging = staging(version)?;
    let dir = staging.path();
    let signed_by = if Path::new(DEBIAN_KEYRING).exists() {
        format!("[signed-by={DEBIAN_KEYRING}] ")
    } else {
        String::new()
    };
    std::fs::write(
        dir.join("sources.list"),
        format!("deb {signed_by}{site} {suite} main\n"),
    )?;
    std::fs::create_dir_all(dir.join("lists/partial"))?;
    // Use a private apt state, to leave the machine's unchanged.
    let apt = |program: &str| {
        let mut command = Command::new(program);
        let own = |option: &str, name: &str| format!("{option}={}", dir.join(name).display());
        command
            .current_dir(dir)
            .args(["-qq", "-o", "Dir::Etc::sourceparts=-"])
            .args(["-o", "APT::Sandbox::User=root"])
            .args(["-o", &own("Dir::Etc::sourcelist", "sources.list")])
            .args(["-o", &own("Dir::State::lists", "lists")])
            .args(["-o", &own("Dir::Cache", "cache")])
            .args(["-o", "Acquire::Languages=none"])
            .args([
                "-o",
                "Acquire::IndexTargets::deb::Contents-deb::DefaultEnabled=false",
            ])
            .args([
                "-o",
                "Acquire::IndexTargets::deb::DEP-11::DefaultEnabled=false",
            ]);
        command
    };
    run_command(apt("apt-get").arg("update"))?;
    run_command(apt("apt-get").args(["download", "etcd-server", "etcd-client"]))?;
    let root = dir.join("root");
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "deb") {
            run_command(Command::new("dpkg").arg("-x").arg(&path).arg(&root))?;
        }
    }
    publish(&root.join("usr/bin"), version)
}

/// Returns the URL of this machine's Debian mirror.
pub fn debian_site() -> Result<String> {
    let targets = output(Command::new("apt-get").args([
        "indextargets",
        "--format",
        "$(ORIGIN) $(COMPONENT) $(LABEL) $(REPO_URI)",
        "Created-By: Packages",
    ]))?;
    targets
        .lines()
        .find_map(|line| line.strip_prefix("Debian main Debian "))
        .map(str::to_owned)
        .context("apt has no Debian package index; run `apt-get update` first")
}

fn from_go(version: EtcdMinorVersion) -> Result<()> {
    let staging = staging(version)?;
    for (package, name) in [
        ("go.etcd.io/etcd/server/v3", "etcd"),
        ("go.etcd.io/etcd/etcdctl/v3", "etcdctl"),
        ("go.etcd.io/etcd/etcdutl/v3", "etcdutl"),
    ] {
        build(version, package, &staging.path().join(name))?;
    }
    publish(staging.path(), version)
}

/// Builds a program from the Go module of a version.
fn build(version: EtcdMinorVersion, package: &str, to: &Path) -> Result<()> {
    let module = root().join("xtask/etcd").join(version.to_string());
    run_command(
        Command::new("go")
            .current_dir(&module)
            .env("CGO_ENABLED", "0")
            .args([
                "build",
                "-mod=readonly",
                "-trimpath",
                "-ldflags=-s -w",
                "-o",
            ])
            .arg(to)
            .arg(package),
    )
    .context("build with Go 1.26 or newer")
}
