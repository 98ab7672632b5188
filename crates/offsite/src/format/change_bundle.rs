//! Names and signs the objects of continuous off-site backup.

use crate::format::manifest::{ManifestError, from_hex};
use crate::format::object_key::{ROOT, UploadLineageId, format_key_time, parse_key_time};
use change_log::LogPosition;
use jiff::{SignedDuration, Timestamp};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use text::display::hex;

const VERSION: u32 = 1;
const SIGNATURE_BYTES: usize = 64;
/// A part is held in memory, and urgent changes may have to wait for one.
pub(crate) const PART_BYTES: u64 = 2 << 20;
/// Enough for a segment as large as an entire change log.
const MAX_PARTS: u32 = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BundleKind {
    /// The changes since the previous upload.
    Recent,
    /// A finished hour, uploaded again so that a restore needs few requests.
    Hourly,
}

impl BundleKind {
    pub const ALL: [Self; 2] = [Self::Recent, Self::Hourly];

    /// Returns the directory with one subdirectory per cluster. It is inside the hourly retention
    /// class, so that existing bucket policies and lifecycle rules apply.
    pub(crate) fn dir(self) -> String {
        match self {
            Self::Recent => format!("{ROOT}/h/recent"),
            Self::Hourly => format!("{ROOT}/h/hourly"),
        }
    }

    pub(crate) fn retention(self) -> SignedDuration {
        SignedDuration::from_hours(match self {
            Self::Recent => 2 * 24,
            // A point seven days ago needs the changes since the daily backup before it.
            Self::Hourly => 8 * 24,
        })
    }

    /// Returns the expiry time for an upload. It is a full hour, so that names sort by hour.
    pub(crate) fn expiry(self, uploaded_at: Timestamp) -> Timestamp {
        let hour = (uploaded_at.as_second() + self.retention().as_secs()).div_euclid(3600) + 1;
        Timestamp::from_second(hour * 3600).unwrap_or(Timestamp::MAX)
    }
}

/// Tells other members, and readers, what a bundle says about the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum UploaderRole {
    Leader,
    Standby,
    /// No quorum had confirmed that the bundle ends at the cluster's current revision.
    Backlog,
}

impl UploaderRole {
    fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Standby => "standby",
            Self::Backlog => "backlog",
        }
    }
}

/// Identifies the bundles that one process uploaded from one incarnation of its change log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainId {
    pub cluster: u64,
    pub lineage: UploadLineageId,
    /// Never stored on the node, so that a cloned or rolled-back disk cannot extend the chain.
    pub random: u64,
}

/// One change log segment at the destination, stored in one or more parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeBundle {
    pub chain: ChainId,
    pub kind: BundleKind,
    pub expires: Timestamp,
    /// Counts the chain's upload attempts, so that no name is used twice.
    pub attempt: u64,
    pub role: UploaderRole,
    pub after: LogPosition,
    pub to: LogPosition,
    pub since: Timestamp,
    pub until: Timestamp,
    pub parts: u32,
}

impl ChangeBundle {
    /// Returns the object name of a part. Parts are counted from 1.
    pub fn part_name(&self, part: u32) -> String {
        let ChainId {
            cluster,
            lineage,
            random,
        } = self.chain;
        let Self {
            attempt,
            after,
            to,
            parts,
            ..
        } = self;
        let [expires, since, until] = [self.expires, self.since, self.until].map(format_key_time);
        format!(
            "{}/{cluster:016x}/{expires}/{lineage}-{random:016x}-{attempt}-{}-{after}-{to}-\
             {since}-{until}-{part}of{parts}.age",
            self.kind.dir(),
            self.role.name()
        )
    }

    /// Parses an object name into a bundle and the number of the part.
    pub fn parse_part(name: &str) -> Option<(Self, u32)> {
        let (kind, rest) = BundleKind::ALL
            .into_iter()
            .find_map(|kind| Some((kind, name.strip_prefix(&kind.dir())?)))?;
        let fields: Vec<_> = rest.strip_suffix(".age")?.split(['/', '-']).collect();
        let [
            _,
            cluster,
            expires,
            lineage,
            random,
            attempt,
            role,
            after,
            to,
            since,
            until,
            part,
        ] = fields[..]
        else {
            return None;
        };
        let roles = [
            UploaderRole::Leader,
            UploaderRole::Standby,
            UploaderRole::Backlog,
        ];
        let (part, parts) = part.split_once("of")?;
        let bundle = ChangeBundle {
            chain: ChainId {
                cluster: u64::from_str_radix(cluster, 16).ok()?,
                lineage: lineage.parse().ok()?,
                random: u64::from_str_radix(random, 16).ok()?,
            },
            kind,
            expires: parse_key_time(expires)?,
            attempt: attempt.parse().ok()?,
            role: roles.into_iter().find(|known| known.name() == role)?,
            after: after.parse().ok()?,
            to: to.parse().ok()?,
            since: parse_key_time(since)?,
            until: parse_key_time(until)?,
            parts: parts.parse().ok().filter(|parts| *parts <= MAX_PARTS)?,
        };
        let part = part
            .parse()
            .ok()
            .filter(|part| (1..=bundle.parts).contains(part))?;
        (bundle.after < bundle.to && bundle.part_name(part) == name).then_some((bundle, part))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PartHeader {
    version: u32,
    /// The part's own name.
    key: String,
    /// The public signing key, in hex.
    pub signer: String,
    /// The file name of the segment.
    pub segment: String,
    /// The number of the node's last withdrawal of changes before it read the segment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_withdrawal: Option<i64>,
}

impl PartHeader {
    /// Returns a line of JSON, the data, and a signature over both.
    pub fn encode(
        name: &str,
        segment: &str,
        last_withdrawal: Option<i64>,
        data: &[u8],
        signer: &Ed25519KeyPair,
    ) -> Result<Vec<u8>, serde_json::Error> {
        let mut bytes = serde_json::to_vec(&PartHeader {
            version: VERSION,
            key: name.into(),
            signer: hex(signer.public_key().as_ref()),
            segment: segment.into(),
            last_withdrawal,
        })?;
        bytes.reserve_exact(1 + data.len() + SIGNATURE_BYTES);
        bytes.push(b'\n');
        bytes.extend_from_slice(data);
        let signature = signer.sign(&bytes);
        bytes.extend_from_slice(signature.as_ref());
        Ok(bytes)
    }

    /// Returns the header and the data, if the part was signed under this name.
    pub fn decode<'b>(bytes: &'b [u8], name: &str) -> Result<(Self, &'b [u8]), ManifestError> {
        let (signed, signature) = bytes
            .split_last_chunk::<SIGNATURE_BYTES>()
            .ok_or(ManifestError::Signature)?;
        let mut pieces = signed.splitn(2, |byte| *byte == b'\n');
        let header: Self = serde_json::from_slice(pieces.next().unwrap_or_default())
            .map_err(|error| ManifestError::Corrupt(error.to_string()))?;
        if header.version > VERSION {
            return Err(ManifestError::TooNew(header.version));
        }
        let signer = from_hex::<32>(&header.signer).ok_or(ManifestError::Signature)?;
        UnparsedPublicKey::new(&ED25519, signer)
            .verify(signed, signature)
            .map_err(|_| ManifestError::Signature)?;
        if header.key != name {
            return Err(ManifestError::Replayed {
                written: header.key,
            });
        }
        Ok((header, pieces.next().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::object_key::OffsiteObjectKey;
    use proptest::prelude::*;

    const NAME: &str = "lifeboat1/h/recent/00000000000000aa/20270101T100000Z/00000000000000bb-\
                        00000000000000cc-7-leader-5-9.2-20261230T090000Z-20261230T090010Z-2of3.age";

    #[test]
    fn a_part_is_not_mistaken_for_a_backup() {
        let (bundle, part) = ChangeBundle::parse_part(NAME).unwrap();
        assert_eq!((bundle.to.last_complete_revision(), part), (8, 2));
        assert!(NAME.parse::<OffsiteObjectKey>().is_err());
    }

    proptest! {
        #[test]
        fn only_valid_names_parse(at in 0..NAME.len(), text in "[-/.+0-9a-fZé]{0,20}") {
            let name = [&NAME[..at], &text, &NAME[at + 1..]].concat();
            if let Some((bundle, part)) = ChangeBundle::parse_part(&name) {
                prop_assert!(bundle.after < bundle.to && (1..=MAX_PARTS).contains(&part));
                prop_assert_eq!(bundle.part_name(part), name);
            }
        }

        #[test]
        fn any_modification_is_rejected(data: Vec<u8>, at: prop::sample::Index, bit in 0..8) {
            let key = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
            let mut bytes = PartHeader::encode(NAME, "segment", None, &data, &key).unwrap();
            prop_assert_eq!(PartHeader::decode(&bytes, NAME).unwrap().1, &data[..]);
            prop_assert!(PartHeader::decode(&bytes, &NAME.replace("2of", "1of")).is_err());
            prop_assert!(PartHeader::decode(&bytes[..at.index(bytes.len())], NAME).is_err());
            *at.get_mut(&mut bytes) ^= 1u8 << bit;
            prop_assert!(PartHeader::decode(&bytes, NAME).is_err());
        }
    }
}
