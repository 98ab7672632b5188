//! Tests that uploads, listing and pruning cope with stores that lack features or refuse requests.

use super::broken::Broken;
use super::open;
use offsite::catalog::filter::Whose;
use offsite::format::{Class, Holder, Key, Kind, LineageId};
use offsite::prune::prune;
use offsite::store::{Put, Store, StoreSettings, StoreUrl};
use std::sync::atomic::{AtomicUsize, Ordering};
use test_support::http_server::{HttpServer, answer};
use test_support::object_stores::{S3, addresses};

#[test]
fn a_store_that_cannot_refuse_to_overwrite_gets_copies_and_keeps_what_it_has() {
    let dir = tempfile::tempdir().unwrap();
    let Some(server) = S3::start(dir.path()) else {
        return;
    };
    let to = server.address.clone();
    let line = HttpServer::start(move |request| {
        let body = request.body();
        // https://www.backblaze.com/docs/cloud-storage-s3-compatible-api
        match request.headers.contains_key("if-none-match") {
            true => answer(
                501,
                "<Error><Code>NotImplemented</Code><Message>no</Message></Error>",
            ),
            false => request.pass_on(&to, &body),
        }
    });
    let mut settings = server.settings();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", line.address)));
    let store = open(&settings);
    assert_eq!(store.put("a/b", "1".into()).unwrap(), Put::Created);
    assert_eq!(store.put("a/b", "2".into()).unwrap(), Put::Exists);
    assert_eq!(store.get("a/b", 1).unwrap(), "1");
    assert!(!store.refuses_to_overwrite());
}

#[test]
fn a_store_that_still_works_on_a_lost_request_is_asked_again() {
    let dir = tempfile::tempdir().unwrap();
    let Some(server) = S3::start(dir.path()) else {
        return;
    };
    let (to, writes) = (server.address.clone(), AtomicUsize::new(0));
    let line = HttpServer::start(move |request| {
        let body = request.body();
        if !request.what.starts_with("PUT") {
            return request.pass_on(&to, &body);
        }
        let busy = "<Error><Code>ConditionalRequestConflict</Code><Message>no</Message></Error>";
        match writes.fetch_add(1, Ordering::Relaxed) {
            // The request never reaches the store.
            0 => Vec::new(),
            1 => answer(409, busy),
            _ => request.pass_on(&to, &body),
        }
    });
    let mut settings = server.settings();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", line.address)));
    let store = open(&settings);
    assert_eq!(store.put("a/b", "1".into()).unwrap(), Put::Created);
    assert_eq!(store.get("a/b", 1).unwrap(), "1");
}

#[test]
fn an_object_with_a_strange_name_hides_no_copy() {
    let entry = |name: &str| {
        format!(
            "<Contents><Key>k%C3%B6ln/%7Eetcd/a/{name}</Key><LastModified>2026-12-20T15:33:20.000Z</LastModified><Size>7</Size></Contents>"
        )
    };
    let all = [entry("b"), entry("/b"), entry("../b"), entry("c")].concat();
    let list = format!("<ListBucketResult>{all}</ListBucketResult>");
    let server = HttpServer::start(move |_| answer(200, &list));
    let mut settings = addresses(&server.address, &server.address);
    settings.push(("AWS_ACCESS_KEY_ID", "a".into()));
    settings.push(("AWS_SECRET_ACCESS_KEY", "b".into()));
    let found = open(&settings).list("a").unwrap().into_iter();
    let names: Vec<_> = found.map(|object| object.name).collect();
    assert_eq!(names, ["a/b", "a/c"]);
}

#[test]
fn a_cleanup_goes_on_after_a_refusal_and_keeps_what_the_protected_copy_needs() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("file://{}", dir.path().display());
    let url: StoreUrl = url.parse().unwrap();
    let store = url.open(&StoreSettings::default()).unwrap();
    let put = |node: &str, expires: &str, kind: Kind| {
        let key = Key {
            class: Class::Hour,
            holder: Holder::of(1, node, LineageId(1)),
            expires: expires.parse().unwrap(),
            kind,
            encrypted: true,
        };
        store.put(&key.to_string(), "x".into()).unwrap();
        key.to_string()
    };
    let manifest = |day: &str| Kind::Manifest {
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
        put(node, "2020-01-01T00:00:00Z", Kind::Pack { id: 1 });
        put(node, "2020-01-03T00:00:00Z", Kind::Pack { id: 2 });
    }
    let protected = protected.remove(0);
    let store = Broken::new(store, move |what, name| {
        what == "delete" && name == protected
    });
    let pruned = prune(&store, &Whose::default(), false, false).unwrap();
    assert_eq!((pruned.removed, pruned.kept, pruned.refused), (6, 4, 1));
    assert!(pruned.refusals[0].to_string().contains("a policy"));
    let left = store.list("lifeboat1").unwrap().into_iter();
    let mut left: Vec<_> = left.map(|object| object.name).collect();
    left.retain(|name| !name.contains("29990101"));
    let of_a = |name: &String| name.contains("/a-") && !name.contains("20200101");
    assert!(left.len() == 2 && left.iter().all(of_a), "{left:?}");
}

#[test]
fn a_cluster_whose_copies_are_all_protected_does_not_keep_those_of_others() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("file://{}", dir.path().display());
    let url: StoreUrl = url.parse().unwrap();
    let store = url.open(&StoreSettings::default()).unwrap();
    let put = |cluster: u64, expires: &str, kind: Kind| {
        let key = Key {
            class: Class::Hour,
            holder: Holder::of(cluster, "a", LineageId(1)),
            expires: expires.parse().unwrap(),
            kind,
            encrypted: true,
        };
        store.put(&key.to_string(), "x".into()).unwrap();
    };
    let today = jiff::Timestamp::now().strftime("%Y-%m-%d").to_string();
    for (cluster, packs) in [(1, 110), (2, 1)] {
        let backup = format!("{today}_000000");
        let newest = Kind::Manifest {
            backup,
            revision: 1,
        };
        put(cluster, "2999-01-01T00:00:00Z", newest);
        for id in 0..packs {
            put(cluster, "2020-01-01T00:00:00Z", Kind::Pack { id });
        }
    }
    let first = format!("/{:016x}/", 1);
    let store = Broken::new(store, move |what, name| {
        what == "delete" && name.contains(&first)
    });
    let pruned = prune(&store, &Whose::default(), false, false).unwrap();
    assert_eq!((pruned.removed, pruned.refused), (1, 100));
}
