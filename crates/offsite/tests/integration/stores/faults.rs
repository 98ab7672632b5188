//! Tests transfers through a proxy that drops, delays, truncates, duplicates and corrupts traffic.

use super::{BACKUPS, Node, open, open_with};
use jiff::{SignedDuration, Timestamp};
use offsite::format::ROOT;
use offsite::store::{PutOutcome, StoreSettings};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use test_support::http_server::{HttpServer, ReceivedRequest, http_response};
use test_support::object_stores::{BUCKET, TestS3Server, addresses};
use test_support::store_programs::is_used;

/// What goes wrong with one request.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    /// The store never sees it.
    Lost,
    /// The store processes the request, but the response is lost.
    AnswerLost,
    /// Only half of the content arrives.
    Cut,
    /// The end of the answer is missing.
    AnswerCut,
    /// It arrives twice, and the second answer counts.
    Twice,
    /// Bytes change on the way.
    Changed,
    /// The response is this error status.
    Busy(u16),
}

const FAULTS: [Fault; 9] = [
    Fault::Lost,
    Fault::AnswerLost,
    Fault::Cut,
    Fault::AnswerCut,
    Fault::Twice,
    Fault::Changed,
    Fault::Busy(500),
    Fault::Busy(503),
    Fault::Busy(429),
];

fn through(fault: Fault, request: &mut ReceivedRequest, store: &str) -> Vec<u8> {
    let mut body = match fault {
        Fault::Lost => return Vec::new(),
        Fault::Busy(status) => return http_response(status, "<Code>SlowDown</Code>"),
        _ => request.body(),
    };
    match fault {
        Fault::Cut => {
            request.forward(store, &body[..body.len() / 2]);
            Vec::new()
        }
        Fault::AnswerLost => {
            request.forward(store, &body);
            Vec::new()
        }
        Fault::AnswerCut => {
            let mut answer = request.forward(store, &body);
            answer.truncate(answer.len() * 3 / 4);
            answer
        }
        Fault::Twice => {
            request.forward(store, &body);
            request.forward(store, &body)
        }
        _ => {
            if let Some(byte) = body.last_mut() {
                *byte ^= 1;
            }
            request.forward(store, &body)
        }
    }
}

#[test]
fn upload_survives_any_single_request_fault() {
    let dir = tempfile::tempdir().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    std::thread::scope(|scope| {
        for fault in FAULTS {
            let server = &server;
            // SeaweedFS stores data that was corrupted in transit, which `probe` reports.
            if is_used("seaweedfs") && matches!(fault, Fault::Changed) {
                continue;
            }
            scope.spawn(move || {
                // The first list, the pack, and the manifest.
                for index in 0..3 {
                    copy_with(fault, index, server);
                }
            });
        }
    });
}

fn copy_with(fault: Fault, index: usize, server: &TestS3Server) {
    let asked = Arc::new(AtomicUsize::new(0));
    let (count, store) = (asked.clone(), server.address.clone());
    let line = HttpServer::start(move |request| {
        let is_counted = request.what.starts_with("PUT") || count.load(Ordering::Relaxed) == 0;
        if is_counted && count.fetch_add(1, Ordering::Relaxed) == index {
            return through(fault, request, &store);
        }
        let body = request.body();
        request.forward(&store, &body)
    });
    let when = format!("{fault:?} at request {index}");
    let place = format!("s3://{BUCKET}/{when}").replace(' ', "-");
    let place = place.replace(['(', ')'], "");
    let mut settings = server.client_env();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", line.address)));
    let store = open_with(&place, &settings, StoreSettings::default());
    let node = Node::new();
    if let Err(error) = node.copy(BACKUPS[0], &*store) {
        // The store rejects a body that does not match its signature. All other faults are retried.
        assert_eq!(fault, Fault::Changed, "{when}: {error}");
        node.copy(BACKUPS[0], &*store).unwrap();
    }
    assert!(asked.load(Ordering::Relaxed) > index, "{when}");
    let direct = open_with(&place, &server.client_env(), StoreSettings::default());
    assert_eq!(node.assert_all_come_back(&*direct, &when), 1);
}

#[test]
fn download_retries_objects_corrupted_in_transit() {
    let node = Node::new();
    let Some(server) = TestS3Server::start(node.dir.path()) else {
        return;
    };
    let direct = open(&server.client_env());
    node.copy(BACKUPS[0], &*direct).unwrap();
    let (store, seen) = (server.address.clone(), Mutex::new(BTreeSet::new()));
    let line = HttpServer::start(move |request| {
        let body = request.body();
        let mut answer = request.forward(&store, &body);
        let is_object = request.what.starts_with("GET") && request.what.contains(".age");
        if is_object && seen.lock().unwrap().insert(request.what.clone()) {
            *answer.last_mut().unwrap() ^= 1;
        }
        answer
    });
    let mut settings = server.client_env();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", line.address)));
    assert_eq!(node.assert_all_come_back(&*open(&settings), "changed"), 1);
    // No object is marked as corrupt.
    let objects = direct.list(ROOT).unwrap();
    assert!(
        objects
            .iter()
            .all(|object| !object.name.ends_with(".damaged"))
    );
}

#[test]
fn upload_is_refused_if_the_store_clock_is_an_hour_off() {
    let node = Node::new();
    let Some(server) = TestS3Server::start(node.dir.path()) else {
        return;
    };
    let store = server.address.clone();
    let line = HttpServer::start(move |request| {
        let body = request.body();
        let answer = request.forward(&store, &body);
        let answer = String::from_utf8_lossy(&answer).into_owned();
        let then = Timestamp::now() + SignedDuration::from_hours(1);
        let then = then.strftime("Date: %a, %d %b %Y %H:%M:%S GMT").to_string();
        let lines = answer.split("\r\n").map(|line| match line {
            line if line.to_ascii_lowercase().starts_with("date:") => &then,
            line => line,
        });
        lines.collect::<Vec<_>>().join("\r\n").into_bytes()
    });
    let mut settings = server.client_env();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", line.address)));
    let store = open(&settings);
    let error = node.copy(BACKUPS[0], &*store).unwrap_err().to_string();
    assert!(error.contains("Synchronize the node's clock"), "{error}");
}

#[test]
fn bandwidth_limit_is_enforced() {
    let dir = tempfile::tempdir().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    let settings = StoreSettings {
        max_bytes_per_s: Some(4 << 20),
        ..StoreSettings::default()
    };
    let store = open_with("s3://backups", &server.client_env(), settings);
    let start = Instant::now();
    let bytes = vec![7; 2 << 20];
    assert_eq!(
        store.put("large", bytes.clone().into()).unwrap(),
        PutOutcome::Created
    );
    assert!(start.elapsed() > Duration::from_millis(400));
    assert_eq!(store.get("large", 2 << 20).unwrap(), bytes);
}

#[test]
fn a_store_without_space_is_not_one_with_wrong_credentials() {
    let others = HttpServer::start(|_| http_response(404, ""));
    for (status, code) in [
        (403, "QuotaExceeded"),
        (400, "XMinioAdminBucketQuotaExceeded"),
    ] {
        let full = HttpServer::start(move |request| {
            let _ = request.body();
            let error = format!("<Error><Code>{code}</Code><Message>no</Message></Error>");
            http_response(status, &error)
        });
        let mut settings = addresses(&full.address, &others.address);
        settings.push(("AWS_ACCESS_KEY_ID", "a".into()));
        settings.push(("AWS_SECRET_ACCESS_KEY", "b".into()));
        let error = open(&settings).put("a", "b".into()).unwrap_err();
        let error = error.to_string();
        assert!(error.contains("is full") && error.contains(code), "{error}");
    }
}
