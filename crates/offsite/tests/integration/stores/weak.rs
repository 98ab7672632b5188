//! Tests that uploads, listing and pruning cope with stores that lack features or refuse requests.

use super::broken::FailingStoreWrapper;
use super::open;
use offsite::catalog::filter::OffsiteFilter;
use offsite::format::{
    OffsiteObjectKey, OffsiteObjectKind, RetentionClass, UploadLineage, UploadLineageId,
};
use offsite::prune::prune;
use offsite::store::{PutOutcome, Store, StoreSettings, StoreUrl};
use std::sync::atomic::{AtomicUsize, Ordering};
use test_support::http_server::{HttpServer, http_response};
use test_support::object_stores::{TestS3Server, addresses};

#[test]
fn store_without_conditional_writes_keeps_existing_objects() {
    let dir = tempfile::tempdir().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    let to = server.address.clone();
    let line = HttpServer::start(move |request| {
        let body = request.body();
        // https://www.backblaze.com/docs/cloud-storage-s3-compatible-api
        if request.headers.contains_key("if-none-match") {
            http_response(
                501,
                "<Error><Code>NotImplemented</Code><Message>no</Message></Error>",
            )
        } else {
            request.forward(&to, &body)
        }
    });
    let mut settings = server.client_env();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", line.address)));
    let store = open(&settings);
    assert_eq!(store.put("a/b", "1".into()).unwrap(), PutOutcome::Created);
    assert_eq!(store.put("a/b", "2".into()).unwrap(), PutOutcome::Exists);
    assert_eq!(store.get("a/b", 1).unwrap(), "1");
    assert!(!store.supports_conditional_put());
}

#[test]
fn a_store_that_still_works_on_a_lost_request_is_asked_again() {
    let dir = tempfile::tempdir().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    let (to, writes) = (server.address.clone(), AtomicUsize::new(0));
    let line = HttpServer::start(move |request| {
        let body = request.body();
        if !request.what.starts_with("PUT") {
            return request.forward(&to, &body);
        }
        let busy = "<Error><Code>ConditionalRequestConflict</Code><Message>no</Message></Error>";
        match writes.fetch_add(1, Ordering::Relaxed) {
            // The request never reaches the store.
            0 => Vec::new(),
            1 => http_response(409, busy),
            _ => request.forward(&to, &body),
        }
    });
    let mut settings = server.client_env();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", line.address)));
    let store = open(&settings);
    assert_eq!(store.put("a/b", "1".into()).unwrap(), PutOutcome::Created);
    assert_eq!(store.get("a/b", 1).unwrap(), "1");
}

#[test]
fn listing_skips_objects_with_invalid_names() {
    let entry = |name: &str| {
        format!(
            "<Contents><Key>k%C3%B6ln/%7Eetcd/a/{name}</Key><LastModified>2026-12-20T15:33:20.000Z</LastModified><Size>7</Size></Contents>"
        )
    };
    let all = [entry("b"), entry("/b"), entry("../b"), entry("c")].concat();
    let list = format!("<ListBucketResult>{all}</ListBucketResult>");
    let server = HttpServer::start(move |_| http_response(200, &list));
    let mut settings = addresses(&server.address, &server.address);
    settings.push(("AWS_ACCESS_KEY_ID", "a".into()));
    settings.push(("AWS_SECRET_ACCESS_KEY", "b".into()));
    let found = open(&settings).list("a").unwrap().into_iter();
    let names: Vec<_> = found.map(|object| object.name).collect();
    assert_eq!(names, ["a/b", "a/c"]);
}

#[test]
fn prune_continues_after_a_refusal_and_keeps_needed_packs() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("file://{}", dir.path().display());
    let url: StoreUrl = url.parse().unwrap();
    let store = url.open(&StoreSettings::default()).unwrap();
    let put = |node: &str, expires: &str, kind: OffsiteObjectKind| {
        let key = OffsiteObjectKey {
            class: RetentionClass::Hour,
            lineage: UploadLineage::new(1, node, UploadLineageId(1)),
            expires: expires.parse().unwrap(),
            kind,
            encrypted: true,
        };
        store.put(&key.to_string(), "x".into()).unwrap();
        key.to_string()
    };
    let manifest = |day: &str| OffsiteObjectKind::Manifest {
        backup: format!("{day}_000000"),
        revision: 1,
    };
    let now = jiff::Timestamp::now();
    let today = now.strftime("%Y-%m-%d").to_string();
    let mut protected = Vec::new();
    for node in ["a", "b"] {
        put(node, "2999-01-01T00:00:00Z", manifest(&today));
        protected.push(put(node, "2020-01-02T00:00:00Z", manifest("2020-01-01")));
        put(node, "2020-01-01T00:00:00Z", manifest("2019-12-31"));
        put(
            node,
            "2020-01-01T00:00:00Z",
            OffsiteObjectKind::Pack { id: 1 },
        );
        put(
            node,
            "2020-01-03T00:00:00Z",
            OffsiteObjectKind::Pack { id: 2 },
        );
    }
    let protected = protected.remove(0);
    let store = FailingStoreWrapper::new(store, move |what, name| {
        what == "delete" && name == protected
    });
    let pruned = prune(&store, &OffsiteFilter::default(), false, false).unwrap();
    assert_eq!((pruned.removed, pruned.kept, pruned.refused), (6, 4, 1));
    assert!(pruned.refusals[0].to_string().contains("a policy"));
    let left = store.list("lifeboat1").unwrap().into_iter();
    let mut left: Vec<_> = left.map(|object| object.name).collect();
    left.retain(|name| !name.contains("29990101"));
    let of_a = |name: &String| name.contains("/a-") && !name.contains("20200101");
    assert!(left.len() == 2 && left.iter().all(of_a), "{left:?}");
}

#[test]
fn protected_cluster_does_not_block_pruning_of_others() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("file://{}", dir.path().display());
    let url: StoreUrl = url.parse().unwrap();
    let store = url.open(&StoreSettings::default()).unwrap();
    let put = |cluster: u64, expires: &str, kind: OffsiteObjectKind| {
        let key = OffsiteObjectKey {
            class: RetentionClass::Hour,
            lineage: UploadLineage::new(cluster, "a", UploadLineageId(1)),
            expires: expires.parse().unwrap(),
            kind,
            encrypted: true,
        };
        store.put(&key.to_string(), "x".into()).unwrap();
    };
    let today = jiff::Timestamp::now().strftime("%Y-%m-%d").to_string();
    for (cluster, packs) in [(1, 110), (2, 1)] {
        let backup = format!("{today}_000000");
        let newest = OffsiteObjectKind::Manifest {
            backup,
            revision: 1,
        };
        put(cluster, "2999-01-01T00:00:00Z", newest);
        for id in 0..packs {
            put(
                cluster,
                "2020-01-01T00:00:00Z",
                OffsiteObjectKind::Pack { id },
            );
        }
    }
    let first = format!("/{:016x}/", 1);
    let store = FailingStoreWrapper::new(store, move |what, name| {
        what == "delete" && name.contains(&first)
    });
    let pruned = prune(&store, &OffsiteFilter::default(), false, false).unwrap();
    assert_eq!((pruned.removed, pruned.refused), (1, 100));
}
