//! Applies WAL requests to a keyspace with etcd's semantics.

use super::super::error::KeyspaceError;
use super::super::key_state::KeyMetadata;
use super::decode_request::{Compare, Operation, Put, Range, Request, Transaction, parse_request};
use super::keyspace_overlay::{ReplayHalt, ReplayStore, ValueLocation};
use crate::bolt::BoltRewrite;
use crate::mvcc::bucket_names::ALARM_BUCKET;
use crate::mvcc::startup_checks::{CORRUPT, MAX_TTL_S, NO_SPACE, parse_alarm};
use crate::raft::WalEntry;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

const AUTH: &[u8] = b"auth";
const AUTH_ENABLED: &[u8] = b"authEnabled";

pub(super) struct Applier<'s, 'f> {
    pub(super) store: ReplayStore<'s, 'f>,
    /// Leases that the WAL granted (true) or revoked (false).
    leases: BTreeMap<i64, bool>,
    /// Active alarms, as (type, member ID).
    alarms: BTreeSet<(u64, u64)>,
    /// Whether etcd versions disagree about these alarms. Up to 3.5, the last alarm raised or
    /// cleared determines what is rejected; later versions consider all active alarms.
    alarms_differ: bool,
    /// Whether authentication is enabled.
    has_auth: bool,
}

impl<'s, 'f> Applier<'s, 'f> {
    pub(super) fn new(
        store: ReplayStore<'s, 'f>,
        database: &BoltRewrite<'_, '_>,
    ) -> Result<Self, KeyspaceError> {
        let mut alarms = BTreeSet::new();
        for key in database.read(ALARM_BUCKET)?.keys() {
            if let Ok((member, alarm)) = parse_alarm(key) {
                alarms.insert((alarm, member));
            }
        }
        Ok(Applier {
            store,
            leases: BTreeMap::new(),
            alarms,
            alarms_differ: false,
            has_auth: database
                .read(AUTH)?
                .get(AUTH_ENABLED)
                .is_some_and(|enabled| enabled.as_slice() == [1]),
        })
    }

    pub(super) fn apply(&mut self, entry: &WalEntry<'_>) -> Result<(), ReplayHalt> {
        if !entry.is_request() || entry.data.is_empty() {
            return Ok(());
        }
        self.apply_request(entry.data).map_err(|halt| match halt {
            ReplayHalt::Stop(reason) => {
                ReplayHalt::Stop(format!("entry {}: {reason}", entry.index))
            }
            failed @ ReplayHalt::Failed(_) => failed,
        })
    }

    fn apply_request(&mut self, data: &[u8]) -> Result<(), ReplayHalt> {
        let request = parse_request(data)
            .map_err(|problem| ReplayHalt::Stop(format!("unsupported request: {problem}")))?;
        if self.has_auth && request.needs_authorization() {
            return stop(
                "cannot determine whether the request was authorized, because etcd \
                 authentication is enabled",
            );
        }
        if self.alarms_differ && request.needs_authorization() {
            return stop(
                "cannot determine the outcome of a write, because etcd versions handle \
                 multiple active alarms differently",
            );
        }
        if self.has_alarm(CORRUPT) && request.needs_authorization() {
            return Ok(());
        }
        match request {
            Request::Put(put) => self.put(&put)?,
            Request::Delete(range) => self.delete(range)?,
            Request::Transaction(transaction) => self.transaction(&transaction)?,
            Request::GrantLease { id, ttl_s } => {
                let is_possible = id != 0 && ttl_s <= MAX_TTL_S && !self.has_alarm(NO_SPACE);
                if is_possible && !self.has_lease(id)? {
                    self.leases.insert(id, true);
                }
            }
            Request::RevokeLease(id) => {
                if self.has_lease(id)? {
                    let keys = self.store.keys_of_lease(id);
                    self.store.reserve(keys.iter().map(Vec::as_slice))?;
                    self.store.delete(keys);
                    self.leases.insert(id, false);
                }
            }
            Request::RaiseAlarm { alarm: 0, .. } | Request::Other => {}
            Request::RaiseAlarm { member, alarm } => {
                self.alarms.insert((alarm, member));
                self.alarms_differ = self.has_alarm(NO_SPACE) && self.has_alarm(CORRUPT);
            }
            Request::ClearAlarm { member, alarm } => {
                self.alarms.remove(&(alarm, member));
                self.alarms_differ = !self.alarms.is_empty();
            }
            Request::EnableAuth => {
                return stop("cannot replay a request that enables authentication");
            }
        }
        self.store.end_transaction();
        Ok(())
    }

    fn has_alarm(&self, kind: u64) -> bool {
        self.alarms.iter().any(|(alarm, _)| *alarm == kind)
    }

    fn has_lease(&self, id: i64) -> Result<bool, ReplayHalt> {
        match self.leases.get(&id) {
            Some(granted) => Ok(*granted),
            None => Ok(self.store.has_stored_lease(id)?),
        }
    }

    /// Returns whether a put passes the validation that etcd performs before a transaction.
    fn accepts(&self, put: &Put<'_>) -> Result<bool, ReplayHalt> {
        let keeps = put.keeps_value || put.keeps_lease;
        if keeps && self.store.get(put.key)?.is_none() {
            return Ok(false);
        }
        Ok(put.lease == 0 || self.has_lease(put.lease)?)
    }

    fn put(&mut self, put: &Put<'_>) -> Result<(), ReplayHalt> {
        if self.has_alarm(NO_SPACE) || !self.accepts(put)? {
            return Ok(());
        }
        self.store.reserve([put.key])?;
        self.store.put(put)
    }

    fn delete(&mut self, range: Range<'_>) -> Result<(), ReplayHalt> {
        let mut keys = BTreeSet::new();
        self.store.add_keys_in(range, &mut keys)?;
        self.store.reserve(keys.iter().map(Vec::as_slice))?;
        self.store.delete(keys);
        Ok(())
    }

    fn transaction(&mut self, transaction: &Transaction<'_>) -> Result<(), ReplayHalt> {
        if self.has_alarm(NO_SPACE) {
            let mut operations = transaction.success.iter().chain(&transaction.failure);
            if operations.any(|operation| matches!(operation, Operation::Put(_))) {
                return Ok(());
            }
            if transaction.has_put() {
                return stop(
                    "cannot determine the outcome of a write, because etcd versions handle \
                     nested transactions differently during a NOSPACE alarm",
                );
            }
        }
        // All comparisons, including nested ones, are evaluated before the first write.
        let mut chosen = Vec::new();
        self.choose(transaction, &mut chosen)?;
        let mut deleted: Vec<Range<'_>> = Vec::new();
        let mut needed: BTreeSet<Vec<u8>> = BTreeSet::new();
        for operation in &chosen {
            match operation {
                SelectedOperation::Put(put) => {
                    if !self.accepts(put)? {
                        return Ok(());
                    }
                    let keeps = put.keeps_value || put.keeps_lease;
                    if keeps && deleted.iter().any(|range| range.contains(put.key)) {
                        return stop(
                            "cannot replay a transaction that deletes a key and then reuses \
                             its value or lease",
                        );
                    }
                    needed.insert(put.key.into());
                }
                SelectedOperation::Delete(range) => {
                    self.store.add_keys_in(*range, &mut needed)?;
                    deleted.push(*range);
                }
            }
        }
        self.store.reserve(needed.iter().map(Vec::as_slice))?;
        for operation in chosen {
            match operation {
                SelectedOperation::Put(put) => self.store.put(put)?,
                SelectedOperation::Delete(range) => {
                    let mut keys = BTreeSet::new();
                    self.store.add_keys_in(range, &mut keys)?;
                    self.store.delete(keys);
                }
            }
        }
        Ok(())
    }

    /// Evaluates a transaction's comparisons and collects the operations to run.
    fn choose<'t>(
        &self,
        transaction: &'t Transaction<'t>,
        chosen: &mut Vec<SelectedOperation<'t>>,
    ) -> Result<(), ReplayHalt> {
        let mut succeeded = true;
        for compare in &transaction.compares {
            if !self.holds(compare)? {
                succeeded = false;
                break;
            }
        }
        let operations = if succeeded {
            &transaction.success
        } else {
            &transaction.failure
        };
        for operation in operations {
            match operation {
                Operation::Put(put) => chosen.push(SelectedOperation::Put(put)),
                Operation::Delete(range) => chosen.push(SelectedOperation::Delete(*range)),
                Operation::Transaction(inner) => self.choose(inner, chosen)?,
                Operation::Nothing => {}
            }
        }
        Ok(())
    }

    /// Returns whether a comparison holds for every key in its range. An empty range is compared as
    /// a single key with zeroed fields.
    fn holds(&self, compare: &Compare<'_>) -> Result<bool, ReplayHalt> {
        let mut holds = true;
        let mut any = false;
        self.store
            .for_each_in_range(compare.range, &mut |state, location| {
                any = true;
                holds = self.holds_for(compare, Some((&state, location)))?;
                Ok(holds)
            })?;
        if any {
            Ok(holds)
        } else {
            self.holds_for(compare, None)
        }
    }

    fn holds_for(
        &self,
        compare: &Compare<'_>,
        key: Option<(&KeyMetadata, ValueLocation)>,
    ) -> Result<bool, ReplayHalt> {
        let number = |field: fn(&KeyMetadata) -> i64| {
            let operand = if compare.operand_kind == compare.target {
                compare.number
            } else {
                0
            };
            key.map_or(0, |(state, _)| field(state)).cmp(&operand)
        };
        let order = match compare.target {
            Compare::VERSION => number(|state| state.version),
            Compare::CREATED => number(|state| state.create_revision),
            Compare::MODIFIED => number(|state| state.mod_revision.main),
            Compare::LEASE => number(|state| state.lease),
            Compare::VALUE => match key {
                // A key that does not exist has no value to compare.
                None => return Ok(false),
                Some((_, location)) => self.store.compare_value(location, compare.value)?,
            },
            _ => Ordering::Equal,
        };
        Ok(match compare.result {
            Compare::EQUAL => order.is_eq(),
            Compare::NOT_EQUAL => order.is_ne(),
            Compare::GREATER => order.is_gt(),
            Compare::LESS => order.is_lt(),
            _ => true,
        })
    }
}

fn stop(reason: &str) -> Result<(), ReplayHalt> {
    Err(ReplayHalt::Stop(reason.into()))
}

enum SelectedOperation<'t> {
    Put(&'t Put<'t>),
    Delete(Range<'t>),
}

impl Request<'_> {
    /// Returns whether the request needs permission when authentication is enabled. etcd rejects
    /// the same requests during a `CORRUPT` alarm.
    fn needs_authorization(&self) -> bool {
        matches!(
            self,
            Request::Put(_)
                | Request::Delete(_)
                | Request::Transaction(_)
                | Request::GrantLease { .. }
                | Request::RevokeLease(_)
        )
    }
}

impl Transaction<'_> {
    fn has_put(&self) -> bool {
        let mut operations = self.success.iter().chain(&self.failure);
        operations.any(|operation| match operation {
            Operation::Put(_) => true,
            Operation::Transaction(inner) => inner.has_put(),
            Operation::Delete(_) | Operation::Nothing => false,
        })
    }
}

impl Range<'_> {
    fn contains(&self, key: &[u8]) -> bool {
        match self.end {
            [] => key == self.key,
            [0] => key >= self.key,
            end => (self.key..end).contains(&key),
        }
    }
}
