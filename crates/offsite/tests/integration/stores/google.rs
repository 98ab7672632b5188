//! Tests Google Cloud Storage. No test server implements its protocol, so a proxy translates the
//! few differences for an S3 store: <https://cloud.google.com/storage/docs/xml-api/overview>

use super::{BACKUPS, Node, open_with};
use offsite::store::StoreSettings;
use std::process::Command;
use test_support::http_server::{HttpServer, http_response};
use test_support::object_stores::{BUCKET, TestS3Server, forward_as_administrator};

/// A store that accepts these tokens.
fn google(
    server: &TestS3Server,
    accepts: impl Fn(&str) -> bool + Send + Sync + 'static,
) -> HttpServer {
    let store = server.address.clone();
    HttpServer::start(move |request| {
        let token = request.headers["authorization"].strip_prefix("Bearer ");
        if !token.is_some_and(&accepts) {
            return http_response(401, "");
        }
        if request
            .headers
            .remove("x-goog-if-generation-match")
            .is_some()
        {
            let only_new = ("if-none-match".into(), "*".into());
            request.headers.extend([only_new]);
        }
        // Google's client percent-encodes more characters than AWS signatures do.
        let (path, query) = request.what.split_once('?').unwrap_or((&request.what, ""));
        let plain = [("%2F", "/"), ("%2D", "-"), ("%2E", "."), ("%5F", "_")];
        let path = plain
            .iter()
            .fold(path.to_string(), |path, (from, to)| path.replace(from, to));
        let what = format!("{path}?{query}");
        forward_as_administrator(&store, request, &what)
    })
}

#[test]
fn backups_round_trip_through_google_with_the_instance_account() {
    let node = Node::new();
    let Some(server) = TestS3Server::start(node.dir.path()) else {
        return;
    };
    let store = google(&server, |token| token == "token-of-the-machine");
    let machine = HttpServer::start(|request| {
        if request.headers["metadata-flavor"] == "Google" {
            http_response(
                200,
                r#"{"access_token": "token-of-the-machine", "expires_in": 3599, "token_type": "Bearer"}"#,
            )
        } else {
            http_response(403, "")
        }
    });
    let settings = [
        ("STORAGE_EMULATOR_HOST", format!("http://{}", store.address)),
        ("GCE_METADATA_HOST", machine.address.clone()),
    ];
    let place = format!("gs://{BUCKET}/etcd");
    let store = open_with(&place, &settings, StoreSettings::default());
    assert!(!node.copy(BACKUPS[0], &*store).unwrap().existed);
    assert!(!node.copy(BACKUPS[1], &*store).unwrap().existed);
    assert_eq!(node.assert_all_come_back(&*store, "both"), 2);
    let asked = "GET /computeMetadata/v1/instance/service-accounts/default/token";
    assert_eq!(machine.requests(), [asked]);
}

#[test]
fn a_key_file_of_google_can_be_the_content_of_a_secret() {
    let dir = tempfile::tempdir().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    // A JWT has a header, claims and a signature.
    let store = google(&server, |token| token.split('.').count() == 3);
    let mut openssl = Command::new("openssl");
    let key = openssl.args(["genpkey", "-algorithm", "RSA"]).output();
    let key = String::from_utf8(key.unwrap().stdout).unwrap();
    let file = format!(
        r#"{{"type": "service_account", "private_key_id": "1", "client_email": "backups@project.example", "private_key": "{}"}}"#,
        key.replace('\n', "\\n")
    );
    let path = dir.path().join("key.json");
    std::fs::write(&path, &file).unwrap();
    for value in [file, path.to_str().unwrap().into()] {
        let settings = [
            ("STORAGE_EMULATOR_HOST", format!("http://{}", store.address)),
            ("GOOGLE_APPLICATION_CREDENTIALS", value),
        ];
        let place = format!("gs://{BUCKET}");
        let store = open_with(&place, &settings, StoreSettings::default());
        store.put("a", "b".into()).unwrap();
        assert_eq!(store.get("a", 1).unwrap(), "b");
    }
}
