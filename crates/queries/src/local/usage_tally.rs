//! Adds up sizes and changes by resource and namespace for `top`, in bounded memory. A cluster with
//! 10,000 namespaces has hundreds of thousands of such groups.

use crate::result_line::ResourceStorageUsage;
use disk::scratch_file::ScratchDir;
use etcd_file::external_sort::ExternalSorter;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;

/// The name for keys that are not objects, and for groups that are too small to be listed.
pub(super) const OTHERS: &str = "(others)";
/// Limits both the groups listed and the counters kept in memory.
const MAX_GROUPS: usize = 5000;

/// One API server's objects of one resource in one namespace. `etcd_prefix` is `None` for a default
/// prefix.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct UsageGroup {
    pub(super) etcd_prefix: Option<String>,
    pub(super) resource: String,
    pub(super) namespace: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct UsageCounts {
    pub(super) objects: u64,
    pub(super) bytes: u64,
    pub(super) changes: u64,
    pub(super) changed_bytes: u64,
}

impl UsageCounts {
    fn add(&mut self, other: UsageCounts) {
        self.objects += other.objects;
        self.bytes += other.bytes;
        self.changes += other.changes;
        self.changed_bytes += other.changed_bytes;
    }
}

/// A group, and the field manager that made the changes.
type TallyKey = (UsageGroup, Option<String>);

pub(super) struct UsageTally<'s> {
    recent: BTreeMap<TallyKey, UsageCounts>,
    /// An error is kept for the end, because counts come from callbacks that cannot fail.
    spilled: io::Result<ExternalSorter<'s>>,
}

impl<'s> UsageTally<'s> {
    pub(super) fn new(scratch: &'s ScratchDir) -> Self {
        UsageTally {
            recent: BTreeMap::new(),
            spilled: Ok(ExternalSorter::keep_all(scratch)),
        }
    }

    pub(super) fn add(&mut self, group: UsageGroup, writer: Option<&str>, counts: UsageCounts) {
        let key = (group, writer.map(str::to_string));
        self.recent.entry(key).or_default().add(counts);
        if self.recent.len() >= MAX_GROUPS {
            self.spill();
        }
    }

    fn spill(&mut self) {
        let mut recent = std::mem::take(&mut self.recent).into_iter();
        let Ok(sorter) = &mut self.spilled else {
            return;
        };
        // The keys of a group begin with the same JSON object, so they are adjacent after sorting.
        let pushed = recent.try_for_each(|(key, counts)| {
            sorter.push(&serde_json::to_vec(&key)?, &serde_json::to_vec(&counts)?)
        });
        if let Err(error) = pushed {
            self.spilled = Err(error);
        }
    }

    /// Returns the largest groups in descending order, followed by the rest summed by resource.
    pub(super) fn finish(mut self) -> io::Result<Vec<ResourceStorageUsage>> {
        self.spill();
        let mut sorted = self.spilled?.finish()?;
        let mut largest = LargestGroups::default();
        let mut current: Option<(UsageGroup, GroupTotal)> = None;
        while let Some((key, counts)) = sorted.next()? {
            let (group, writer): TallyKey = serde_json::from_slice(key)?;
            largest.extend(current.take_if(|(known, _)| *known != group));
            let (_, sum) = current.get_or_insert_with(|| (group, GroupTotal::default()));
            sum.add(writer, serde_json::from_slice(counts)?);
        }
        largest.extend(current);
        Ok(largest.finish())
    }
}

/// The total for one group. Counts must be added in writer order.
#[derive(Default)]
struct GroupTotal {
    counts: UsageCounts,
    /// A writer, and its number of changes.
    current: (Option<String>, u64),
    busiest: (Option<String>, u64),
}

impl GroupTotal {
    fn add(&mut self, writer: Option<String>, counts: UsageCounts) {
        self.counts.add(counts);
        if self.current.0 != writer {
            self.current = (writer, 0);
        }
        self.current.1 += counts.changes;
        if self.current.0.is_some() && self.current.1 > self.busiest.1 {
            self.busiest.clone_from(&self.current);
        }
    }
}

#[derive(Default)]
struct LargestGroups {
    listed: BTreeMap<(Reverse<u64>, UsageGroup), GroupTotal>,
    rest: BTreeMap<UsageGroup, GroupTotal>,
}

impl LargestGroups {
    fn extend(&mut self, group: Option<(UsageGroup, GroupTotal)>) {
        let Some((group, sum)) = group else { return };
        let size = Reverse(sum.counts.bytes + sum.counts.changed_bytes);
        self.listed.insert((size, group), sum);
        if self.listed.len() > MAX_GROUPS
            && let Some(((_, mut group), smallest)) = self.listed.pop_last()
        {
            group.namespace = Some(OTHERS.into());
            if self.rest.len() >= MAX_GROUPS && !self.rest.contains_key(&group) {
                (group.etcd_prefix, group.resource) = (None, OTHERS.into());
            }
            let rest = self.rest.entry(group).or_default();
            rest.counts.add(smallest.counts);
        }
    }

    fn finish(self) -> Vec<ResourceStorageUsage> {
        let listed = self
            .listed
            .into_iter()
            .map(|((_, group), sum)| (group, sum));
        let all = listed.chain(self.rest);
        all.map(|(group, sum)| ResourceStorageUsage {
            etcd_prefix: group.etcd_prefix,
            resource: group.resource,
            namespace: group.namespace,
            objects: sum.counts.objects,
            bytes: sum.counts.bytes,
            changes: sum.counts.changes,
            changed_bytes: sum.counts.changed_bytes,
            writer: sum.busiest.0,
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_stay_exact_beyond_group_limit() {
        let dir = tempfile::tempdir().unwrap();
        let scratch = ScratchDir::new(dir.path());
        let mut tally = UsageTally::new(&scratch);
        let groups = MAX_GROUPS as u64 + 500;
        for writer in [Some("helm"), None, Some("argo"), None, Some("helm"), None] {
            for number in 0..groups {
                let group = UsageGroup {
                    etcd_prefix: None,
                    resource: "pods".into(),
                    namespace: Some(number.to_string()),
                };
                let counts = UsageCounts {
                    changes: 1,
                    changed_bytes: number,
                    ..UsageCounts::default()
                };
                tally.add(group, writer, counts);
            }
        }
        let all = tally.finish().unwrap();
        assert_eq!(all.len(), MAX_GROUPS + 1);
        assert_eq!(all[0].namespace, Some((groups - 1).to_string()));
        assert_eq!(
            (all[0].changes, all[0].writer.as_deref()),
            (6, Some("helm"))
        );
        assert_eq!(all[MAX_GROUPS].resource, "pods");
        assert_eq!(all[MAX_GROUPS].changed_bytes, 6 * (0..500).sum::<u64>());
        assert_eq!(all.iter().map(|used| used.changes).sum::<u64>(), 6 * groups);
    }
}
