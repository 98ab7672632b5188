//! Tests that a download reproduces the uploaded backup, despite faults in the node, its upload
//! state or the store.

use crate::support::node::{backup_once, command, fill_with_noise, lifeboat, text, told};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};
use test_support::object_stores::TestS3Server;
use test_support::private_network::PrivateNetwork;

/// Plaintext that must never appear in the store.
const SECRET: &[u8] = b"the-password-of-the-database";

struct RoundTripFixture {
    server: TestEtcd,
    dir: TempDir,
}

impl RoundTripFixture {
    fn new() -> Option<RoundTripFixture> {
        let server = TestEtcd::start(&require_default()?);
        let dir = TempDir::new().unwrap();
        let stage = RoundTripFixture { server, dir };
        std::fs::create_dir(stage.path("store")).unwrap();
        let keys = lifeboat(&["offsite", "keygen", &stage.at("private")]);
        assert!(keys.status.success(), "{}", told(&keys));
        std::fs::write(stage.path("public"), keys.stdout).unwrap();
        // Add incompressible data, like most of a real database.
        fill_with_noise(&stage.server, 1);
        stage.change(0..200);
        stage.back_up();
        Some(stage)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn at(&self, name: &str) -> String {
        text(&self.path(name)).into()
    }

    fn url(&self) -> String {
        format!("file://{}", self.at("store"))
    }

    fn change(&self, keys: std::ops::Range<u32>) {
        let client = self.server.client();
        for key in keys {
            let value = [SECRET, &vec![key as u8; 5000]].concat();
            client.put(format!("/registry/{key}").as_bytes(), &value);
        }
    }

    fn back_up(&self) {
        let output = backup_once(&self.server, &self.path("backups"), &[]);
        assert!(output.status.success(), "{}", told(&output));
    }

    fn copy_command(&self) -> Command {
        command(&[
            "offsite",
            "copy",
            &self.url(),
            "--recipients",
            &self.at("public"),
            "--backup-path",
            &self.at("backups"),
            "--output",
            "json",
        ])
    }

    fn copy(&self) -> Value {
        let output = self.copy_command().output().unwrap();
        assert!(output.status.success(), "{}", told(&output));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    fn copies(&self) -> Vec<String> {
        let listed = self.listed();
        let names = listed.iter().map(|copy| copy["name"].as_str().unwrap());
        names.map(String::from).collect()
    }

    fn listed(&self) -> Vec<Value> {
        let output = lifeboat(&["offsite", "list", &self.url(), "--output", "json"]);
        assert!(output.status.success(), "{}", told(&output));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Downloads into a new directory, which must stay empty on failure.
    fn fetch(&self, name: &str, more: &[&str]) -> (TempDir, Output) {
        let to = TempDir::new().unwrap();
        let private = self.at("private");
        let flags = [
            "offsite",
            "fetch",
            &self.url(),
            name,
            "--to",
            text(to.path()),
        ];
        let key = ["--key", &private];
        let output = lifeboat(&[&flags[..], &key, more].concat());
        assert_eq!(
            output.status.success(),
            to.path().read_dir().unwrap().count() == 1,
            "{}",
            told(&output)
        );
        (to, output)
    }

    /// Asserts that every listed backup downloads and matches the local one.
    fn assert_all_downloadable(&self, when: &str) {
        for name in self.copies() {
            let (to, output) = self.fetch(&name, &[]);
            assert!(output.status.success(), "{when}: {}", told(&output));
            assert_eq!(
                record(to.path(), &name)["snapshot"],
                record(&self.path("backups"), &name)["snapshot"]
            );
        }
    }

    fn objects(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        let mut waiting = vec![self.path("store")];
        while let Some(dir) = waiting.pop() {
            for entry in dir.read_dir().unwrap().flatten() {
                if entry.path().is_dir() {
                    waiting.push(entry.path())
                } else {
                    found.push(entry.path())
                }
            }
        }
        found
    }

    fn packs(&self) -> Vec<PathBuf> {
        let is_pack = |path: &PathBuf| text(path).contains("/data/");
        self.objects().into_iter().filter(is_pack).collect()
    }
}

#[test]
fn s3_round_trip_needs_only_the_key() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    let Some(store) = TestS3Server::start(stage.dir.path()) else {
        return;
    };
    let (public, private, backups) = (stage.at("public"), stage.at("private"), stage.at("backups"));
    // With characters that the protocol encodes.
    let url = "s3://backups/köln/~etcd";
    let run = |args: &[&str]| {
        let mut command = command(args);
        command.envs(store.client_env()).output().unwrap()
    };
    let offsite = |args: &[&str]| {
        let output = run(&[&["offsite"], args].concat());
        assert!(output.status.success(), "{}", told(&output));
        told(&output)
    };
    assert!(!offsite(&["probe", url]).contains("no:"));
    let copy = [
        "copy",
        url,
        "--recipients",
        &public,
        "--backup-path",
        &backups,
    ];
    assert!(offsite(&copy).starts_with("uploaded "));
    assert!(offsite(&copy).contains("already"));
    stage.change(0..3);
    stage.back_up();
    offsite(&copy);
    let listed = offsite(&["list", url]);
    let tables = listed.split("\n\n").map(|table| table.lines().count());
    assert_eq!(tables.collect::<Vec<_>>(), [3, 2], "{listed}");
    let to = TempDir::new().unwrap();
    offsite(&[
        "fetch",
        url,
        "latest",
        "--key",
        &private,
        "--to",
        text(to.path()),
    ]);
    let name = to.path().read_dir().unwrap().next().unwrap().unwrap();
    let name = name.file_name().into_string().unwrap();
    assert_eq!(
        record(to.path(), &name)["snapshot"],
        record(&stage.path("backups"), &name)["snapshot"]
    );
    let missing = run(&["offsite", "list", "s3://elsewhere"]);
    assert_eq!(missing.status.code(), Some(1));
    assert!(!told(&missing).contains("geheim"), "{}", told(&missing));
    // As Kubernetes mounts a Secret.
    let secret = TempDir::new().unwrap();
    for (name, value) in store.client_env() {
        std::fs::write(secret.path().join(name), value).unwrap();
    }
    let listed = lifeboat(&["offsite", "list", url, "--credentials", text(secret.path())]);
    assert!(listed.status.success(), "{}", told(&listed));
}

fn record(repository: &Path, name: &str) -> Value {
    let json = std::fs::read(repository.join(name).join("backup.json")).unwrap();
    serde_json::from_slice(&json).unwrap()
}

#[test]
fn download_is_restorable_and_uploads_are_incremental() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    let first = stage.copy();
    stage.change(3..5);
    stage.back_up();
    let second = stage.copy();
    let sent = |copied: &Value| copied["sent_bytes"].as_u64().unwrap();
    assert!(sent(&second) < sent(&first) / 3, "{first} {second}");
    assert_eq!(stage.copy()["existed"], true);
    assert_eq!(stage.copies().len(), 2);
    stage.assert_all_downloadable("both");
    let (to, _) = stage.fetch("latest", &[]);
    let name = second["name"].as_str().unwrap();
    let restored = lifeboat(&[
        "restore",
        text(&to.path().join(name)),
        "--data-dir",
        &stage.at("restored"),
    ]);
    assert!(restored.status.success(), "{}", told(&restored));
    let verified = lifeboat(&["verify", text(&to.path().join(name))]);
    assert!(verified.status.success(), "{}", told(&verified));
}

#[test]
fn download_includes_the_logbook_of_the_lost_node() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    stage.copy();
    stage.back_up();
    let name = stage.copy()["name"].as_str().unwrap().to_string();
    std::fs::remove_dir_all(stage.path("backups")).unwrap();
    let (to, output) = stage.fetch("latest", &[]);
    assert!(output.status.success(), "{}", told(&output));
    let backup = to.path().join(&name);
    let args = ["logbook", "--backup-path", text(&backup)];
    let output = lifeboat(&[&args[..], &["--output", "json"]].concat());
    let lines = told(&output);
    let of_kind = |kind: &str| lines.matches(&format!("\"kind\":\"{kind}\"")).count();
    // The newest upload is not in the logbook that it contains.
    assert_eq!((of_kind("backup"), of_kind("copy")), (2, 1), "{lines}");
}

#[test]
fn commands_accept_offsite_urls_and_leave_no_files() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    stage.copy();
    let here = stage.path("here");
    std::fs::create_dir(&here).unwrap();
    let run = |args: &[&str], url: &str| {
        let private = stage.at("private");
        let key = ["--offsite-key", &private];
        let mut command = command(&[&args[..1], &[url], &args[1..], &key].concat());
        let output = command.current_dir(&here).output().unwrap();
        (output.status.success(), told(&output))
    };
    let data_dir = stage.at("here/restored");
    let (done, said) = run(&["restore", "--data-dir", &data_dir], &stage.url());
    assert!(done && said.contains("RESTORED"), "{said}");
    let name = stage.copies().remove(0);
    let (done, said) = run(&["verify"], &format!("{}#{name}", stage.url()));
    assert!(done, "{said}");
    let snapshot = stage.path("backups").join(&name);
    let (done, said) = run(&["diff", text(&snapshot)], &stage.url());
    assert!(done && said.contains("unchanged"), "{said}");
    let (done, said) = run(&["verify"], &format!("{}#node-9", stage.url()));
    assert!(!done && said.contains("no matching backup found"), "{said}");
    let left: Vec<_> = here.read_dir().unwrap().flatten().collect();
    assert_eq!(left.len(), 1, "{left:?}");
}

#[test]
fn cluster_restore_reuses_its_download_but_no_other_backup() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    let Some(network) = PrivateNetwork::create() else {
        return;
    };
    stage.copy();
    let name = stage.copies().remove(0);
    let (url, key, root) = (stage.url(), stage.at("private"), stage.at("root"));
    std::fs::create_dir(&root).unwrap();
    let plan = || {
        let own = command(&["cluster-restore", &url, "--plan", "--offsite-key", &key]);
        let mut on_node = network.command(Path::new(own.get_program()));
        on_node.args(own.get_args()).args(["--backup-path", &root]);
        told(&on_node.output().unwrap())
    };
    // There is no etcd to restore on this machine.
    let first = plan();
    assert!(stage.path("root").join(&name).exists(), "{first}");
    for refusal in [
        "already exists",
        "already contains",
        "already been downloaded",
    ] {
        assert!(!first.contains(refusal), "{first}");
    }
    assert_eq!(plan(), first);
    // A different backup with the same name is neither used nor overwritten.
    let path = stage.path("root").join(&name).join("backup.json");
    let json = std::fs::read_to_string(&path).unwrap();
    let node = record(&stage.path("root"), &name)["node"].to_string();
    std::fs::write(&path, json.replace(&node, "\"another\"")).unwrap();
    let other = plan();
    let refusal = "already contains a different backup";
    assert!(other.contains(refusal), "{other}");
}

#[test]
fn a_snapshot_that_another_tool_has_left_is_read_from_where_it_is() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    let snapshot = stage.server.snapshot("etcd-snapshot-node-1", &[]);
    std::fs::copy(&snapshot, stage.path("store/etcd-snapshot-node-1")).unwrap();
    let url = format!("{}/etcd-snapshot-node-1", stage.url());
    let verified = lifeboat(&["verify", &url]);
    assert!(verified.status.success(), "{}", told(&verified));
    let restored = lifeboat(&["restore", &url, "--data-dir", &stage.at("restored")]);
    assert!(restored.status.success(), "{}", told(&restored));
}

#[test]
fn nothing_in_the_store_can_be_read_without_the_key() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    stage.copy();
    assert!(!stage.packs().is_empty());
    for object in stage.objects() {
        let bytes = std::fs::read(&object).unwrap();
        assert!(!bytes.windows(SECRET.len()).any(|part| part == SECRET));
        // These objects contain only names, sizes and times.
        if text(&object).ends_with(".needs") {
            continue;
        }
        // An unencrypted object would begin with the zstd magic number.
        assert!(bytes.starts_with(b"age-encryption.org/v1\n"), "{object:?}");
    }
    let to = stage.at("backups");
    let refused = lifeboat(&["offsite", "fetch", &stage.url(), "latest", "--to", &to]);
    assert!(told(&refused).contains("private key"), "{}", told(&refused));
    let refused = lifeboat(&["offsite", "copy", &stage.url(), "--backup-path", &to]);
    assert_eq!(refused.status.code(), Some(2), "{}", told(&refused));
}

#[test]
fn killed_upload_leaves_only_intact_backups() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    for step in 1.. {
        if step % 7 == 0 {
            stage.change(step..step + 2);
            stage.back_up();
        }
        let output = stage
            .copy_command()
            .env("LIFEBOAT_TEST_KILLED_AT_STEP", step.to_string())
            .output()
            .unwrap();
        let survived = output.status.code().is_some();
        if step % 7 == 6 || survived {
            stage.copy();
            stage.assert_all_downloadable(&format!("killed at step {step}"));
        }
        if survived {
            assert!(step > 10, "{}", told(&output));
            return;
        }
    }
}

#[test]
fn disk_errors_are_reported_and_corrupt_no_upload() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    for fault in ["ENOSPC", "EIO"] {
        for step in 1.. {
            let output = stage
                .copy_command()
                .env("LIFEBOAT_TEST_FAILS_AT_STEP", format!("{step}:{fault}"))
                .output()
                .unwrap();
            if output.status.success() {
                break;
            }
            let told = told(&output);
            assert!(
                told.contains("os error") && !told.contains("panicked"),
                "{told}"
            );
        }
        stage.assert_all_downloadable(fault);
        stage.change(0..2);
        stage.back_up();
    }
}

#[test]
fn upload_reports_full_or_read_only_disk_and_then_recovers() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 64) else {
        return;
    };
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    let url = format!("file://{}", text(disk.path()));
    let (public, backups) = (stage.at("public"), stage.at("backups"));
    let copy = || {
        let flags = ["--recipients", &public, "--backup-path", &backups];
        let output = lifeboat(&[&["offsite", "copy", &url], &flags[..]].concat());
        (output.status.code(), told(&output))
    };
    let mount = |how: &str| {
        let mut command = Command::new("mount");
        let changed = command.args(["-o", how]).arg(disk.path()).status();
        assert!(changed.unwrap().success());
    };
    mount("remount,ro");
    let (code, said) = copy();
    assert!(code == Some(1) && said.contains("Read-only"), "{said}");
    mount("remount,rw");
    let others = disk.path().join("others");
    let free = format!("{}", disk.free_bytes() - (300 << 10));
    let mut filling = Command::new("fallocate");
    let filled = filling.args(["-l", &free]).arg(&others).status();
    assert!(filled.unwrap().success());
    let (code, said) = copy();
    assert!(code == Some(1) && said.contains("is full"), "{said}");
    assert!(said.contains("offsite prune"), "{said}");
    std::fs::remove_file(others).unwrap();
    let (code, said) = copy();
    assert!(code == Some(0) && said.starts_with("uploaded "), "{said}");
}

#[test]
fn corrupt_packs_are_reported_and_lost_data_is_uploaded_again() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    stage.copy();
    let pack = stage.packs().pop().unwrap();
    let whole = std::fs::read(&pack).unwrap();
    let mut changed = whole.clone();
    changed[whole.len() / 2] ^= 1;
    std::fs::write(&pack, &changed).unwrap();
    let (_, output) = stage.fetch("latest", &[]);
    assert!(
        told(&output).contains("expected SHA-256"),
        "{}",
        told(&output)
    );
    std::fs::write(&pack, &whole[..whole.len() - 1]).unwrap();
    assert!(!stage.fetch("latest", &[]).1.status.success());
    stage.change(0..1);
    stage.back_up();
    stage.copy();
    let (_, output) = stage.fetch("latest", &[]);
    assert!(output.status.success(), "{}", told(&output));
}

#[test]
fn offsite_verify_checks_the_key_and_integrity() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    stage.copy();
    stage.change(0..1);
    stage.back_up();
    stage.copy();
    let private = stage.at("private");
    let verify = |more: &[&str]| {
        let url = stage.url();
        let output = lifeboat(&[&["offsite", "verify", &url], more].concat());
        (output.status.success(), told(&output))
    };
    let (is_whole, said) = verify(&["--key", &private]);
    assert!(is_whole && said.matches("intact: ").count() == 1, "{said}");
    assert!(stage.path("store/lifeboat1/decrypted").exists());
    let (is_whole, said) = verify(&["--key", &private, "--all"]);
    assert!(is_whole && said.matches("intact: ").count() == 2, "{said}");
    let other = stage.at("other");
    assert!(lifeboat(&["offsite", "keygen", &other]).status.success());
    let (is_whole, said) = verify(&["--key", &other]);
    assert!(!is_whole && said.contains("FAILED"), "{said}");
    let pack = stage.packs().pop().unwrap();
    let mut bytes = std::fs::read(&pack).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&pack, bytes).unwrap();
    let (is_whole, said) = verify(&["--key", &private, "--all"]);
    assert!(!is_whole && said.contains("expected SHA-256"), "{said}");
}

#[test]
fn emptied_store_gets_a_full_upload() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    // Several packs, so that their numbers could be used again.
    fill_with_noise(&stage.server, 10);
    stage.back_up();
    stage.copy();
    assert!(stage.packs().len() > 2);
    std::fs::remove_dir_all(stage.path("store")).unwrap();
    std::fs::create_dir(stage.path("store")).unwrap();
    assert_eq!(stage.copy()["existed"], false);
    stage.assert_all_downloadable("the same backup");
    std::fs::remove_dir_all(stage.path("store/lifeboat1")).unwrap();
    stage.change(0..100);
    stage.back_up();
    stage.copy();
    stage.assert_all_downloadable("another backup");
}

#[test]
fn backup_is_uploaded_again_for_new_recipients() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    stage.copy();
    let keys = lifeboat(&["offsite", "keygen", &stage.at("second")]);
    std::fs::write(stage.path("public"), keys.stdout).unwrap();
    assert_eq!(stage.copy()["existed"], false);
    for key in ["private", "second"] {
        std::fs::rename(stage.path(key), stage.path("now")).unwrap();
        std::fs::copy(stage.path("now"), stage.path("private")).unwrap();
        let (_, output) = stage.fetch("latest", &[]);
        assert!(output.status.success(), "{key}: {}", told(&output));
    }
}

#[test]
fn first_offsite_format_can_be_downloaded() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/offsite-1");
    let url = format!("file://{}", text(&sample.join("store")));
    let to = TempDir::new().unwrap();
    let key = sample.join("key");
    let flags = ["--key", text(&key), "--to", text(to.path())];
    let output = lifeboat(&[&["offsite", "fetch", &url, "latest"], &flags[..]].concat());
    assert!(output.status.success(), "{}", told(&output));
    assert_eq!(
        record(to.path(), "2026-12-20_153321")["snapshot"]["revision"],
        8
    );
}

#[test]
fn cloned_machines_both_upload_intact_backups() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    stage.copy();
    let clone = |from: &str, to: &str| {
        let _ = std::fs::remove_dir_all(stage.path(to));
        let mut copying = Command::new("cp");
        copying.args(["-a", &stage.at(from), &stage.at(to)]);
        assert!(copying.status().unwrap().success());
    };
    clone("backups", "clone");
    stage.change(0..2);
    stage.back_up();
    stage.copy();
    // The clone has the older upload state and a newer backup.
    std::fs::rename(stage.path("backups"), stage.path("first")).unwrap();
    std::fs::rename(stage.path("clone"), stage.path("backups")).unwrap();
    stage.change(2..4);
    stage.back_up();
    stage.copy();
    let listed = stage.listed();
    assert_eq!(listed.len(), 3);
    for copy in listed {
        // Both can have made a backup in the same second.
        let name = copy["name"].as_str().unwrap();
        let (_, output) = stage.fetch(&format!("{name}-r{}", copy["revision"]), &[]);
        assert!(output.status.success(), "{}", told(&output));
    }
}

#[test]
fn renamed_manifest_or_wrong_signer_is_refused() {
    let Some(stage) = RoundTripFixture::new() else {
        return;
    };
    let signer = stage.copy()["signer"].as_str().unwrap().to_string();
    let is_manifest =
        |path: &PathBuf| text(path).contains("/manifest/") && !text(path).ends_with(".needs");
    let old = stage.objects().into_iter().find(is_manifest).unwrap();
    assert!(
        stage
            .fetch("latest", &["--signer", &signer])
            .1
            .status
            .success()
    );
    let other = stage.fetch("latest", &["--signer", &"0".repeat(64)]).1;
    assert!(
        told(&other).contains("unexpected signing key"),
        "{}",
        told(&other)
    );
    // Replay the manifest under the name of another day.
    let name = old.file_name().unwrap().to_str().unwrap();
    let other_day = format!("2025{}", &name[4..]);
    std::fs::copy(&old, old.with_file_name(&other_day)).unwrap();
    let (backup, _) = other_day.split_once("-r").unwrap();
    let replayed = stage.fetch(backup, &[]).1;
    assert!(
        told(&replayed).contains("has been renamed or copied"),
        "{}",
        told(&replayed)
    );
}
