//! `cargo xtask plugins` cross-compiles the kubectl plugin for macOS and Windows.
//!
//! Zig links for macOS without Apple's SDK. The TLS libraries read the trusted certificates through
//! two system frameworks, for which `xtask/macos` has linker stubs.

use crate::dist::{self, dist_dir};
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;
use test_support::requirement::WINDOWS_PLUGIN;
use xtask::command::{cargo, root, run as run_command, target_dir, with_cargo_environment};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PluginTarget {
    /// Go's names for the platform, which krew uses.
    pub(crate) os: &'static str,
    pub(crate) architecture: &'static str,
    pub(crate) triple: &'static str,
    pub(crate) suffix: &'static str,
}

const MACOS_ARM64: PluginTarget = PluginTarget {
    os: "darwin",
    architecture: "arm64",
    triple: "aarch64-apple-darwin",
    suffix: "",
};
const MACOS_AMD64: PluginTarget = PluginTarget {
    architecture: "amd64",
    triple: "x86_64-apple-darwin",
    ..MACOS_ARM64
};
const WINDOWS: PluginTarget = PluginTarget {
    os: "windows",
    architecture: "amd64",
    triple: "x86_64-pc-windows-gnu",
    suffix: ".exe",
};
pub(crate) const TARGETS: [PluginTarget; 3] = [WINDOWS, MACOS_ARM64, MACOS_AMD64];

pub(crate) struct PluginBinary {
    pub(crate) target: PluginTarget,
    pub(crate) path: PathBuf,
}

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Only type-check, which needs no cross-compiler
    #[arg(long, conflicts_with = "target")]
    check: bool,
    /// Build only for this target
    #[arg(long, value_name = "TRIPLE", value_parser = TARGETS.map(|target| target.triple))]
    target: Option<String>,
}

#[derive(Clone, Copy)]
enum Profile {
    Dev,
    Release,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    if args.check {
        return run_command(&mut type_check()?);
    }
    for target in TARGETS {
        if args
            .target
            .as_ref()
            .is_none_or(|only| only == target.triple)
        {
            println!("{}", target.build(Profile::Dev)?.display());
        }
    }
    Ok(())
}

/// Builds the release binaries in the `dist` directory, and adds them to its checksums.
pub(crate) fn dist() -> Result<Vec<PluginBinary>> {
    for target in TARGETS {
        let path = dist_dir().join(target.file_name());
        std::fs::copy(target.build(Profile::Release)?, &path)?;
        println!("{}  not run", path.display());
        dist::record(&path, target.triple)?;
    }
    built_in(&dist_dir())
}

/// Returns the binaries that [`dist()`] left in a directory.
pub(crate) fn built_in(dir: &Path) -> Result<Vec<PluginBinary>> {
    let take = |target: PluginTarget| {
        let path = dir.join(target.file_name());
        ensure!(
            path.is_file(),
            "{} does not exist: run `cargo xtask dist` or pass --linux-only",
            path.display()
        );
        Ok(PluginBinary { target, path })
    };
    TARGETS.into_iter().map(take).collect()
}

/// Fails if a cross-compiler is missing, so that a release does not fail after the Linux builds.
pub(crate) fn require_compilers() -> Result<()> {
    let found = TARGETS
        .into_iter()
        .try_for_each(PluginTarget::require_compiler);
    found.context("cannot build for macOS and Windows; pass --linux-only to skip them")
}

/// Returns a command that type-checks the binary. The two macOS targets compile the same code.
pub(crate) fn type_check() -> Result<Command> {
    let mut check = cargo();
    check.args(["check", "--quiet", "--locked", "-p", "lifeboat"]);
    for PluginTarget { triple, .. } in [WINDOWS, MACOS_ARM64] {
        dist::install_standard_library(triple)?;
        check.args(["--target", triple]);
        // Nothing is linked, so build scripts need not compile their C code.
        for tool in ["CC", "AR"] {
            let variable = format!("{tool}_{}", triple.replace('-', "_"));
            check.env(variable, "true");
        }
    }
    Ok(check)
}

pub(crate) fn build_for_wine() -> Result<PathBuf> {
    WINDOWS.build(Profile::Dev)
}

/// Implements `cargo xtask wine`.
pub(crate) fn test_under_wine() -> Result<()> {
    let skips = tempfile::NamedTempFile::new()?;
    let mut tests = cargo();
    // With --workspace, the features are those of a test run, so nothing is built twice.
    tests
        .args(["test", "--workspace", "--test", "cluster"])
        .args(["--", "--ignored", "plugin::windows::"])
        .env(test_support::requirement::SKIPS_FILE, skips.path())
        .env(WINDOWS_PLUGIN, build_for_wine()?);
    run_command(&mut tests)?;
    let skipped = std::fs::read_to_string(skips.path())?;
    ensure!(skipped.is_empty(), "tests were skipped:\n{skipped}");
    Ok(())
}

impl PluginTarget {
    fn file_name(self) -> String {
        format!(
            "kubectl-lifeboat-{}-{}{}",
            self.os, self.architecture, self.suffix
        )
    }

    fn require_compiler(self) -> Result<()> {
        let (program, advice) = if self == WINDOWS {
            (
                "x86_64-w64-mingw32-gcc",
                "install Debian package gcc-mingw-w64-x86-64",
            )
        } else {
            ("cargo-zigbuild", "run `pip install ziglang cargo-zigbuild`")
        };
        let is_installed = Command::new(program).arg("--version").output().is_ok();
        ensure!(
            is_installed,
            "{program} is required to link for {}: {advice}",
            self.triple
        );
        dist::install_standard_library(self.triple)
    }

    fn build(self, profile: Profile) -> Result<PathBuf> {
        self.require_compiler()?;
        let (mut build, link_flags) = if self == WINDOWS {
            (cargo(), "-C link-arg=-Wl,--no-insert-timestamp".into())
        } else {
            let stubs = root().join("xtask/macos");
            (
                with_cargo_environment("cargo-zigbuild"),
                format!("-L framework={}", stubs.display()),
            )
        };
        build.args([
            "build",
            "--locked",
            "--keep-going",
            "-p",
            "lifeboat",
            "--target",
            self.triple,
        ]);
        // Cargo keeps the symbols when the package has its own profile.
        dist::set_flags(&mut build, &format!("{link_flags} -C strip=symbols"));
        let dir = match profile {
            Profile::Dev => "debug",
            Profile::Release => {
                dist::set_commit(build.arg("--release"));
                "release"
            }
        };
        run_command(&mut build)?;
        let name = format!("etcd-lifeboat{}", self.suffix);
        Ok(target_dir().join(self.triple).join(dir).join(name))
    }
}
