//! Generates the krew manifest for the kubectl plugin (sigs.k8s.io/krew: pkg/index/types.go).

use crate::dist::{self, ReleaseBinary, sha256};
use crate::plugins::PluginBinary;
use crate::release::programs::{file_name, plugin_name};
use anyhow::{Context, Result};
use std::fmt::Write;
use std::path::Path;

/// Renders the manifest for the archives in `release`, which users download from `url`.
pub(crate) fn manifest(
    programs: &[ReleaseBinary],
    plugins: &[PluginBinary],
    release: &Path,
    url: &str,
) -> Result<String> {
    let mut text = format!(
        "apiVersion: krew.googlecontainertools.github.com/v1alpha2
kind: Plugin
metadata:
  name: lifeboat
spec:
  version: v{}
  shortDescription: Manage etcd backups and restore objects
  description: |
    Shows whether the etcd backups of each control-plane node are up to date,
    takes, downloads and verifies backups, shows the history of objects, and
    restores deleted or changed objects.
  caveats: |
    Most commands need the etcd-lifeboat operator in the cluster.
    `etcd-lifeboat manifests` prints its manifests.
  platforms:
",
        env!("CARGO_PKG_VERSION")
    );
    let linux = programs.iter().map(|built| {
        let binary = "etcd-lifeboat".to_string();
        ("linux", built.target.architecture, file_name(built), binary)
    });
    let others = plugins.iter().map(|built| {
        let target = built.target;
        let binary = format!("kubectl-lifeboat{}", target.suffix);
        (target.os, target.architecture, plugin_name(built), binary)
    });
    for (os, architecture, name, binary) in linux.chain(others) {
        let path = release.join(format!("{name}.tar.gz"));
        let archive = std::fs::read(&path).with_context(|| path.display().to_string())?;
        let mut for_nodes = String::new();
        for built in programs {
            if (os, architecture) != ("linux", built.target.architecture) {
                let file = dist::file_name(&built.target);
                write!(for_nodes, "    - from: {name}/{file}\n      to: .\n")?;
            }
        }
        write!(
            text,
            "  - selector:
      matchLabels:
        os: {os}
        arch: {architecture}
    uri: {url}/{name}.tar.gz
    sha256: {}
    files:
    - from: {name}/{binary}
      to: .
{for_nodes}    - from: {name}/LICENSE
      to: .
    bin: {binary}
",
            sha256(&archive)
        )?;
    }
    Ok(text)
}
