//! Manages the key with which a node signs its manifests, because age does not authenticate the
//! sender.

use crate::upload_state::random_id;
use disk::durable_file;
use disk::regular_file::read_small;
use ring::rand::SystemRandom;
use ring::signature::{Ed25519KeyPair, KeyPair};
use std::io;
use std::path::Path;
use text::display::hex;

const FILE: &str = "signing-key";
const MAX_BYTES: u64 = 4096;

pub struct ManifestSigner(Ed25519KeyPair);

impl ManifestSigner {
    /// Loads the node's key, generating it on first use.
    pub fn load_or_create(dir: &Path) -> io::Result<Self> {
        let path = dir.join(FILE);
        let pkcs8 = match read_small(&path, MAX_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                generate_key_file(&path)?;
                read_small(&path, MAX_BYTES)?
            }
            read => read?,
        };
        let damaged = |error| {
            let path = path.display();
            io::Error::other(format!(
                "{path} is corrupt ({error}). Delete it so that a new signing key is generated. \
                 If you use --signer, you will need the new public key to verify future backups"
            ))
        };
        Ok(ManifestSigner(
            Ed25519KeyPair::from_pkcs8(&pkcs8).map_err(damaged)?,
        ))
    }

    /// Returns the public key in hex.
    pub fn public_key_hex(&self) -> String {
        hex(self.0.public_key().as_ref())
    }

    pub(crate) fn key_pair(&self) -> &Ed25519KeyPair {
        &self.0
    }
}

/// Generates a key file. If several processes race, the first one wins.
fn generate_key_file(path: &Path) -> io::Result<()> {
    let random = SystemRandom::new();
    let pkcs8 = Ed25519KeyPair::generate_pkcs8(&random)
        .map_err(|_| io::Error::other("cannot get random numbers from the kernel"))?;
    let new = path.with_extension(format!("{:016x}", random_id()?));
    durable_file::write(&new, pkcs8.as_ref())?;
    match durable_file::publish(&new, path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            durable_file::remove_file(&new)
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_its_key() {
        let dir = tempfile::tempdir().unwrap();
        let first = ManifestSigner::load_or_create(dir.path())
            .unwrap()
            .public_key_hex();
        assert_eq!(
            ManifestSigner::load_or_create(dir.path())
                .unwrap()
                .public_key_hex(),
            first
        );
        let (path, at_once) = (dir.path().join("new"), 8);
        std::fs::create_dir(&path).unwrap();
        let created = std::thread::scope(|scope| {
            let all: Vec<_> = (0..at_once)
                .map(|_| {
                    scope.spawn(|| {
                        ManifestSigner::load_or_create(&path)
                            .unwrap()
                            .public_key_hex()
                    })
                })
                .collect();
            let all = all.into_iter().map(|one| one.join().unwrap());
            all.collect::<std::collections::BTreeSet<_>>()
        });
        assert_eq!(created.len(), 1);
        assert_eq!(path.read_dir().unwrap().count(), 1);
        std::fs::write(dir.path().join(FILE), "x").unwrap();
        let error = ManifestSigner::load_or_create(dir.path()).err().unwrap();
        assert!(error.to_string().contains("Delete it"), "{error}");
    }
}
