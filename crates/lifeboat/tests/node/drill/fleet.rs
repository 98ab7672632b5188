//! Tests `drill --all` and drills of off-site backups.

use super::{Fixture, WRONG_KEY, steps_with};
use crate::support::node::{command, told};
use serde_json::Value;
use test_support::etcd_binaries::require_default;
use test_support::object_stores::TestS3Server;

fn verdicts(report: &Value) -> String {
    let rows = report["clusters"].as_array().unwrap().iter();
    rows.map(|row| format!("{}={}", row["cluster"], row["result"]).replace('"', ""))
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn a_fleet_is_listed_worst_first() {
    let Some(fixture) = Fixture::new(require_default()) else {
        return;
    };
    let Some(store) = TestS3Server::start(fixture.dir.path()) else {
        return;
    };
    let run = |args: &[&str]| {
        let output = command(args)
            .current_dir(fixture.dir.path())
            .envs(store.client_env())
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", told(&output));
        output.stdout
    };
    let upload = |url: &str, key: &str| {
        if !fixture.path(key).exists() {
            std::fs::write(fixture.path("public"), run(&["offsite", "keygen", key])).unwrap();
        }
        fixture.back_up();
        run(&[
            "offsite",
            "copy",
            url,
            "--recipients=public",
            "--backup-dir=backups",
        ]);
    };
    std::fs::create_dir(fixture.path("disk")).unwrap();
    let disk = format!("file://{}", fixture.path("disk").display());
    upload(&disk, "disk.key");
    upload("s3://plain/eu/good", "bucket.key");
    fixture.write_keys("keys.yaml", WRONG_KEY);
    upload("s3://plain/broken", "bucket.key");

    let in_bucket = |args: &[&str]| {
        let output = fixture
            .command(args)
            .envs(store.client_env())
            .output()
            .unwrap();
        println!("{}", told(&output));
        (
            output.status.code().unwrap(),
            verdicts(&serde_json::from_slice(&output.stdout).unwrap()),
        )
    };
    assert_eq!(
        in_bucket(&["--all=s3://plain", "--offsite-key=bucket.key"]),
        (1, "broken=failed eu/good=passed".into())
    );
    assert_eq!(
        in_bucket(&["--all=s3://plain/eu/"]),
        (0, "good=fresh".into())
    );

    std::fs::create_dir(fixture.path("credentials")).unwrap();
    for (name, value) in store.client_env() {
        std::fs::write(fixture.path("credentials").join(name), value).unwrap();
    }
    let fleet = format!(
        "\u{feff}clusters:\r
- {{name: lab, url: '{disk}', key: disk.key}}\r
- {{name: old, url: 's3://plain/eu/good', credentials: credentials, key: bucket.key, maxAge: 1ms}}\r
- {{name: new, url: 's3://plain/new', credentials: credentials}}\r
- {{name: rekeyed, url: 's3://plain/broken', credentials: credentials, key: disk.key}}\r
"
    );
    std::fs::write(fixture.path("fleet.yaml"), fleet).unwrap();
    assert_eq!(
        verdicts(&fixture.drill(&["--all=fleet.yaml"])),
        "new=missing rekeyed=failed old=stale lab=passed"
    );

    assert!(
        steps_with(&fixture.drill(&[&disk, "--offsite-key=disk.key"]), "passed")
            .starts_with("download restore")
    );
    assert_eq!(
        steps_with(
            &fixture.drill(&[&disk, "--offsite-key=bucket.key"]),
            "failed"
        ),
        "download"
    );
}
