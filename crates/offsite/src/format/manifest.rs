//! Encodes the signed manifest, which maps the files of a backup to units in packs.

use super::extents::{self, PackExtent, UNIT_BYTES};
use crate::format::lineage_label::LineageLabel;
use crate::format::object_key::{OffsiteObjectKey, OffsiteObjectKind};
use repository::change_log::withdrawn::WithdrawnChanges;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use text::display::hex;

const VERSION: u32 = 1;
const SIGNATURE_BYTES: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestHeader {
    pub version: u32,
    /// The manifest's own name.
    pub key: String,
    /// The backup's metadata, as JSON.
    pub record: String,
    /// The public signing key, in hex.
    pub signer: String,
    /// The key for unit hashes, in hex.
    pub hash_key: String,
    pub packs: Vec<ManifestPack>,
    pub files: Vec<ManifestFile>,
    /// The node's logbook. It is not in `files`, because older readers would reject the backup.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub logbook: String,
    /// Older versions omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<LineageLabel>,
    /// Uploaded changes of this lineage that must not be used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withdrawn: Vec<WithdrawnChanges>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestPack {
    /// The object name, relative to `ROOT`.
    pub key: String,
    pub bytes: u64,
    /// The SHA-256 of the object, in hex.
    pub sha256: String,
    pub units: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestFile {
    pub name: String,
    pub bytes: u64,
    /// The number of extents that the file has in the map.
    pub extents: u64,
    /// The BLAKE3 of the unit hashes, in hex.
    pub hash: String,
}

impl ManifestFile {
    pub fn units(&self) -> u64 {
        self.bytes.div_ceil(UNIT_BYTES as u64)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    pub head: ManifestHeader,
    /// The decoded `head.hash_key`.
    pub hash_key: [u8; 32],
    /// The extents of each file, in the order of `head.files`.
    pub extents: Vec<Vec<PackExtent>>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    #[error("corrupt manifest: {0}")]
    Corrupt(String),
    #[error(
        "the object has format version {0}, but this binary only supports up to version \
         {VERSION}; upgrade etcd-lifeboat"
    )]
    TooNew(u32),
    #[error("invalid signature: the object was modified after the node signed it")]
    Signature,
    #[error("the object has been renamed or copied; it was originally uploaded as {written:?}")]
    Replayed { written: String },
}

impl Manifest {
    /// Serializes and signs a manifest. `map` is the concatenated extent maps of all files.
    pub fn encode(
        mut head: ManifestHeader,
        map: &[u8],
        signer: &Ed25519KeyPair,
    ) -> Result<Vec<u8>, serde_json::Error> {
        head.version = VERSION;
        head.signer = hex(signer.public_key().as_ref());
        let mut bytes = serde_json::to_vec(&head)?;
        bytes.push(b'\n');
        bytes.extend_from_slice(map);
        let signature = signer.sign(&bytes);
        bytes.extend_from_slice(signature.as_ref());
        Ok(bytes)
    }

    /// Parses a manifest, and checks its signature and that it was written as `key`.
    pub fn decode(bytes: &[u8], key: &OffsiteObjectKey) -> Result<Self, ManifestError> {
        let damaged = |problem: &str| ManifestError::Corrupt(problem.into());
        let end = bytes.iter().position(|byte| *byte == b'\n');
        let (line, rest) = end
            .and_then(|end| bytes.split_at_checked(end))
            .ok_or_else(|| damaged("missing header"))?;
        /// The part of the header that all versions share.
        #[derive(Deserialize)]
        struct VersionOnly {
            version: u32,
        }
        let not_json = |error: serde_json::Error| ManifestError::Corrupt(error.to_string());
        let VersionOnly { version } = serde_json::from_slice(line).map_err(not_json)?;
        if version > VERSION {
            return Err(ManifestError::TooNew(version));
        }
        let head: ManifestHeader = serde_json::from_slice(line).map_err(not_json)?;
        let map_bytes = rest
            .len()
            .checked_sub(SIGNATURE_BYTES)
            .ok_or_else(|| damaged("missing signature"))?;
        let (_, signature) = rest.split_at(map_bytes);
        let signed = bytes
            .get(..bytes.len() - SIGNATURE_BYTES)
            .unwrap_or_default();
        let signer = from_hex::<32>(&head.signer).ok_or(ManifestError::Signature)?;
        UnparsedPublicKey::new(&ED25519, signer)
            .verify(signed, signature)
            .map_err(|_| ManifestError::Signature)?;
        if head.key != key.relative_name() {
            return Err(ManifestError::Replayed { written: head.key });
        }
        let hash_key = from_hex(&head.hash_key)
            .ok_or_else(|| damaged("invalid hash_key: expected 64 hexadecimal digits"))?;
        for pack in &head.packs {
            let pack_key = OffsiteObjectKey::parse_relative(&pack.key);
            let is_pack = pack_key
                .is_some_and(|pack_key| matches!(pack_key.kind, OffsiteObjectKind::Pack { .. }));
            if !is_pack || from_hex::<32>(&pack.sha256).is_none() {
                return Err(damaged("invalid pack reference"));
            }
        }
        let units: Vec<u64> = head.packs.iter().map(|pack| pack.units).collect();
        let mut map = rest.get(1..map_bytes).unwrap_or_default();
        let extents = head
            .files
            .iter()
            .map(|file| extents::read(&mut map, file.extents, file.units(), &units));
        let extents = extents
            .collect::<Result<_, _>>()
            .map_err(|error| damaged(error.0))?;
        Ok(Manifest {
            head,
            hash_key,
            extents,
        })
    }
}

/// Decodes exactly `N` bytes from hex.
#[must_use]
pub fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    let (pairs, rest) = text.as_bytes().as_chunks::<2>();
    if pairs.len() != N || !rest.is_empty() {
        return None;
    }
    for (byte, pair) in bytes.iter_mut().zip(pairs) {
        let [high, low] = pair.map(|digit| char::from(digit).to_digit(16));
        *byte = u8::try_from(high? * 16 + low?).ok()?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::super::extents::ExtentMapBuilder;
    use super::*;
    use crate::format::object_key::{UploadLineage, UploadLineageId};
    use crate::format::retention::RetentionClass;

    fn signer(seed: u8) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
    }

    fn key(revision: i64) -> OffsiteObjectKey {
        OffsiteObjectKey {
            class: RetentionClass::Day,
            lineage: UploadLineage::new(1, "node-1", UploadLineageId(2)),
            expires: "2027-01-02T15:04:05Z".parse().unwrap(),
            kind: OffsiteObjectKind::Manifest {
                backup: "2026-11-22_031500".into(),
                revision,
            },
            encrypted: true,
        }
    }

    fn pack() -> OffsiteObjectKey {
        OffsiteObjectKey {
            kind: OffsiteObjectKind::Pack { id: 9 },
            ..key(0)
        }
    }

    fn head() -> ManifestHeader {
        ManifestHeader {
            version: 0,
            key: key(411).relative_name(),
            record: "{}".into(),
            signer: String::new(),
            hash_key: "00".repeat(32),
            packs: vec![ManifestPack {
                key: pack().relative_name(),
                bytes: 100,
                sha256: "ab".repeat(32),
                units: 3,
            }],
            files: vec![ManifestFile {
                name: "snapshot".into(),
                bytes: 5 * 4096,
                extents: 2,
                hash: "cd".repeat(32),
            }],
            logbook: String::new(),
            withdrawn: Vec::new(),
            label: None,
        }
    }

    fn written() -> Vec<u8> {
        let mut extents = ExtentMapBuilder::default();
        for (unit, place) in [(1, 0), (2, 1), (4, 2)] {
            extents.push(unit, 0, place);
        }
        Manifest::encode(head(), &extents.finish().0, &signer(1)).unwrap()
    }

    #[test]
    fn manifest_round_trips() {
        let manifest = Manifest::decode(&written(), &key(411)).unwrap();
        assert_eq!(manifest.head.signer, hex(signer(1).public_key().as_ref()));
        assert_eq!(manifest.head.files, head().files);
        let places: Vec<_> = manifest.extents[0]
            .iter()
            .map(|extent| extent.offset)
            .collect();
        assert_eq!(places, [0, 2]);
    }

    #[test]
    fn modified_truncated_or_renamed_manifest_is_rejected() {
        let whole = written();
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert!(Manifest::decode(&changed, &key(411)).is_err(), "byte {at}");
            assert!(Manifest::decode(&whole[..at], &key(411)).is_err(), "{at}");
        }
        let replayed = Manifest::decode(&whole, &key(412)).unwrap_err();
        assert!(matches!(replayed, ManifestError::Replayed { .. }));
    }

    #[test]
    fn malformed_hash_key_is_reported_as_corruption() {
        for hash_key in [
            String::new(),
            "00".repeat(31),
            "00".repeat(33),
            "zz".repeat(32),
        ] {
            let head = ManifestHeader {
                hash_key,
                files: Vec::new(),
                ..head()
            };
            let written = Manifest::encode(head, &[], &signer(1)).unwrap();
            let error = Manifest::decode(&written, &key(411))
                .unwrap_err()
                .to_string();
            assert!(
                error.starts_with("corrupt manifest: invalid hash_key"),
                "{error}"
            );
        }
    }

    #[test]
    fn newer_manifest_version_is_reported() {
        let later = String::from_utf8_lossy(&written()).replace("\"version\":1", "\"version\":2");
        let error = Manifest::decode(later.as_bytes(), &key(411)).unwrap_err();
        assert_eq!(error, ManifestError::TooNew(2));
    }
}
