//! Generates random writes and records the cluster's state after each one.

use crate::recovery::machine::State;
use std::collections::BTreeMap;
use test_support::etcd_client::{BlockingEtcdClient, TxnOperation};

const KEYS: u64 = 60;
/// No lease expires during a test.
const LEASE_TTL_S: i64 = 3600;

/// `SplitMix64`.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit.max(1)
    }

    pub(crate) fn pick<'a, T>(&mut self, all: &'a [T]) -> Option<&'a T> {
        all.get(self.below(all.len() as u64) as usize)
    }
}

/// Returns the prefix of a put's value, which locates its entry in the WAL.
pub(crate) fn marker(revision: i64) -> String {
    format!("<revision {revision}>")
}

pub(crate) struct Workload {
    pub(crate) client: BlockingEtcdClient,
    /// By revision.
    pub(crate) states: BTreeMap<i64, State>,
    leased: BTreeMap<Vec<u8>, i64>,
    compacted: i64,
}

impl Workload {
    /// Requires an empty etcd.
    pub(crate) fn new(client: BlockingEtcdClient) -> Self {
        Workload {
            client,
            states: BTreeMap::from([(1, State::new())]),
            leased: BTreeMap::new(),
            compacted: 1,
        }
    }

    pub(crate) fn revision(&self) -> i64 {
        *self.states.last_key_value().unwrap().0
    }

    pub(crate) fn state(&self) -> &State {
        &self.states[&self.revision()]
    }

    pub(crate) fn write(&mut self, revisions: u64, random: &mut Random) {
        for _ in 0..revisions {
            let revision = self.revision() + 1;
            let mut state = self.state().clone();
            let key = |number: u64| format!("/key/{:02}", number % KEYS).into_bytes();
            let (first, kind) = (random.below(KEYS), random.below(20));
            if kind == 0
                && let Some((leased, lease)) = self.leased.pop_first()
            {
                self.client.revoke_lease(lease);
                state.remove(&leased);
            } else {
                let mut changes = Vec::new();
                for key in (0..=random.below(2)).map(|offset| key(first + offset)) {
                    let mut value = marker(revision).into_bytes();
                    // Some values need overflow pages.
                    let longest = if kind == 1 { 9000 } else { 600 };
                    value.resize(20 + random.below(longest) as usize, b'v');
                    self.leased.remove(&key);
                    let has_lease = kind == 2 && changes.is_empty();
                    if has_lease {
                        self.client.grant_lease(revision, LEASE_TTL_S);
                        self.leased.insert(key.clone(), revision);
                    }
                    state.insert(key.clone(), (value.clone(), revision));
                    changes.push(TxnOperation::Put(
                        key,
                        value,
                        if has_lease { revision } else { 0 },
                    ));
                }
                if kind > 15 {
                    let deleted = key(first + 2);
                    state.remove(&deleted);
                    self.leased.remove(&deleted);
                    changes.push(TxnOperation::DeleteRange(deleted, Vec::new()));
                }
                assert_eq!(self.client.transact(changes), revision);
            }
            self.states.insert(revision, state);
        }
    }

    pub(crate) fn compact(&mut self, revision: i64) {
        if revision > self.compacted {
            self.client.compact(revision);
            self.compacted = revision;
        }
    }
}
