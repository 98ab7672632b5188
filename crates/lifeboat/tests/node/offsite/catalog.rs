//! Tests the catalog through the commands: their questions, their listings, and stored samples.

use crate::offsite::fixture::{HOUR, OffsiteFixture};
use crate::support::node::{command, names, told};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

fn listed(stage: &OffsiteFixture) -> Vec<Value> {
    let output = stage.run(&["offsite", "list", &stage.url(), "--output=json"]);
    serde_json::from_slice(&output.stdout).unwrap()
}

fn copy_recursively(from: &Path, to: &Path) {
    assert!(
        Command::new("cp")
            .arg("-rT")
            .args([from, to])
            .status()
            .unwrap()
            .success()
    );
}

#[test]
fn clone_makes_a_script_fail_with_a_working_command_for_each_choice() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    stage.write(3);
    stage.back_up();
    stage.copy();
    stage.server.stop();
    for dir in [stage.server.data_dir(), stage.path("backups")] {
        copy_recursively(&dir, &dir.with_extension("other"));
    }
    stage.server.restart(&stage.binaries);
    let [_, clone, original] = [1, 2, 3].map(|keys| {
        stage.clock.move_by(HOUR);
        stage.go_to_the_other_site();
        stage.write(keys);
        let name = stage.back_up();
        stage.copy();
        name
    });
    let (url, key, to) = (stage.url(), stage.at("private"), stage.at("my downloads"));
    let refused = stage.output_of(command(&[
        "offsite", "fetch", &url, "latest", "--key", &key, "--to", &to,
    ]));
    let said = told(&refused);
    assert_eq!(refused.status.code(), Some(1), "{said}");
    for line in said.lines().filter(|line| line.contains("offsite fetch")) {
        let mut shell = Command::new("sh");
        shell.args(["-c", line]);
        let fetched = stage.output_of(shell);
        assert!(fetched.status.success(), "{line}: {}", told(&fetched));
    }
    assert_eq!(names(Path::new(&to), "backup"), [original, clone.clone()]);

    let rows = listed(&stage);
    assert_ne!(rows[0]["life"], rows[1]["life"]);
    let lineage = rows[1]["copies"][0]["lineage"].as_str().unwrap();
    assert_eq!(stage.fetch_with(&["latest", "--lineage", lineage]).0, clone);
    let (source, data) = (format!("{url}#@{lineage}"), stage.at("data"));
    let restored = stage.run(&[
        "restore",
        &source,
        "--offsite-key",
        &key,
        "--data-dir",
        &data,
    ]);
    assert!(told(&restored).contains(&clone));
    let verified = told(&stage.run(&["offsite", "verify", &url, "--key", &key]));
    assert_eq!(verified.matches("intact").count(), 2, "{verified}");

    stage.clock.move_by(500 * 24 * HOUR);
    let node = rows[0]["copies"][0]["node"].as_str().unwrap();
    let refused = stage.output_of(command(&[
        "offsite", "prune", &url, "--forget", "--node", node,
    ]));
    assert_eq!((refused.status.code(), listed(&stage).len()), (Some(2), 4));
    stage.run(&["offsite", "prune", &url, "--forget", "--lineage", lineage]);
    assert_eq!(listed(&stage).len(), 3);
    assert_eq!(rows[0]["name"], stage.fetch("latest").0);
}

#[test]
fn label_that_differs_from_the_signed_one_is_refused() {
    let Some(stage) = OffsiteFixture::new() else {
        return;
    };
    let [(_, first), (name, second)] = [(); 2].map(|()| {
        stage.write(1);
        let name = stage.back_up();
        stage.copy();
        let mut find = Command::new("find");
        let found = find
            .arg(stage.path("store"))
            .args(["-name", &format!("{name}-*.needs")]);
        (name, told(&found.output().unwrap()))
    });
    std::fs::rename(first.trim(), second.trim()).unwrap();
    let said = stage.fetch_fails(&["latest"]);
    assert!(
        said.contains("does not match the signed manifest"),
        "{said}"
    );
    assert_eq!(stage.fetch(&name).0, name);
}

/// In each sample, a cluster uploads three backups, is reset, and uploads three more.
#[test]
fn stored_histories_are_listed_downloaded_and_pruned() {
    for sample in ["offsite-unlabeled", "offsite-labeled"] {
        let Some(mut stage) = OffsiteFixture::new() else {
            return;
        };
        let sample = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/released")
            .join(sample);
        copy_recursively(&sample.join("store"), &stage.path("store"));
        copy_recursively(&sample.join("key"), &stage.path("private"));
        let today: jiff::Timestamp = "2026-11-09T12:00:00Z".parse().unwrap();
        stage
            .clock
            .move_by(today.duration_since(stage.clock.now()).as_secs());
        let histories = || -> Vec<_> {
            let rows = listed(&stage).into_iter().map(|row| {
                let name = row["name"].as_str().unwrap();
                assert_eq!(stage.fetch(name).0, name);
                format!("{}: r{}", row["life"], row["revision"])
            });
            rows.collect()
        };
        assert_eq!(
            histories(),
            ["2: r8", "2: r6", "2: r4", "1: r17", "1: r15", "1: r13"]
        );
        let table = told(&stage.run(&["offsite", "list", &stage.url()]));
        for expected in [
            "replaced by 2",
            "└─ 2",
            "2026-11-02 13:00 to 2026-11-09 10:00",
        ] {
            assert!(table.contains(expected), "{table}");
        }
        let (latest, said) = stage.fetch("latest");
        assert!(
            latest.starts_with("2026-11-09") && said.contains("2026-11-02_12"),
            "{said}"
        );
        stage.run(&["offsite", "prune", &stage.url()]);
        assert_eq!(histories(), ["2: r8", "2: r4", "1: r17", "1: r13"]);
    }
}
