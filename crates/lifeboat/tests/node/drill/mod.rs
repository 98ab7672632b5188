//! Tests restore drills on the command line, in a backup server, and for a fleet.

mod fleet;
mod nightly;

use crate::support::node::restore::log_backup;
use crate::support::node::{
    backup_once, command, damage_value, lifeboat, names, text, told, wait_until,
};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use rstest::rstest;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdInstallation, EtcdMinorVersion, require, require_default};
use test_support::etcd_server::{PreparedMember, TestEtcd};

const RIGHT_KEY: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
const WRONG_KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

/// An etcd with a ConfigMap, an encrypted Secret, and a key that is not an object.
struct Fixture {
    binaries: EtcdInstallation,
    server: TestEtcd,
    dir: TempDir,
}

impl Fixture {
    fn new(binaries: Option<EtcdInstallation>) -> Option<Self> {
        let (binaries, dir) = (binaries?, TempDir::new().unwrap());
        let fixture = Fixture {
            server: TestEtcd::start(&binaries),
            binaries,
            dir,
        };
        let object = |kind| {
            json!({"kind": kind, "apiVersion": "v1", "metadata": {"name": "checkout"}})
                .to_string()
                .into_bytes()
        };
        let (path, mut secret) = (b"/registry/secrets/shop/checkout", object("Secret"));
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &[0; 32]).unwrap());
        key.seal_in_place_append_tag(
            Nonce::assume_unique_for_key([7; 12]),
            Aad::from(path),
            &mut secret,
        )
        .unwrap();
        let client = fixture.server.client();
        client.put(
            path,
            &[&b"k8s:enc:aesgcm:v1:key1:"[..], &[7; 12], &secret].concat(),
        );
        client.put(b"compact_rev_key", b"1");
        client.compact(client.put(b"compact_rev_key", b"2"));
        client.put(b"/registry/configmaps/shop/checkout", &object("ConfigMap"));
        for name in ["scratch", "etc/kubernetes/manifests"] {
            std::fs::create_dir_all(fixture.path(name)).unwrap();
        }
        let manifest = "spec: {containers: [{name: kube-apiserver, command: [kube-apiserver, \
            '--etcd-servers=http://127.0.0.1:1', --encryption-provider-config=/etc/kubernetes/keys.yaml]}]}";
        std::fs::write(
            fixture.path("etc/kubernetes/manifests/kube-apiserver.yaml"),
            manifest,
        )
        .unwrap();
        fixture.write_keys("keys.yaml", RIGHT_KEY);
        Some(fixture)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write_keys(&self, file: &str, key: &str) {
        let providers = json!([{"aesgcm": {"keys": [{"name": "key1", "secret": key}]}}]);
        let config = json!({"kind": "EncryptionConfiguration", "resources": [{"resources": ["secrets"], "providers": providers}]});
        std::fs::write(self.path("etc/kubernetes").join(file), config.to_string()).unwrap();
    }

    fn back_up(&self) -> String {
        let config = self.path("etc/kubernetes");
        let flags = [
            "--host-root",
            text(self.dir.path()),
            "--config-dir",
            text(&config),
        ];
        let output = backup_once(&self.server, &self.path("backups"), &flags);
        assert!(output.status.success(), "{}", told(&output));
        names(&self.path("backups"), "backup").remove(0)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut drill = command(&[
            "drill",
            "-ojson",
            "--backup-dir=backups",
            "--scratch-dir=scratch",
        ]);
        drill
            .current_dir(self.dir.path())
            .args(args)
            .env("PATH", self.binaries.etcd.parent().unwrap());
        drill
    }

    /// Runs a drill, and checks its exit code and that it leaves nothing behind.
    fn drill(&self, args: &[&str]) -> Value {
        let output = self.command(args).output().unwrap();
        println!("{}", told(&output));
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(i32::from(report["ok"] != true)));
        assert_eq!(self.path("scratch").read_dir().unwrap().count(), 0);
        report
    }

    /// Writes a script that replaces etcd, except for `--version`.
    fn wrap_etcd(&self, script: &str) {
        let script = format!(
            "#!/bin/sh\netcd={}\n[ $1 = --version ] && exec $etcd $1\n{script}\n",
            text(&self.binaries.etcd)
        );
        std::fs::write(self.path("wrapper"), script).unwrap();
        std::fs::set_permissions(self.path("wrapper"), PermissionsExt::from_mode(0o755)).unwrap();
    }
}

fn steps_with(report: &Value, result: &str) -> String {
    let steps = report["steps"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|step| step["result"] == result);
    steps
        .map(|step| step["name"].as_str().unwrap())
        .collect::<Vec<_>>()
        .join(" ")
}

const UP_TO_RESTART: &str = "restore database objects start compare write restart";

#[rstest]
fn a_good_backup_passes_with_each_etcd_version(#[values(4, 5, 6, 7)] minor: u32) {
    let Some(fixture) = Fixture::new(require(EtcdMinorVersion(3, minor))) else {
        return;
    };
    fixture.server.client().put(
        b"/registry/secrets/shop/vault",
        b"k8s:enc:kms:v2:vault:opaque",
    );
    fixture.back_up();
    let before = fixture.server.client().member_id_and_revision();
    let report = fixture.drill(&[]);
    assert_eq!(steps_with(&report, "passed"), UP_TO_RESTART);
    assert_eq!(steps_with(&report, "not-checked"), "api-server");
    assert_eq!(
        report["objects"],
        json!({"total": 3, "decrypted": 1, "unreadable": 0, "not_checked": 1})
    );
    assert_eq!(report["revision"], before.1);
    assert_eq!(fixture.server.client().member_id_and_revision(), before);
    let logbook = told(&lifeboat(&[
        "logbook",
        "--backup-dir",
        text(&fixture.path("backups")),
    ]));
    assert!(
        logbook.contains("drill restored and started in"),
        "{logbook}"
    );
}

/// A revision bump leaves a record without a key in the database, which survives compaction.
#[rstest]
fn a_cluster_that_was_itself_restored_passes(#[values(4, 5, 6, 7)] minor: u32) {
    let Some(mut fixture) = Fixture::new(require(EtcdMinorVersion(3, minor))) else {
        return;
    };
    let (name, member) = (fixture.back_up(), PreparedMember::new(&fixture.binaries));
    let (original, data_dir) = (fixture.path("original"), member.data_dir());
    std::fs::rename(fixture.path("backups"), &original).unwrap();
    let original = original.join(name);
    let mut restore = command(&[
        "restore",
        text(&original),
        "--bump-revision=auto",
        "--data-dir",
        text(&data_dir),
    ]);
    let restored = restore.args(member.flags()).output().unwrap();
    assert!(restored.status.success(), "{}", told(&restored));
    fixture.server = PreparedMember::start(vec![member]).remove(0);

    let bumped = fixture.path("backups").join(fixture.back_up());
    assert_eq!(steps_with(&fixture.drill(&[]), "failed"), "");
    let diff = lifeboat(&["diff", "-ojson", text(&original), text(&bumped)]);
    assert_eq!(
        serde_json::from_slice::<Value>(&diff.stdout).unwrap()["changes"],
        json!([])
    );
    let client = fixture.server.client();
    for compacts in [false, true] {
        if compacts {
            client.compact(client.put(b"compact_rev_key", b"3"));
        }
        client.put(b"compact_rev_key", b"4");
        fixture.back_up();
        assert_eq!(steps_with(&fixture.drill(&[]), "passed"), UP_TO_RESTART);
    }
}

#[test]
fn an_older_backup_does_not_stand_in_for_an_unreadable_one() {
    let Some(fixture) = Fixture::new(require_default()) else {
        return;
    };
    let older = fixture.back_up();
    let newest = fixture.path("backups").join(fixture.back_up());
    std::fs::write(newest.join("backup.json"), "").unwrap();
    assert_eq!(steps_with(&fixture.drill(&[]), "failed"), "restore");
    assert_eq!(steps_with(&fixture.drill(&[&older]), "failed"), "");
}

#[test]
fn a_backup_fails_if_its_own_archive_lacks_the_key() {
    let Some(fixture) = Fixture::new(require_default()) else {
        return;
    };
    // Neither an older backup nor a file that the API server does not read may supply the key.
    fixture.back_up();
    fixture.write_keys("keys.yaml.bak", RIGHT_KEY);
    fixture.write_keys("keys.yaml", WRONG_KEY);
    let rotated = fixture.back_up();
    std::fs::remove_file(fixture.path("etc/kubernetes/keys.yaml")).unwrap();
    for name in [rotated, fixture.back_up()] {
        let report = fixture.drill(&[&name]);
        assert_eq!(steps_with(&report, "failed"), "objects");
        assert!(report.to_string().contains("no aesgcm key key1"));
    }
}

#[test]
fn each_defect_fails_its_own_step() {
    let Some(fixture) = Fixture::new(require_default()) else {
        return;
    };
    let name = fixture.back_up();
    for (script, step) in [
        ("echo broken >&2; exit 3", "start"),
        (
            r#"[ -e seen ] || rm -r data; touch seen; exec $etcd "$@""#,
            "compare restart",
        ),
        (
            r#"[ -e seen ] && rm -r data; touch seen; exec $etcd "$@""#,
            "restart",
        ),
        (
            r#"sed -i s/ConfigMap/ConfigMop/g data/member/snap/db; exec $etcd "$@""#,
            "compare",
        ),
    ] {
        fixture.wrap_etcd(script);
        assert_eq!(
            steps_with(&fixture.drill(&["--etcd=./wrapper"]), "failed"),
            step
        );
    }
    damage_value(&fixture.path("backups"), &name, b"ConfigMap");
    assert_eq!(steps_with(&fixture.drill(&[&name]), "failed"), "restore");
    fixture
        .server
        .client()
        .put(b"/registry/pods/shop/web", b"garbage");
    assert_eq!(
        steps_with(&fixture.drill(&[&fixture.back_up()]), "failed"),
        "objects"
    );
}

#[test]
fn a_point_in_time_is_restored_and_started() {
    let Some(fixture) = Fixture::new(require_default()) else {
        return;
    };
    let backups = fixture.path("backups");
    fixture.back_up();
    log_backup(&backups);
    let revision = fixture.server.client().put(b"wanted", b"1");
    fixture.server.client().put(b"unwanted", b"1");
    fixture.back_up();
    log_backup(&backups);
    let report = fixture.drill(&["--at-revision", &revision.to_string()]);
    assert_eq!(steps_with(&report, "passed"), UP_TO_RESTART);
    assert!(
        report
            .to_string()
            .contains(&format!("4 keys at revision {revision} with hash"))
    );
}

#[test]
fn etcd_with_authentication_is_checked_only_with_a_user() {
    let Some(fixture) = Fixture::new(require_default()) else {
        return;
    };
    fixture.server.client().enable_auth("secret");
    let snapshot = fixture.server.snapshot("auth.db", &["--user=root:secret"]);
    assert_eq!(
        steps_with(&fixture.drill(&[text(&snapshot)]), "not-checked"),
        "compare write restart api-server"
    );
    assert_eq!(
        steps_with(
            &fixture.drill(&[text(&snapshot), "--user=root:secret"]),
            "passed"
        ),
        UP_TO_RESTART
    );
}

#[test]
fn a_killed_drill_leaves_no_files_and_no_etcd() {
    let Some(fixture) = Fixture::new(require_default()) else {
        return;
    };
    fixture.back_up();
    // The drill waits in vain for the usual socket.
    fixture
        .wrap_etcd(r#"echo $$ > ../../pid; exec $etcd "$@" --listen-client-urls=unix://other:1"#);
    let mut drill = fixture.command(&["--etcd=./wrapper"]).spawn().unwrap();
    let process = wait_until("etcd's socket", || {
        let pid = std::fs::read_to_string(fixture.path("pid")).ok()?;
        let process = PathBuf::from("/proc").join(pid.trim());
        process.join("cwd/other:1").exists().then_some(process)
    });
    drill.kill().unwrap();
    drill.wait().unwrap();
    wait_until("the cleanup", || {
        let is_empty = fixture.path("scratch").read_dir().unwrap().count() == 0;
        (is_empty && !process.join("exe").exists()).then_some(())
    });
}
