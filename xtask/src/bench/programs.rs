//! Provides the binaries that the benchmarks compare.

use crate::dist;
use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use std::process::Command;
use test_support::etcd_binaries::{EtcdInstallation, EtcdMinorVersion, find};
use test_support::etcd_server::TestEtcd;
use xtask::etcd;

pub(super) struct Programs {
    pub(super) binaries: EtcdInstallation,
    pub(super) etcdutl: PathBuf,
    pub(super) lifeboat: PathBuf,
}

/// Provides etcd, and builds a release binary unless `program` is given.
pub(super) fn provide(program: Option<&Path>) -> Result<Programs> {
    let version = EtcdMinorVersion(3, 6);
    let missing = find(version).map_or_else(etcd::provide, |_| Vec::new());
    let Some(binaries) = find(version) else {
        bail!("{}", missing.join("\n"));
    };
    Ok(Programs {
        etcdutl: binaries
            .etcdutl
            .clone()
            .context("etcd 3.6 has no etcdutl")?,
        binaries,
        lifeboat: match program {
            Some(program) => program.into(),
            None => dist::build_here()?.path,
        },
    })
}

pub(super) fn cluster_backup(
    lifeboat: &Path,
    server: &TestEtcd,
    repository: &Path,
    source: &str,
) -> Command {
    let mut command = Command::new(lifeboat);
    command
        .args(["cluster-backup", "--min-free", "1", "--source", source])
        .args(["--endpoints", &server.endpoint])
        .arg("--data-dir")
        .arg(server.data_dir())
        .arg("--backup-dir")
        .arg(repository);
    command
}
