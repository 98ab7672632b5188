//! Tests that off-site backups with lost or corrupt objects are never offered as restorable.

use crate::support::node;
use crate::support::node::clock::Clock;
use crate::support::node::{
    BackupServerProcess, backup_command, backup_once, command, lifeboat, signal, text, told,
    wait_until,
};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};
use test_support::http_server::HttpServer;
use test_support::object_stores::TestS3Server;

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in dir.read_dir().unwrap().flatten() {
        match entry.path() {
            path if path.is_dir() => found.extend(files(&path)),
            path => found.push(path),
        }
    }
    found
}

fn packs(dir: &Path) -> Vec<PathBuf> {
    let mut found = files(dir);
    found.retain(|path| text(path).contains("/data/"));
    found
}

/// A node that uploads its backups to a directory.
struct UploadingNode {
    server: TestEtcd,
    dir: TempDir,
    url: String,
}

impl UploadingNode {
    fn new() -> Option<UploadingNode> {
        let server = TestEtcd::start(&require_default()?);
        let dir = TempDir::new().unwrap();
        let url = format!("file://{}", text(&dir.path().join("store")));
        let place = UploadingNode { server, dir, url };
        std::fs::create_dir(place.at("store")).unwrap();
        std::fs::create_dir(place.at("to")).unwrap();
        for name in ["private", "other"] {
            let key = lifeboat(&["offsite", "keygen", &place.at(name)]);
            std::fs::write(place.at(&format!("{name}.pub")), key.stdout).unwrap();
        }
        Some(place)
    }

    fn at(&self, name: &str) -> String {
        text(&self.dir.path().join(name)).into()
    }

    fn run(&self, args: &[&str]) -> String {
        let (first, more) = args.split_first().unwrap();
        let output = lifeboat(&[&["offsite", first, &self.url], more].concat());
        assert!(output.status.success(), "{}", told(&output));
        told(&output)
    }

    /// Writes `value`, takes a backup and uploads it encrypted for `key`. Returns the upload's
    /// output.
    fn copy(&self, value: &str, key: &str) -> String {
        self.back_up(value);
        self.copy_newest(key)
    }

    fn copy_newest(&self, key: &str) -> String {
        let copied = self.try_to_copy(key);
        assert!(copied.status.success(), "{}", told(&copied));
        told(&copied)
    }

    fn try_to_copy(&self, key: &str) -> Output {
        let (key, backups) = (self.at(&format!("{key}.pub")), self.at("backups"));
        let flags = ["--recipients", &key, "--backup-path", &backups];
        lifeboat(&[&["offsite", "copy", &self.url], &flags[..]].concat())
    }

    fn back_up(&self, value: &str) {
        self.server.client().put(b"key", value.as_bytes());
        let output = backup_once(&self.server, &self.dir.path().join("backups"), &[]);
        assert!(output.status.success(), "{}", told(&output));
    }

    fn fetch_latest(&self) -> String {
        let (key, to) = (self.at("private"), self.at("to"));
        self.run(&["fetch", "latest", "--key", &key, "--to", &to])
    }

    /// Returns the names of the local and of the downloaded backups, oldest first.
    fn names(&self) -> [Vec<String>; 2] {
        ["backups", "to"].map(|dir| {
            let mut names = node::names(Path::new(&self.at(dir)), "backup");
            names.sort_unstable();
            names
        })
    }
}

#[test]
fn latest_skips_unrestorable_backups_and_list_marks_them() {
    let Some(place) = UploadingNode::new() else {
        return;
    };
    let said = place.copy("first", "private");
    assert!(said.contains("on this node's own disk"), "{said}");
    let store = PathBuf::from(place.at("store"));
    let before = packs(&store);
    place.copy("second", "private");
    assert!(!place.run(&["list"]).contains("NOT RESTORABLE"));
    let newest = packs(&store).into_iter();
    for pack in newest.filter(|pack| !before.contains(pack)) {
        std::fs::remove_file(pack).unwrap();
    }
    let listed = place.run(&["list"]);
    let marked: Vec<_> = listed
        .lines()
        .filter(|line| line.contains("NOT RESTORABLE"))
        .collect();
    let [names, _] = place.names();
    assert!(
        marked.len() == 1 && marked[0].contains(&names[1]),
        "{listed}"
    );
    let said = place.fetch_latest();
    let expected = format!(
        "most recent off-site backup, {}, is not restorable",
        names[1]
    );
    assert!(said.contains(&expected), "{said}");
    assert_eq!(place.names()[1], names[..1]);
}

#[test]
fn corrupt_backup_is_not_uploaded() {
    let Some(place) = UploadingNode::new() else {
        return;
    };
    place.back_up("value");
    let [names, _] = place.names();
    let name = &names[0];
    let snapshot = place.at(&format!("backups/{name}/snapshot_{name}.db"));
    let bytes = std::fs::read(&snapshot).unwrap();
    // Also corrupt the structure: the page type of each of the first pages.
    const PAGE_BYTES: usize = 4096;
    let kinds = (0..5).map(|page| page * PAGE_BYTES + 8);
    for place_of_damage in kinds.chain([bytes.len() / 2, bytes.len() - 1]) {
        let mut damaged = bytes.clone();
        damaged[place_of_damage] ^= 1;
        std::fs::write(&snapshot, damaged).unwrap();
        let copied = place.try_to_copy("private");
        let said = told(&copied);
        assert!(
            !copied.status.success() && said.contains("is corrupt"),
            "{place_of_damage}: {said}"
        );
        assert!(place.run(&["list"]).contains("no matching backups found"));
    }
}

#[test]
fn older_backup_is_uploaded_if_the_newest_is_corrupt() {
    let Some(place) = UploadingNode::new() else {
        return;
    };
    place.back_up("first");
    place.back_up("second");
    let [names, _] = place.names();
    let newest = &names[1];
    let snapshot = place.at(&format!("backups/{newest}/snapshot_{newest}.db"));
    let mut damaged = std::fs::read(&snapshot).unwrap();
    damaged[8192..].fill(7);
    std::fs::write(&snapshot, damaged).unwrap();
    let failed = place.try_to_copy("private");
    let expected = format!("; uploaded {} instead", names[0]);
    assert!(
        !failed.status.success() && told(&failed).contains(&expected),
        "{}",
        told(&failed)
    );
    let again = told(&place.try_to_copy("private"));
    assert!(
        again.contains("is corrupt") && !again.contains("; uploaded "),
        "{again}"
    );
    place.fetch_latest();
    assert_eq!(place.names()[1], names[..1]);
}

#[test]
fn backup_wrongly_marked_corrupt_is_listed_as_intact() {
    let Some(place) = UploadingNode::new() else {
        return;
    };
    place.copy("first", "private");
    let pack = packs(&PathBuf::from(place.at("store"))).remove(0);
    std::fs::write(format!("{}.damaged", text(&pack)), "a bad cable").unwrap();
    let listed = place.run(&["list"]);
    assert!(!listed.contains("NOT RESTORABLE"), "{listed}");
    let good = std::fs::read(&pack).unwrap();
    std::fs::write(&pack, vec![7; good.len()]).unwrap();
    let listed = place.run(&["list"]);
    assert!(listed.contains("NOT RESTORABLE"), "{listed}");
}

#[test]
fn latest_skips_backups_encrypted_for_another_key() {
    let Some(place) = UploadingNode::new() else {
        return;
    };
    place.copy("first", "private");
    place.copy("second", "other");
    let said = place.fetch_latest();
    assert!(said.contains("encrypted for a different key"), "{said}");
    let [names, came] = place.names();
    assert_eq!(came, names[..1]);
}

#[test]
fn old_key_fetches_the_newest_backup_encrypted_for_it() {
    let Some(place) = UploadingNode::new() else {
        return;
    };
    place.copy("first", "private");
    place.copy("second", "private");
    // The key is replaced before the next backup.
    place.copy_newest("other");
    place.copy("third", "other");
    place.fetch_latest();
    let [names, fetched] = place.names();
    assert_eq!(fetched, names[1..2]);
    let listed = place.run(&["list"]);
    assert_eq!(listed.matches(&names[1]).count(), 1, "{listed}");
}

#[test]
fn fetch_warns_about_a_backup_taken_without_quorum() {
    let Some(place) = UploadingNode::new() else {
        return;
    };
    let binaries = require_default().unwrap();
    let mut members = TestEtcd::start_cluster(&binaries, &TestEtcdOptions::default(), 3);
    let Some(mut clock) = Clock::new(place.dir.path()) else {
        return;
    };
    let mut back_up = |member: &TestEtcd, node: &str, later_s| {
        let backups = place.at(node);
        let mut backup = backup_command(member, Path::new(&backups), &["--node-name", node]);
        clock.move_by(later_s);
        clock.show_to(&mut backup);
        let made = backup.output().unwrap();
        assert!(made.status.success(), "{}", told(&made));
        let key = place.at("private.pub");
        place.run(&["copy", "--recipients", &key, "--backup-path", &backups]);
        node::names(Path::new(&backups), "backup").remove(0)
    };
    for _ in 0..10 {
        members[2].client().put(b"key", b"1");
    }
    back_up(&members[2], "cut-off", 0);
    members[0].crash();
    members[1].crash();
    // By its name, this one is the last backup.
    let behind = back_up(&members[2], "cut-off", 3 * 3600);
    members[0].restart(&binaries);
    members[0].etcdctl_ok(&["put", "key", "2", "--command-timeout=30s"]);
    let well = back_up(&members[0], "well", -300);
    let listed = place.run(&["list"]);
    assert!(
        listed.contains(&well) && !listed.contains(&behind),
        "{listed}"
    );
    let said = place.fetch_latest();
    assert!(said.contains(&well) && !said.contains("quorum"), "{said}");
    let (key, to) = (place.at("private"), place.at("to"));
    let said = place.run(&[
        "fetch",
        "latest",
        "--node=cut-off",
        "--key",
        &key,
        "--to",
        &to,
    ]);
    assert!(
        said.contains("well has a more recent off-site backup"),
        "{said}"
    );
    assert!(said.contains("cut-off had no quorum"), "{said}");
    assert!(
        said.contains(&format!("{well} from well has more recent data")),
        "{said}"
    );
}

#[test]
fn manifest_that_failed_verification_is_marked_not_restorable() {
    let Some(place) = UploadingNode::new() else {
        return;
    };
    place.copy("first", "private");
    let manifests = files(&PathBuf::from(place.at("store/lifeboat1/m/manifest")));
    let manifest = manifests.iter().find(|path| text(path).ends_with(".age"));
    let mut bytes = std::fs::read(manifest.unwrap()).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(manifest.unwrap(), bytes).unwrap();
    let verified = lifeboat(&[
        "offsite",
        "verify",
        &place.url,
        "--key",
        &place.at("private"),
    ]);
    assert!(!verified.status.success());
    assert!(place.run(&["list"]).contains("NOT RESTORABLE"));
}

#[test]
fn keygen_keeps_a_key_that_exists_and_prints_its_public_key_again() {
    let dir = TempDir::new().unwrap();
    let key = dir.path().join("backup.key");
    let make = || lifeboat(&["offsite", "keygen", text(&key)]);
    let (first, private) = (make(), std::fs::read(&key).unwrap());
    let again = make();
    assert!(again.status.success() && told(&again).contains("instead of generating a new key"));
    assert_eq!(
        (first.stdout, private),
        (again.stdout, std::fs::read(&key).unwrap())
    );
}

#[test]
fn new_key_does_not_inherit_verification_of_the_old_key() {
    let Some(place) = UploadingNode::new() else {
        return;
    };
    place.copy("first", "private");
    place.run(&["verify", "--key", &place.at("private")]);
    let decrypted = |key: &str| {
        let public = place.at(&format!("{key}.pub"));
        let flags = [
            &format!("--offsite={}", place.url),
            &format!("--offsite-recipients={public}"),
            "--offsite-schedule=@every 1s",
            "--schedule=@every 8760h",
        ];
        let flags: Vec<_> = flags.iter().map(|flag| flag.as_ref()).collect();
        std::thread::sleep(std::time::Duration::from_secs(1));
        let start = jiff::Timestamp::now().as_second() as f64;
        place.back_up("next");
        let (backups, logs) = (place.at("backups"), place.at(&format!("{key}-logs")));
        std::fs::create_dir(&logs).unwrap();
        let logs = Path::new(&logs);
        let agent =
            BackupServerProcess::start_logging_in(&place.server, Path::new(&backups), logs, &flags);
        wait_until("a copy", || {
            let (_, metrics) = agent.get("/metrics");
            let value = |name: &str| {
                let mut lines = metrics.lines();
                let line = lines.find(|line| line.starts_with(name) && !line.starts_with('#'))?;
                line.rsplit(' ').next()?.parse::<f64>().ok()
            };
            let copied = value("etcd_lifeboat_offsite_last_copied_timestamp_seconds")?;
            (copied >= start).then(|| {
                value("etcd_lifeboat_offsite_decrypted_timestamp_seconds").unwrap_or_default()
            })
        })
    };
    assert!(decrypted("private") > 0.0);
    assert!(decrypted("other") <= 0.0);
}

#[test]
fn downloaded_backup_survives_local_retention() {
    let Some(place) = UploadingNode::new() else {
        return;
    };
    for value in ["first", "second", "third"] {
        place.copy(value, "private");
    }
    let [names, _] = place.names();
    let (key, backups) = (place.at("private"), place.at("backups"));
    std::fs::remove_dir_all(format!("{backups}/{}", names[0])).unwrap();
    place.run(&["fetch", &names[0], "--key", &key, "--to", &backups]);
    let keep = ["--type", "RetentionNumber", "--max-number-of-backups", "1"];
    let output = backup_once(&place.server, Path::new(&backups), &keep);
    assert!(output.status.success(), "{}", told(&output));
    let [left, _] = place.names();
    assert!(left.contains(&names[0]), "{left:?}");
}

#[test]
fn interrupted_fetch_leaves_no_files() {
    let Some(place) = UploadingNode::new() else {
        return;
    };
    let Some(store) = TestS3Server::start(place.dir.path()) else {
        return;
    };
    place.back_up("value");
    let (key, backups) = (place.at("private.pub"), place.at("backups"));
    let url = "s3://backups/etcd";
    let flags = ["--recipients", &key, "--backup-path", &backups];
    let mut copy = command(&[&["offsite", "copy", url], &flags[..]].concat());
    let copied = copy.envs(store.client_env()).output().unwrap();
    assert!(copied.status.success(), "{}", told(&copied));
    let behind = store.address.clone();
    let (asked, is_asked) = mpsc::channel();
    let signalled = Arc::new(OnceLock::new());
    let is_signalled = signalled.clone();
    let slow = HttpServer::start(move |request| {
        if request.what.starts_with("GET") && request.what.contains("/data/") {
            let _ = asked.send(());
            is_signalled.wait();
            std::thread::sleep(Duration::from_millis(500));
        }
        let body = request.body();
        request.forward(&behind, &body)
    });
    let (key, to) = (place.at("private"), place.at("to"));
    let mut fetch = command(&[
        "offsite", "fetch", url, "latest", "--key", &key, "--to", &to,
    ]);
    fetch.envs(store.client_env());
    fetch.env("AWS_ENDPOINT_URL", format!("http://{}", slow.address));
    let mut fetching = fetch.spawn().unwrap();
    is_asked.recv_timeout(Duration::from_secs(60)).unwrap();
    assert!(!files(Path::new(&to)).is_empty());
    signal("-INT", &fetching.id().to_string());
    signalled.set(()).unwrap();
    assert!(!fetching.wait().unwrap().success());
    assert_eq!(files(Path::new(&to)), Vec::<PathBuf>::new());
}

#[test]
fn next_upload_replaces_a_corrupt_long_term_backup() {
    let Some(place) = UploadingNode::new() else {
        return;
    };
    let listed = || {
        let listed = place.run(&["list", "--output", "json"]);
        let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
        let copies = listed.as_array().unwrap().iter();
        let copies = copies.map(|one| one["copies"][0].clone());
        copies.collect::<Vec<_>>()
    };
    place.copy("first", "private");
    let months = PathBuf::from(place.at("store/lifeboat1/m/manifest"));
    let manifest = files(&months).into_iter();
    let mut manifest = manifest.filter(|path| !text(path).ends_with(".needs"));
    let manifest = manifest.next().unwrap();
    std::fs::set_permissions(&manifest, std::fs::Permissions::from_mode(0o600)).unwrap();
    std::fs::write(manifest, "").unwrap();
    place.copy("second", "private");
    let [second, first] = listed().try_into().unwrap();
    assert_eq!(
        (&first["whole"], &second["whole"]),
        (&false.into(), &true.into())
    );
    let year = |copy: &serde_json::Value| {
        let until: jiff::Timestamp = copy["expires"].as_str().unwrap().parse().unwrap();
        until.duration_since(jiff::Timestamp::now()).as_hours() > 24 * 300
    };
    assert!(year(&first) && year(&second), "{first} {second}");
}
