//! Builds the control-plane binaries from the Kubernetes Go modules.

use anyhow::{Context, Result, bail, ensure};
use std::path::PathBuf;
use std::process::Command;
use test_support::kubernetes::binaries::{
    KubernetesMinorVersion, PROGRAMS, cache_dir, find, in_dir,
};
use xtask::command::{output, root, run as run_command};

/// Builds a version unless it is cached.
pub(crate) fn provide(version: KubernetesMinorVersion) -> Result<()> {
    if find(version).is_some() {
        return Ok(());
    }
    let module: PathBuf = root().join("xtask/kubernetes").join(version.to_string());
    let cache = cache_dir();
    std::fs::create_dir_all(&cache).with_context(|| format!("create {}", cache.display()))?;
    // A single rename publishes the build, so the cache never has a partial one.
    let staging = tempfile::Builder::new()
        .prefix(&format!(".{version}-"))
        .tempdir_in(&cache)?;
    let go = || {
        let mut go = Command::new("go");
        go.current_dir(&module).env("CGO_ENABLED", "0");
        go
    };
    let flags = link_flags(version, &full_version(version)?);
    let packages = PROGRAMS.map(|name| format!("k8s.io/kubernetes/cmd/{name}"));
    run_command(
        go().args(["build", "-mod=readonly", "-trimpath"])
            .arg(format!("-ldflags={flags}"))
            .arg("-o")
            .arg(format!("{}/", staging.path().display()))
            .args(packages),
    )?;
    ensure!(
        in_dir(staging.path(), version).is_some(),
        "the build did not produce Kubernetes {version}"
    );
    let place = cache.join(version.to_string());
    if place.exists() {
        bail!(
            "{} exists but does not contain Kubernetes {version}: remove it",
            place.display()
        );
    }
    std::fs::rename(staging.path(), &place).with_context(|| place.display().to_string())
}

/// Returns the version that the Go module pins, such as `v1.37.2`.
pub(crate) fn full_version(version: KubernetesMinorVersion) -> Result<String> {
    let module = root().join("xtask/kubernetes").join(version.to_string());
    let printed = output(Command::new("go").current_dir(module).args([
        "list",
        "-mod=readonly",
        "-m",
        "-f",
        "{{.Version}}",
        "k8s.io/kubernetes",
    ]))
    .context("Go 1.26 or newer is required")?;
    Ok(printed.trim().to_string())
}

/// Returns the linker flags that set the version that Kubernetes binaries report.
pub(crate) fn link_flags(version: KubernetesMinorVersion, full: &str) -> String {
    let stamp =
        |name: &str, value: &str| format!("-X k8s.io/component-base/version.{name}={value}");
    [
        "-s -w".to_string(),
        stamp("gitVersion", full),
        stamp("gitMajor", &version.0.to_string()),
        stamp("gitMinor", &version.1.to_string()),
        stamp("gitTreeState", "clean"),
    ]
    .join(" ")
}
