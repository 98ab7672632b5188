//! Generates the krew manifest for the kubectl plugin (sigs.k8s.io/krew: pkg/index/types.go).

use crate::dist::{ReleaseBinary, sha256};
use crate::release::programs::file_name;
use anyhow::{Context, Result};
use std::fmt::Write;
use std::path::Path;

/// Renders the manifest for the archives in `release`, which users download from `url`.
pub(crate) fn manifest(programs: &[ReleaseBinary], release: &Path, url: &str) -> Result<String> {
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
    takes and downloads backups, shows the history of objects, and restores
    deleted or changed objects.
  caveats: |
    The etcd-lifeboat operator must be installed in the cluster.
    `etcd-lifeboat manifests` prints its manifests.
  platforms:
",
        env!("CARGO_PKG_VERSION")
    );
    for built in programs {
        let architecture = built.target.architecture;
        let name = file_name(built);
        let path = release.join(format!("{name}.tar.gz"));
        let archive = std::fs::read(&path).with_context(|| path.display().to_string())?;
        write!(
            text,
            "  - selector:
      matchLabels:
        os: linux
        arch: {architecture}
    uri: {url}/{name}.tar.gz
    sha256: {}
    files:
    - from: {name}/etcd-lifeboat
      to: .
    - from: {name}/LICENSE
      to: .
    bin: etcd-lifeboat
",
            sha256(&archive)
        )?;
    }
    Ok(text)
}
