//! Provides an etcd member and a repository with backups of it.

use super::{backup_once, fill, names, told};
use std::path::PathBuf;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;

pub(crate) struct RepositoryFixture {
    pub(crate) server: TestEtcd,
    /// Contains the repository, and a `config` directory with a file to archive.
    pub(crate) dir: TempDir,
    pub(crate) repository: PathBuf,
}

impl RepositoryFixture {
    pub(crate) fn with_backups(number: usize) -> Option<RepositoryFixture> {
        let server = TestEtcd::start(&require_default()?);
        fill(&server, 1);
        let dir = TempDir::new().unwrap();
        std::fs::create_dir(dir.path().join("config")).unwrap();
        std::fs::write(dir.path().join("config/ca.key"), "secret").unwrap();
        let stage = RepositoryFixture {
            repository: dir.path().join("backups"),
            server,
            dir,
        };
        for _ in 0..number {
            stage.back_up();
        }
        Some(stage)
    }

    pub(crate) fn back_up(&self) {
        let output = backup_once(&self.server, &self.repository, &[]);
        assert!(output.status.success(), "{}", told(&output));
    }

    pub(crate) fn backups(&self) -> Vec<String> {
        names(&self.repository, "backup")
    }
}
