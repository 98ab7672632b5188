//! Tests that the local etcd tutorial works as written.

use std::path::Path;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::private_network::PrivateNetwork;
use test_support::requirement::skip;

const PAGE: &str = include_str!("../../../../../docs/tutorials/local-etcd.md");

/// Stops etcd if a step fails before the tutorial's own cleanup.
const STOP_JOBS_ON_EXIT: &str = "trap 'kill -KILL $(jobs -p) 2> /dev/null || true; wait' EXIT\n";

#[test]
fn the_tutorial_restores_the_key_and_cleans_up() {
    let Some(binaries) = require_default() else {
        return;
    };
    // The tutorial uses fixed ports.
    let Some(network) = PrivateNetwork::create() else {
        skip("cannot create a network namespace: run as root, with iproute2 and util-linux");
        return;
    };
    let blocks = PAGE.split("```sh\n").skip(1);
    let commands: String = blocks
        .map(|block| block.split("```").next().unwrap())
        .collect();
    let script = format!("{STOP_JOBS_ON_EXIT}{commands}");
    let lifeboat = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
    let path = format!(
        "{}:{}:{}",
        lifeboat.parent().unwrap().display(),
        binaries.etcd.parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let dir = TempDir::new().unwrap();

    let output = network
        .command(Path::new("bash"))
        .args(["-e", "-o", "pipefail", "-c", &script])
        .current_dir(dir.path())
        .env("PATH", path)
        .output()
        .unwrap();

    let printed = [output.stdout.as_slice(), output.stderr.as_slice()].concat();
    let printed = String::from_utf8_lossy(&printed);
    assert!(output.status.success(), "{printed}");
    for expected in [
        "verified: trailer, structure, content, member\n",
        "truncated.db: NOT OK\n",
        "exit code 1\n",
        "RESTORED\n",
        // The key is read only once, after the restore.
        "/greeting\nHello, lifeboat\n",
    ] {
        assert!(printed.contains(expected), "{expected}: {printed}");
        assert!(PAGE.contains(expected), "the page lacks {expected:?}");
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}
