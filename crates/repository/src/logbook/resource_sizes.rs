//! Tallies how much of etcd each resource uses.

use kubernetes_objects::parse_object_key;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The number of resources listed by name. The rest are summed.
pub const MAX_NAMED_RESOURCES: usize = 100;
/// The number of resources whose writer is recorded.
const MAX_WRITERS: usize = 10;
/// Bounds memory, because keys are arbitrary. Further groups are summed.
const MAX_GROUPS: usize = 10_000;
const MAX_NAME_BYTES: usize = 200;
/// The group of keys that are not Kubernetes objects.
const NON_OBJECT_GROUP: &str = "(others)";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceSize {
    pub objects: u64,
    /// Includes keys and values.
    pub bytes: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceSizes {
    /// Keyed by resource name, as `etcd-lifeboat top` shows it.
    pub resources: BTreeMap<String, ResourceSize>,
    /// The sum of all other resources.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub rest: ResourceSize,
    /// The client that wrote the newest objects of each of the largest resources.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub writers: BTreeMap<String, String>,
}

fn is_zero(size: &ResourceSize) -> bool {
    *size == ResourceSize::default()
}

fn resource_for_key(key: &[u8]) -> String {
    parse_object_key(key, "").map_or_else(|| NON_OBJECT_GROUP.into(), |object| object.resource)
}

impl ResourceSize {
    fn add(&mut self, other: ResourceSize) {
        self.objects = self.objects.saturating_add(other.objects);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

impl ResourceSizes {
    /// Counts a key and its value; `key` may be truncated. Returns whether to pass this object to
    /// [`ResourceSizes::set_writer`], which takes only a sample because finding the writer is slow.
    pub fn count(&mut self, key: &[u8], bytes: u64) -> bool {
        let resource = resource_for_key(key);
        let object = ResourceSize { objects: 1, bytes };
        if let Some(size) = self.resources.get_mut(&resource) {
            size.add(object);
            // The last sample is always among the newest eighth of the objects.
            let interval = size.objects.checked_ilog2().map_or(1, |log| 1 << log) / 8;
            return size.objects.is_multiple_of(interval.max(1));
        } else if self.resources.len() < MAX_GROUPS && resource.len() <= MAX_NAME_BYTES {
            self.resources.insert(resource, object);
            return true;
        }
        self.rest.add(object);
        false
    }

    /// Records the client that wrote an object. Call it in order from oldest to newest.
    pub fn set_writer(&mut self, key: &[u8], writer: Option<String>) {
        if let Some(writer) = writer.filter(|writer| writer.len() <= MAX_NAME_BYTES) {
            self.writers.insert(resource_for_key(key), writer);
        }
    }

    /// Keeps the `number` largest resources by name, and adds the others to `rest`.
    pub fn keep_largest(&mut self, count: usize) {
        let mut by_size: Vec<_> = self
            .resources
            .iter()
            .map(|(name, size)| (size.bytes, name.clone()))
            .collect();
        by_size.sort_by(|a, b| b.cmp(a));
        let largest = by_size.iter().take(count.min(MAX_WRITERS));
        let largest: BTreeSet<_> = largest.map(|(_, name)| name).collect();
        self.writers.retain(|name, _| largest.contains(name));
        for (_, name) in by_size.into_iter().skip(count) {
            if let Some(size) = self.resources.remove(&name) {
                self.rest.add(size);
            }
        }
    }

    pub fn total(&self) -> ResourceSize {
        let mut total = self.rest;
        for size in self.resources.values() {
            total.add(*size);
        }
        total
    }
}
