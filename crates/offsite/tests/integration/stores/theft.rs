//! Tests that the probe finds what a node's stolen credentials could do to off-site backups, and
//! that the printed commands prevent it.

use super::{BACKUPS, Node, StoreWithCredentials, open_with};
use jiff::Timestamp;
use offsite::bucket::hardening_advice::{
    CredentialAudit, PermissionTestResult, StolenCredentialImpact, protection,
};
use offsite::bucket::probe::{StoreProbeReport, probe};
use offsite::store::{StoreSettings, StoreUrl};
use serde_json::Value;
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::{Arc, Mutex};
use tempfile::TempDir;
use test_support::http_server::{HttpServer, ReceivedRequest, http_response};
use test_support::object_stores::{
    BUCKET, PLAIN_BUCKET, TestS3Server, USER, forward_as_administrator,
};
use test_support::store_programs::is_used;

fn probe_in(place: &str, settings: &[(&str, String)]) -> (StoreWithCredentials, CredentialAudit) {
    let store = open_with(place, settings, StoreSettings::default());
    let StoreProbeReport { findings, audit } = probe(&*store);
    for finding in findings {
        assert!(finding.is_usable, "{}: {}", finding.check, finding.result);
    }
    (store, audit.unwrap())
}

/// Runs the printed commands against stub programs, and returns each one's flags and values.
fn run_as_printed(
    place: &str,
    store: &StoreWithCredentials,
    audit: &CredentialAudit,
) -> Vec<BTreeMap<String, String>> {
    let place: StoreUrl = place.parse().unwrap();
    let steps = protection(
        &place,
        store.server_software().as_deref(),
        audit,
        Timestamp::now(),
    );
    let programs = TempDir::new().unwrap();
    for name in ["aws", "mc", "az", "gcloud"] {
        let program = programs.path().join(name);
        std::fs::write(&program, "#!/bin/sh\nprintf '%s\\n' \"$@\"\n").unwrap();
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
    }
    let commands = steps.iter().flat_map(|step| &step.commands);
    let run = commands.map(|command| {
        let output = Command::new("/bin/sh")
            .args(["-c", command])
            .env("PATH", programs.path())
            .output();
        let output = output.unwrap();
        assert!(output.status.success(), "{command}");
        let words = String::from_utf8(output.stdout).unwrap();
        let words: Vec<_> = words.lines().map(String::from).collect();
        let flags = words.windows(2).filter(|pair| pair[0].starts_with("--"));
        flags
            .map(|pair| (pair[0].clone(), pair[1].clone()))
            .collect()
    });
    run.collect()
}

#[test]
fn stolen_key_can_destroy_backups_in_an_unversioned_bucket() {
    let dir = TempDir::new().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    let (_, audit) = probe_in(&format!("s3://{PLAIN_BUCKET}/etcd"), &server.client_env());
    let expected = CredentialAudit {
        overwrites: PermissionTestResult::Allowed,
        removes: PermissionTestResult::Allowed,
        removes_versions: None,
        bypasses_locks: None,
    };
    assert_eq!(audit, expected);
    assert_eq!(audit.worst_case(), StolenCredentialImpact::Destroyed);
    assert_eq!(server.versions(PLAIN_BUCKET), []);
}

#[test]
fn versioning_does_not_help_if_versions_can_be_deleted() {
    let dir = TempDir::new().unwrap();
    let Some(server) = TestS3Server::start(dir.path()) else {
        return;
    };
    let (_, audit) = probe_in(&format!("s3://{BUCKET}"), &server.client_env());
    let expected = CredentialAudit {
        overwrites: PermissionTestResult::Allowed,
        removes: PermissionTestResult::Allowed,
        removes_versions: Some(PermissionTestResult::Allowed),
        bypasses_locks: Some(PermissionTestResult::Allowed),
    };
    assert_eq!(audit, expected);
    assert_eq!(audit.worst_case(), StolenCredentialImpact::Destroyed);
    assert_eq!(server.versions(BUCKET), []);
}

#[test]
fn printed_permissions_allow_uploads_but_not_destruction() {
    // SeaweedFS rejects policies for a prefix that needs URL decoding.
    if is_used("seaweedfs") {
        return;
    }
    let node = Node::new();
    let Some(server) = TestS3Server::start(node.dir.path()) else {
        return;
    };
    // The prefix has characters that need URL encoding, and one that needs shell quoting.
    let place = format!("s3://{BUCKET}/köln's/~etcd");
    let (store, audit) = probe_in(&place, &server.client_env());
    if is_used("minio") {
        let place = place.parse().unwrap();
        let steps = protection(
            &place,
            store.server_software().as_deref(),
            &audit,
            Timestamp::now(),
        );
        let commands: Vec<_> = steps.into_iter().flat_map(|step| step.commands).collect();
        server.run_with_mc(&commands);
    } else {
        let printed = run_as_printed(&place, &store, &audit);
        assert_eq!(printed[0]["--bucket"], BUCKET);
        let policy = printed[0]["--policy"].replace("\"USER\"", &format!("{:?}", USER.0));
        server.admin_request(&format!("PUT /{BUCKET}?policy"), &[], &policy);
    }

    let (store, audit) = probe_in(&place, &server.client_env_for(USER));
    assert_eq!(
        audit.worst_case(),
        StolenCredentialImpact::Hidden,
        "{audit:?}"
    );
    assert_eq!(audit.removes_versions, Some(PermissionTestResult::Denied));
    assert!(!node.copy(BACKUPS[0], &*store).unwrap().existed);
    assert!(!node.copy(BACKUPS[1], &*store).unwrap().existed);
    let (administrator, _) = probe_in(&place, &server.client_env());
    assert_eq!(node.assert_all_come_back(&*administrator, "both"), 2);
}

/// Returns the IAM action and resource of a request.
fn action_of(request: &ReceivedRequest) -> (&'static str, String) {
    let (method, url) = request.what.split_once(' ').unwrap();
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let path = path.trim_matches('/');
    let action = match method {
        "PUT" => "s3:PutObject",
        "DELETE" if query.contains("versionId=") => "s3:DeleteObjectVersion",
        "DELETE" => "s3:DeleteObject",
        _ if path.contains('/') => "s3:GetObject",
        _ => "s3:ListBucket",
    };
    (action, format!("arn:aws:s3:::{path}"))
}

/// Returns whether a policy statement applies to a request:
/// <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_evaluation-logic.html>
fn is_about(statement: &Value, request: &ReceivedRequest) -> bool {
    let (action, resource) = action_of(request);
    let texts = |name: &str| match &statement[name] {
        Value::Array(texts) => texts.clone(),
        text => vec![text.clone()],
    };
    let fits = |pattern: &Value| match pattern.as_str().unwrap().strip_suffix('*') {
        Some(start) => resource.starts_with(start),
        None => pattern == &resource,
    };
    let is_missing = match &statement["Condition"]["Null"]["s3:if-none-match"] {
        Value::Null => true,
        wanted => (wanted == "true") != request.headers.contains_key("if-none-match"),
    };
    texts("Action").contains(&action.into()) && texts("Resource").iter().any(fits) && is_missing
}

#[test]
fn printed_aws_policies_prevent_overwrites_and_deletes() {
    let node = Node::new();
    let Some(server) = TestS3Server::start(node.dir.path()) else {
        return;
    };
    let policies = Arc::new(Mutex::new(Vec::<Value>::new()));
    let (behind, known) = (server.address.clone(), policies.clone());
    let amazon = HttpServer::start(move |request| {
        let known = known.lock().unwrap().clone();
        let all = known
            .iter()
            .flat_map(|policy| policy["Statement"].as_array());
        let about: Vec<_> = all.flatten().filter(|one| is_about(one, request)).collect();
        let has = |effect: &str| about.iter().any(|one| one["Effect"] == effect);
        let what = request.what.clone();
        let said = if has("Deny") || !(known.is_empty() || has("Allow")) {
            http_response(
                403,
                "<Error><Code>AccessDenied</Code><Message>no</Message></Error>",
            )
        } else {
            forward_as_administrator(&behind, request, &what)
        };
        let said = String::from_utf8_lossy(&said).into_owned();
        let lines = said
            .split("\r\n")
            .filter(|line| !line.starts_with("Server:"));
        let lines: Vec<_> = lines.collect();
        let said = lines
            .join("\r\n")
            .replacen("\r\n", "\r\nServer: AmazonS3\r\n", 1);
        said.into_bytes()
    });
    let mut settings = server.client_env();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", amazon.address)));
    let place = format!("s3://{PLAIN_BUCKET}/etcd");
    let (store, audit) = probe_in(&place, &settings);
    assert_eq!(audit.worst_case(), StolenCredentialImpact::Destroyed);

    let printed = run_as_printed(&place, &store, &audit);
    let written = |flag: &str| {
        let policy = printed.iter().find_map(|flags| flags.get(flag));
        serde_json::from_str(policy.unwrap()).unwrap()
    };
    *policies.lock().unwrap() = vec![written("--policy"), written("--policy-document")];
    let (store, audit) = probe_in(&place, &settings);
    assert_eq!(
        audit.worst_case(),
        StolenCredentialImpact::None,
        "{audit:?}"
    );
    node.copy(BACKUPS[0], &*store).unwrap();

    // The bucket policy prevents overwrites even without the user's policy.
    policies.lock().unwrap().pop();
    let anything = serde_json::json!({"Effect": "Allow", "Action": ["s3:PutObject", "s3:ListBucket"], "Resource": "*"});
    let anything = serde_json::json!({"Statement": [anything]});
    policies.lock().unwrap().push(anything);
    let (_, audit) = probe_in(&place, &settings);
    assert_eq!(audit.overwrites, PermissionTestResult::Denied);
}
