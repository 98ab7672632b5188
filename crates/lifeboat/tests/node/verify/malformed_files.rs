//! Tests `verify` with files that are mistaken, malformed or crafted.

use rstest::rstest;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use test_support::bolt_file::{BoltFileOptions, meta, with_trailer, write};
use test_support::etcd_content::MvccModel;

/// Runs `verify` with a 32 MiB data limit, including stacks. Returns its exit code and output.
///
/// An address space limit would not work, because the code of an unoptimized build takes most of
/// it.
fn verify(path: &Path, flags: &[&str]) -> (i32, String) {
    const DATA_BYTES: u64 = 32 << 20;
    let mut child = Command::new("prlimit")
        .arg(format!("--data={DATA_BYTES}"))
        .arg(env!("CARGO_BIN_EXE_etcd-lifeboat"))
        .arg("verify")
        .args(flags)
        .arg(path)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("run prlimit (Debian package util-linux)");
    let deadline = Instant::now() + Duration::from_secs(60);
    while child.try_wait().unwrap().is_none() {
        if Instant::now() > deadline {
            child.kill().unwrap();
            panic!("verify {} does not end", path.display());
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    let output = child.wait_with_output().unwrap();
    let told = [output.stdout, output.stderr].concat();
    let told = String::from_utf8_lossy(&told).into_owned();
    let code = output.status.code();
    (
        code.unwrap_or_else(|| panic!("{}: {told}", output.status)),
        told,
    )
}

#[cfg(feature = "kubernetes")]
#[test]
fn a_mistyped_kubeconfig_is_an_error_that_says_what_to_write() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("config");
    for (server, token, expected) in [
        ("127.0.0.1:1", "a", "expected https://127.0.0.1:1"),
        ("https://127.0.0.1:1", "a\\nb", "paste it again"),
        // A trailing newline is accepted.
        ("https://127.0.0.1:1", "a\\n", "refused"),
    ] {
        let text = format!(
            "apiVersion: v1\r\nkind: Config\r\nclusters: [{{name: c, cluster: {{server: {server}}}}}]\r\nusers: [{{name: u, user: {{token: \"{token}\"}}}}]\r\ncontexts: [{{name: x, context: {{cluster: c, user: u}}}}]\r\ncurrent-context: x\r\n"
        );
        std::fs::write(&path, text).unwrap();
        let mut status = Command::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
        let output = status.arg("status").arg("--kubeconfig").arg(&path).output();
        let output = output.unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{said}");
        assert!(said.contains(expected), "{said}");
    }
}

fn store() -> MvccModel {
    let mut store = MvccModel::default();
    for number in 0..200u32 {
        store.put(format!("key-{}", number % 50).as_bytes(), &[b'v'; 300]);
    }
    store
}

fn snapshot() -> Vec<u8> {
    with_trailer(write(&store().database(), &BoltFileOptions::default()))
}

#[test]
fn non_regular_files_are_rejected_immediately() {
    let dir = TempDir::new().unwrap();
    let pipe = dir.path().join("pipe");
    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    let socket = dir.path().join("socket");
    let _socket = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    for (path, told) in [
        (dir.path(), "no snapshot_*.db file found in"),
        (&pipe, "is a named pipe, not a regular file"),
        (&socket, "socket"),
        (Path::new("/dev/zero"), "is a device, not a regular file"),
        (Path::new("/dev/null"), "is a device, not a regular file"),
        (Path::new("/no/such/file"), "neither an existing path"),
    ] {
        let (code, text) = verify(path, &[]);
        assert_eq!(code, 1, "{text}");
        assert!(text.starts_with("error: ") && text.contains(told), "{text}");
        assert!(text.contains(path.to_str().unwrap()), "{text}");
    }
}

#[test]
fn non_etcd_files_are_rejected() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("file");
    for (bytes, told) in [
        (Vec::new(), "the file is empty"),
        (b"hello".to_vec(), "is a text file, not a snapshot"),
        (
            vec![0; 8192],
            "no valid meta page: page 0: magic number is 00000000",
        ),
        (vec![b'x'; 100_000], "is a text file, not a snapshot"),
        (vec![0xee; 100_000], "no valid meta page"),
        (snapshot()[..10_000].to_vec(), "the file is truncated"),
    ] {
        std::fs::write(&file, bytes).unwrap();
        let (code, text) = verify(&file, &[]);
        assert_eq!(code, 1, "{text}");
        assert!(text.contains("NOT OK") && text.contains(told), "{text}");
    }
}

#[test]
fn a_backup_directory_is_verified_by_the_snapshot_in_it() {
    let dir = TempDir::new().unwrap();
    std::fs::write(dir.path().join("snapshot_2026-01-02_030405.db"), snapshot()).unwrap();
    std::fs::write(dir.path().join("static_kuberesources.tar.gz"), "").unwrap();
    let (code, text) = verify(dir.path(), &[]);
    assert_eq!(code, 0, "{text}");
    assert!(text.contains("snapshot_2026-01-02_030405.db: ok"), "{text}");
    std::fs::write(dir.path().join("snapshot_2026-01-02_030406.db"), snapshot()).unwrap();
    let (code, text) = verify(dir.path(), &[]);
    assert_eq!(code, 1);
    let expected = "more than one snapshot; specify one of: snapshot_2026-01-02_030405.db, ";
    assert!(text.contains(expected), "{text}");
}

#[test]
fn corruption_is_reported_with_its_page_and_bucket() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("snapshot.db");
    let mut bytes = snapshot();
    // The id of page 2, the first leaf page of bucket "key".
    bytes[2 * 4096] = 77;
    std::fs::write(&file, &bytes).unwrap();
    let (code, text) = verify(&file, &[]);
    assert_eq!(code, 1);
    let told = "error: structure: page 2, offset 8192, bucket \"key\": \
                page header has the wrong page ID (77)";
    assert!(text.contains(told), "{text}");
    let (_, json) = verify(&file, &["--output", "json"]);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["ok"], false);
    assert_eq!(json["hash"], serde_json::Value::Null);
    assert_eq!(json["checks"][0]["name"], "trailer");
    assert_eq!(json["checks"][0]["ok"], false);
    assert_eq!(json["checks"][1]["ok"], false);
    assert_eq!(json["checks"][2]["ok"], serde_json::Value::Null);
}

#[test]
fn wrong_trailer_alone_is_corruption() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("snapshot.db");
    let mut bytes = snapshot();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&file, &bytes).unwrap();
    let (code, text) = verify(&file, &[]);
    assert_eq!(code, 1);
    assert!(text.contains("SHA-256 mismatch: found"), "{text}");
    // The other checks still report their results.
    assert!(
        text.contains("200 records up to revision 201, 50 keys"),
        "{text}"
    );
    bytes.push(0);
    std::fs::write(&file, &bytes).unwrap();
    let (code, text) = verify(&file, &["--level", "trailer"]);
    assert_eq!(code, 1);
    assert!(
        text.contains("invalid SHA-256 trailer: expected 32 bytes, found 33;"),
        "{text}"
    );
}

#[test]
fn a_file_that_claims_terabytes_takes_neither_memory_nor_time() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("db");
    let options = BoltFileOptions::default();
    for pages in [1 << 26, 1 << 31] {
        let mut bytes = meta(&options, 0, 10, 3, u64::MAX, pages);
        bytes.resize(4096, 0);
        std::fs::write(&file, bytes).unwrap();
        let sparse = std::fs::File::options().write(true).open(&file).unwrap();
        sparse.set_len(pages * 4096).unwrap();
        let (code, text) = verify(&file, &["--level", "content"]);
        assert_eq!(code, 1, "{text}");
    }
}

/// There are more keys than fit in the in-memory table, so they spill to a scratch file.
#[rstest]
#[case::content(&["--level", "content"])]
#[case::structure(&["--level", "structure"])]
fn four_hundred_thousand_keys_fit_in_the_memory_budget(#[case] flags: &[&str]) {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("db");
    let mut store = MvccModel::default();
    for number in 0..400_000u32 {
        store.put(&number.to_le_bytes(), b"v");
    }
    for number in (0..400_000u32).step_by(4) {
        store.delete(&number.to_le_bytes());
    }
    std::fs::write(&file, write(&store.database(), &BoltFileOptions::default())).unwrap();
    let (code, text) = verify(&file, &[flags, &["--output", "json"]].concat());
    assert_eq!(code, 0, "{text}");
    let json: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(json["total_keys"], 300_000);
}

#[test]
fn unusable_temporary_directory_is_not_reported_as_corruption() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("db");
    let mut store = MvccModel::default();
    for number in 0..150_000u32 {
        store.put(&number.to_le_bytes(), b"v");
    }
    std::fs::write(&file, write(&store.database(), &BoltFileOptions::default())).unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_etcd-lifeboat"))
        .args(["verify", "--level", "content", "--output", "json"])
        .arg(&file)
        .env("TMPDIR", "/no/such/dir")
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let structure = &json["checks"][1];
    assert_eq!(structure["ok"], serde_json::Value::Null);
    let detail = structure["detail"].as_str().unwrap();
    assert!(
        detail.contains("/no/such/dir") && detail.contains("TMPDIR"),
        "{detail}"
    );
}

#[test]
fn values_larger_than_the_memory_budget_are_read_piece_by_piece() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("db");
    let mut store = MvccModel::default();
    store.put(b"large", &vec![b'x'; 100 << 20]);
    store.put(&vec![b'k'; 70 << 20], b"a key that no server would take");
    std::fs::write(&file, write(&store.database(), &BoltFileOptions::default())).unwrap();
    let (code, text) = verify(&file, &["--level", "content"]);
    assert_eq!(code, 0, "{text}");
    assert!(
        text.contains("2 records up to revision 3, 2 keys"),
        "{text}"
    );
}
