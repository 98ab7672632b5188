//! Tests reading objects that were encrypted with a key that the API server has since dropped.

use crate::support::node::restore::log_backup;
use crate::support::node::{backup_once, lifeboat, text, told};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde_json::json;
use std::path::Path;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;

/// A base64-encoded encryption key.
const FIRST: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
const SECOND: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

/// Writes a secret as an API server with this key does it.
fn put_secret(server: &TestEtcd, name: &str, key_name: &str, key: [u8; 32]) {
    let path = format!("/registry/secrets/shop/{name}");
    let secret = json!({
        "kind": "Secret", "apiVersion": "v1", "metadata": {"name": name, "namespace": "shop"},
    });
    let mut content = secret.to_string().into_bytes();
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).unwrap());
    let nonce = Nonce::assume_unique_for_key([7; 12]);
    key.seal_in_place_append_tag(nonce, Aad::from(path.as_bytes()), &mut content)
        .unwrap();
    let head = format!("k8s:enc:aesgcm:v1:{key_name}:");
    let value = [head.as_bytes(), &[7; 12], &content].concat();
    server.client().put(path.as_bytes(), &value);
}

/// Takes a backup of a node whose API server has only `key`.
fn back_up(server: &TestEtcd, dir: &Path, key: &str) {
    let config = dir.join("config");
    std::fs::create_dir_all(&config).unwrap();
    let text_of_config = format!(
        "kind: EncryptionConfiguration\napiVersion: apiserver.config.k8s.io/v1\nresources:\n- resources: [secrets]\n  providers:\n  - aesgcm: {{keys: [{{name: key1, secret: {key}}}]}}\n"
    );
    std::fs::write(config.join("encryption.yaml"), text_of_config).unwrap();
    let files = ["--host-root", text(dir), "--config-dir", text(&config)];
    let output = backup_once(server, &dir.join("backups"), &files);
    assert!(output.status.success(), "{}", told(&output));
}

#[test]
fn old_secret_is_decrypted_with_the_key_from_an_older_backup() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    put_secret(&server, "old", "key1", [0; 32]);
    back_up(&server, dir.path(), FIRST);
    // The new key has the name of the old one.
    put_secret(&server, "new", "key1", [1; 32]);
    back_up(&server, dir.path(), SECOND);
    let repository = dir.path().join("backups");
    let ask = |args: &[&str]| {
        let place = ["-n", "shop", "--backup-path", text(&repository)];
        let output = lifeboat(&[args, &place].concat());
        (output.status.code().unwrap(), told(&output))
    };
    let (code, shown) = ask(&["get", "secrets", "-o", "yaml"]);
    assert_eq!(code, 0, "{shown}");
    assert!(
        shown.contains("name: old") && shown.contains("name: new"),
        "{shown}"
    );

    put_secret(&server, "lost", "key0", [2; 32]);
    back_up(&server, dir.path(), SECOND);
    log_backup(&repository);
    let (code, shown) = ask(&["get", "secret/lost"]);
    assert_eq!(code, 1, "{shown}");
    let (_, log) = ask(&["log", "secret/lost"]);
    for told in [shown, log] {
        assert!(told.contains("aesgcm key key0"), "{told}");
        assert!(told.contains("--encryption-config"), "{told}");
    }
    let (_, log) = ask(&["log", "secret/old"]);
    assert!(log.contains("created"), "{log}");
}
