//! Tests that bucket lifecycle rules that would delete backups too early are reported.

use super::{BACKUPS, Node, StoreWithCredentials, open_with};
use jiff::fmt::rfc2822::DateTimePrinter;
use jiff::{SignedDuration, Timestamp};
use offsite::bucket::probe::probe;
use offsite::format::{OffsiteObjectKey, ROOT, RetentionClass};
use offsite::lifecycle_rules::expiration_days;
use offsite::store::{StoreSettings, StoreUrl};
use std::sync::{Arc, Mutex};
use test_support::http_server::HttpServer;
use test_support::object_stores::{BUCKET, PLAIN_BUCKET, TestS3Server};

const DAY: SignedDuration = SignedDuration::from_hours(24);

/// Maps an object's name to the ID of its rule and its lifetime in days.
type Rules = fn(&str) -> (&'static str, i32);

const OF_BUCKET: Rules = |_| ("old", 30);
const PRINTED: Rules = |name| {
    if name.contains("/m/") {
        ("etcd-copies-backups-m", 466)
    } else {
        ("etcd-copies-backups-h", 32)
    }
};

/// A bucket that reports its lifecycle rules as Amazon S3 and MinIO do:
/// <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObject.html>
struct LifecycleBucket {
    node: Node,
    rules: Arc<Mutex<Rules>>,
    store: StoreWithCredentials,
    copies: usize,
    /// The time of every upload, so that no month boundary falls between two of them.
    now: Timestamp,
    _servers: (TestS3Server, HttpServer),
}

impl LifecycleBucket {
    fn start(bucket: &str, rules: Rules) -> Option<Self> {
        let node = Node::new();
        let server = TestS3Server::start(node.dir.path())?;
        let rules = Arc::new(Mutex::new(rules));
        let (to, shared) = (server.address.clone(), rules.clone());
        let line = HttpServer::start(move |request| {
            let body = request.body();
            let mut answer = request.forward(&to, &body);
            let (id, days) = shared.lock().unwrap()(&request.what);
            let at = Timestamp::now() + DAY * days + DAY / 2;
            let at = DateTimePrinter::new().timestamp_to_rfc9110_string(&at);
            let at = at.unwrap();
            let headers = format!(
                "server: Ceph\r\nx-amz-expiration: expiry-date=\"{at}\", rule-id=\"{id}\"\r\n"
            );
            if request.what.starts_with("PUT") {
                let second_line = answer.iter().position(|byte| *byte == b'\n').unwrap() + 1;
                answer.splice(second_line..second_line, headers.bytes());
            }
            answer
        });
        let mut settings = server.client_env();
        settings.push(("AWS_ENDPOINT_URL", format!("http://{}", line.address)));
        Some(LifecycleBucket {
            store: open_with(
                &format!("s3://{bucket}"),
                &settings,
                StoreSettings::default(),
            ),
            _servers: (server, line),
            copies: 0,
            now: Timestamp::now(),
            node,
            rules,
        })
    }

    /// Uploads a backup and returns the reported problem. Only the first upload is a monthly one.
    fn problem(&mut self) -> String {
        let backup = self.node.same_again(self.copies);
        self.copies += 1;
        let now = self.now;
        let copied = self.node.copy_of(now, &backup, &*self.store).unwrap();
        assert!(!copied.existed);
        copied.health.problem(now).unwrap_or_default()
    }
}

#[test]
fn short_lifecycle_rule_is_reported_until_replaced() {
    let Some(mut bucket) = LifecycleBucket::start(PLAIN_BUCKET, OF_BUCKET) else {
        return;
    };
    let findings = probe(&*bucket.store).findings;
    let found = findings.iter().find(|one| one.check == "lifecycle");
    assert!(found.unwrap().result.contains("after 30 days"));
    // The second upload is retained for less than 30 days, but the monthly one is still at risk.
    for _ in 0..2 {
        assert!(bucket.problem().contains("after 30 days"));
    }
    *bucket.rules.lock().unwrap() = PRINTED;
    assert_eq!(bucket.problem(), "");
}

#[test]
fn shorter_retention_clears_the_lifecycle_warning() {
    let Some(mut bucket) = LifecycleBucket::start(PLAIN_BUCKET, OF_BUCKET) else {
        return;
    };
    assert!(bucket.problem().contains("after 30 days"));
    bucket.node.keep = "h=48,d=14".parse().unwrap();
    assert_eq!(bucket.problem(), "");
}

#[test]
fn longer_retention_keeps_warning_about_outdated_rules() {
    let Some(mut bucket) = LifecycleBucket::start(PLAIN_BUCKET, PRINTED) else {
        return;
    };
    bucket.node.keep = "h=48,m=24".parse().unwrap();
    for _ in 0..2 {
        let problem = bucket.problem();
        assert!(problem.contains("after 466 days") && problem.contains("next monthly backup"));
    }
}

#[test]
fn probe_does_not_warn_of_a_rule_that_is_long_enough() {
    let Some(bucket) = LifecycleBucket::start(PLAIN_BUCKET, |_| ("old", 500)) else {
        return;
    };
    let findings = probe(&*bucket.store).findings;
    let found = findings.iter().find(|one| one.check == "lifecycle");
    assert!(found.unwrap().result.contains("enough"));
}

#[test]
fn the_rule_for_older_versions_that_ceph_names_is_no_danger() {
    let Some(mut bucket) = LifecycleBucket::start(BUCKET, |_| ("etcd-copies-backups-m", 32)) else {
        return;
    };
    assert_eq!(bucket.problem(), "");
}

#[test]
fn upload_after_shorter_retention_avoids_expiring_packs() {
    let mut node = Node::new();
    std::fs::create_dir(node.path("store")).unwrap();
    let place = format!("file://{}", node.path("store").display());
    let place: StoreUrl = place.parse().unwrap();
    let store = place.open(&StoreSettings::default()).unwrap();
    let start = Timestamp::now();
    node.keep = "m=24".parse().unwrap();
    node.copy_at(start, BACKUPS[0], &*store).unwrap();
    let first_packs = store.list(&format!("{ROOT}/m/data")).unwrap();
    node.keep = "m=12".parse().unwrap();
    let second = node.same_again(0);
    let copied = node.copy_of(start + DAY * 200, &second, &*store).unwrap();
    let removed_at = start
        + DAY * i32::try_from(expiration_days(node.keep, RetentionClass::Month).unwrap()).unwrap();
    assert!(removed_at < copied.expires);
    for pack in first_packs {
        store.remove(&pack.name).unwrap();
    }
    let mut old = store.list(&format!("{ROOT}/m/manifest")).unwrap();
    old.retain(|found| {
        found.name.parse::<OffsiteObjectKey>().is_ok() && found.name.contains(BACKUPS[0])
    });
    store.remove(&old[0].name).unwrap();
    assert_eq!(node.assert_all_come_back(&*store, "shorter"), 1);
}
