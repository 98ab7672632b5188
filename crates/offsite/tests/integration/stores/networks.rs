//! Tests that stores are reachable through proxies, with private CAs and with restricted
//! credentials, and that a wrong region is reported.

use super::{open, open_with, secret};
use offsite::download::foreign_snapshots;
use offsite::store::{StoreSettings, StoreUrl};
use test_support::http_server::{HttpServer, http_response};
use test_support::object_stores::{BUCKET, TestS3Server, addresses};
use test_support::pki::{ExtendedKeyUsagePurpose, Pki, self_signed};

#[test]
fn a_proxy_leads_to_a_store_with_a_certificate_of_the_company() {
    let dir = tempfile::tempdir().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    let pki = Pki::create(dir.path());
    let behind = server.address.clone();
    let secure = HttpServer::start_tls(&pki, move |request| {
        let body = request.body();
        request.forward(&behind, &body)
    });
    let proxy = HttpServer::start(|request| {
        // user:geheim
        if request
            .headers
            .get("proxy-authorization")
            .map(String::as_str)
            != Some("Basic dXNlcjpnZWhlaW0=")
        {
            return http_response(407, "");
        }
        let to = request.what.strip_prefix("CONNECT ").unwrap().to_string();
        let _ = request.connect_to(&to);
        Vec::new()
    });
    let mut settings = server.client_env();
    let authority = std::fs::read_to_string(&pki.ca).unwrap();
    settings.push(("AWS_ENDPOINT_URL", format!("https://{}", secure.address)));
    let unknown = open(&settings)
        .put("a", "b".into())
        .unwrap_err()
        .to_string();
    assert!(unknown.contains("certificate"), "{unknown}");
    settings.push(("AWS_CA_BUNDLE", authority));
    settings.push((
        "HTTPS_PROXY",
        format!("http://user:geheim@{}", proxy.address),
    ));
    let store = open(&settings);
    store.put("a", "b".into()).unwrap();
    assert_eq!(store.get("a", 1).unwrap(), "b");
    let to = format!("CONNECT {}", secure.address);
    assert_eq!(proxy.requests(), [to.clone(), to]);
    // `NO_PROXY` bypasses the proxy.
    settings.push(("NO_PROXY", "127.0.0.0/8".into()));
    open(&settings).put("c", "d".into()).unwrap();
    assert_eq!(proxy.requests().len(), 2);
    settings.push(("NO_PROXY", String::new()));
    settings.push((
        "HTTPS_PROXY",
        format!("http://user:falsch@{}", proxy.address),
    ));
    let refused = open(&settings)
        .put("e", "f".into())
        .unwrap_err()
        .to_string();
    assert!(refused.contains(&proxy.address), "{refused}");
    assert!(!refused.contains("falsch"), "{refused}");
}

#[test]
fn a_store_may_have_a_certificate_that_signed_itself() {
    let dir = tempfile::tempdir().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    let pki = Pki::create(dir.path());
    let (certificate, key) = self_signed(2100, ExtendedKeyUsagePurpose::ServerAuth);
    std::fs::write(&pki.server_cert, &certificate).unwrap();
    std::fs::write(&pki.server_key, key).unwrap();
    let behind = server.address.clone();
    let secure = HttpServer::start_tls(&pki, move |request| {
        let body = request.body();
        request.forward(&behind, &body)
    });
    let mut settings = server.client_env();
    settings.push(("AWS_ENDPOINT_URL", format!("https://{}", secure.address)));
    assert!(open(&settings).put("a", "b".into()).is_err());
    let mut wrong = server.client_env();
    wrong.push(("AWS_ENDPOINT_URL", format!("https://{}", server.address)));
    let error = open(&wrong).put("a", "b".into()).unwrap_err().to_string();
    assert!(error.contains("use an http:// URL"), "{error}");
    settings.push(("AWS_CA_BUNDLE", certificate));
    open(&settings).put("a", "b".into()).unwrap();
}

#[test]
fn a_proxy_reads_requests_for_a_store_without_tls() {
    let dir = tempfile::tempdir().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    let behind = server.address.clone();
    let proxy = HttpServer::start(move |request| {
        let body = request.body();
        request.forward_as_proxy(&behind, &body)
    });
    let mut settings = server.client_env();
    settings.push(("HTTP_PROXY", proxy.address.clone()));
    let store = open_with(
        &format!("s3://{BUCKET}"),
        &settings,
        StoreSettings::default(),
    );
    store.put("a", "b".into()).unwrap();
    let asked = format!("PUT http://{}/{BUCKET}/a", server.address);
    assert_eq!(proxy.requests(), [asked]);
}

#[test]
fn a_bucket_in_another_region_is_named_with_the_setting_for_it() {
    let others = HttpServer::start(|_| http_response(404, ""));
    // The response has no `Location` header:
    // https://docs.aws.amazon.com/AmazonS3/latest/userguide/UsingBucket.html
    for status in [301, 400] {
        let store = HttpServer::start(move |_| {
            let head =
                "x-amz-bucket-region: eu-central-1\r\nContent-Length: 0\r\nConnection: close";
            format!("HTTP/1.1 {status} -\r\n{head}\r\n\r\n").into_bytes()
        });
        let mut settings = addresses(&store.address, &others.address);
        settings.push(("AWS_ACCESS_KEY_ID", "a".into()));
        settings.push(("AWS_SECRET_ACCESS_KEY", "b".into()));
        let store = open(&settings);
        for error in [store.list("a").err(), store.put("a", "b".into()).err()] {
            let error = error.unwrap().to_string();
            let expected = "the bucket is in region eu-central-1; set AWS_REGION to that region";
            assert!(error.contains(expected), "{status}: {error}");
        }
    }
}

#[test]
fn credentials_limited_to_the_prefix_suffice() {
    let dir = tempfile::tempdir().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    let behind = server.address.clone();
    // Emulates a policy that only allows `etcd/*`.
    let line = HttpServer::start(move |request| {
        if !request.what.contains("etcd/") && !request.what.contains("prefix=etcd%2F") {
            return http_response(403, "");
        }
        let body = request.body();
        request.forward(&behind, &body)
    });
    let mut settings = server.client_env();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", line.address)));
    let place: StoreUrl = format!("s3://{BUCKET}/etcd").parse().unwrap();
    let secret = secret(&settings);
    let settings = StoreSettings {
        credentials: Some(secret.path().into()),
        ..StoreSettings::default()
    };
    let silent = &disk::progress::NoopMonitor;
    let found = foreign_snapshots::fetch(&place, &settings, dir.path(), silent).unwrap();
    assert!(found.is_none(), "it is not a snapshot of another tool");
    let store = place.open(&settings).unwrap();
    store.put("lifeboat1/a", "b".into()).unwrap();
    assert_eq!(store.list("lifeboat1").unwrap().len(), 1);
    assert!(line.requests()[0].starts_with("HEAD /backups/etcd"));
}
