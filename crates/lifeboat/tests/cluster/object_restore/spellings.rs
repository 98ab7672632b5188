//! Tests that the plugin's current command and flag names work. The other scenarios use the
//! released names.

use super::{ok, wait_for_a_new_backup};
use crate::support::cluster::{OperatorCluster, get};

/// Covers `diff --since --until`, `restore --dry-run` and `restore --at-revision`.
pub(crate) fn current_commands_and_flags_work(cluster: &OperatorCluster) {
    let live = || get(cluster, &["-n", "paint", "configmap", "web"]).unwrap();
    let set_color = |color: &str| {
        let patch = format!(r#"{{"data":{{"color":"{color}"}}}}"#);
        let _ = cluster.kubectl_ok(&["-n", "paint", "patch", "configmap", "web", "-p", &patch]);
    };
    // A backup on either side makes it unambiguous which changes precede the timestamp.
    let timestamp = || {
        wait_for_a_new_backup(cluster);
        let now = jiff::Timestamp::now().to_string();
        wait_for_a_new_backup(cluster);
        now
    };
    let run = |command: &str, flags: &[&str]| {
        let object = [command, "configmap/web", "-n", "paint"];
        ok(cluster, &[&object[..], flags].concat())
    };

    cluster.apply("{apiVersion: v1, kind: Namespace, metadata: {name: paint}}");
    cluster.apply("{apiVersion: v1, kind: ConfigMap, metadata: {name: web, namespace: paint}}");
    set_color("blue");
    let since = timestamp();
    set_color("green");
    let green = live();
    let until = timestamp();
    set_color("red");
    let red = live();
    wait_for_a_new_backup(cluster);

    let diff = run("diff", &["--since", &since, "--until", &until]);
    assert!(diff.contains("    - blue\n    + green\n"), "{diff}");
    assert_eq!(diff, run("diff", &["--at", &since, "--to", &until]));

    // An object's resourceVersion is the etcd revision of its last write.
    let revision = green["metadata"]["resourceVersion"].as_str().unwrap();
    let restore = |mode: &str| run("restore", &["--at-revision", revision, "--overwrite", mode]);
    let plan = restore("--dry-run");
    assert!(
        plan.contains("data.color\n    - red\n    + green"),
        "{plan}"
    );
    let heading = format!("as of revision {revision}:");
    assert!(plan.contains(&heading), "{plan}");
    assert!(plan.contains("No changes were made"), "{plan}");
    assert_eq!(live(), red, "{plan}");

    let done = restore("--yes");
    assert!(done.contains("0 created, 1 updated\n"), "{done}");
    assert_eq!(live()["data"], green["data"], "{done}");
}
