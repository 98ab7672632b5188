//! Decrypts values that the API server encrypted with local keys (kubernetes/apiserver:
//! `pkg/storage/value/encrypt`). KMS providers are not supported.

use crate::null_as_default;
use crate::read_object_fields::PROTOBUF;
use crate::stored::parse_encryption_prefix;
use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{BlockModeDecrypt, KeyIvInit, StreamCipher};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use poly1305::Poly1305;
use poly1305::universal_hash::KeyInit;
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use salsa20::XSalsa20;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;

/// A string that every `EncryptionConfiguration` file contains.
pub const ENCRYPTION_CONFIGURATION: &str = "EncryptionConfiguration";

/// The self-described CBOR tag (RFC 8949, section 3.4.6).
pub const CBOR_PREFIX: &[u8] = b"\xd9\xd9\xf7";
/// Far more keys than all of a cluster's configurations have.
const MAX_KEYS: usize = 1000;

/// The keys from one or more `EncryptionConfiguration`s.
#[derive(Default)]
pub struct DecryptionKeys(Vec<Key>);

#[derive(PartialEq, Eq)]
struct Key {
    provider: String,
    name: String,
    secret: Vec<u8>,
}

#[derive(Deserialize)]
struct Configuration {
    #[serde(default, deserialize_with = "null_as_default")]
    resources: Vec<Resources>,
}

#[derive(Deserialize)]
struct Resources {
    #[serde(default, deserialize_with = "null_as_default")]
    providers: Vec<BTreeMap<String, Option<Provider>>>,
}

#[derive(Deserialize)]
struct Provider {
    #[serde(default, deserialize_with = "null_as_default")]
    keys: Vec<NamedKey>,
}

#[derive(Deserialize)]
struct NamedKey {
    name: String,
    secret: String,
}

impl DecryptionKeys {
    /// Adds the keys from a configuration. Returns false if `text` cannot be parsed as one.
    pub fn add(&mut self, text: &str) -> bool {
        let Ok(configuration) = serde_saphyr::from_str::<Configuration>(text) else {
            return false;
        };
        let providers = configuration
            .resources
            .into_iter()
            .flat_map(|group| group.providers);
        for (provider, settings) in providers.flatten() {
            for key in settings.into_iter().flat_map(|settings| settings.keys) {
                if let Ok(secret) = BASE64_STANDARD.decode(key.secret.trim()) {
                    let key = Key {
                        provider: provider.clone(),
                        name: key.name,
                        secret,
                    };
                    if self.0.len() < MAX_KEYS && !self.0.contains(&key) {
                        self.0.push(key);
                    }
                }
            }
        }
        true
    }

    /// Returns whether the key is known, but is for AES-192-GCM, which ring does not implement.
    #[must_use]
    pub fn is_unsupported(&self, provider: &str, name: &str) -> bool {
        provider == "aesgcm"
            && self
                .0
                .iter()
                .any(|key| key.provider == provider && key.name == name && key.secret.len() == 24)
    }

    /// Decrypts the value of an etcd key. Returns `None` if it is not encrypted or no key matches.
    #[must_use]
    pub fn decrypt(&self, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let encryption = parse_encryption_prefix(value)?;
        let content = value.get(encryption.start..)?;
        let candidates = self
            .0
            .iter()
            .filter(|known| known.provider == encryption.provider && known.name == encryption.key);
        // Key names are not unique across resource groups or key rotations.
        candidates
            .filter_map(|known| match known.provider.as_str() {
                "aescbc" => aes_cbc(&known.secret, content),
                "aesgcm" => aes_gcm(&known.secret, key, content),
                "secretbox" => secret_box(&known.secret, content),
                _ => None,
            })
            .find(|plain| is_stored_object(plain))
    }
}

/// Returns whether `plain` looks like a stored object. `aescbc` is unauthenticated, so a wrong key
/// can appear to succeed.
fn is_stored_object(plain: &[u8]) -> bool {
    let is_json = || serde_json::from_slice::<IgnoredAny>(plain).is_ok();
    plain.starts_with(PROTOBUF)
        || plain.starts_with(CBOR_PREFIX)
        || (plain.starts_with(b"{") && is_json())
}

fn aes_cbc(secret: &[u8], content: &[u8]) -> Option<Vec<u8>> {
    let (iv, content) = content.split_at_checked(16)?;
    let mut content = content.to_vec();
    let plain = match secret.len() {
        16 => cbc::Decryptor::<aes::Aes128>::new_from_slices(secret, iv)
            .ok()?
            .decrypt_padded::<Pkcs7>(&mut content),
        24 => cbc::Decryptor::<aes::Aes192>::new_from_slices(secret, iv)
            .ok()?
            .decrypt_padded::<Pkcs7>(&mut content),
        _ => cbc::Decryptor::<aes::Aes256>::new_from_slices(secret, iv)
            .ok()?
            .decrypt_padded::<Pkcs7>(&mut content),
    };
    plain.ok().map(<[u8]>::to_vec)
}

/// Decrypts AES-GCM, with the etcd key as additional authenticated data.
fn aes_gcm(secret: &[u8], key: &[u8], content: &[u8]) -> Option<Vec<u8>> {
    let algorithm = match secret.len() {
        16 => &AES_128_GCM,
        _ => &AES_256_GCM,
    };
    let (nonce, content) = content.split_at_checked(12)?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
    let secret = LessSafeKey::new(UnboundKey::new(algorithm, secret).ok()?);
    let mut content = content.to_vec();
    let plain = secret.open_in_place(nonce, Aad::from(key), &mut content);
    plain.ok().map(|plain| plain.to_vec())
}

/// Opens a NaCl secretbox. The first 32 bytes of the keystream are the Poly1305 key.
fn secret_box(secret: &[u8], content: &[u8]) -> Option<Vec<u8>> {
    let (nonce, content) = content.split_at_checked(24)?;
    let (checksum, content) = content.split_at_checked(16)?;
    let mut stream = [&[0; 32], content].concat();
    let mut cipher = XSalsa20::new_from_slices(secret, nonce).ok()?;
    cipher.try_apply_keystream(&mut stream).ok()?;
    let (checksum_key, plain) = stream.split_at_checked(32)?;
    let hash = Poly1305::new_from_slice(checksum_key).ok()?;
    (hash.compute_unpadded(content).as_slice() == checksum).then(|| plain.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &[u8] = b"k8s\0the secret object";

    fn bytes(hex: &str) -> Vec<u8> {
        let pairs = hex.as_bytes().as_chunks::<2>().0.iter();
        let byte =
            |pair: &[u8; 2]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
        pairs.map(byte).collect()
    }

    /// The test vectors were generated with the Python packages `cryptography` and `pynacl`.
    #[test]
    fn decrypts_with_configured_keys() {
        let mut keys = DecryptionKeys::default();
        let key = "keys: [{name: old, secret: b2xk}, {name: key1, secret: AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=}]";
        let configuration = format!(
            "kind: EncryptionConfiguration\nresources:\n- resources: [secrets]\n  providers:\n  - aescbc: {{{key}}}\n  - aesgcm: {{{key}}}\n  - secretbox: {{{key}}}\n  - identity: {{}}\n"
        );
        assert!(keys.add(&configuration));
        for (provider, content) in [
            (
                "aescbc",
                "000102030405060708090a0b0c0d0e0fd378cd628016c7d491a13fe004133eaa12d16695bf4a7ef34dd3d5688234cbaa",
            ),
            (
                "aesgcm",
                "000102030405060708090a0b2c3aa51bb18da73bfe24f4f9d49d5802e1bce2578466eb8784a54588e39d258707f2b4e812",
            ),
            (
                "secretbox",
                "000102030405060708090a0b0c0d0e0f101112131415161705c22f6502bed8d5a7d23184a3072f1f35c74b4fb3a2c730c859ec4c0dfb6af830cf23bcf8",
            ),
        ] {
            let stored = |name: &str, content: &[u8]| {
                [format!("k8s:enc:{provider}:v1:{name}:").as_bytes(), content].concat()
            };
            let path = b"/registry/secrets/shop/db";
            let content = bytes(content);
            let decrypted = keys.decrypt(path, &stored("key1", &content));
            assert_eq!(decrypted.as_deref(), Some(PLAIN), "{provider}");
            assert_eq!(keys.decrypt(path, &stored("key2", &content)), None);
            for cut in [0, 15, 30, content.len() - 1] {
                assert_eq!(
                    keys.decrypt(path, &stored("key1", &content[..cut])),
                    None,
                    "{provider} {cut}"
                );
            }
        }
        assert_eq!(keys.decrypt(b"", PLAIN), None);
        assert!(!keys.add("a: ["));
    }

    #[test]
    fn wrong_key_with_same_name_is_rejected() {
        let content = bytes(
            "000102030405060708090a0b0c0d0e0fd378cd628016c7d491a13fe004133eaa12d16695bf4a7ef34dd3d5688234cbaa",
        );
        let value = [b"k8s:enc:aescbc:v1:key1:".as_slice(), &content].concat();
        let wrong = (0..=u16::MAX).map(|number| {
            let mut secret = vec![0; 32];
            secret[..2].copy_from_slice(&number.to_le_bytes());
            secret
        });
        // Find wrong keys that yield valid padding by chance.
        let wrong: Vec<_> = wrong
            .filter(|secret| aes_cbc(secret, &content).is_some())
            .take(3)
            .collect();
        assert_eq!(wrong.len(), 3);
        let right = (0..32).collect();
        let mut keys = DecryptionKeys::default();
        for secret in wrong.into_iter().chain([right]) {
            assert_eq!(keys.decrypt(b"", &value), None);
            keys.0.push(Key {
                provider: "aescbc".into(),
                name: "key1".into(),
                secret,
            });
        }
        assert_eq!(keys.decrypt(b"", &value).as_deref(), Some(PLAIN));
    }
}
