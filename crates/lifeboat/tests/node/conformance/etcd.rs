//! Runs etcd on a given data directory, and reads everything that it stores.
//!
//! Requests use etcd's JSON gateway, because a seed makes too many to start etcdctl for each.

use super::truth::{Auth, BALLAST, Data, Entry};
use crate::support::node::{log_file, signal, wait_until};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;
use test_support::reserved_port::ReservedPort;

pub(super) const PASSWORD: &str = "secret";
pub(super) const USER_FLAG: &str = "--user=root:secret";
/// Holds the ballast once, but not twice.
const QUOTA_BYTES: u64 = 1900 << 10;

#[derive(Default)]
pub(super) struct Ports {
    client: ReservedPort,
    peer: ReservedPort,
}

impl Ports {
    pub(super) fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.client.number())
    }

    fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer.number())
    }

    /// Returns the flags that etcd and the restore commands have in common.
    pub(super) fn member_flags(&self) -> String {
        let peer = self.peer_url();
        format!("--name=m1 --initial-cluster=m1={peer} --initial-advertise-peer-urls={peer}")
    }

    pub(super) fn etcd_flags(&self) -> String {
        let (member, client, peer) = (self.member_flags(), self.endpoint(), self.peer_url());
        format!(
            "{member} --listen-client-urls={client} --advertise-client-urls={client} \
             --listen-peer-urls={peer} --quota-backend-bytes={QUOTA_BYTES} --bcrypt-cost=4 \
             --heartbeat-interval=50 --election-timeout=250"
        )
    }
}

pub(super) struct Etcd {
    child: Child,
    port: u16,
    token: RefCell<Option<String>>,
}

pub(super) fn encode(text: &str) -> String {
    STANDARD.encode(text)
}

pub(super) fn decode(value: &Value) -> String {
    let bytes = STANDARD.decode(value.as_str().unwrap_or_default()).unwrap();
    String::from_utf8(bytes).unwrap()
}

/// The gateway omits empty lists.
pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The gateway quotes 64-bit integers and omits zeros.
fn integer(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

impl Etcd {
    pub(super) fn start(program: &Path, ports: &Ports, data_dir: &Path) -> Etcd {
        let log = data_dir.with_extension("log");
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL"])
            .args([program, Path::new("--data-dir"), data_dir])
            .args(ports.etcd_flags().split(' '))
            .stderr(log_file(&log))
            .spawn();
        let mut etcd = Etcd {
            child: child.unwrap(),
            port: ports.client.number(),
            token: RefCell::default(),
        };
        wait_until("etcd", || {
            let is_running = etcd.child.try_wait().unwrap().is_none();
            assert!(is_running, "{}", std::fs::read_to_string(&log).unwrap());
            etcd.sign_in().ok()?;
            etcd.try_call("kv/range", &json!({"key": encode("any")}))
                .ok()
        });
        etcd
    }

    pub(super) fn stop(&mut self) {
        signal("-TERM", &self.child.id().to_string());
        self.child.wait().unwrap();
    }

    /// Also detects whether authentication is on, because etcd 3.4 has no `AuthStatus` call.
    fn sign_in(&self) -> Result<(), String> {
        self.token.take();
        let user = json!({"name": "root", "password": PASSWORD});
        match self.try_call("auth/authenticate", &user) {
            Ok(reply) => *self.token.borrow_mut() = reply["token"].as_str().map(Into::into),
            Err(error) if error.contains("authentication is not enabled") => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn post(&self, path: &str, body: &str) -> std::io::Result<String> {
        let mut request = format!("POST /v3/{path} HTTP/1.0\r\nHost: 127.0.0.1\r\n");
        if let Some(token) = &*self.token.borrow() {
            request += &format!("Authorization: {token}\r\n");
        }
        request += &format!("Content-Length: {}\r\n\r\n{body}", body.len());
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }

    pub(super) fn try_call(&self, path: &str, body: &Value) -> Result<Value, String> {
        let response = self.post(path, &body.to_string());
        let response = response.map_err(|error| error.to_string())?;
        match response.split_once("\r\n\r\n") {
            Some((head, body)) if head.contains("200 OK") => Ok(body.parse().unwrap()),
            _ if response.contains("invalid auth token") && self.token.borrow().is_some() => {
                self.sign_in()?;
                self.try_call(path, body)
            }
            _ => Err(format!("{path}: {response}")),
        }
    }

    pub(super) fn call(&self, path: &str, body: Value) -> Value {
        self.try_call(path, &body).unwrap()
    }

    pub(super) fn put(&self, key: &str, value: &str) -> Result<Value, String> {
        let put = json!({"key": encode(key), "value": encode(value)});
        self.try_call("kv/put", &put)
    }

    /// Reads only the revision and the keys. The ballast's values are omitted.
    pub(super) fn read_keys(&self) -> Data {
        let mut data = Data::default();
        for (from, to) in [("\0", BALLAST), (BALLAST, "\0")] {
            let range =
                json!({"key": encode(from), "range_end": encode(to), "keys_only": from == BALLAST});
            let reply = self.call("kv/range", range);
            data.revision = integer(&reply["header"]["revision"]);
            for stored in items(&reply["kvs"]) {
                let entry = Entry {
                    value: decode(&stored["value"]),
                    create_revision: integer(&stored["create_revision"]),
                    mod_revision: integer(&stored["mod_revision"]),
                    version: integer(&stored["version"]),
                    lease: integer(&stored["lease"]),
                };
                data.keys.insert(decode(&stored["key"]), entry);
            }
        }
        data
    }

    pub(super) fn read(&self) -> Data {
        self.sign_in().unwrap();
        let names = |path, field: &str| -> Vec<String> {
            let reply = self.call(path, json!({}));
            let names = items(&reply[field]).map(|name| name.as_str().unwrap().into());
            names.collect()
        };
        let leases = self.call("lease/leases", json!({}));
        let leases = items(&leases["leases"]).map(|lease| {
            let details = self.call("lease/timetolive", lease.clone());
            (integer(&lease["ID"]), integer(&details["grantedTTL"]))
        });
        let is_enabled = self.token.borrow().is_some();
        Data {
            leases: leases.collect(),
            auth: Auth {
                is_enabled,
                users: names("auth/user/list", "users"),
                roles: names("auth/role/list", "roles"),
            },
            ..self.read_keys()
        }
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
