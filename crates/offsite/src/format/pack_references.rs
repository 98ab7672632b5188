//! What the copies of a lineage need. Only the private key opens a manifest, but everybody who can list a store must see whether a copy can come back.

use crate::format::object_key::Key;
use crate::format::object_loss::Loss;
use jiff::Timestamp;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use text::hex::hex;

const VERSION: u32 = 1;

/// What is written beside an object: it has the name of that, and this after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Beside {
    /// Beside a manifest: the [`Needs`] of its lineage.
    Needs,
    /// Beside a pack or a manifest: somebody has read it, and it is not what was sent.
    Damaged,
}

impl Beside {
    const ALL: [Beside; 2] = [Beside::Needs, Beside::Damaged];

    fn ending(self) -> &'static str {
        match self {
            Beside::Needs => ".needs",
            Beside::Damaged => ".damaged",
        }
    }

    /// The name of what is written beside an object.
    #[must_use]
    pub fn name(self, object: &str) -> String {
        format!("{object}{}", self.ending())
    }

    /// The object beside which this is written.
    #[must_use]
    pub fn object(self, name: &str) -> Option<Key> {
        name.strip_suffix(self.ending())?.parse().ok()
    }

    /// The object beside which something is written.
    #[must_use]
    pub fn of(name: &str) -> Option<Key> {
        Beside::ALL.iter().find_map(|beside| beside.object(name))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Needs {
    version: u32,
    /// When the node last read some data back. Missing if never: it may have no right to read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_at: Option<Timestamp>,
    pub packs: Vec<NeededPack>,
    copies: Vec<NeedsOfCopy>,
    /// The ID of the member that was backed up. An older program does not note it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// The [`sum_of`] the ID that Kubernetes gives its cluster, which etcd's own ID does not replace: etcd makes that from addresses. Missing without Kubernetes,
    /// and from an older program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NeededPack {
    /// Its name, from the class on.
    pub key: String,
    pub bytes: u64,
    /// When it was last sent or read back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_at: Option<Timestamp>,
    /// The [`sum_of`] what was sent. An older program does not note it.
    #[serde(default, rename = "sum", skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// What was wrong when its node last read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<Loss>,
    /// Whether somebody has called it damaged, and its node has read it since, and it was whole.
    #[serde(default, rename = "whole", skip_serializing_if = "is_false")]
    pub is_whole: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NeedsOfCopy {
    /// The name of its manifest, from the class on.
    pub manifest: String,
    /// The first and the last index of each row of packs.
    pub packs: Vec<(u32, u32)>,
    /// The size of its manifest. An older program does not note it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The [`sum_of`] its manifest.
    #[serde(default, rename = "sum", skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// Whether its node has read the manifest, and it was not what was sent.
    #[serde(default, rename = "damaged", skip_serializing_if = "is_false")]
    pub is_damaged: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes it so")]
fn is_false(value: &bool) -> bool {
    !value
}

/// The size of an object, and the [`sum_of`] its content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sum {
    pub bytes: u64,
    pub sha256: String,
}

/// The start of a SHA-256, as hex digits. It shows what a store has damaged, and not what somebody has forged.
#[must_use]
pub fn sum_of(object: &[u8]) -> String {
    short_sum(&hex(digest(&SHA256, object).as_ref()))
}

/// The same of a whole SHA-256.
#[must_use]
pub fn short_sum(sha256: &str) -> String {
    sha256.chars().take(16).collect()
}

impl Needs {
    /// The manifest of a copy and the packs that it needs, by their names, as far as their sums are known.
    #[must_use]
    pub fn sums(&self, manifest: &str) -> Vec<(String, Sum)> {
        let copy = self.copies.iter().find(|copy| copy.manifest == manifest);
        let own = copy.and_then(|copy| Some((manifest, copy.bytes?, copy.sha256.clone()?)));
        let packs = self.of(manifest).unwrap_or_default().into_iter();
        let packs =
            packs.filter_map(|pack| Some((pack.key.as_str(), pack.bytes, pack.sha256.clone()?)));
        let all = packs.chain(own);
        all.map(|(key, bytes, sha256)| (key.to_string(), Sum { bytes, sha256 }))
            .collect()
    }

    /// `packs` by their numbers, and `copies` with rows of these numbers.
    #[must_use]
    pub fn new(
        read_at: Option<Timestamp>,
        packs: BTreeMap<u32, NeededPack>,
        copies: impl Iterator<Item = NeedsOfCopy>,
    ) -> Self {
        let numbers: Vec<u32> = packs.keys().copied().collect();
        let index = |number: u32| numbers.partition_point(|other| *other < number) as u32;
        let copies = copies.map(|copy| NeedsOfCopy {
            packs: copy
                .packs
                .iter()
                .map(|(a, b)| (index(*a), index(*b)))
                .collect(),
            ..copy
        });
        Needs {
            version: VERSION,
            read_at,
            copies: copies.collect(),
            packs: packs.into_values().collect(),
            member: None,
            cluster: None,
        }
    }

    /// Whether a manifest of this size is damaged, whatever was sent. Only later copies know its size, but an interrupted `cp` leaves an empty one.
    #[must_use]
    pub fn is_cut_off(bytes: u64) -> bool {
        bytes == 0
    }

    /// Whether a manifest of this size is known to be damaged.
    #[must_use]
    pub fn is_damaged(&self, manifest: &str, bytes: u64) -> bool {
        let mut copies = self.copies.iter();
        let copy = copies.find(|copy| copy.manifest == manifest);
        Needs::is_cut_off(bytes)
            || copy
                .is_some_and(|copy| copy.is_damaged || copy.bytes.is_some_and(|sent| sent != bytes))
    }

    /// The packs that a copy needs. `None` if nothing is known of it.
    #[must_use]
    pub fn of(&self, manifest: &str) -> Option<Vec<&NeededPack>> {
        let copy = self.copies.iter().find(|copy| copy.manifest == manifest)?;
        let mut needed = Vec::new();
        for (first, last) in &copy.packs {
            // Somebody else may have written this: a copy has no pack twice.
            let row = self.packs.get(*first as usize..=*last as usize)?;
            needed.extend(row);
            if needed.len() > self.packs.len() {
                return None;
            }
        }
        Some(needed)
    }

    /// Reads it. `None` if it is damaged, or of a later version.
    #[must_use]
    pub fn read(json: &[u8]) -> Option<Self> {
        let needs: Needs = serde_json::from_slice(json).ok()?;
        (needs.version == VERSION).then_some(needs)
    }
}

/// The rows of numbers without gaps in a sorted list.
#[must_use]
pub fn rows(numbers: impl IntoIterator<Item = u32>) -> Vec<(u32, u32)> {
    let mut rows: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match rows.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(number) => *last = number,
            _ => rows.push((number, number)),
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pack(number: u32) -> (u32, NeededPack) {
        let pack = NeededPack {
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
    fn each_copy_names_the_packs_that_it_needs() {
        let packs = [3, 4, 7, 8].map(pack).into();
        let all = [("a", rows([3, 4, 7])), ("b", rows([8]))];
        let copies = all.into_iter().map(|(name, packs)| NeedsOfCopy {
            manifest: name.into(),
            packs,
            bytes: Some(7),
            sha256: None,
            is_damaged: name == "b",
        });
        let needs = Needs::new(None, packs, copies);
        let needs = Needs::read(&serde_json::to_vec(&needs).unwrap()).unwrap();
        let of = |manifest| {
            let needed = needs.of(manifest)?.into_iter();
            Some(needed.map(|pack| pack.key.as_str()).collect::<Vec<_>>())
        };
        assert_eq!(of("a").unwrap(), ["pack 3", "pack 4", "pack 7"]);
        assert_eq!(of("b").unwrap(), ["pack 8"]);
        assert_eq!(of("c"), None);
        assert!(!needs.is_damaged("a", 7) && needs.is_damaged("a", 6));
        assert!(needs.is_damaged("b", 7) && !needs.is_damaged("c", 7));
    }

    #[test]
    fn what_somebody_else_has_written_takes_no_unusual_time_or_memory() {
        let rows = vec!["[0,0]"; 100_000].join(",");
        for rows in [rows.as_str(), "[1,0]", "[0,4294967295]"] {
            let json = format!(
                r#"{{"version":1,"packs":[{{"key":"p","bytes":1}}],"copies":[{{"manifest":"a","packs":[{rows}]}}]}}"#
            );
            let needs = Needs::read(json.as_bytes()).unwrap();
            assert!(needs.of("a").is_none_or(|needed| needed.is_empty()));
        }
    }

    #[test]
    fn what_is_beside_an_object_goes_with_it() {
        let object = "lifeboat1/h/data/0000000000000001/n-0000000000000002/20270102T150405Z/0000000000000003.age";
        for beside in Beside::ALL {
            let name = beside.name(object);
            assert!(name.parse::<Key>().is_err(), "older readers ignore it");
            assert_eq!(Beside::of(&name).unwrap().to_string(), object);
        }
        assert_eq!(Beside::of(object), None);
    }
}
