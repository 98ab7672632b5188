//! Locates the etcd binaries that tests run.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Environment variable: a directory with etcd binaries, or with one subdirectory per version.
pub const ETCD_DIR: &str = "ETCD_LIFEBOAT_TEST_ETCD_DIR";

/// A minor version of etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EtcdMinorVersion(pub u32, pub u32);

/// The versions that the tests run with.
pub const VERSIONS: [EtcdMinorVersion; 4] = [
    EtcdMinorVersion(3, 4),
    EtcdMinorVersion(3, 5),
    EtcdMinorVersion(3, 6),
    EtcdMinorVersion(3, 7),
];

impl fmt::Display for EtcdMinorVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// The binaries of one etcd version.
#[derive(Debug, Clone)]
pub struct EtcdInstallation {
    pub version: EtcdMinorVersion,
    pub etcd: PathBuf,
    pub etcdctl: PathBuf,
    /// etcd 3.4 has no etcdutl.
    pub etcdutl: Option<PathBuf>,
}

/// Returns the cache of downloaded or built binaries, which has one directory per version.
pub fn cache_dir() -> PathBuf {
    let base = std::env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(|| std::env::var_os("HOME").map(|home| Path::new(&home).join(".cache")))
        .unwrap_or_else(std::env::temp_dir);
    base.join("etcd-lifeboat").join("etcd")
}

/// Returns the path of `etcd-dump-logs`, which may not have been built.
pub fn dump_logs() -> PathBuf {
    cache_dir().join("etcd-dump-logs")
}

/// Returns the path of `etcd-dump-logs`. Skips the test and returns `None` if it is missing.
pub fn require_dump_logs() -> Option<PathBuf> {
    let found = Some(dump_logs()).filter(|program| program.is_file());
    if found.is_none() {
        crate::requirement::skip("etcd-dump-logs is not here: run `cargo xtask etcd`");
    }
    found
}

/// Finds the binaries of a version in [`ETCD_DIR`], `PATH` or the cache, in that order.
pub fn find(version: EtcdMinorVersion) -> Option<EtcdInstallation> {
    let named = std::env::var_os(ETCD_DIR)
        .map(PathBuf::from)
        .into_iter()
        .flat_map(|dir| {
            let below: Vec<_> = std::fs::read_dir(&dir)
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path())
                .collect();
            std::iter::once(dir).chain(below)
        });
    let path = std::env::var_os("PATH").unwrap_or_default();
    let in_path: Vec<_> = std::env::split_paths(&path).collect();
    let cached = cache_dir().join(version.to_string());
    named
        .chain(in_path)
        .chain([cached])
        .find_map(|dir| in_dir(&dir, version))
}

pub fn in_dir(dir: &Path, version: EtcdMinorVersion) -> Option<EtcdInstallation> {
    let program = |name: &str| Some(dir.join(name)).filter(|path| path.is_file());
    let etcd = program("etcd")?;
    let output = Command::new(&etcd).arg("--version").output().ok()?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let wanted = format!("etcd Version: {version}.");
    printed.starts_with(&wanted).then_some(())?;
    Some(EtcdInstallation {
        version,
        etcd,
        etcdctl: program("etcdctl")?,
        etcdutl: program("etcdutl"),
    })
}

/// Environment variable: the version for tests that do not name one. The default is 3.6.
pub const ETCD_VERSION_ENV: &str = "LIFEBOAT_TEST_ETCD_VERSION";

/// Like [`require`], for the version that most tests use.
pub fn require_default() -> Option<EtcdInstallation> {
    let named = std::env::var(ETCD_VERSION_ENV).ok();
    let version = named.map_or(EtcdMinorVersion(3, 6), |named| {
        let known = VERSIONS
            .into_iter()
            .find(|version| version.to_string() == named);
        known.unwrap_or_else(|| {
            panic!("{ETCD_VERSION_ENV} is {named:?}, expected one of {VERSIONS:?}")
        })
    });
    require(version)
}

/// Finds the binaries of a version. Skips the test and returns `None` if they are missing.
pub fn require(version: EtcdMinorVersion) -> Option<EtcdInstallation> {
    let found = find(version);
    if found.is_none() {
        crate::requirement::skip(&format!(
            "etcd {version} is not here: run `cargo xtask etcd`, or name a folder with it in {ETCD_DIR}"
        ));
    }
    found
}

impl EtcdInstallation {
    /// Runs `snapshot status -w json` with etcdutl, or with etcdctl if there is no etcdutl.
    pub fn snapshot_status(&self, file: &Path) -> std::process::Output {
        let mut command = Command::new(self.etcdutl.as_ref().unwrap_or(&self.etcdctl));
        command
            .args(["snapshot", "status", "-w", "json"])
            .arg(file)
            .env("ETCDCTL_API", "3");
        command.output().expect("run snapshot status")
    }
}
