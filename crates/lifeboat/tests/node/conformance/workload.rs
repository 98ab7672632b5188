//! Makes random changes to etcd, and records the state after each one.

use super::etcd::{Etcd, PASSWORD, encode};
use super::truth::{BALLAST, CONFIG_MAPS, COUNTER, Data, PLAIN_KEYS, SECRETS, State, Truth};
use crate::recovery::workload::Random;
use jiff::Timestamp;
use serde_json::{Value, json};

pub(super) const BALLAST_PARTS: usize = 4;

pub(super) struct Workload<'a> {
    pub etcd: Etcd,
    pub truth: &'a mut Truth,
    pub random: Random,
    /// The values of these fields in the next [`State`].
    pub span: usize,
    pub watch: Option<usize>,
    pub compacted: i64,
}

fn put(key: &str, value: &str) -> Value {
    json!({"request_put": {"key": encode(key), "value": encode(value)}})
}

fn delete(key: &str) -> Value {
    json!({"request_delete_range": {"key": encode(key)}})
}

fn object(kind: &str, name: &str, value: &str) -> String {
    let metadata = json!({"name": name, "namespace": "shop"});
    json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": {"is": value}})
        .to_string()
}

impl Workload<'_> {
    pub(super) fn record(&mut self, event: &str, began: Timestamp, data: Data) {
        self.truth.states.push(State {
            index: self.truth.states.len(),
            data,
            compacted: self.compacted,
            began,
            ended: Timestamp::now(),
            history: self.truth.histories.len() - 1,
            span: self.span,
            watch: self.watch,
            ..State::default()
        });
        self.truth.note(event);
    }

    fn apply(&mut self, path: &str, body: Value) {
        let began = Timestamp::now();
        self.etcd.call(path, body);
        let data = if path.starts_with("kv/") {
            let Data { leases, auth, .. } = self.truth.current().data.clone();
            Data {
                leases,
                auth,
                ..self.etcd.read_keys()
            }
        } else {
            self.etcd.read()
        };
        self.record(path, began, data);
    }

    /// Returns a value that no other state has. Its length identifies the history, because `diff`
    /// shows only lengths and revisions.
    fn value(&self) -> String {
        let padding = "x".repeat(self.truth.histories.len());
        format!("value{:04}{padding}", self.truth.states.len())
    }

    fn put_both(&self, name: &str) -> Vec<Value> {
        let map = object("ConfigMap", name, &self.value());
        vec![
            put(&format!("{PLAIN_KEYS}{name}"), &self.value()),
            put(&format!("{CONFIG_MAPS}{name}"), &map),
        ]
    }

    fn delete_both(&mut self, name: &str) {
        let deletions = [PLAIN_KEYS, CONFIG_MAPS].map(|prefix| delete(&format!("{prefix}{name}")));
        self.apply("kv/txn", json!({"success": deletions}));
    }

    fn transact(&mut self, mut operations: Vec<Value>) {
        operations.extend(self.put_both(COUNTER));
        self.apply("kv/txn", json!({"success": operations}));
    }

    /// Writes `kube-system` as the API server stores it. Its UID identifies the cluster.
    pub(super) fn install_kubernetes(&mut self) {
        let field = |number: u8, content: &str| {
            let [tag, length] = [number << 3 | 2, content.len() as u8].map(char::from);
            format!("{tag}{length}{content}")
        };
        let kind = field(1, "v1") + &field(2, "Namespace");
        let metadata = field(1, "kube-system") + &field(5, &self.value());
        let value = format!("k8s\0{}{}", field(1, &kind), field(2, &field(1, &metadata)));
        self.transact(vec![put("/registry/namespaces/kube-system", &value)]);
    }

    pub(super) fn write(&mut self) {
        let name = format!("item-{}", self.random.below(4));
        self.transact(self.put_both(&name));
    }

    pub(super) fn burst(&mut self) {
        self.write();
        for _ in 0..2 {
            let name = format!("item-{}", self.random.below(4));
            match self.random.below(5) {
                0 => self.delete_both(&name),
                1 | 2 => self.change_leases(),
                3 => {
                    let secret = object("Secret", &name, &encode(&self.value()));
                    self.transact(vec![put(&format!("{SECRETS}shop/{name}"), &secret)]);
                }
                _ => self.write(),
            }
        }
    }

    pub(super) fn create_and_delete(&mut self) {
        let name = format!("deleted-{}", self.truth.states.len());
        for _ in 0..2 {
            self.transact(self.put_both(&name));
        }
        let last = self.truth.current().index;
        self.delete_both(&name);
        self.truth.deletions.push((name, last));
    }

    fn change_leases(&mut self) {
        let leases = Vec::from_iter(self.truth.current().data.leases.keys().copied());
        if self.random.below(4) < leases.len() as u64 {
            let id = *self.random.pick(&leases).unwrap();
            return self.apply("lease/revoke", json!({"ID": id}));
        }
        let id = self.truth.states.len();
        self.apply("lease/grant", json!({"ID": id, "TTL": 7200 + id}));
        if self.random.below(3) > 0 {
            let mut leased = put(&format!("/leased/{id}"), &self.value());
            leased["request_put"]["lease"] = id.into();
            self.transact(vec![leased]);
        }
    }

    pub(super) fn add_user_and_role(&mut self) {
        let name = match self.truth.current().data.auth.users.len() {
            0 => "root".into(),
            _ => self.value(),
        };
        self.apply("auth/user/add", json!({"name": name, "password": PASSWORD}));
        self.apply("auth/role/add", json!({"name": name}));
        self.apply("auth/user/grant", json!({"user": name, "role": name}));
    }

    pub(super) fn toggle_authentication(&mut self) {
        if self.truth.current().data.auth.is_enabled {
            self.apply("auth/disable", json!({}));
        } else {
            self.add_user_and_role();
            self.apply("auth/enable", json!({}));
        }
    }

    pub(super) fn compact(&mut self) {
        self.compacted = self.truth.current().data.revision;
        let compaction = json!({"revision": self.compacted, "physical": true});
        self.apply("kv/compaction", compaction);
    }

    /// Writes 256 KiB of the ballast.
    pub(super) fn write_ballast(&mut self, part: usize) {
        let value = "b".repeat(16_000);
        let puts = (0..16).map(|number| put(&format!("{BALLAST}{part}-{number}"), &value));
        self.transact(puts.collect());
    }
}
