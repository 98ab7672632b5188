//! Tests that the off-site guides work as written, with a directory in place of the bucket.

use crate::support::node::{backup_once, names, text, told};
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;

/// These start from an empty destination.
const STORAGE_GUIDES: [&str; 4] = ["how-to/s3", "how-to/azure", "how-to/gcs", "how-to/nfs"];
/// These assume that the reader has followed a storage guide.
const OTHER_PAGES: [&str; 4] = [
    "how-to/offsite",
    "how-to/continuous-backup",
    "how-to/immutable-backups",
    "runbooks/restore-offsite",
];
const FIRST_UPLOAD: &str = "etcd-lifeboat offsite keygen backup.key > backup.pub
etcd-lifeboat offsite copy s3://backups/etcd --recipients backup.pub";
const BUCKETS: [&str; 3] = [
    "s3://backups/etcd",
    "az://backups/etcd",
    "gs://backups/etcd",
];
/// The name of the backup in the examples.
const EXAMPLE_BACKUP: &str = "2026-12-26_210722";

/// The fenced blocks of a page: the text after the opening fence, and the content.
fn blocks(page: &str) -> Vec<(String, String)> {
    let path = format!("{}/../../docs/{page}.md", env!("CARGO_MANIFEST_DIR"));
    let markdown = std::fs::read_to_string(path).unwrap();
    let fenced = markdown.split("```").skip(1).step_by(2);
    fenced
        .map(|block| block.split_once('\n').unwrap())
        .map(|(tag, content)| (tag.to_string(), content.to_string()))
        .collect()
}

/// A reader's machine. All of its absolute paths are moved into a temporary directory.
struct Machine<'a> {
    dir: TempDir,
    backup_dir: &'a Path,
    backup: &'a str,
}

impl<'a> Machine<'a> {
    fn new(backup_dir: &'a Path, backup: &'a str) -> Self {
        let dir = TempDir::new().unwrap();
        // The guides create these with a cloud CLI.
        for name in ["bucket", "node-credentials", "restore-credentials"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        let region = dir.path().join("node-credentials/AWS_REGION");
        std::fs::write(region, "eu-central-1").unwrap();
        Machine {
            dir,
            backup_dir,
            backup,
        }
    }

    fn adapt(&self, line: &str) -> String {
        let root = text(self.dir.path());
        let mut line = line
            .trim_start_matches("sudo ")
            .replace(" /", " ./")
            .replace("file:///", &format!("file://{root}/"))
            .replace(EXAMPLE_BACKUP, self.backup);
        // `lifecycle` requires a bucket URL, but sends no requests.
        if line.starts_with("etcd-lifeboat offsite lifecycle ") {
            return line;
        }
        for bucket in BUCKETS {
            line = line.replace(bucket, &format!("file://{root}/bucket"));
        }
        let is_local = !line.replace("file://", "").contains("://");
        assert!(is_local, "unknown destination: {line}");
        let use_backup_dir = ["etcd-lifeboat offsite copy ", "etcd-lifeboat restore "];
        if use_backup_dir.iter().any(|start| line.starts_with(start)) {
            line = format!("{line} --backup-dir {}", text(self.backup_dir));
        }
        line
    }

    /// Runs a block in a shell, and returns its output.
    fn run(&self, page: &str, block: &str) -> String {
        let joined = block.replace("\\\n", "");
        let lines: Vec<_> = joined.lines().map(|line| self.adapt(line)).collect();
        let script = lines.join("\n");
        let binary = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
        let bin = binary.parent().unwrap().display();
        let path = format!("{bin}:{}", std::env::var("PATH").unwrap());
        let output = Command::new("sh")
            .args(["-e", "-c", &script])
            .current_dir(self.dir.path())
            .env("PATH", path)
            .output()
            .unwrap();
        let printed = told(&output);
        assert!(output.status.success(), "{page}:\n{script}\n{printed}");
        printed
    }

    /// Runs every `sh offsite` block of a page in order, and returns their output.
    fn follow(&self, page: &str) -> String {
        let mut printed = String::new();
        for (tag, content) in blocks(page) {
            match tag.as_str() {
                "sh offsite" => printed.push_str(&self.run(page, &content)),
                "sh untested" | "text" | "json" | "ini" => {}
                other => panic!("{page}: unknown block type {other:?}"),
            }
        }
        assert!(!printed.is_empty(), "{page} has no tested commands");
        printed
    }
}

#[test]
fn the_commands_in_the_offsite_guides_work_as_written() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    server.client().put(b"key", b"value");
    let dir = TempDir::new().unwrap();
    let backup_dir = dir.path().join("backups");
    let output = backup_once(&server, &backup_dir, &["--node-name", "node1"]);
    assert!(output.status.success(), "{}", told(&output));
    let backup = names(&backup_dir, "backup").remove(0);

    for page in STORAGE_GUIDES {
        let printed = Machine::new(&backup_dir, &backup).follow(page);
        for expected in [format!("uploaded {backup} to "), "intact: ".to_string()] {
            assert!(printed.contains(&expected), "{page}:\n{printed}");
        }
    }
    for page in OTHER_PAGES {
        let machine = Machine::new(&backup_dir, &backup);
        machine.run(page, FIRST_UPLOAD);
        machine.follow(page);
    }
}

#[test]
fn every_policy_in_the_offsite_guides_is_valid_json() {
    let mut policies = 0;
    for page in STORAGE_GUIDES.into_iter().chain(OTHER_PAGES) {
        for (_, content) in blocks(page).iter().filter(|(tag, _)| tag == "json") {
            let policy: Value = serde_json::from_str(content)
                .unwrap_or_else(|error| panic!("{page}: {error}\n{content}"));
            let has_rules = policy["Statement"].is_array() || policy["DataActions"].is_array();
            assert!(has_rules, "{page}:\n{content}");
            policies += 1;
        }
    }
    assert!(policies >= 5, "found only {policies} policies");
}
