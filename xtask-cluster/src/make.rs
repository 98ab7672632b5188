//! Defines the flags that describe a cluster: its size, versions and images.

use anyhow::{Context, Result};
use std::path::PathBuf;
use test_support::etcd_binaries::{self, EtcdInstallation};
use test_support::kubernetes::binaries::{self, VERSIONS};
use test_support::real_nodes::NodeFilesystem;
use xtask::etcd;

#[derive(clap::Args, Clone)]
pub(crate) struct DevClusterArgs {
    /// Control-plane nodes, each with a member of etcd
    #[arg(long, default_value = "3")]
    pub(crate) nodes: usize,
    /// Version of Kubernetes, such as 1.37
    #[arg(long)]
    kubernetes: Option<String>,
    /// Version of etcd, such as 3.6
    #[arg(long, default_value = "3.6")]
    etcd: String,
    /// A genuine kubeadm cluster: each node has a kubelet, a container runtime and static pods
    #[arg(long, conflicts_with = "openshift")]
    pub(crate) kubelets: bool,
    /// The disks of nodes with kubelets have XFS, whose files can share blocks, instead of ext4
    #[arg(long, requires = "kubelets")]
    pub(crate) reflinks: bool,
    /// Look like OpenShift
    #[arg(long)]
    pub(crate) openshift: bool,
    /// With upstream's own kinds for backups, and its feature gate on
    #[arg(long, requires = "openshift")]
    pub(crate) upstream_backups: bool,
    /// A static program as an image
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
                .context("--image wants IMAGE=PROGRAM")?;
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
        None => VERSIONS.into_iter().max().context("a version"),
        Some(named) => VERSIONS
            .into_iter()
            .find(|version| version.to_string() == *named)
            .with_context(|| format!("--kubernetes {named}: there are {VERSIONS:?}")),
    }
}

pub(crate) fn etcd_of(make: &DevClusterArgs) -> Result<EtcdInstallation> {
    let named = |version: &etcd_binaries::EtcdMinorVersion| version.to_string() == make.etcd;
    let version = etcd_binaries::VERSIONS.into_iter().find(named);
    let version = version.with_context(|| {
        format!(
            "--etcd {}: there are {:?}",
            make.etcd,
            etcd_binaries::VERSIONS
        )
    })?;
    let missing = etcd::provide();
    etcd_binaries::find(version).with_context(|| missing.join("\n"))
}
