//! Rules with which a bucket removes objects itself.

use super::{BACKUPS, Node, open};
use jiff::fmt::rfc2822::DateTimePrinter;
use jiff::{SignedDuration, Timestamp};
use offsite::format::{Class, Key, ROOT};
use offsite::lifecycle::days;
use offsite::probe::probe;
use offsite::store::{StoreSettings, StoreUrl};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use test_support::http_server::HttpServer;
use test_support::object_stores::S3;

const DAY: SignedDuration = SignedDuration::from_hours(24);

#[test]
fn a_rule_that_removes_copies_before_their_time_is_named_until_it_is_changed() {
    let node = Node::new();
    let Some(server) = S3::start(node.dir.path()) else {
        return;
    };
    let rule_days = Arc::new(AtomicI32::new(30));
    let (to, rule) = (server.address.clone(), rule_days.clone());
    // As Amazon and MinIO answer: https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObject.html
    let with_rule = HttpServer::start(move |request| {
        let body = request.body();
        let mut answer = request.pass_on(&to, &body);
        let at = Timestamp::now() + DAY * rule.load(Ordering::Relaxed) + DAY / 2;
        let at = DateTimePrinter::new().timestamp_to_rfc9110_string(&at);
        let header = format!(
            "x-amz-expiration: expiry-date=\"{}\", rule-id=\"old\"\r\n",
            at.unwrap()
        );
        if request.what.starts_with("PUT") {
            let second_line = answer.iter().position(|byte| *byte == b'\n').unwrap() + 1;
            answer.splice(second_line..second_line, header.bytes());
        }
        answer
    });
    let mut settings = server.settings();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", with_rule.address)));
    let store = open(&settings);
    let findings = probe(&*store).findings;
    let found = findings.iter().find(|one| one.check == "lifecycle");
    assert!(found.unwrap().result.contains("after 30 days"));
    let problem = |name| {
        let copied = node.copy(name, &*store).unwrap();
        copied.health.problem(Timestamp::now()).unwrap_or_default()
    };
    // The second copy itself stays for less than 30 days, but that of the month is still in danger.
    for name in BACKUPS {
        let problem = problem(name);
        assert!(problem.contains("after 30 days"), "{name}: {problem}");
    }
    rule_days.store(500, Ordering::Relaxed);
    assert_eq!(problem(BACKUPS[0]), "");
}

#[test]
fn after_a_shorter_keep_a_new_copy_needs_nothing_that_the_new_rules_remove() {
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
    // Nothing has changed since.
    let (first, mut second) = (node.backup(BACKUPS[0]), node.backup(BACKUPS[1]));
    second.record.snapshot = first.record.snapshot.clone();
    for (file, sum) in &first.record.sha256 {
        let own = file.replace(BACKUPS[0], BACKUPS[1]);
        std::fs::copy(first.path(file), second.path(&own)).unwrap();
        second.record.sha256.insert(own, sum.clone());
    }
    let copied = node.copy_of(start + DAY * 200, &second, &*store).unwrap();
    let removed_at = start + DAY * i32::try_from(days(node.keep, Class::Month).unwrap()).unwrap();
    assert!(removed_at < copied.expires);
    for pack in first_packs {
        store.remove(&pack.name).unwrap();
    }
    let mut old = store.list(&format!("{ROOT}/m/manifest")).unwrap();
    old.retain(|found| found.name.parse::<Key>().is_ok() && found.name.contains(BACKUPS[0]));
    store.remove(&old[0].name).unwrap();
    assert_eq!(node.assert_all_come_back(&*store, "shorter"), 1);
}
