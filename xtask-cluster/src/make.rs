//! Defines the flags that describe a cluster: its size, versions and images.

use anyhow::{Context, Result};
use std::path::PathBuf;
use test_support::etcd_binaries::{self, EtcdInstallation};
use test_support::kubernetes::binaries::{self, VERSIONS};
use test_support::real_nodes::NodeFilesystem;
use xtask::etcd;

#[derive(clap::Args, Clone)]
pub(crate) struct DevClusterArgs {
    /// Number of control-plane nodes, each with an etcd member
    #[arg(long, default_value = "3")]
    pub(crate) nodes: usize,
    /// Kubernetes version, such as 1.37
    #[arg(long)]
    kubernetes: Option<String>,
    /// etcd version, such as 3.6
    #[arg(long, default_value = "3.6")]
    etcd: String,
    /// Run a real kubeadm cluster with a kubelet, container runtime and static pods on each node
    #[arg(long, conflicts_with = "openshift")]
    pub(crate) kubelets: bool,
    /// Use XFS, which supports reflinks, instead of ext4 on nodes with kubelets
    #[arg(long, requires = "kubelets")]
    pub(crate) reflinks: bool,
    /// Emulate OpenShift
    #[arg(long)]
    pub(crate) openshift: bool,
    /// Install the upstream backup CRDs and enable their feature gate
    #[arg(long, requires = "openshift")]
    pub(crate) upstream_backups: bool,
    /// Provide a static binary as a container image
    #[arg(long, value_name = "IMAGE=PROGRAM")]
    image: Vec<String>,
}

impl DevClusterArgs {
    /// Converts the settings back to command-line flags.
    pub(crate) fn to_args(&self) -> Vec<String> {
        let mut args = vec![
            format!("--nodes={}", self.nodes),
            format!("--etcd={}", self.etcd),
        ];
        args.extend(
            self.kubernetes
                .iter()
                .map(|version| format!("--kubernetes={version}")),
        );
        args.extend(self.kubelets.then(|| "--kubelets".into()));
        args.extend(self.reflinks.then(|| "--reflinks".into()));
        args.extend(self.openshift.then(|| "--openshift".into()));
        args.extend(self.upstream_backups.then(|| "--upstream-backups".into()));
        args.extend(self.image.iter().map(|image| format!("--image={image}")));
        args
    }

    /// Returns the filesystem for the disks of nodes with kubelets.
    pub(crate) fn filesystem(&self) -> NodeFilesystem {
        if self.reflinks {
            NodeFilesystem::XfsWithReflinks
        } else {
            NodeFilesystem::Ext4
        }
    }

    /// Returns the name and the binary of each image.
    pub(crate) fn images(&self) -> Result<Vec<(String, PathBuf)>> {
        let mut images = Vec::new();
        for image in &self.image {
            let (name, program) = image
                .split_once('=')
                .context("--image expects IMAGE=PROGRAM")?;
            let program = std::fs::canonicalize(program).with_context(|| program.to_string())?;
            images.push((name.to_string(), program));
        }
        Ok(images)
    }
}

pub(crate) fn kubernetes_version(
    make: &DevClusterArgs,
) -> Result<binaries::KubernetesMinorVersion> {
    match &make.kubernetes {
        None => VERSIONS.into_iter().max().context("no known versions"),
        Some(named) => VERSIONS
            .into_iter()
            .find(|version| version.to_string() == *named)
            .with_context(|| format!("--kubernetes {named}: expected one of {VERSIONS:?}")),
    }
}

pub(crate) fn etcd_of(make: &DevClusterArgs) -> Result<EtcdInstallation> {
    let named = |version: &etcd_binaries::EtcdMinorVersion| version.to_string() == make.etcd;
    let version = etcd_binaries::VERSIONS.into_iter().find(named);
    let version = version.with_context(|| {
        format!(
            "--etcd {}: expected one of {:?}",
            make.etcd,
            etcd_binaries::VERSIONS
        )
    })?;
    let missing = etcd::provide();
    etcd_binaries::find(version).with_context(|| missing.join("\n"))
}
