//! Formats and parses object names.
//!
//! The lineage of a previous incarnation's final backup is derived from the backup's name. Any
//! reader can thus recognize such a backup, and a node that lost its state can see that it exists.

use crate::format::retention::RetentionClass;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// The top-level directory of this format. A later format gets another one.
pub const ROOT: &str = "lifeboat1";

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// Formats a time for use in an object name.
#[must_use]
pub fn format_key_time(time: Timestamp) -> String {
    let time = time.to_zoned(TimeZone::UTC).strftime(TIME_FORMAT);
    time.to_string()
}

/// Parses a time from an object name.
#[must_use]
pub fn parse_key_time(text: &str) -> Option<Timestamp> {
    let time = jiff::civil::DateTime::strptime(TIME_FORMAT, text).ok()?;
    Some(time.to_zoned(TimeZone::UTC).ok()?.timestamp())
}

/// Identifies a lineage: the backups that one node uploads for as long as its upload state exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UploadLineageId(pub u64);

/// A lineage, with the cluster and node that own it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UploadLineage {
    /// The ID of the etcd cluster.
    pub cluster: u64,
    /// The node name, sanitized by [`UploadLineage::new`].
    pub node: String,
    pub id: UploadLineageId,
}

impl UploadLineage {
    #[must_use]
    pub fn new(cluster: u64, node: &str, id: UploadLineageId) -> Self {
        UploadLineage {
            cluster,
            node: Self::stored_node_name(node),
            id,
        }
    }

    /// Returns a node's name as object names spell it.
    pub fn stored_node_name(node: &str) -> String {
        let is_plain = |char: char| char.is_ascii_alphanumeric() || ".-_".contains(char);
        let plain = node
            .chars()
            .take(253)
            .map(|char| if is_plain(char) { char } else { '_' });
        let node: String = plain.collect();
        // A path segment must not be empty, `.` or `..`.
        if node.chars().all(|char| char == '.') {
            "_".into()
        } else {
            node
        }
    }

    fn relative_dir(&self, class: RetentionClass, kind: &str) -> String {
        let UploadLineage { cluster, node, id } = self;
        format!(
            "{}/{kind}/{cluster:016x}/{node}-{:016x}",
            class.letter(),
            id.0
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum OffsiteObjectKind {
    Pack {
        id: u64,
    },
    Manifest {
        /// The name of the backup.
        backup: String,
        revision: i64,
    },
}

/// The name of an object, relative to the destination's prefix.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct OffsiteObjectKey {
    pub class: RetentionClass,
    pub lineage: UploadLineage,
    pub expires: Timestamp,
    pub kind: OffsiteObjectKind,
    pub encrypted: bool,
}

impl OffsiteObjectKey {
    pub fn is_manifest(&self) -> bool {
        matches!(self.kind, OffsiteObjectKind::Manifest { .. })
    }

    /// Returns whether this is the manifest of a previous incarnation's final backup.
    pub fn is_final_backup(&self) -> bool {
        let OffsiteObjectKind::Manifest { backup, .. } = &self.kind else {
            return false;
        };
        let UploadLineage { cluster, node, id } = &self.lineage;
        id.0 >> 32 == u64::from(final_backup_tag(*cluster, node, backup))
    }

    /// Returns the name of a manifest's backup, or an empty string for a pack.
    pub fn backup_name(&self) -> &str {
        match &self.kind {
            OffsiteObjectKind::Manifest { backup, .. } => backup,
            OffsiteObjectKind::Pack { .. } => "",
        }
    }

    /// Returns the name relative to `ROOT`, as manifests store it.
    pub fn relative_name(&self) -> String {
        let expires = format_key_time(self.expires);
        let (kind, name) = match &self.kind {
            OffsiteObjectKind::Pack { id } => ("data", format!("{id:016x}")),
            OffsiteObjectKind::Manifest { backup, revision } => {
                ("manifest", format!("{backup}-r{revision}"))
            }
        };
        let dir = self.lineage.relative_dir(self.class, kind);
        let extension = if self.encrypted { "age" } else { "zst" };
        format!("{dir}/{expires}/{name}.{extension}")
    }

    /// Parses a name relative to `ROOT`.
    #[must_use]
    pub fn parse_relative(text: &str) -> Option<Self> {
        let mut parts = text.split('/');
        let mut next = || parts.next();
        let class = RetentionClass::from_letter(next()?)?;
        let kind = next()?;
        let cluster = parse_hex_id(next()?)?;
        let (node, lineage_id) = next()?.rsplit_once('-')?;
        let expires = parse_key_time(next()?)?;
        let (name, extension) = next()?.rsplit_once('.')?;
        if parts.next().is_some() {
            return None;
        }
        let kind = match kind {
            "data" => OffsiteObjectKind::Pack {
                id: parse_hex_id(name)?,
            },
            "manifest" => {
                let (backup, revision) = name.rsplit_once("-r")?;
                OffsiteObjectKind::Manifest {
                    backup: backup.into(),
                    revision: revision.parse().ok()?,
                }
            }
            _ => return None,
        };
        let key = OffsiteObjectKey {
            class,
            lineage: UploadLineage {
                cluster,
                node: node.into(),
                id: UploadLineageId(parse_hex_id(lineage_id)?),
            },
            expires,
            kind,
            encrypted: match extension {
                "age" => true,
                "zst" => false,
                _ => return None,
            },
        };
        // Accept only the canonical form, so that names and keys map one to one.
        (key.relative_name() == text).then_some(key)
    }

    /// Returns the directories of a lineage, one per class.
    pub fn dirs(kind: &'static str, lineage: &UploadLineage) -> impl Iterator<Item = String> {
        let lineage = lineage.clone();
        RetentionClass::ALL
            .into_iter()
            .map(move |class| OffsiteObjectKey::dir(class, kind, &lineage))
    }

    #[must_use]
    pub fn dir(class: RetentionClass, kind: &str, lineage: &UploadLineage) -> String {
        format!("{ROOT}/{}", lineage.relative_dir(class, kind))
    }
}

fn parse_hex_id(text: &str) -> Option<u64> {
    (text.len() == 16)
        .then(|| u64::from_str_radix(text, 16).ok())
        .flatten()
}

impl fmt::Display for OffsiteObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{ROOT}/{}", self.relative_name())
    }
}

impl FromStr for OffsiteObjectKey {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let short = text
            .strip_prefix(ROOT)
            .and_then(|rest| rest.strip_prefix('/'));
        short.and_then(OffsiteObjectKey::parse_relative).ok_or(())
    }
}

impl Serialize for OffsiteObjectKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.relative_name())
    }
}

impl<'de> Deserialize<'de> for OffsiteObjectKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let key = OffsiteObjectKey::parse_relative(&String::deserialize(deserializer)?);
        key.ok_or_else(|| serde::de::Error::custom("invalid object name"))
    }
}

impl fmt::Display for UploadLineageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("invalid lineage ID: expected 16 hexadecimal digits, as shown by `offsite list`")]
pub struct ParseLineageIdError;

impl FromStr for UploadLineageId {
    type Err = ParseLineageIdError;

    fn from_str(text: &str) -> Result<Self, ParseLineageIdError> {
        parse_hex_id(text)
            .map(UploadLineageId)
            .ok_or(ParseLineageIdError)
    }
}

impl UploadLineageId {
    /// Returns the lineage of a final backup. `recipients` is the fingerprint of the public keys.
    #[must_use]
    pub fn for_final_backup(cluster: u64, node: &str, backup: &str, recipients: &str) -> Self {
        let UploadLineage { node, .. } = UploadLineage::new(cluster, node, UploadLineageId(0));
        let tag = final_backup_tag(cluster, &node, backup);
        // A user who replaces a lost private key needs this backup uploaded again for the new one.
        UploadLineageId(u64::from(tag) << 32 | u64::from(hash_prefix(recipients)))
    }
}

fn final_backup_tag(cluster: u64, node: &str, backup: &str) -> u32 {
    hash_prefix(&format!("former/{cluster:016x}/{node}/{backup}"))
}

fn hash_prefix(text: &str) -> u32 {
    let hash = blake3::hash(text.as_bytes());
    let bytes = hash.as_bytes().first_chunk().copied();
    u32::from_be_bytes(bytes.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(node: &str, kind: OffsiteObjectKind) -> OffsiteObjectKey {
        OffsiteObjectKey {
            class: RetentionClass::Hour,
            lineage: UploadLineage::new(0xcdf8_1818_e322_6d85, node, UploadLineageId(7)),
            expires: "2027-01-02T15:04:05Z".parse().unwrap(),
            kind,
            encrypted: true,
        }
    }

    #[test]
    fn key_round_trips() {
        let manifest = OffsiteObjectKind::Manifest {
            backup: "2026-11-22_031500".into(),
            revision: 411,
        };
        let text = key("node-1", manifest.clone()).to_string();
        assert_eq!(
            text,
            "lifeboat1/h/manifest/cdf81818e3226d85/node-1-0000000000000007/20270102T150405Z/2026-11-22_031500-r411.age"
        );
        for node in ["node-1", "a.b", "", "..", "ä/../x y", &"n".repeat(999)] {
            for kind in [manifest.clone(), OffsiteObjectKind::Pack { id: u64::MAX }] {
                let key = key(node, kind);
                assert_eq!(key.to_string().parse(), Ok(key));
            }
        }
    }

    #[test]
    fn foreign_names_are_rejected() {
        let good = key("node-1", OffsiteObjectKind::Pack { id: 1 }).to_string();
        assert!(good.parse::<OffsiteObjectKey>().is_ok());
        for (from, to) in [
            ("lifeboat1", "lifeboat2"),
            ("/h/", "/x/"),
            ("/data/", "/other/"),
            ("20270102", "20271302"),
            (".age", ".age.tmp"),
            (".age", "/x.age"),
            ("cdf81818e3226d85", "CDF81818E3226D85"),
            ("cdf81818e3226d85", "+df81818e3226d85"),
            ("node-1-", "node-1"),
        ] {
            let bad = good.replace(from, to);
            assert!(
                bad != good && bad.parse::<OffsiteObjectKey>().is_err(),
                "{bad}"
            );
        }
    }

    #[test]
    fn final_backup_is_recognized_by_name() {
        let name = |lineage: UploadLineageId| {
            let UploadLineageId(lineage) = lineage;
            format!(
                "m/manifest/0000000000000001/n_-{lineage:016x}/20270102T150405Z/2026-12-21_030000-r7.age"
            )
        };
        let of = |recipients| {
            UploadLineageId::for_final_backup(1, "n/", "2026-12-21_030000", recipients)
        };
        let key = |lineage| OffsiteObjectKey::parse_relative(&name(lineage)).unwrap();
        assert_ne!(of("a"), of("b"));
        for recipients in ["", "a"] {
            assert!(key(of(recipients)).is_final_backup());
        }
        assert!(!key(UploadLineageId(7)).is_final_backup());
        let other = UploadLineageId::for_final_backup(1, "n/", "2026-12-21_030001", "a");
        assert!(!key(other).is_final_backup());
    }
}
