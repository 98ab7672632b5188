//! Tests that the kubectl plugin downloads, verifies and reads backups without a kubeconfig.

use crate::support::node::told;
use std::os::unix::process::CommandExt;
use std::process::{Command, Output};
use tempfile::TempDir;

fn plugin(dir: &TempDir, line: &str) -> Output {
    let sample = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/released/offsite-changes-1"
    );
    Command::new(env!("CARGO_BIN_EXE_etcd-lifeboat"))
        .arg0("kubectl-lifeboat")
        .args(line.split(' ').map(|word| word.replace("SAMPLE", sample)))
        .current_dir(dir)
        .env_clear()
        .env("KUBECONFIG", "missing")
        .output()
        .unwrap()
}

#[test]
fn backups_are_downloaded_verified_and_read() {
    let dir = TempDir::new().unwrap();
    let source = "file://SAMPLE/store --offsite-key SAMPLE/key";
    let name = "2026-12-28_050055";
    for (line, expected) in [
        (format!("offsite fetch {source} latest"), name),
        (format!("verify {name}"), name),
        (format!("get --raw key --from {name}"), "first"),
        (format!("get --raw key --newest --from {source}"), "third"),
        (format!("history --raw key -p --from {source}"), "second"),
    ] {
        let output = plugin(&dir, &line);
        let printed = told(&output);
        assert!(
            output.status.success() && printed.contains(expected),
            "{line}: {printed}"
        );
    }
}

#[test]
fn adding_changes_to_a_corrupt_download_fails() {
    let dir = TempDir::new().unwrap();
    let fetch = "offsite fetch file://SAMPLE/store latest --offsite-key SAMPLE/key --newest";
    for _ in 0..2 {
        assert!(plugin(&dir, fetch).status.success());
    }
    let snapshot = dir
        .path()
        .join("2026-12-28_050055/snapshot_2026-12-28_050055.db");
    let mut bytes = std::fs::read(&snapshot).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&snapshot, bytes).unwrap();
    let output = plugin(&dir, fetch);
    assert_eq!(output.status.code(), Some(1), "{}", told(&output));
    assert!(told(&output).contains("SHA-256"), "{}", told(&output));
}

#[test]
fn flags_and_commands_that_do_not_apply_are_rejected() {
    let dir = TempDir::new().unwrap();
    for line in [
        "get pods --from x --node a",
        "get --raw key",
        "get --raw key --node a",
        "get pods --newest",
        "history pods --offsite-key x",
        "history pods --backup-dir x --node a",
        "offsite prune file:///missing",
    ] {
        assert_eq!(plugin(&dir, line).status.code(), Some(2), "{line}");
    }
}
