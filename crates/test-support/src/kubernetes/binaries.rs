//! Locates the Kubernetes binaries that tests run.

pub use crate::tools::{HELM, PROVISIONER, STREAMS, require_tool, tool};
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// Environment variable: a directory with control-plane binaries, as in other projects.
pub const ASSETS: &str = "KUBEBUILDER_ASSETS";

/// The names of the required binaries.
pub const PROGRAMS: [&str; 4] = [
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubectl",
];

/// A minor version of Kubernetes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KubernetesMinorVersion(pub u32, pub u32);

/// The versions that can be built here, the newest first.
pub const VERSIONS: [KubernetesMinorVersion; 3] = [
    KubernetesMinorVersion(1, 37),
    KubernetesMinorVersion(1, 36),
    KubernetesMinorVersion(1, 35),
];

impl fmt::Display for KubernetesMinorVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// The binaries of one Kubernetes version.
#[derive(Debug, Clone)]
pub struct KubernetesInstallation {
    pub version: KubernetesMinorVersion,
    dir: PathBuf,
}

impl KubernetesInstallation {
    #[must_use]
    pub fn program(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

/// Returns the cache of Kubernetes binaries built for tests.
#[must_use]
pub fn cache_dir() -> PathBuf {
    let etcd = crate::etcd_binaries::cache_dir();
    etcd.with_file_name("kubernetes")
}

/// Finds the binaries of a version in [`ASSETS`], `PATH` or the cache, in that order.
#[must_use]
pub fn find(version: KubernetesMinorVersion) -> Option<KubernetesInstallation> {
    let named = std::env::var_os(ASSETS).map(PathBuf::from);
    let path = std::env::var_os("PATH").unwrap_or_default();
    named
        .into_iter()
        .chain(std::env::split_paths(&path))
        .chain([cache_dir().join(version.to_string())])
        .find_map(|dir| in_dir(&dir, version))
}

/// Returns the binaries in `dir` if they are complete and of this version.
#[must_use]
pub fn in_dir(dir: &Path, version: KubernetesMinorVersion) -> Option<KubernetesInstallation> {
    let all = PROGRAMS.iter().all(|name| dir.join(name).is_file());
    all.then_some(())?;
    let server = dir.join("kube-apiserver");
    let output = Command::new(server).arg("--version").output().ok()?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    printed
        .starts_with(&format!("Kubernetes v{version}."))
        .then(|| KubernetesInstallation {
            version,
            dir: dir.into(),
        })
}

/// Returns the newest available version. Skips the test and returns `None` if there is none.
#[must_use]
pub fn require() -> Option<KubernetesInstallation> {
    // Each search runs the API server to read its version.
    static NEWEST: LazyLock<Option<KubernetesInstallation>> =
        LazyLock::new(|| VERSIONS.into_iter().find_map(find));
    let found = NEWEST.clone();
    if found.is_none() {
        crate::requirement::skip(&format!(
            "Kubernetes is not here: run `cargo xtask kubernetes`, or name a folder with {} in {ASSETS}",
            PROGRAMS.join(", ")
        ));
    }
    found
}
