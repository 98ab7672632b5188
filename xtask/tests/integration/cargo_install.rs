//! Tests that `cargo install --git` works from a clone, as CONTRIBUTING.md describes.

use std::path::Path;
use std::process::Command;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;
use xtask::command::{cargo, output, root, target_dir};

#[test]
#[ignore = "builds the binary two more times, which takes several minutes"]
fn cargo_install_works_with_and_without_default_features() {
    let Some(etcd) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&etcd);
    server.client().put(b"/registry/pods/default/one", b"a pod");
    // Use a fixed path, because Cargo caches a checkout for each URL.
    let dir = target_dir().join("tmp/cargo-install");
    let _ = std::fs::remove_dir_all(&dir);
    let clone = dir.join("clone");
    let mut git = Command::new("git");
    git.args(["clone", "--quiet", "--bare"]);
    output(git.arg(root()).arg(&clone)).unwrap();

    for (name, flags) in [("whole", None), ("light", Some("--no-default-features"))] {
        let mut install = cargo();
        install
            .args(["install", "--locked", "--debug", "lifeboat", "--git"])
            .arg(format!("file://{}", clone.display()))
            .args(flags)
            .arg("--root")
            .arg(dir.join(name))
            // Share compiled libraries with other builds, without replacing their binary.
            .env("CARGO_BUILD_BUILD_DIR", target_dir())
            .env("CARGO_TARGET_DIR", dir.join("target"));
        output(&mut install).unwrap();
        proves_a_backup(&dir.join(name).join("bin/etcd-lifeboat"), &server);
    }
}

fn proves_a_backup(program: &Path, server: &TestEtcd) {
    let backups = tempfile::tempdir().unwrap();
    let run = |args: &[&str]| {
        let mut command = Command::new(program);
        let text = output(command.args(args).env_remove("ETCDCTL_ENDPOINTS")).unwrap();
        println!("{text}");
        text
    };
    let place = backups.path().to_str().unwrap();
    let endpoints = ["--endpoints", &server.endpoint];
    let make = ["cluster-backup", "--min-free=1", "--backup-dir", place];
    run(&[&make[..], &endpoints].concat());
    run(&["verify", "latest", "--backup-path", place]);
}
