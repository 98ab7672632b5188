//! `cargo xtask dist` builds static binaries that run on any Linux of their architecture.

use crate::bill_of_materials::cyclonedx;
use crate::dependencies::linked;
use anyhow::{Context, Result, bail};
use ring::digest::{SHA256, digest};
use std::path::{Path, PathBuf};
use std::process::Command;
use xtask::command::{cargo, output, root, run as run_command, target_dir};

const CHECKSUMS: &str = "SHA256SUMS";

/// A release architecture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Target {
    /// The name used by OCI images and Debian.
    pub(crate) architecture: &'static str,
    pub(crate) triple: &'static str,
    /// The compiler that links for this target. It is in the Debian package `package`.
    linker: &'static str,
    package: &'static str,
    /// The emulator from Debian's qemu-user-static that runs this target's binaries.
    emulator: &'static str,
}

impl Target {
    pub(crate) fn is_here(&self) -> bool {
        self.triple.starts_with(std::env::consts::ARCH)
    }
}

/// All release targets, with the usual development architecture first.
pub(crate) const TARGETS: [Target; 2] = [
    Target {
        architecture: "amd64",
        triple: "x86_64-unknown-linux-musl",
        linker: "x86_64-linux-gnu-gcc",
        package: "gcc-x86-64-linux-gnu",
        emulator: "qemu-x86_64-static",
    },
    Target {
        architecture: "arm64",
        triple: "aarch64-unknown-linux-musl",
        linker: "aarch64-linux-gnu-gcc",
        package: "gcc-aarch64-linux-gnu",
        emulator: "qemu-aarch64-static",
    },
];

pub(crate) struct ReleaseBinary {
    pub(crate) target: Target,
    pub(crate) path: PathBuf,
}

/// Builds for all targets and prints a summary.
pub(crate) fn run() -> Result<Vec<ReleaseBinary>> {
    let built = build_for(&TARGETS)?;
    std::fs::write(dist_dir().join(CHECKSUMS), "")?;
    for program in &built {
        let mib = program.path.metadata()?.len() as f64 / f64::from(1 << 20);
        let runs = runs(program)
            .unwrap_or_else(|| format!("not run: {} is missing", program.target.emulator));
        println!("{}  {mib:.1} MiB, static; {runs}", program.path.display());
        record(&program.path, program.target.triple)?;
    }
    Ok(built)
}

/// Writes a binary's bill of materials, and appends its checksum.
pub(crate) fn record(binary: &Path, triple: &str) -> Result<()> {
    let name = binary.file_name().context("binary path has no file name")?;
    let digest = sha256(&std::fs::read(binary)?);
    let bom = binary.with_extension("cdx.json");
    std::fs::write(&bom, cyclonedx(triple, &linked(triple)?, &digest)?)?;
    println!("{}  CycloneDX SBOM", bom.display());
    let line = format!("{digest}  {}\n", name.display());
    print!("{line}");
    let sums = dist_dir().join(CHECKSUMS);
    Ok(std::fs::write(
        &sums,
        std::fs::read_to_string(&sums)? + &line,
    )?)
}

/// Returns the hex digest, as `sha256sum` prints it.
pub(crate) fn sha256(bytes: &[u8]) -> String {
    let digest = digest(&SHA256, bytes);
    let hex = digest.as_ref().iter().map(|byte| format!("{byte:02x}"));
    hex.collect()
}

pub(crate) fn dist_dir() -> PathBuf {
    target_dir().join("dist")
}

/// Builds the release binary for this machine's architecture.
pub(crate) fn build_here() -> Result<ReleaseBinary> {
    let here = TARGETS
        .into_iter()
        .find(Target::is_here)
        .context("no release target for this architecture")?;
    let mut built = build_for(&[here])?;
    built.pop().context("the build produced no binary")
}

/// Returns the binaries that [`run`] left in a directory.
pub(crate) fn built_in(dir: &Path) -> Result<Vec<ReleaseBinary>> {
    let take = |target: &Target| {
        let path = dir.join(file_name(target));
        check_static(&path)?;
        let target = *target;
        Ok(ReleaseBinary { target, path })
    };
    TARGETS.iter().map(take).collect()
}

pub(crate) fn runs_here(built: &ReleaseBinary) -> bool {
    built.target.is_here()
}

pub(crate) fn file_name(target: &Target) -> String {
    format!("etcd-lifeboat-linux-{}", target.architecture)
}

/// Builds all targets in one Cargo call, since each one's last step takes minutes on a single core.
fn build_for(targets: &[Target]) -> Result<Vec<ReleaseBinary>> {
    let dist_dir = dist_dir();
    std::fs::create_dir_all(&dist_dir)?;
    let mut build = cargo();
    build.args(["build", "--release", "--locked", "-p", "lifeboat"]);
    for target in targets {
        compile_for(&mut build, target)?;
    }
    set_commit(&mut build);
    set_flags(&mut build, "-C target-feature=+crt-static");
    run_command(&mut build)?;
    let take = |target: &Target| {
        let path = dist_dir.join(file_name(target));
        let from = target_dir()
            .join(target.triple)
            .join("release/etcd-lifeboat");
        // A running binary cannot be overwritten.
        let _ = std::fs::remove_file(&path);
        std::fs::copy(&from, &path).with_context(|| from.display().to_string())?;
        // Cargo keeps the symbols, a quarter of the size, when the package has its own profile.
        let strip = target.linker.replace("gcc", "strip");
        run_command(Command::new(strip).arg(&path))?;
        check_static(&path)?;
        let target = *target;
        Ok(ReleaseBinary { target, path })
    };
    targets.iter().map(take).collect()
}

/// Provides the commit for `--version`, except in a source archive, which has no Git history.
pub(crate) fn set_commit(build: &mut Command) {
    if let Ok(commit) = commit() {
        build.env("ETCD_LIFEBOAT_COMMIT", commit);
    }
}

/// Returns the current commit, with `-dirty` if there are uncommitted changes.
fn commit() -> Result<String> {
    let describe = [
        "describe",
        "--always",
        "--dirty",
        "--abbrev=12",
        "--exclude=*",
    ];
    let commit = output(Command::new("git").args(describe).current_dir(root()))?;
    Ok(commit.trim().to_string())
}

/// Configures a Cargo command for a target, and installs the target's standard library if needed.
fn compile_for(cargo: &mut Command, target: &Target) -> Result<()> {
    let Target {
        architecture,
        triple,
        linker,
        package,
        ..
    } = target;
    if Command::new(linker).arg("--version").output().is_err() {
        bail!("{linker} is required to link for {architecture}: install Debian package {package}");
    }
    install_standard_library(triple)?;
    let upper = triple.to_uppercase().replace('-', "_");
    cargo
        .args(["--target", triple])
        .env(format!("CARGO_TARGET_{upper}_LINKER"), linker)
        .env(format!("CC_{}", triple.replace('-', "_")), linker);
    Ok(())
}

pub(crate) fn install_standard_library(triple: &str) -> Result<()> {
    if has_standard_library(triple) {
        return Ok(());
    }
    run_command(Command::new("rustup").args(["target", "add", triple]))
        .with_context(|| format!("cannot install the Rust standard library for {triple}"))
}

fn has_standard_library(triple: &str) -> bool {
    let mut rustc = Command::new("rustc");
    let dir = output(rustc.args(["--print", "target-libdir", "--target", triple]));
    let files = dir.ok().and_then(|dir| std::fs::read_dir(dir.trim()).ok());
    let is_std =
        |file: std::fs::DirEntry| file.file_name().to_string_lossy().starts_with("libstd-");
    files.is_some_and(|files| files.flatten().any(is_std))
}

/// Configures a Cargo command to cross-compile for the other architecture.
pub(crate) fn compile_for_the_other(cargo: &mut Command) -> Result<()> {
    let other = TARGETS.iter().find(|target| !target.is_here());
    compile_for(cargo, other.context("no other architecture to build for")?)
}

/// Sets `flags` for rustc, and remaps local paths so that the build is reproducible on any machine.
pub(crate) fn set_flags(build: &mut Command, flags: &str) {
    let crates = format!("{}=/cargo", cargo_home().display());
    let own = format!("{}=/etcd-lifeboat", root().display());
    let flags = format!("{flags} --remap-path-prefix={crates} --remap-path-prefix={own}");
    build
        .env("RUSTFLAGS", flags)
        .env("CFLAGS", format!("-ffile-prefix-map={crates}"));
}

fn cargo_home() -> PathBuf {
    let home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cargo");
    std::env::var_os("CARGO_HOME").map_or_else(home, PathBuf::from)
}

/// Reports the binary's `--version` output, if it runs natively or under emulation.
fn runs(program: &ReleaseBinary) -> Option<String> {
    let version = |command: &mut Command| output(command.arg("--version")).ok();
    let here = version(&mut Command::new(&program.path));
    let emulated = || version(Command::new(program.target.emulator).arg(&program.path));
    let said = here.or_else(emulated)?;
    Some(format!("reports {}", said.trim()))
}

/// Checks that a binary needs neither a dynamic loader nor shared libraries.
fn check_static(path: &Path) -> Result<()> {
    let listing = output(
        Command::new("readelf")
            .args(["--wide", "-l", "-d"])
            .arg(path),
    )?;
    for needed in ["INTERP", "(NEEDED)"] {
        if listing.contains(needed) {
            bail!(
                "{} is not statically linked: found {needed}",
                path.display()
            );
        }
    }
    Ok(())
}
