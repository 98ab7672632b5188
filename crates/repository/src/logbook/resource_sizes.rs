//! How much of etcd each resource has.

use kubernetes_objects::object_of;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// So many have a name. The rest is counted together.
pub const NAMED: usize = 100;
/// Of so many, the writer is known.
const WITH_WRITER: usize = 10;
/// Keys can have any names. More groups than this are counted together.
const MAX_GROUPS: usize = 10_000;
const MAX_NAME_BYTES: usize = 200;
/// Keys that are not of Kubernetes.
const NOT_OBJECTS: &str = "(others)";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    pub objects: u64,
    /// Of the keys and values.
    pub bytes: u64,
}

/// What etcd has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sizes {
    /// By the name of the resource, as `etcd-lifeboat top` shows it.
    pub resources: BTreeMap<String, Size>,
    /// All others together.
    #[serde(default, skip_serializing_if = "is_nothing")]
    pub rest: Size,
    /// The program that has written the newest objects, of the largest resources.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub writers: BTreeMap<String, String>,
}

fn is_nothing(size: &Size) -> bool {
    *size == Size::default()
}

fn resource_of(key: &[u8]) -> String {
    object_of(key, "").map_or_else(|| NOT_OBJECTS.into(), |object| object.resource)
}

impl Size {
    fn add(&mut self, other: Size) {
        self.objects = self.objects.saturating_add(other.objects);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

impl Sizes {
    /// Counts a key with its value. `key` may be only its beginning. Returns whether [`Sizes::written`] wants to know more of it: only of some
    /// objects, as that takes longer.
    pub fn count(&mut self, key: &[u8], bytes: u64) -> bool {
        let resource = resource_of(key);
        let one = Size { objects: 1, bytes };
        if let Some(size) = self.resources.get_mut(&resource) {
            size.add(one);
            // The last one is among the newest eighth.
            let part = size.objects.checked_ilog2().map_or(1, |log| 1 << log) / 8;
            return size.objects.is_multiple_of(part.max(1));
        } else if self.resources.len() < MAX_GROUPS && resource.len() <= MAX_NAME_BYTES {
            self.resources.insert(resource, one);
            return true;
        }
        self.rest.add(one);
        false
    }

    /// Notes which program has written an object. The newest one comes last.
    pub fn written(&mut self, key: &[u8], writer: Option<String>) {
        if let Some(writer) = writer.filter(|writer| writer.len() <= MAX_NAME_BYTES) {
            self.writers.insert(resource_of(key), writer);
        }
    }

    /// Leaves only the largest ones their names.
    pub fn name_only(&mut self, number: usize) {
        let mut by_size: Vec<_> = self
            .resources
            .iter()
            .map(|(name, size)| (size.bytes, name.clone()))
            .collect();
        by_size.sort_by(|one, other| other.cmp(one));
        let largest = by_size.iter().take(number.min(WITH_WRITER));
        let largest: BTreeSet<_> = largest.map(|(_, name)| name).collect();
        self.writers.retain(|name, _| largest.contains(name));
        for (_, name) in by_size.into_iter().skip(number) {
            if let Some(size) = self.resources.remove(&name) {
                self.rest.add(size);
            }
        }
    }

    /// Everything together.
    #[must_use]
    pub fn total(&self) -> Size {
        let mut total = self.rest;
        for size in self.resources.values() {
            total.add(*size);
        }
        total
    }
}
