//! Writes a numbered sequence of transactions. Each is applied exactly once, even across crashes, so
//! the last number in a database determines all of its contents.

use crate::dice::Dice;
use anyhow::{Context, Result, ensure};
use etcd_file::ReadAt;
use etcd_file::bolt::BoltFile;
use etcd_file::mvcc::{KeyValue, RevisionKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use test_support::etcd_client::{CompareTarget, Comparison, Transaction, TxnOperation};
use test_support::etcd_server::TestEtcd;

const COUNTER: &[u8] = b"counter";
const KEYS: u64 = 600;
/// Most changes go to a few keys, as in a real cluster.
const BUSY_KEYS: u64 = 40;

/// Returns the key that a transaction writes, and how often the value repeats its number.
fn change(number: u64) -> (u64, usize) {
    let mut dice = Dice(number);
    let key = match dice.below(4) {
        _ if number <= KEYS => number - 1,
        0 => dice.below(KEYS),
        _ => dice.below(BUSY_KEYS),
    };
    let max_words = if dice.below(100) == 0 { 9000 } else { 350 };
    (key, 1 + dice.below(max_words) as usize)
}

fn transaction(number: u64) -> Transaction {
    let (key, words) = change(number);
    Transaction {
        comparisons: vec![Comparison {
            key: COUNTER.into(),
            range_end: Vec::new(),
            with: CompareTarget::Version(number.cast_signed() - 1),
            result: 0,
        }],
        success: vec![
            TxnOperation::Put(COUNTER.into(), number.to_le_bytes().into(), 0),
            TxnOperation::Put(
                key.to_string().into(),
                number.to_le_bytes().repeat(words),
                0,
            ),
        ],
        failure: Vec::new(),
    }
}

/// Writes until it is dropped.
pub(super) struct Workload(Arc<AtomicU64>);

impl Workload {
    /// Returns once every key exists.
    pub(super) fn start(member: &TestEtcd, first: u64) -> Self {
        let workload = Workload(Arc::new(AtomicU64::new(first - 1)));
        let (client, shared) = (member.client(), Arc::downgrade(&workload.0));
        std::thread::spawn(move || {
            while let Some(acknowledged) = shared.upgrade() {
                let number = acknowledged.load(Ordering::SeqCst) + 1;
                if client.try_transact(transaction(number)) {
                    acknowledged.store(number, Ordering::SeqCst);
                }
                if number > KEYS {
                    std::thread::sleep(Duration::from_millis(10));
                }
            }
        });
        while workload.acknowledged() < KEYS {
            std::thread::sleep(Duration::from_millis(100));
        }
        workload
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

/// Checks that a snapshot has exactly the records that survive its last compaction, and returns the
/// number of its last transaction.
pub(super) fn check(snapshot: &dyn ReadAt, compact_revision: i64) -> Result<u64> {
    let bolt = BoltFile::open(snapshot)?;
    let mut records = bolt.cursor(b"key")?.context("no key bucket")?;
    let (mut counters, mut changes, mut compacted) = (Vec::new(), Vec::new(), 0);
    while let Some(mut item) = records.next()? {
        // A revision bump leaves an empty record.
        if item.value.is_empty() {
            continue;
        }
        let record = KeyValue::decode(&mut item.value)?;
        let (key, value) = (
            item.value.read_range(record.key)?,
            item.value.read_range(record.value)?,
        );
        let number = u64::from_le_bytes(*value.first_chunk().context("a value is too short")?);
        if RevisionKey::parse(item.key)?.revision.main <= compact_revision {
            compacted = number;
        }
        if key == COUNTER {
            counters.push(number);
            continue;
        }
        let (expected, words) = change(number);
        ensure!(
            key == expected.to_string().as_bytes() && value == number.to_le_bytes().repeat(words),
            "write {number} is corrupt"
        );
        changes.push(number);
    }
    let last = *counters.last().context("no counter")?;
    ensure!(
        counters.into_iter().eq(compacted.max(1)..=last),
        "the counter's history is wrong"
    );
    let mut survivors = BTreeMap::new();
    for number in (1..=compacted).rev() {
        survivors.entry(change(number).0).or_insert(number);
    }
    let expected: BTreeSet<_> = survivors
        .into_values()
        .chain(compacted + 1..=last)
        .collect();
    ensure!(
        changes.into_iter().eq(expected),
        "records are missing or left over"
    );
    Ok(last)
}
