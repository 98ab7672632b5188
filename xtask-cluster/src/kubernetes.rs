//! `cargo xtask kubernetes` builds the control planes, nodes and tools that the tests use.

use crate::{control_plane, kit};
use anyhow::{Context, Result};
use std::process::Command;
use std::time::Instant;
use test_support::etcd_binaries;
use test_support::kubernetes::binaries::{HELM, PROVISIONER, STREAMS, VERSIONS, find, tool};
use test_support::real_nodes::kit::NODE_ETCD_VERSION;
use test_support::tools::{ETCD_ALERTS, KREW, MONITORING_CRDS, OPERATORHUB, REGISTRY, VERSITYGW};
use xtask::command::{output, root, run as run_command};
use xtask::etcd;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Also build the older versions; each takes as long as the newest
    #[arg(long)]
    all: bool,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let versions = if args.all {
        &VERSIONS[..]
    } else {
        &VERSIONS[..1]
    };
    provide_tools()?;
    let missing = etcd::provide();
    let etcd = etcd_binaries::find(NODE_ETCD_VERSION).with_context(|| missing.join("\n"))?;
    for version in versions {
        let start = Instant::now();
        control_plane::provide(*version)?;
        let binaries = find(*version).context("binaries not found after the build")?;
        let seconds = start.elapsed().as_secs();
        println!(
            "Kubernetes {version}: {} ({seconds} s)",
            binaries.dir().display()
        );
        let start = Instant::now();
        let kit = kit::provide(*version, &etcd)?;
        let seconds = start.elapsed().as_secs();
        println!(
            "node binaries and images: {} ({seconds} s)",
            kit.dir.display()
        );
    }
    Ok(())
}

/// Builds the auxiliary tools. Go skips those that are up to date.
pub(crate) fn provide_tools() -> Result<()> {
    provide_registry()?;
    for (name, folder, package) in [
        (STREAMS, "kubernetes/streams", "."),
        (HELM, "kubernetes/helm", "helm.sh/helm/v3/cmd/helm"),
        (
            PROVISIONER,
            "nodes/local-path",
            "github.com/rancher/local-path-provisioner",
        ),
        (
            KREW,
            "kubernetes/krew",
            "sigs.k8s.io/krew/cmd/validate-krew-manifest",
        ),
        (
            OPERATORHUB,
            "kubernetes/operatorhub",
            "github.com/operator-framework/api/cmd/operator-verify",
        ),
        (
            VERSITYGW,
            "versitygw",
            "github.com/versity/versitygw/cmd/versitygw",
        ),
    ] {
        let place = tool(name);
        let mut go = Command::new("go");
        go.current_dir(root().join("xtask").join(folder))
            .env("CGO_ENABLED", "0")
            .args(["build", "-mod=readonly", "-trimpath", "-ldflags=-s -w"])
            .arg("-o")
            .arg(&place)
            .arg(package);
        // Show the output of the first build, which takes a minute.
        if place.exists() {
            output(&mut go)?;
        } else {
            run_command(&mut go)?;
        }
    }
    provide_monitoring_crds()?;
    provide_etcd_alerts()
}

/// Downloads the Go module that a directory below `xtask` pins, and returns its directory.
fn download_module(folder: &str, module: &str) -> Result<String> {
    let mut go = Command::new("go");
    go.current_dir(root().join("xtask").join(folder));
    let printed = output(go.args(["mod", "download", "-json", module]))?;
    let module: serde_json::Value = serde_json::from_str(&printed)?;
    let dir = module.get("Dir").and_then(serde_json::Value::as_str);
    Ok(dir.context("the module has no directory")?.into())
}

/// Renders the alerts of etcd's mixin. Without jsonnet, the tests that need them are skipped.
fn provide_etcd_alerts() -> Result<()> {
    const ALERTS: &str =
        "((import 'config.libsonnet') + (import 'alerts/alerts.libsonnet')).prometheusAlerts";
    if Command::new("jsonnet").arg("--version").output().is_err() {
        println!("cannot render etcd's alerts: install Debian package jsonnet");
        return Ok(());
    }
    let dir = download_module("etcd/mixin", "go.etcd.io/etcd/v3")?;
    let mut jsonnet = Command::new("jsonnet");
    jsonnet.current_dir(format!("{dir}/contrib/mixin"));
    std::fs::write(tool(ETCD_ALERTS), output(jsonnet.args(["-e", ALERTS]))?)?;
    Ok(())
}

/// Copies the monitoring CRDs from the Prometheus operator's Go module.
fn provide_monitoring_crds() -> Result<()> {
    const MODULE: &str = "github.com/prometheus-operator/prometheus-operator";
    let dir = download_module("kubernetes/prometheus-operator", MODULE)?;
    let mut crds = String::new();
    for kind in ["podmonitors", "servicemonitors", "prometheusrules"] {
        let path =
            format!("{dir}/example/prometheus-operator-crd/monitoring.coreos.com_{kind}.yaml");
        crds += &std::fs::read_to_string(&path).with_context(|| path.clone())?;
    }
    std::fs::write(tool(MONITORING_CRDS), crds)?;
    Ok(())
}

/// Unpacks Debian's image registry. Installing the package would start it.
fn provide_registry() -> Result<()> {
    let place = tool(REGISTRY);
    if place.exists() {
        return Ok(());
    }
    let cache = place.parent().context("no cache directory")?;
    std::fs::create_dir_all(cache).with_context(|| cache.display().to_string())?;
    let staging = tempfile::tempdir_in(cache)?;
    let download = [
        "-qq",
        "-o",
        "APT::Sandbox::User=root",
        "download",
        "docker-registry",
    ];
    let dir = staging.path();
    run_command(Command::new("apt-get").current_dir(dir).args(download))
        .context("download Debian's docker-registry package")?;
    let unpack = "dpkg -x docker-registry_*.deb .";
    run_command(Command::new("sh").current_dir(dir).args(["-c", unpack]))?;
    std::fs::rename(dir.join("usr/bin/docker-registry"), &place)
        .with_context(|| place.display().to_string())
}
