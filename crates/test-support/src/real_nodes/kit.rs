//! Locates the kit: the binaries, images and scripts that nodes mount at `/opt/kit`.

use crate::etcd_binaries::{self, cache_dir};
use crate::kubernetes::binaries;
use std::path::PathBuf;

/// The version of the pause image that containerd is told to use.
pub const PAUSE: &str = "3.10.2";

/// Increment this when the contents of a kit change, to invalidate cached kits.
pub const REVISION: u32 = 2;

/// Environment variable: the minor version that nodes run, such as `1.35`. Defaults to the newest.
const KUBEADM_VERSION_ENV: &str = "LIFEBOAT_TEST_KUBEADM";
/// The version of etcd in nodes for tests.
pub const NODE_ETCD_VERSION: etcd_binaries::EtcdMinorVersion =
    etcd_binaries::EtcdMinorVersion(3, 6);

/// A kit's directory and the versions that kubeadm needs to know.
#[derive(Debug, Clone)]
pub struct NodeKit {
    pub dir: PathBuf,
    /// The version of Kubernetes, such as `v1.37.2`.
    pub kubernetes: String,
    /// The tag of etcd's image, such as `3.6.16-0`.
    pub etcd_tag: String,
}

impl NodeKit {
    /// Returns the kit for these versions, which may not have been built.
    #[must_use]
    pub fn for_versions(kubernetes: &str, etcd_tag: &str) -> NodeKit {
        NodeKit {
            dir: nodes_dir().join(format!("kit{REVISION}-{kubernetes}-{etcd_tag}")),
            kubernetes: kubernetes.into(),
            etcd_tag: etcd_tag.into(),
        }
    }

    /// Returns the kit for tests. Skips the test and returns `None` if the host cannot run it.
    #[must_use]
    pub fn require() -> Option<NodeKit> {
        if let Some(missing) = super::missing_prerequisite(super::NodeFilesystem::default()) {
            crate::requirement::skip(&format!("nodes with kubelets cannot run here: {missing}"));
            return None;
        }
        if let Ok(version) = std::env::var(KUBEADM_VERSION_ENV) {
            let minor = version
                .strip_prefix("1.")
                .and_then(|minor| minor.parse().ok());
            let kit = minor.and_then(|minor| {
                NodeKit::find(
                    binaries::KubernetesMinorVersion(1, minor),
                    NODE_ETCD_VERSION,
                )
            });
            assert!(
                kit.is_some(),
                "no kit has been built for {KUBEADM_VERSION_ENV}={version}"
            );
            return kit;
        }
        let mut versions = binaries::VERSIONS.into_iter();
        let kit = versions.find_map(|version| NodeKit::find(version, NODE_ETCD_VERSION));
        if kit.is_none() {
            crate::requirement::skip(
                "what nodes with kubelets run is not here: run `cargo xtask kubernetes`",
            );
        }
        kit
    }

    /// A kit for these minor versions, if one was built.
    #[must_use]
    pub fn find(
        kubernetes: binaries::KubernetesMinorVersion,
        etcd: etcd_binaries::EtcdMinorVersion,
    ) -> Option<NodeKit> {
        let built = std::fs::read_dir(nodes_dir()).ok()?.flatten();
        built.into_iter().find_map(|entry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            let (version, tag) = name
                .strip_prefix(&format!("kit{REVISION}-"))?
                .split_once('-')?;
            let wanted = version.starts_with(&format!("v{kubernetes}."))
                && tag.starts_with(&format!("{etcd}."));
            wanted.then(|| NodeKit::for_versions(version, tag))
        })
    }
}

/// Returns the directory in which kits are built.
#[must_use]
pub fn nodes_dir() -> PathBuf {
    cache_dir().with_file_name("nodes")
}

/// The scripts of a kit, by their names.
#[must_use]
pub fn scripts() -> [(&'static str, String); 4] {
    [
        ("scripts/enter.sh", include_str!("enter.sh").into()),
        ("scripts/first.sh", include_str!("first.sh").into()),
        (
            "scripts/containerd.toml",
            include_str!("containerd.toml").replace("PAUSE", PAUSE),
        ),
        ("bin/systemctl", include_str!("systemctl.sh").into()),
    ]
}
