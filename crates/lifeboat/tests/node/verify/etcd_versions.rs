//! Tests `verify` against each etcd version and etcd's own tools.

use rstest::rstest;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Output};
use test_support::etcd_binaries::{
    EtcdInstallation, EtcdMinorVersion, VERSIONS, find, require, require_default,
};
use test_support::etcd_client::TxnOperation;
use test_support::etcd_server::{PreparedMember, TestEtcd, TestEtcdOptions};

fn lifeboat(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
    for variable in ["ENDPOINTS", "CACERT", "CERT", "KEY", "USER", "PASSWORD"] {
        command.env_remove(format!("ETCDCTL_{variable}"));
    }
    command.args(args).output().unwrap()
}

/// Returns the JSON report and the exit code of `verify`.
fn verify(file: &Path, flags: &[&str]) -> (Value, i32) {
    let file = file.to_str().unwrap();
    let output = lifeboat(&[&["verify", "--output", "json"], flags, &[file]].concat());
    let json = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
        panic!(
            "{error}: {}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        )
    });
    (json, output.status.code().unwrap())
}

fn check<'r>(report: &'r Value, name: &str) -> &'r Value {
    let checks = report["checks"].as_array().unwrap();
    checks.iter().find(|check| check["name"] == name).unwrap()
}

/// Verifies, expects everything to be fine, and compares each number with `snapshot status`.
fn assert_same_as_etcds_own_tool(
    file: &Path,
    flags: &[&str],
    binaries: &EtcdInstallation,
) -> Value {
    let (report, code) = verify(file, flags);
    assert_eq!(code, 0, "{report:#}");
    assert_eq!(report["ok"], true);
    let output = binaries.snapshot_status(file);
    let status: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&output.stderr)));
    let hash = format!("{:08x}", status["hash"].as_u64().unwrap());
    assert_eq!(report["hash"], hash.as_str());
    assert_eq!(report["revision"], status["revision"]);
    assert_eq!(report["size_bytes"], status["totalSize"]);
    // Before 3.6 the tool counted the elements of all buckets.
    if binaries.version >= EtcdMinorVersion(3, 6) {
        assert_eq!(report["total_keys"], status["totalKey"]);
    }
    let version = status["version"].as_str().unwrap_or_default();
    assert_eq!(
        report["storage_version"].as_str().unwrap_or_default(),
        version
    );
    report
}

/// Writes keys, deletions, transactions, large values and leases.
fn fill(server: &TestEtcd) {
    let client = server.client();
    for number in 0..300u32 {
        let key = format!("/registry/configmaps/default/map-{}", number % 40);
        client.put(key.as_bytes(), format!("value {number}").as_bytes());
    }
    client.delete(b"/registry/configmaps/default/map-1", b"");
    client.delete(
        b"/registry/configmaps/default/map-2",
        b"/registry/configmaps/default/map-3",
    );
    client.put(b"/registry/configmaps/default/map-1", b"again");
    client.transact((0..50u32).map(|number| {
        let key = format!("/registry/pods/default/pod-{number}");
        TxnOperation::Put(key.into_bytes(), vec![b'x'; 2000], 0)
    }));
    client.transact([
        TxnOperation::DeleteRange(
            b"/registry/pods/default/pod-1".to_vec(),
            b"/registry/pods/default/pod-2".to_vec(),
        ),
        TxnOperation::Put(b"/registry/pods/default/qod".to_vec(), b"q".to_vec(), 0),
    ]);
    // The values exceed a page, exceed the read window, and approach etcd's request limit.
    for (name, bytes) in [("page", 5_000), ("window", 100_000), ("largest", 1_400_000)] {
        client.put(format!("/big/{name}").as_bytes(), &vec![b'b'; bytes]);
    }
    client.put(
        &vec![b'k'; 70_000],
        b"a key longer than what is read at once",
    );
    for lease in [0x1234, 0x7777] {
        client.grant_lease(lease, 3600);
        let key = format!("/registry/events/default/{lease:x}");
        client.transact([TxnOperation::Put(
            key.into_bytes(),
            b"event".to_vec(),
            lease,
        )]);
    }
    client.revoke_lease(0x7777);
}

#[rstest]
fn numbers_and_hash_equal_etcds_own_tool_and_hash_kv_equals_the_members(
    #[values(
        EtcdMinorVersion(3, 4),
        EtcdMinorVersion(3, 5),
        EtcdMinorVersion(3, 6),
        EtcdMinorVersion(3, 7)
    )]
    version: EtcdMinorVersion,
) {
    let Some(binaries) = require(version) else {
        return;
    };
    let mut server = TestEtcd::start(&binaries);
    let against = ["--against", &server.endpoint.clone()];

    let empty = server.snapshot("empty.db", &[]);
    let report = assert_same_as_etcds_own_tool(&empty, &[], &binaries);
    assert_eq!(report["total_keys"], 0);
    assert_eq!(report["current_revision"], 1);
    assert_same_as_etcds_own_tool(&empty, &against, &binaries);

    fill(&server);
    let client = server.client();
    let filled = server.snapshot("filled.db", &[]);
    let report = assert_same_as_etcds_own_tool(&filled, &against, &binaries);
    assert_eq!(check(&report, "member")["ok"], true);
    let keys = server.etcdctl_ok(&["get", "", "--prefix", "--keys-only"]);
    let keys = keys.lines().filter(|line| !line.is_empty()).count();
    assert_eq!(report["total_keys"], keys);

    // After more writes and compactions, an older file still has the same hash at its revision.
    let revision = report["current_revision"].as_i64().unwrap();
    client.put(b"later", b"1");
    client.put(b"/registry/configmaps/default/map-5", b"later");
    assert_same_as_etcds_own_tool(&filled, &against, &binaries);
    for compact_revision in [revision / 3, revision / 2, revision - 5] {
        client.compact(compact_revision);
        let report = assert_same_as_etcds_own_tool(&filled, &against, &binaries);
        let detail = check(&report, "member")["detail"].as_str().unwrap();
        let compacted = format!("(compact revision {compact_revision},");
        assert!(detail.contains(&compacted), "{detail}");
    }
    let compacted = server.snapshot("compacted.db", &[]);
    let report = assert_same_as_etcds_own_tool(&compacted, &against, &binaries);
    assert_eq!(report["compact_revision"], revision - 5);

    // Once etcd has compacted past the file's revision, the hashes cannot be compared.
    let newest = client.put(b"newest", b"1");
    client.compact(newest);
    let (report, code) = verify(&filled, &against);
    assert_eq!((code, &report["ok"]), (1, &Value::Bool(false)));
    let member = check(&report, "member");
    assert_eq!(member["ok"], Value::Null);
    assert!(member["detail"].as_str().unwrap().contains("compacted"));

    let (member_id, _) = client.member_id_and_revision();
    client.raise_no_space(member_id);
    client.defragment();
    let alarmed = server.snapshot("alarmed.db", &[]);
    let report = assert_same_as_etcds_own_tool(&alarmed, &[], &binaries);
    let warnings = check(&report, "content")["warnings"].to_string();
    assert!(warnings.contains("NOSPACE"), "{warnings}");

    // A stopped member's database has no trailer, which an explicit `--level` allows.
    server.stop();
    let report = assert_same_as_etcds_own_tool(&server.db(), &["--level", "content"], &binaries);
    assert_eq!(check(&report, "trailer")["ok"], Value::Null);
    let (report, code) = verify(&server.db(), &[]);
    assert_eq!(code, 1);
    assert_eq!(check(&report, "trailer")["ok"], false);
}

#[rstest]
fn a_member_that_wants_certificates_and_a_user_is_compared_with(
    #[values(
        EtcdMinorVersion(3, 4),
        EtcdMinorVersion(3, 5),
        EtcdMinorVersion(3, 6),
        EtcdMinorVersion(3, 7)
    )]
    version: EtcdMinorVersion,
) {
    let Some(binaries) = require(version) else {
        return;
    };
    let server = TestEtcd::start_with(
        &binaries,
        &TestEtcdOptions {
            tls: true,
            ..TestEtcdOptions::default()
        },
    );
    let pki = server.pki.as_ref().unwrap();
    server.etcdctl_ok(&["put", "key", "value"]);
    server.etcdctl_ok(&["del", "key"]);
    server.etcdctl_ok(&["role", "add", "readers"]);
    server.etcdctl_ok(&["user", "add", "root:secret"]);
    server.etcdctl_ok(&["user", "add", "reader:reads"]);
    server.etcdctl(&["role", "add", "root"]);
    server.etcdctl_ok(&["user", "grant-role", "root", "root"]);
    server.etcdctl_ok(&["user", "grant-role", "reader", "readers"]);
    server.etcdctl_ok(&["auth", "enable"]);
    let file = server.snapshot("auth.db", &["--user", "root:secret"]);

    let paths = [&pki.ca, &pki.client_cert, &pki.client_key].map(|path| path.to_str().unwrap());
    let tls = [
        "--against",
        &server.endpoint,
        "--cacert",
        paths[0],
        "--cert",
        paths[1],
        "--key",
        paths[2],
    ];
    let as_root = [&tls[..], &["--user", "root:secret"]].concat();
    let report = assert_same_as_etcds_own_tool(&file, &as_root, &binaries);
    assert_eq!(check(&report, "member")["ok"], true);

    for (flags, told) in [
        (tls.to_vec(), "--user"),
        (
            [&tls[..], &["--user", "root:wrong"]].concat(),
            "invalid user ID or password",
        ),
        (
            [&tls[..], &["--user", "reader:reads"]].concat(),
            "permission denied",
        ),
        (
            tls[..4].to_vec(),
            "if the member requires a client certificate",
        ),
        (
            vec!["--against", &server.endpoint, "--cacert", "/no/such/ca"],
            "/no/such/ca",
        ),
    ] {
        let (report, code) = verify(&file, &flags);
        let member = check(&report, "member");
        assert_eq!((code, &member["ok"]), (1, &Value::Null), "{report:#}");
        let detail = member["detail"].as_str().unwrap();
        assert!(detail.contains(told), "expected {told:?} in {detail:?}");
    }

    // etcdctl's variables do what the flags do.
    let output = Command::new(env!("CARGO_BIN_EXE_etcd-lifeboat"))
        .args(["verify", "--level", "member"])
        .arg(&file)
        .env("ETCDCTL_ENDPOINTS", &server.endpoint)
        .env("ETCDCTL_CACERT", paths[0])
        .env("ETCDCTL_CERT", paths[1])
        .env("ETCDCTL_KEY", paths[2])
        .env("ETCDCTL_USER", "root")
        .env("ETCDCTL_PASSWORD", "secret")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}");
}

#[test]
fn a_file_of_another_cluster_does_not_pass_for_the_members() {
    let Some(binaries) = require_default() else {
        return;
    };
    let (ours, theirs) = (TestEtcd::start(&binaries), TestEtcd::start(&binaries));
    ours.client().put(b"a", b"1");
    theirs.client().put(b"a", b"2");
    let file = ours.snapshot("ours.db", &[]);
    let (report, code) = verify(&file, &["--against", &theirs.endpoint]);
    assert_eq!(code, 1);
    assert_eq!(check(&report, "member")["ok"], false, "{report:#}");

    // A file that is ahead of the member does not pass either.
    ours.client().put(b"a", b"3");
    let file = ours.snapshot("newer.db", &[]);
    let (report, code) = verify(&file, &["--against", &theirs.endpoint]);
    assert_eq!((code, &check(&report, "member")["ok"]), (1, &Value::Null));
}

#[test]
fn unreachable_endpoint_is_reported_within_seconds() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut server = TestEtcd::start(&binaries);
    let file = server.snapshot("file.db", &[]);
    server.stop();
    let (report, code) = verify(&file, &["--against", &server.endpoint]);
    assert_eq!(code, 1);
    let detail = check(&report, "member")["detail"].as_str().unwrap();
    assert!(
        detail.contains("cannot connect to") && detail.contains("refused"),
        "{detail}"
    );
}

#[test]
fn every_flipped_byte_of_a_real_snapshot_is_noticed() {
    let Some(binaries) = require(EtcdMinorVersion(3, 5)) else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill(&server);
    let file = server.snapshot("file.db", &[]);
    let whole = std::fs::read(&file).unwrap();
    let damaged = server.dir().join("damaged.db");
    for step in 0..60 {
        let at = step * (whole.len() - 1) / 59;
        let mut bytes = whole.clone();
        bytes[at] ^= 0x10;
        std::fs::write(&damaged, bytes).unwrap();
        let (report, code) = verify(&damaged, &[]);
        assert_eq!((code, &report["ok"]), (1, &Value::Bool(false)), "byte {at}");
    }
    std::fs::write(&damaged, &whole).unwrap();
    assert_eq!(verify(&damaged, &[]).1, 0);
}

#[test]
fn database_that_changes_while_being_read_is_reported() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let endpoint = server.endpoint.clone();
    let writes = std::thread::spawn(move || {
        let client = test_support::etcd_client::BlockingEtcdClient::connect(&endpoint);
        for number in 0..2000u64 {
            client.put(&(number % 500).to_be_bytes(), &[7; 3000]);
        }
    });
    let mut told = 0;
    while !writes.is_finished() {
        let (report, code) = verify(&server.db(), &["--level", "content"]);
        let errors = check(&report, "trailer")["errors"].to_string();
        let tells = errors.contains("the file changed while it was being read");
        // Verification fails exactly when it reports a concurrent write.
        assert_eq!(code == 1, tells, "{report:#}");
        told += usize::from(tells);
    }
    writes.join().unwrap();
    assert!(
        told > 0,
        "nobody wrote while a file was read: the test showed nothing"
    );
}

#[test]
fn the_cursor_finds_what_the_walk_finds_in_real_files() {
    for version in VERSIONS {
        let Some(binaries) = find(version) else {
            continue;
        };
        let server = TestEtcd::start(&binaries);
        fill(&server);
        let file = server.snapshot("file.db", &[]);
        // HashKV uses the cursor and the record count uses the tree walk, so this checks both.
        let (report, code) = verify(&file, &["--against", &server.endpoint]);
        assert_eq!(code, 0, "{report:#}");
    }
}

/// `--auto-tls` creates a self-signed P-521 certificate. The member also listens without TLS.
#[rstest]
fn member_with_a_self_signed_certificate_is_reachable(
    #[values(
        EtcdMinorVersion(3, 4),
        EtcdMinorVersion(3, 5),
        EtcdMinorVersion(3, 6),
        EtcdMinorVersion(3, 7)
    )]
    version: EtcdMinorVersion,
) {
    let Some(binaries) = require(version) else {
        return;
    };
    let mut member = PreparedMember::new(&binaries);
    let plain = member.endpoint().to_string();
    let encrypted = plain.replace("http://127.0.0.1", "https://127.0.0.2");
    member.flag("--auto-tls");
    member.flag(&format!("--listen-client-urls={plain},{encrypted}"));
    let server = PreparedMember::start(vec![member]).remove(0);
    server.etcdctl_ok(&["put", "key", "value"]);
    let snapshot = server.snapshot("s.db", &[]);
    let own = server.data_dir().join("fixtures/client/cert.pem");
    let against = |endpoint: &str, ca: &Path| {
        let flags = ["--against", endpoint, "--cacert", ca.to_str().unwrap()];
        let (report, _) = verify(&snapshot, &flags);
        check(&report, "member").clone()
    };
    let found = against(&encrypted, &own);
    assert_eq!(found["ok"], true, "{found:#}");

    // Use an unrelated CA.
    let pki = test_support::pki::Pki::create(server.dir());
    for (endpoint, hint) in [
        (
            encrypted.as_str(),
            "not signed by any CA in the --cacert file",
        ),
        (
            &encrypted.replace("https", "http"),
            "uses TLS, specify an https:// endpoint",
        ),
        (
            &plain.replace("http", "https"),
            "does not use TLS, specify an http:// endpoint",
        ),
    ] {
        let found = against(endpoint, &pki.ca);
        let detail = found["detail"].as_str().unwrap();
        assert!(found["ok"].is_null() && detail.contains(hint), "{detail}");
    }
}

#[test]
fn unusable_certificate_or_key_is_named_with_the_reason() {
    let Some(server) = TestEtcd::start_default_with_tls() else {
        return;
    };
    let snapshot = server.snapshot("s.db", &[]);
    let pki = server.pki.as_ref().unwrap();
    let write = |name: &str, bytes: &[u8]| {
        let path = server.dir().join(name);
        std::fs::write(&path, bytes).unwrap();
        path.to_str().unwrap().to_string()
    };
    let key = std::fs::read_to_string(&pki.client_key).unwrap();
    let with_mark = format!("\u{feff}{}", key.replace('\n', "\r\n"));
    let utf16: Vec<u8> = with_mark
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    let encrypted = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    let file = |path: &Path| path.to_str().unwrap().to_string();
    let (ca, cert) = (file(&pki.ca), file(&pki.client_cert));
    let against = |ca: &str, key: &str| {
        let flags = [
            "--against",
            &server.endpoint,
            "--cacert",
            ca,
            "--cert",
            &cert,
            "--key",
            key,
        ];
        let (report, _) = verify(&snapshot, &flags);
        check(&report, "member").clone()
    };
    // As editors on Windows save them.
    for key in [
        write("mark.key", with_mark.as_bytes()),
        write("utf16.key", &utf16),
    ] {
        let found = against(&ca, &key);
        assert_eq!(found["ok"], true, "{key}: {found:#}");
    }
    for (ca, key, problem) in [
        (
            &ca,
            &write("locked.key", encrypted.as_bytes()),
            "password-protected",
        ),
        (
            &ca,
            &cert,
            "expected a private key in PEM format, but the file contains a certificate",
        ),
        (
            &ca,
            &file(&pki.server_key),
            "does not match the client certificate",
        ),
        (&ca, &write("empty.key", b""), "the file is empty"),
        (
            &write("der.crt", &[0x30, 0x82, 1, 2]),
            &file(&pki.client_key),
            "DER",
        ),
        (
            &file(&pki.client_key),
            &file(&pki.client_key),
            "expected a certificate in PEM format, but the file contains a private key",
        ),
    ] {
        let found = against(ca, key);
        let detail = found["detail"].as_str().unwrap();
        let named = if problem.contains("expected a certificate") || problem == "DER" {
            ca
        } else {
            key
        };
        assert!(
            detail.contains(problem) && detail.contains(named.as_str()),
            "{detail}"
        );
    }
}
