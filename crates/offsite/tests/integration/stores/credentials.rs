//! Tests the sources of AWS credentials, using mock credential services.

use super::open;
use jiff::{SignedDuration, Timestamp};
use test_support::http_server::{HttpServer, ReceivedRequest, http_response};
use test_support::object_stores::{ADMINISTRATOR, TestS3Server, addresses};

/// Returns credentials in the format of AWS's services.
fn as_json() -> String {
    let (user, password) = ADMINISTRATOR;
    let expires = Timestamp::now() + SignedDuration::from_hours(1);
    format!(
        r#"{{"AccessKeyId": "{user}", "SecretAccessKey": "{password}", "Token": "", "Expiration": "{expires}"}}"#
    )
}

/// Puts objects with credentials from a mock service, and returns the requests that it received.
fn put_with(
    service: impl Fn(&mut ReceivedRequest) -> Vec<u8> + Send + Sync + 'static,
    settings: impl Fn(&str) -> Vec<(&'static str, String)>,
) -> Option<Vec<String>> {
    let dir = tempfile::tempdir().unwrap();
    let server = TestS3Server::start(dir.path())?;
    let service = HttpServer::start(service);
    let mut all = addresses(&server.address, &service.address);
    all.extend(settings(&format!("http://{}", service.address)));
    let store = open(&all);
    store.put("a", "b".into()).unwrap();
    store.put("c", "d".into()).unwrap();
    Some(service.requests())
}

#[test]
fn instance_role_is_used_if_the_user_opts_in() {
    let asked = put_with(
        |request| match request.what.as_str() {
            "PUT /latest/api/token" => http_response(200, "ticket"),
            _ if request.headers["x-aws-ec2-metadata-token"] != "ticket" => http_response(401, ""),
            "GET /latest/meta-data/iam/security-credentials/" => http_response(200, "role"),
            _ => http_response(200, &as_json()),
        },
        |_| Vec::new(),
    );
    // Credentials are fetched once and cached.
    assert!(asked.is_none_or(|asked| asked.len() == 3));
}

#[test]
fn a_service_account_has_a_role_by_its_token() {
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(token.path(), "token-of-the-pod").unwrap();
    let path = token.path().to_str().unwrap().to_string();
    let asked = put_with(
        |request| {
            let (user, password) = ADMINISTRATOR;
            let expires = Timestamp::now() + SignedDuration::from_hours(1);
            let is_ours = request.what.contains("WebIdentityToken=token-of-the-pod");
            http_response(
                if is_ours { 200 } else { 403 },
                &format!(
                    "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
                     <SessionToken></SessionToken><SecretAccessKey>{password}</SecretAccessKey>\
                     <AccessKeyId>{user}</AccessKeyId><Expiration>{expires}</Expiration>\
                     </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
                ),
            )
        },
        |_| {
            vec![
                ("AWS_WEB_IDENTITY_TOKEN_FILE", path.clone()),
                ("AWS_ROLE_ARN", "arn:aws:iam::1:role/backups".into()),
            ]
        },
    );
    assert!(asked.is_none_or(|asked| asked.len() == 1));
}

#[test]
fn a_pod_has_a_role_by_the_service_of_its_node() {
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(token.path(), "token-of-the-pod").unwrap();
    let path = token.path().to_str().unwrap().to_string();
    let asked = put_with(
        |request| match request.headers["authorization"].as_str() {
            "token-of-the-pod" => http_response(200, &as_json()),
            _ => http_response(401, ""),
        },
        |service| {
            vec![
                (
                    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                    format!("{service}/v1"),
                ),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path.clone()),
            ]
        },
    );
    assert!(asked.is_none_or(|asked| asked == ["GET /v1"]));
}

#[test]
fn secret_key_can_rotate_during_an_upload() {
    let dir = tempfile::tempdir().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    let store = open(&server.client_env());
    let password = store.1.path().join("AWS_SECRET_ACCESS_KEY");
    std::fs::write(&password, "falsch").unwrap();
    assert!(store.put("a", "b".into()).is_err());
    std::fs::write(&password, ADMINISTRATOR.1).unwrap();
    store.put("a", "b".into()).unwrap();
}
