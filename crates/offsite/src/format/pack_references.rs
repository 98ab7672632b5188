//! Records, unencrypted, which packs the backups of a lineage reference, and which are lost.
//! Manifests need the private key, but restorability must be checkable without it.

use crate::format::lineage_label::LineageLabel;
use crate::format::object_key::OffsiteObjectKey;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

const VERSION: u32 = 1;

/// An object that accompanies another one, and is named after it with a suffix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SidecarObjectKind {
    /// Accompanies a manifest, and holds the [`PackReferences`] of its lineage.
    References,
    /// Marks a pack or a manifest that a reader found to be corrupt.
    Corrupt,
}

impl SidecarObjectKind {
    const ALL: [SidecarObjectKind; 2] = [SidecarObjectKind::References, SidecarObjectKind::Corrupt];

    fn suffix(self) -> &'static str {
        match self {
            SidecarObjectKind::References => ".needs",
            SidecarObjectKind::Corrupt => ".damaged",
        }
    }

    /// Returns the name of this companion of `object`.
    #[must_use]
    pub fn name(self, object: &str) -> String {
        format!("{object}{}", self.suffix())
    }

    /// Returns the accompanied object, if `name` is a companion of this kind.
    #[must_use]
    pub fn parse_subject(self, name: &str) -> Option<OffsiteObjectKey> {
        name.strip_suffix(self.suffix())?.parse().ok()
    }

    /// Returns the accompanied object, if `name` is a companion of any kind.
    #[must_use]
    pub fn parse_any_subject(name: &str) -> Option<OffsiteObjectKey> {
        SidecarObjectKind::ALL
            .iter()
            .find_map(|kind| kind.parse_subject(name))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackReferences {
    version: u32,
    /// When the node last scrubbed any data. Absent if never; it may lack read permission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_at: Option<Timestamp>,
    pub packs: Vec<ReferencedPack>,
    copies: Vec<BackupPackRanges>,
    /// The ID of the member that was backed up. Older versions omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// The `short_sha256` of the Kubernetes cluster's UID. etcd's cluster ID is no substitute,
    /// because it is derived from addresses. Absent without Kubernetes and in older versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Older versions omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<LineageLabel>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReferencedPack {
    /// The object name, relative to `ROOT`.
    pub key: String,
    pub bytes: u64,
    /// When the pack was last uploaded or scrubbed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_at: Option<Timestamp>,
    /// The `short_sha256` of the uploaded object. Older versions omit it.
    #[serde(default, rename = "sum", skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// The problem that the last scrub found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<ObjectLossKind>,
    /// Whether the pack has a corruption marker that a later scrub disproved.
    #[serde(default, rename = "whole", skip_serializing_if = "is_false")]
    pub is_whole: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPackRanges {
    /// The name of the manifest, relative to `ROOT`.
    pub manifest: String,
    /// Inclusive ranges of pack indexes.
    pub packs: Vec<(u32, u32)>,
    /// The size of the manifest. Older versions omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The `short_sha256` of the manifest.
    #[serde(default, rename = "sum", skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// Whether a scrub found the manifest to be corrupt.
    #[serde(default, rename = "damaged", skip_serializing_if = "is_false")]
    pub is_damaged: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes it so")]
fn is_false(value: &bool) -> bool {
    !value
}

/// The size of an object, and the `short_sha256` of its content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectChecksum {
    pub bytes: u64,
    pub sha256: String,
}

impl PackReferences {
    /// Returns the names and known checksums of a backup's packs and manifest.
    #[must_use]
    pub fn checksums(&self, manifest: &str) -> Vec<(String, ObjectChecksum)> {
        let copy = self.copies.iter().find(|copy| copy.manifest == manifest);
        let own = copy.and_then(|copy| Some((manifest, copy.bytes?, copy.sha256.clone()?)));
        let packs = self.packs_for(manifest).unwrap_or_default().into_iter();
        let packs =
            packs.filter_map(|pack| Some((pack.key.as_str(), pack.bytes, pack.sha256.clone()?)));
        let all = packs.chain(own);
        all.map(|(key, bytes, sha256)| (key.to_string(), ObjectChecksum { bytes, sha256 }))
            .collect()
    }

    /// Builds the references, converting the pack numbers in `packs` and `copies` to indexes.
    #[must_use]
    pub fn new(
        read_at: Option<Timestamp>,
        packs: BTreeMap<u32, ReferencedPack>,
        copies: impl Iterator<Item = BackupPackRanges>,
    ) -> Self {
        let numbers: Vec<u32> = packs.keys().copied().collect();
        let index = |number: u32| numbers.partition_point(|other| *other < number) as u32;
        let copies = copies.map(|copy| BackupPackRanges {
            packs: copy
                .packs
                .iter()
                .map(|(a, b)| (index(*a), index(*b)))
                .collect(),
            ..copy
        });
        PackReferences {
            version: VERSION,
            read_at,
            copies: copies.collect(),
            packs: packs.into_values().collect(),
            member: None,
            cluster: None,
            label: None,
        }
    }

    /// Returns whether the size alone shows a manifest to be corrupt. Only later backups record its
    /// size, but an interrupted `cp` leaves an empty file.
    pub fn is_truncated(bytes: u64) -> bool {
        bytes == 0
    }

    /// Returns whether a manifest of this size is known to be corrupt.
    pub fn is_manifest_corrupt(&self, manifest: &str, bytes: u64) -> bool {
        let mut copies = self.copies.iter();
        let copy = copies.find(|copy| copy.manifest == manifest);
        PackReferences::is_truncated(bytes)
            || copy
                .is_some_and(|copy| copy.is_damaged || copy.bytes.is_some_and(|sent| sent != bytes))
    }

    /// Returns the packs that a backup references, or `None` if they are unknown.
    #[must_use]
    pub fn packs_for(&self, manifest: &str) -> Option<Vec<&ReferencedPack>> {
        let copy = self.copies.iter().find(|copy| copy.manifest == manifest)?;
        let mut needed = Vec::new();
        for (first, last) in &copy.packs {
            // The input is untrusted. A valid backup references no pack twice.
            let range = self.packs.get(*first as usize..=*last as usize)?;
            needed.extend(range);
            if needed.len() > self.packs.len() {
                return None;
            }
        }
        Some(needed)
    }

    /// Returns `None` if the JSON is invalid or has another format version.
    #[must_use]
    pub fn from_json(json: &[u8]) -> Option<Self> {
        let references: PackReferences = serde_json::from_slice(json).ok()?;
        (references.version == VERSION).then_some(references)
    }
}

/// Collapses sorted numbers into inclusive ranges.
#[must_use]
pub fn to_ranges(numbers: impl IntoIterator<Item = u32>) -> Vec<(u32, u32)> {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(number) => *last = number,
            _ => ranges.push((number, number)),
        }
    }
    ranges
}

/// The reason why a backup is not restorable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ObjectLossKind {
    Missing,
    Damaged,
    /// The object must first be restored from archive storage.
    Archived,
}

impl ObjectLossKind {
    /// Returns whether a new upload must replace the backup. An archived one is recoverable, and
    /// its replacement would be archived too.
    pub(crate) fn needs_replacement(self) -> bool {
        self != ObjectLossKind::Archived
    }
}

impl fmt::Display for ObjectLossKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ObjectLossKind::Missing => "is missing",
            ObjectLossKind::Damaged => "is corrupt",
            ObjectLossKind::Archived => "is in archive storage",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pack(number: u32) -> (u32, ReferencedPack) {
        let pack = ReferencedPack {
            key: format!("pack {number}"),
            bytes: 1,
            seen_at: None,
            sha256: None,
            loss: None,
            is_whole: false,
        };
        (number, pack)
    }

    #[test]
    fn references_round_trip() {
        let packs = [3, 4, 7, 8].map(pack).into();
        let all = [("a", to_ranges([3, 4, 7])), ("b", to_ranges([8]))];
        let copies = all.into_iter().map(|(name, packs)| BackupPackRanges {
            manifest: name.into(),
            packs,
            bytes: Some(7),
            sha256: None,
            is_damaged: name == "b",
        });
        let references = PackReferences::new(None, packs, copies);
        let references =
            PackReferences::from_json(&serde_json::to_vec(&references).unwrap()).unwrap();
        let of = |manifest| {
            let needed = references.packs_for(manifest)?.into_iter();
            Some(needed.map(|pack| pack.key.as_str()).collect::<Vec<_>>())
        };
        assert_eq!(of("a").unwrap(), ["pack 3", "pack 4", "pack 7"]);
        assert_eq!(of("b").unwrap(), ["pack 8"]);
        assert_eq!(of("c"), None);
        assert!(!references.is_manifest_corrupt("a", 7) && references.is_manifest_corrupt("a", 6));
        assert!(references.is_manifest_corrupt("b", 7) && !references.is_manifest_corrupt("c", 7));
    }

    #[test]
    fn untrusted_ranges_are_bounded() {
        let ranges = vec!["[0,0]"; 100_000].join(",");
        for ranges in [ranges.as_str(), "[1,0]", "[0,4294967295]"] {
            let json = format!(
                r#"{{"version":1,"packs":[{{"key":"p","bytes":1}}],"copies":[{{"manifest":"a","packs":[{ranges}]}}]}}"#
            );
            let references = PackReferences::from_json(json.as_bytes()).unwrap();
            assert!(
                references
                    .packs_for("a")
                    .is_none_or(|needed| needed.is_empty())
            );
        }
    }

    #[test]
    fn companion_name_resolves_to_its_object() {
        let object = "lifeboat1/h/data/0000000000000001/n-0000000000000002/20270102T150405Z/0000000000000003.age";
        for kind in SidecarObjectKind::ALL {
            let name = kind.name(object);
            assert!(
                name.parse::<OffsiteObjectKey>().is_err(),
                "older readers ignore it"
            );
            assert_eq!(
                SidecarObjectKind::parse_any_subject(&name)
                    .unwrap()
                    .to_string(),
                object
            );
        }
        assert_eq!(SidecarObjectKind::parse_any_subject(object), None);
    }

    #[test]
    fn archived_objects_need_no_replacement() {
        let needed = [
            ObjectLossKind::Missing,
            ObjectLossKind::Damaged,
            ObjectLossKind::Archived,
        ]
        .map(ObjectLossKind::needs_replacement);
        assert_eq!(needed, [true, true, false]);
    }
}
