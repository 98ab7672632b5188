//! Tests that the off-site commands give complete information and usable advice.

use crate::offsite::fixture::{HOUR, OffsiteFixture};
use crate::support::node;
use crate::support::node::{command, lifeboat, text, told};
use policy::metadata::BackupMetadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use tempfile::TempDir;
use test_support::http_server::{HttpServer, http_response};
use test_support::object_stores::{BUCKET, PLAIN_BUCKET, TestS3Server};

const MEMBERS: [&str; 3] = [
    "--name=m1",
    "--initial-cluster=m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380",
    "--initial-advertise-peer-urls=https://10.0.0.1:2380",
];

/// Restores on a machine without local backups. Returns whether it succeeded, and its output.
fn restore(stage: &OffsiteFixture, source: &str, more: &[&str]) -> (bool, String) {
    let (key, data_dir, none) = (stage.at("private"), stage.at("data"), stage.at("none"));
    std::fs::create_dir_all(&none).unwrap();
    let own = ["--offsite-key", &key, "--data-dir", &data_dir];
    let args = [&["restore", source, "--backup-path", &none], &own[..], more];
    let output = stage.output_of(command(&args.concat()));
    let _ = std::fs::remove_dir_all(data_dir);
    (output.status.success(), told(&output))
}

#[test]
fn point_in_time_restore_suggests_the_preceding_offsite_backup() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    stage.write(3);
    let first = stage.back_up();
    stage.copy();
    stage.clock.move_by(HOUR);
    let between = format!("{:.0}", stage.clock.now());
    stage.clock.move_by(HOUR);
    stage.write(3);
    stage.back_up();
    stage.copy();
    let url = stage.url();
    let (is_done, said) = restore(&stage, &url, &["--to", &between]);
    assert!(!is_done && said.contains(&format!("URL#{first}")), "{said}");
    let (is_done, said) = restore(&stage, &url, &["--to-revision=5"]);
    assert!(!is_done && said.contains(&format!("URL#{first}")), "{said}");
    let (is_done, said) = restore(&stage, &url, &["--to-revision=4"]);
    assert!(is_done && said.contains(&first), "{said}");
    let (is_done, said) = restore(&stage, &format!("{url}#{first}"), &["--to-revision=4"]);
    assert!(is_done, "{said}");
}

#[test]
fn probe_says_if_a_directory_is_on_the_disk_of_the_system() {
    let device = |path: &Path| path.metadata().unwrap().dev();
    for above in ["/var/tmp", "/dev/shm"] {
        let dir = TempDir::new_in(above).unwrap();
        let url = format!("file://{}", text(dir.path()));
        let said = told(&lifeboat(&["offsite", "probe", &url]));
        let is_of_system = device(dir.path()) == device(Path::new("/"));
        assert_eq!(
            said.contains("check that it is mounted"),
            is_of_system,
            "{said}"
        );
    }
}

#[test]
fn probe_says_that_it_has_not_tried_to_change_the_bucket() {
    let dir = TempDir::new().unwrap();
    let Some(store) = TestS3Server::start(dir.path()) else {
        return;
    };
    let behind = store.address.clone();
    // Simulate a policy that allows everything except deletion.
    let line = HttpServer::start(move |request| {
        let body = request.body();
        if request.what.starts_with("DELETE") {
            http_response(403, "")
        } else {
            request.forward(&behind, &body)
        }
    });
    let mut probe = command(&["offsite", "probe", "s3://backups/etcd"]);
    probe.envs(store.client_env());
    probe.env("AWS_ENDPOINT_URL", format!("http://{}", line.address));
    let said = told(&probe.output().unwrap());
    assert!(
        said.contains("can delete or overwrite backups, but the bucket keeps"),
        "{said}"
    );
    assert!(
        said.contains("does not test whether these credentials can change"),
        "{said}"
    );
}

#[test]
fn prune_says_that_a_bucket_with_versions_keeps_what_it_removes() {
    let dir = TempDir::new().unwrap();
    let Some(store) = TestS3Server::start(dir.path()) else {
        return;
    };
    for bucket in [BUCKET, PLAIN_BUCKET] {
        let old = "lifeboat1/h/manifest/0000000000000001/n-0000000000000001/20200102T000000Z/2020-01-01_000000-r7.age";
        store.admin_request(&format!("PUT /{bucket}/{old}"), &[], "x");
        let url = format!("s3://{bucket}");
        let mut prune = command(&["offsite", "prune", &url, "--forget", "--node=n"]);
        let said = told(&prune.envs(store.client_env()).output().unwrap());
        assert!(said.contains("deleted 1 object "), "{said}");
        assert_eq!(
            said.contains("deleted objects continue to use space"),
            bucket == BUCKET,
            "{said}"
        );
    }
}

#[test]
fn a_snapshot_of_another_tool_can_have_any_characters_in_its_name() {
    let Some(stage) = OffsiteFixture::new() else {
        return;
    };
    let Some(store) = TestS3Server::start(stage.dir.path()) else {
        return;
    };
    store.admin_request("PUT /backups/k%C3%B6ln/snap~1.db", &[], "no database");
    let mut verify = command(&["verify", "s3://backups/köln/snap~1.db"]);
    verify.current_dir(stage.dir.path());
    let said = told(&verify.envs(store.client_env()).output().unwrap());
    assert!(said.contains("snap~1.db: NOT OK"), "{said}");
}

#[test]
fn list_reports_unknown_restorability_and_empty_manifests() {
    let Some(stage) = OffsiteFixture::new() else {
        return;
    };
    stage.back_up();
    stage.copy();
    let list = || told(&stage.run(&["offsite", "list", &stage.url()]));
    let mut find = std::process::Command::new("find");
    let found = find.arg(stage.path("store")).args(["-name", "*.needs"]);
    let needs = String::from_utf8(found.output().unwrap().stdout).unwrap();
    let needs = needs.trim();
    assert!(!list().contains("cannot determine"), "{}", list());
    // Simulate credentials without read access.
    std::fs::remove_file(needs).unwrap();
    assert!(list().contains("cannot determine"), "{}", list());
    // Simulate an interrupted `cp`.
    let manifest = needs.strip_suffix(".needs").unwrap();
    std::fs::remove_file(manifest).unwrap();
    std::fs::write(manifest, "").unwrap();
    assert!(list().contains("NOT RESTORABLE"), "{}", list());
}

#[test]
fn restore_names_an_unambiguous_backup_for_the_other_members() {
    let Some(stage) = OffsiteFixture::new() else {
        return;
    };
    stage.write(3);
    let name = stage.back_up();
    let record = stage.path("backups").join(&name).join("backup.json");
    for node in ["a", "b"] {
        let mut of_node = BackupMetadata::from_json(&std::fs::read(&record).unwrap()).unwrap();
        of_node.node = node.into();
        std::fs::write(&record, of_node.to_json().unwrap()).unwrap();
        stage.copy();
    }
    let (is_done, said) = restore(&stage, &format!("{}#a", stage.url()), &MEMBERS);
    let named = format!("{}#a/{name}-r4", stage.url());
    assert!(is_done && said.contains(&named), "{said}");
    let (is_done, said) = restore(&stage, &named, &MEMBERS);
    assert!(is_done && said.contains(&named), "{said}");
}

#[test]
fn key_for_a_retired_node_does_not_count_as_verified() {
    let Some(stage) = OffsiteFixture::new() else {
        return;
    };
    let copy_as = |node: &str| {
        let backups = stage.path("backups");
        let backup = node::backup_command(&stage.server, &backups, &["--node-name", node]);
        assert!(stage.output_of(backup).status.success());
        stage.copy();
    };
    copy_as("retired");
    let new = stage.run(&["offsite", "keygen", &stage.at("new")]);
    std::fs::write(stage.path("public"), new.stdout).unwrap();
    copy_as("running");
    let is_proven_by = |key: &str, node: &str| {
        let (url, key) = (stage.url(), stage.at(key));
        stage.run(&["offsite", "verify", &url, "--key", &key, "--node", node]);
        stage.path("store/lifeboat1/decrypted").exists()
    };
    assert!(!is_proven_by("private", "retired"));
    assert!(is_proven_by("new", "running"));
}

#[test]
fn revision_of_a_previous_cluster_is_not_restored_implicitly() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    stage.create_cluster("first", "2026-05-03T10:00:00Z");
    stage.write(2);
    let former = stage.back_up();
    stage.copy();
    stage.clock.move_by(HOUR);
    stage.build_again();
    std::fs::remove_dir_all(stage.path("backups")).unwrap();
    stage.create_cluster("second", "2026-06-12T10:00:00Z");
    stage.write(30);
    for pause in [0, 48 * HOUR] {
        stage.clock.move_by(pause);
        stage.back_up();
        stage.copy();
    }
    let (is_done, said) = restore(&stage, &stage.url(), &["--to-revision=4"]);
    let (_, error) = said.split_once("error: ").expect(&said);
    assert!(!is_done && !stage.path("data").exists(), "{said}");
    // Both clusters had that revision. The current one is offered first.
    let first_offer = error
        .lines()
        .find(|line| line.contains(" restore "))
        .expect(&said);
    assert!(!first_offer.contains(&former), "{said}");
}

/// Adds a manifest object for node `b` to `cluster`, or by default to the existing cluster.
fn add_node_b_manifest(stage: &OffsiteFixture, cluster: Option<&str>, name: &str) {
    let classes = stage.path("store/lifeboat1").read_dir().unwrap().flatten();
    let mut dirs = classes.map(|class| class.path().join("manifest"));
    let manifests = dirs.find(|dir| dir.exists()).unwrap();
    let own = || {
        manifests
            .read_dir()
            .unwrap()
            .next()
            .unwrap()
            .unwrap()
            .path()
    };
    let cluster = cluster.map_or_else(own, |cluster| manifests.join(cluster));
    let dir = cluster.join("b-0000000000000001/20990102T000000Z");
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join(name), "x").unwrap();
}

#[test]
fn revision_bump_exceeds_the_revisions_of_other_nodes() {
    let Some(stage) = OffsiteFixture::new() else {
        return;
    };
    stage.write(3);
    let backup = node::backup_command(&stage.server, &stage.path("backups"), &["--node-name=a"]);
    assert!(stage.output_of(backup).status.success());
    stage.copy();
    add_node_b_manifest(&stage, None, "2020-01-01_000000-r3.age");
    add_node_b_manifest(
        &stage,
        Some("0000000000000002"),
        "2020-01-02_000000-r1000000841.age",
    );
    let flags = ["--bump-revision=auto", "--output=json"];
    let url = format!("{}#a", stage.url());
    let (is_done, said) = restore(&stage, &url, &flags);
    assert!(
        is_done && said.contains(r#""revision": 2000000841"#),
        "{said}"
    );
    assert!(said.contains(&format!(r#""url": "{url}/"#)), "{said}");
}

#[test]
fn earlier_backup_is_uploaded_if_last_of_lost_cluster_is_corrupt() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    stage.create_cluster("first", "2026-05-03T10:00:00Z");
    stage.write(30);
    let before = stage.back_up();
    let value = b"the value of the newest change";
    stage.server.client().put(b"newest", value);
    let last = stage.back_up();
    let snapshot = stage.path(&format!("backups/{last}/snapshot_{last}.db"));
    let whole = std::fs::read(&snapshot).unwrap();
    node::damage_value(&stage.path("backups"), &last, value);
    stage.clock.move_by(HOUR);
    stage.build_again();
    stage.create_cluster("second", "2026-06-12T10:00:00Z");
    stage.back_up();
    // Corrupt a block that both backups contain.
    let of_before = stage.path(&format!("backups/{before}/snapshot_{before}.db"));
    let whole_before = std::fs::read(&of_before).unwrap();
    node::damage_value(&stage.path("backups"), &before, b"kube-system");
    assert!(stage.copy().contains("no earlier intact backup"));
    std::fs::write(&of_before, whole_before).unwrap();
    let said = stage.copy();
    assert!(
        said.contains(&format!("Uploaded {before} instead")),
        "{said}"
    );
    let corrupt = format!("before etcd was reset or restored ({last}) is corrupt");
    assert!(said.contains(&corrupt), "{said}");
    // No retry: each attempt would upload objects that are retained for 13 months.
    assert!(!stage.copy().contains("before etcd was reset or restored"));
    assert_eq!(stage.fetch(&before).0, before);
    // Simulate a later repair by the server.
    std::fs::write(&snapshot, whole).unwrap();
    // An upload does not need the block hashes.
    std::fs::write(snapshot.with_file_name("blocks.b3"), "").unwrap();
    assert!(stage.copy().contains(&format!("also uploaded {last}")));
}

#[test]
fn fetch_latest_warns_about_a_missing_newer_manifest() {
    let Some(stage) = OffsiteFixture::new() else {
        return;
    };
    let [first, second] = [(); 2].map(|()| {
        stage.write(1);
        let name = stage.back_up();
        stage.copy();
        name
    });
    assert!(!stage.fetch("latest").1.contains("manifest"));
    let mut find = std::process::Command::new("find");
    let manifest = ["-name", &format!("{second}-r*.age"), "-delete"];
    let removed = find.arg(stage.path("store")).args(manifest).status();
    assert!(removed.unwrap().success());
    let (fetched, said) = stage.fetch("latest");
    assert_eq!(fetched, first);
    assert!(
        said.contains(&second) && said.contains("manifest"),
        "{said}"
    );
    assert!(told(&stage.run(&["offsite", "list", &stage.url()])).contains(&second));
    assert!(!stage.fetch(&first).1.contains(&second));
    // Another node may have a more recent backup.
    add_node_b_manifest(&stage, None, "2099-01-01_000000-r9.age.needs");
    assert!(
        stage
            .fetch("latest")
            .1
            .contains("node b has a more recent backup (")
    );
}

#[test]
fn fetch_warns_if_it_cannot_check_for_higher_revisions() {
    let Some(stage) = OffsiteFixture::new() else {
        return;
    };
    let Some(store) = TestS3Server::start(stage.dir.path()) else {
        return;
    };
    stage.write(1);
    let backups = stage.path("backups");
    assert!(
        node::backup_once(&stage.server, &backups, &[])
            .status
            .success()
    );
    let (url, public) = ("s3://backups/etcd", stage.at("public"));
    let mut copy = command(&["offsite", "copy", url, "--recipients", &public]);
    copy.arg("--backup-path").arg(&backups);
    assert!(
        copy.envs(store.client_env())
            .output()
            .unwrap()
            .status
            .success()
    );
    let behind = store.address.clone();
    // Simulate a policy that only allows listing below one cluster's prefix.
    let line = HttpServer::start(move |request| {
        let body = request.body();
        if request.what.contains("delimiter=") {
            http_response(403, "")
        } else {
            request.forward(&behind, &body)
        }
    });
    let name = node::names(&backups, "backup").remove(0);
    let record = std::fs::read(backups.join(name).join("backup.json")).unwrap();
    let cluster = BackupMetadata::from_json(&record)
        .unwrap()
        .member
        .cluster_id;
    for (address, is_warned) in [(&store.address, false), (&line.address, true)] {
        let to = TempDir::new().unwrap();
        let mut fetch = command(&["offsite", "fetch", url, "latest", "--cluster", &cluster]);
        fetch.args(["--key", &stage.at("private"), "--to", text(to.path())]);
        fetch.envs(store.client_env());
        fetch.env("AWS_ENDPOINT_URL", format!("http://{address}"));
        let output = fetch.output().unwrap();
        let said = told(&output);
        assert!(output.status.success(), "{said}");
        assert_eq!(said.contains("--bump-to-revision"), is_warned, "{said}");
    }
}

#[test]
fn restore_suggests_fetch_if_the_download_does_not_fit() {
    let Some(stage) = OffsiteFixture::new() else {
        return;
    };
    let Some(disk) = node::SmallDisk::mount(stage.dir.path(), 1) else {
        return;
    };
    node::fill_with_noise(&stage.server, 2);
    let name = stage.back_up();
    stage.copy();
    let mut restore = command(&[
        "restore",
        &stage.url(),
        "--offsite-key",
        &stage.at("private"),
    ]);
    restore.arg("--data-dir").arg(disk.0.join("data"));
    let said = told(&stage.output_of(restore));
    assert!(said.contains("offsite fetch --to"), "{said}");
    assert_eq!(disk.0.read_dir().unwrap().count(), 0);
    assert_eq!(stage.fetch("latest").0, name);
}
