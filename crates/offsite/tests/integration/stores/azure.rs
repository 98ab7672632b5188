//! Tests Azure Blob Storage, using the Azurite emulator and mock servers on loopback.

use super::{BACKUPS, Node, open_with};
use offsite::bucket::hardening_advice::StolenCredentialImpact;
use offsite::bucket::probe::probe;
use offsite::store::{PutOutcome, StoreError, StoreSettings};
use test_support::azure_store::{ACCOUNT, Azurite, CONTAINER};
use test_support::http_server::{HttpServer, http_response};

#[test]
fn backups_round_trip_through_azure() {
    let node = Node::new();
    let Some(server) = Azurite::start(node.dir.path()) else {
        return;
    };
    let place = format!("az://{CONTAINER}/köln/~etcd");
    let settings = [(
        "AZURE_STORAGE_CONNECTION_STRING",
        server.connection_string(),
    )];
    let store = open_with(&place, &settings, StoreSettings::default());
    for finding in probe(&*store).findings {
        assert!(finding.is_usable, "{}: {}", finding.check, finding.result);
    }
    assert!(!node.copy(BACKUPS[0], &*store).unwrap().existed);
    assert!(!node.copy(BACKUPS[1], &*store).unwrap().existed);
    assert!(node.copy(BACKUPS[1], &*store).unwrap().existed);
    assert_eq!(node.assert_all_come_back(&*store, "both"), 2);

    store.put("a/b", "c".into()).unwrap();
    store.remove("a/b").unwrap();
    store.remove("a/b").unwrap();
    assert!(store.list("a").unwrap().is_empty());
    let missing = store.get("nothing", 1).unwrap_err().to_string();
    assert!(missing.contains("object nothing not found"), "{missing}");
    let elsewhere = open_with("az://elsewhere", &settings, StoreSettings::default());
    let missing = elsewhere.list("a").unwrap_err().to_string();
    assert!(missing.contains("ContainerNotFound"), "{missing}");
    let wrong = server
        .connection_string()
        .replace("AccountKey=", "AccountKey=AAAA");
    let wrong = [("AZURE_STORAGE_CONNECTION_STRING", wrong)];
    let wrong = open_with(&place, &wrong, StoreSettings::default());
    let refused = wrong.list("a").unwrap_err().to_string();
    assert!(refused.contains("check the credentials"), "{refused}");
}

#[test]
fn a_shared_access_signature_of_azure_is_enough() {
    let dir = tempfile::tempdir().unwrap();
    let Some(server) = Azurite::start(dir.path()) else {
        return;
    };
    let settings = [
        ("AZURE_STORAGE_ACCOUNT", ACCOUNT.to_string()),
        ("AZURE_STORAGE_ENDPOINT", server.endpoint()),
        ("AZURE_STORAGE_SAS_TOKEN", server.sas_token()),
    ];
    let place = format!("az://{CONTAINER}");
    let store = open_with(&place, &settings, StoreSettings::default());
    assert_eq!(store.put("a", "b".into()).unwrap(), PutOutcome::Created);
    assert_eq!(store.put("a", "c".into()).unwrap(), PutOutcome::Exists);
    assert_eq!(store.get("a", 1).unwrap(), "b");
    assert_eq!(store.list("").unwrap().len(), 1);
    // The emulator cannot remove anything with such a signature.
}

#[test]
fn account_key_can_destroy_backups_but_a_create_only_sas_cannot() {
    let node = Node::new();
    let Some(server) = Azurite::start(node.dir.path()) else {
        return;
    };
    let place = format!("az://{CONTAINER}/etcd");
    let key = [(
        "AZURE_STORAGE_CONNECTION_STRING",
        server.connection_string(),
    )];
    let with_key = open_with(&place, &key, StoreSettings::default());
    let audit = probe(&*with_key).audit.unwrap();
    assert_eq!(audit.worst_case(), StolenCredentialImpact::Destroyed);
    assert!(with_key.list("lifeboat1").unwrap().is_empty());

    let signature = [
        ("AZURE_STORAGE_ACCOUNT", ACCOUNT.to_string()),
        ("AZURE_STORAGE_ENDPOINT", server.endpoint()),
        ("AZURE_STORAGE_SAS_TOKEN", server.sas_token_with("lc")),
    ];
    let store = open_with(&place, &signature, StoreSettings::default());
    // The emulator cannot say whether such a signature removes anything.
    store.put("a", "b".into()).unwrap();
    let refused = store.overwrite("a", "c".into()).unwrap_err();
    assert!(matches!(refused, StoreError::Refused { .. }), "{refused}");
    node.copy(BACKUPS[0], &*store).unwrap();
    assert_eq!(node.assert_all_come_back(&*with_key, "created"), 1);
}

#[test]
fn immutable_blob_is_reported_as_a_refusal() {
    // https://learn.microsoft.com/rest/api/storageservices/blob-batch
    let server = HttpServer::start(|request| {
        let _ = request.body();
        let part = "--b\r\nContent-Type: application/http\r\nContent-ID: 0\r\n\r\n\
            HTTP/1.1 409 This operation is not permitted as the blob is immutable due to a policy.\r\n\
            x-ms-error-code: BlobImmutableDueToPolicy\r\n\r\n\r\n--b--\r\n";
        let head =
            "HTTP/1.1 202 -\r\nContent-Type: multipart/mixed; boundary=b\r\nConnection: close";
        let length = part.len();
        format!("{head}\r\nContent-Length: {length}\r\n\r\n{part}").into_bytes()
    });
    let settings = [
        ("AZURE_STORAGE_ACCOUNT", ACCOUNT.to_string()),
        (
            "AZURE_STORAGE_ENDPOINT",
            format!("http://{}", server.address),
        ),
        ("AZURE_STORAGE_SAS_TOKEN", "sv=1&sig=x".into()),
    ];
    let store = open_with("az://backups", &settings, StoreSettings::default());
    let refused = store.remove("a").unwrap_err();
    assert!(matches!(refused, StoreError::Refused { .. }), "{refused}");
}

#[test]
fn a_service_account_is_an_identity_of_azure_by_its_token() {
    let authority = HttpServer::start(|request| {
        let body = String::from_utf8(request.body()).unwrap();
        if body.contains("client_assertion=token-of-the-pod") {
            http_response(
                200,
                r#"{"access_token": "token-of-azure", "expires_in": 3600}"#,
            )
        } else {
            http_response(401, "")
        }
    });
    let store = HttpServer::start(|request| {
        let _ = request.body();
        if request.headers["authorization"] == "Bearer token-of-azure" {
            b"HTTP/1.1 201 -\r\nETag: \"1\"\r\nContent-Length: 0\r\n\r\n".to_vec()
        } else {
            http_response(403, "")
        }
    });
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(token.path(), "token-of-the-pod").unwrap();
    let settings = [
        ("AZURE_STORAGE_ACCOUNT", ACCOUNT.to_string()),
        (
            "AZURE_STORAGE_ENDPOINT",
            format!("http://{}", store.address),
        ),
        ("AZURE_CLIENT_ID", "client".into()),
        ("AZURE_TENANT_ID", "tenant".into()),
        (
            "AZURE_AUTHORITY_HOST",
            format!("http://{}/", authority.address),
        ),
        (
            "AZURE_FEDERATED_TOKEN_FILE",
            token.path().to_str().unwrap().into(),
        ),
    ];
    let store = open_with("az://backups", &settings, StoreSettings::default());
    assert_eq!(store.put("a", "b".into()).unwrap(), PutOutcome::Created);
    assert_eq!(store.put("c", "d".into()).unwrap(), PutOutcome::Created);
    assert_eq!(authority.requests(), ["POST /tenant/oauth2/v2.0/token"]);
}
