//! Tests off-site backups against real object stores on loopback, including network and store
//! faults.

mod azure;
mod broken;
mod cost;
mod credentials;
mod download;
mod faults;
mod google;
mod healing;
mod locks;
mod networks;
mod rules;
mod theft;
mod weak;

use disk::progress::NoopMonitor;
use jiff::Timestamp;
use offsite::bucket::probe::probe;
use offsite::catalog::backups::list_backups;
use offsite::catalog::filter::OffsiteFilter;
use offsite::download::backup::fetch;
use offsite::encryption::{AgeIdentities, AgeRecipients, generate_key_pair};
use offsite::format::OffsiteRetention;
use offsite::signing::ManifestSigner;
use offsite::store::{Store, StoreSettings, StoreUrl};
use offsite::upload::backup::{UploadOutcome, UploadSettings, upload_backup};
use offsite::upload_error::UploadError;
use repository::directory::{Repository, StoredBackup};
use repository::transfer::select_backup;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;
use test_support::http_server::HttpServer;
use test_support::object_stores::{BUCKET, TestS3Server, forward_as_administrator};
use test_support::store_programs::is_used;

/// Two small backups of one node.
const BACKUPS: [&str; 2] = ["2026-12-20_153320", "2026-12-20_153321"];

/// A node with backups, and with keys.
struct Node {
    dir: TempDir,
    keep: OffsiteRetention,
}

impl Node {
    fn new() -> Node {
        let dir = TempDir::new().unwrap();
        let released = "../lifeboat/tests/released/version-2";
        let released = Path::new(env!("CARGO_MANIFEST_DIR")).join(released);
        let mut copying = Command::new("cp");
        copying
            .arg("-r")
            .arg(released)
            .arg(dir.path().join("backups"));
        assert!(copying.status().unwrap().success());
        let (private, public) = generate_key_pair();
        std::fs::write(dir.path().join("private"), private).unwrap();
        std::fs::write(dir.path().join("public"), public).unwrap();
        std::fs::create_dir(dir.path().join("states")).unwrap();
        let keep = OffsiteRetention::default();
        Node { dir, keep }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn backup(&self, name: &str) -> StoredBackup {
        let repository = Repository::open(&self.path("backups")).unwrap();
        select_backup(&repository, Some(name)).unwrap()
    }

    /// Creates a later backup with the same data as the first one.
    fn same_again(&self, number: usize) -> StoredBackup {
        let name = format!("2026-12-21_0000{number:02}");
        let first = self.backup(BACKUPS[0]);
        let dir = self.path("backups").join(&name);
        std::fs::create_dir(&dir).unwrap();
        let mut record = first.record.clone();
        for (file, sum) in std::mem::take(&mut record.sha256) {
            let own = file.replace(BACKUPS[0], &name);
            std::fs::copy(first.path(&file), dir.join(&own)).unwrap();
            record.sha256.insert(own, sum);
        }
        std::fs::write(dir.join("backup.json"), record.to_json().unwrap()).unwrap();
        self.backup(&name)
    }

    fn copy(&self, name: &str, store: &dyn Store) -> Result<UploadOutcome, UploadError> {
        self.copy_at(Timestamp::now(), name, store)
    }

    fn copy_at(
        &self,
        now: Timestamp,
        name: &str,
        store: &dyn Store,
    ) -> Result<UploadOutcome, UploadError> {
        self.copy_of(now, &self.backup(name), store)
    }

    fn copy_of(
        &self,
        now: Timestamp,
        backup: &StoredBackup,
        store: &dyn Store,
    ) -> Result<UploadOutcome, UploadError> {
        let states = self.path("states");
        let settings = UploadSettings {
            recipients: Some(&AgeRecipients::read(&self.path("public")).unwrap()),
            keep: self.keep,
            signer: &ManifestSigner::load_or_create(&states).unwrap(),
            logbook: String::new(),
            withdrawn: Vec::new(),
            only_if_lost: false,
        };
        upload_backup(backup, store, &states, &settings, now, &NoopMonitor)
    }

    /// Downloads and verifies every listed backup, and returns their number.
    fn assert_all_come_back(&self, store: &dyn Store, when: &str) -> usize {
        let identities = AgeIdentities::read(&self.path("private")).unwrap();
        let listed = list_backups(store, &OffsiteFilter::default()).unwrap();
        for copy in &listed {
            let to = TempDir::new().unwrap();
            let fetched = fetch(
                store,
                copy,
                Some(&identities),
                None,
                to.path(),
                None,
                &NoopMonitor,
            );
            let (_, report) = fetched.unwrap_or_else(|error| panic!("{when}: {error}"));
            assert!(report.ok, "{when}");
        }
        listed.len()
    }
}

/// Writes settings as a mounted Secret, so that tests need no environment variables.
fn secret(settings: &[(&str, String)]) -> TempDir {
    let dir = TempDir::new().unwrap();
    for (name, value) in settings {
        std::fs::write(dir.path().join(name), value).unwrap();
    }
    dir
}

/// A store and its credentials directory, which it rereads.
struct StoreWithCredentials(Box<dyn Store + Send>, TempDir);

impl Deref for StoreWithCredentials {
    type Target = dyn Store + Send;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

fn open(settings: &[(&str, String)]) -> StoreWithCredentials {
    // With characters that the protocol encodes.
    let place = format!("s3://{BUCKET}/köln/~etcd");
    open_with(&place, settings, StoreSettings::default())
}

fn open_with(
    place: &str,
    variables: &[(&str, String)],
    settings: StoreSettings,
) -> StoreWithCredentials {
    let secret = secret(variables);
    let settings = StoreSettings {
        credentials: Some(secret.path().into()),
        ..settings
    };
    let place: StoreUrl = place.parse().unwrap();
    StoreWithCredentials(place.open(&settings).unwrap(), secret)
}

#[test]
fn store_passes_the_probe_and_backups_round_trip() {
    let node = Node::new();
    let Some(server) = TestS3Server::start(node.dir.path()) else {
        return;
    };
    let store = open(&server.client_env());
    for finding in probe(&*store).findings {
        // SeaweedFS accepts data that does not match its SHA-256.
        if is_used("seaweedfs") && finding.check == "verify checksums" {
            continue;
        }
        assert!(
            finding.is_usable
                && !["no", "unknown"]
                    .iter()
                    .any(|start| finding.result.starts_with(start)),
            "{}: {}",
            finding.check,
            finding.result
        );
    }
    assert!(!node.copy(BACKUPS[0], &*store).unwrap().existed);
    assert!(!node.copy(BACKUPS[1], &*store).unwrap().existed);
    assert!(node.copy(BACKUPS[1], &*store).unwrap().existed);
    assert_eq!(node.assert_all_come_back(&*store, "both"), 2);
}

#[test]
fn a_list_has_more_objects_than_the_store_sends_at_once() {
    let dir = TempDir::new().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    // https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListObjectsV2.html: Amazon sends 1000.
    let behind = server.address.clone();
    let sends_ten = HttpServer::start(move |request| {
        let more = if request.what.contains("list-type=2") {
            "&max-keys=10"
        } else {
            ""
        };
        let what = format!("{}{more}", request.what);
        forward_as_administrator(&behind, request, &what)
    });
    let mut settings = server.client_env();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", sends_ten.address)));
    let store = open(&settings);
    for number in 0..23 {
        store.put(&format!("many/{number}"), "x".into()).unwrap();
    }
    assert_eq!(store.list("many").unwrap().len(), 23);
    assert!(store.list("man").unwrap().is_empty());
    let lists = sends_ten.requests();
    let lists = lists.iter().filter(|what| what.contains("list-type=2"));
    assert_eq!(lists.count(), 3 + 1);
    assert_eq!(store.list_from("many", "8a").unwrap().len(), 1);
    assert_eq!(store.list_dirs("").unwrap(), ["many"]);
}

#[test]
fn a_wrong_password_a_missing_bucket_and_a_missing_object_are_named() {
    let dir = TempDir::new().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    let mut settings = server.client_env();
    let store = open(&settings);
    let missing = store.get("nothing", 1).unwrap_err().to_string();
    assert!(missing.contains("object nothing not found"), "{missing}");
    let elsewhere = open_with("s3://elsewhere", &settings, StoreSettings::default());
    for error in [
        elsewhere.list("a").err(),
        elsewhere.put("a", "b".into()).err(),
    ] {
        // SeaweedFS creates the bucket.
        if is_used("seaweedfs") {
            break;
        }
        let error = error.unwrap().to_string();
        assert!(error.contains("NoSuchBucket"), "{error}");
    }
    settings.push(("AWS_SECRET_ACCESS_KEY", "falsch".into()));
    let refused = open(&settings).list("a").unwrap_err().to_string();
    assert!(refused.contains("check the credentials"), "{refused}");
    assert!(!refused.contains("falsch"), "{refused}");
}
