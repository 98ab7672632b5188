//! Drives a real etcd through a sequence of steps on a fake clock.
//!
//! An incarnation is one continuous history of changes. It ends when etcd restarts empty or with
//! older data. `ground_truth` records the actual states, `queries` checks the answers of
//! etcd-lifeboat against them, and `random` generates step sequences.

mod ground_truth;
mod queries;
pub(crate) mod random;

use crate::support::node::clock::Clock;
use crate::support::node::on_disk::snapshot;
use crate::support::node::restore::take_into_log;
use crate::support::node::{backup_command, command, text, told, wait_until};
use ground_truth::{GroundTruth, ObservationLog, State};
use repository::change_log::{ChangeLog, SnapshotClusterAndTime, taken_at};
use repository::directory::Repository;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;

const MAPS: &str = "/registry/configmaps/shop/";
pub(crate) const HOUR: i64 = 60;
pub(crate) const DAY: i64 = 24 * HOUR;

/// A single-member cluster and the record of everything that happened to it.
pub(crate) struct ClusterScenario {
    pub server: TestEtcd,
    pub truth: GroundTruth,
    clock: Clock,
    dir: TempDir,
    /// The member's name and peer URL.
    member: [String; 2],
    /// The cluster's other node and its observations.
    other: Option<(TestEtcd, ObservationLog)>,
    is_on_other: bool,
    /// The transcript for failure messages.
    steps: Vec<String>,
    answers: Vec<String>,
    faults: Vec<String>,
}

/// Encodes `kube-system` as the API server stores it. Its UID identifies the cluster.
fn namespace(uid: &str) -> Vec<u8> {
    let field = |number: u8, content: &[u8]| {
        let head = [number << 3 | 2, content.len() as u8];
        [&head[..], content].concat()
    };
    let kind = [field(1, b"v1"), field(2, b"Namespace")].concat();
    let metadata = [field(1, b"kube-system"), field(5, uid.as_bytes())].concat();
    let object = field(1, &metadata);
    [b"k8s\0".to_vec(), field(1, &kind), field(2, &object)].concat()
}

impl ClusterScenario {
    /// Returns `None` if etcd or a library is missing, in which case the test is skipped.
    pub(crate) fn begin() -> Option<ClusterScenario> {
        let mut story = ClusterScenario::begin_without_kubernetes()?;
        story.install_kubernetes();
        Some(story)
    }

    pub(crate) fn begin_without_kubernetes() -> Option<ClusterScenario> {
        let dir = TempDir::new().unwrap();
        let clock = Clock::new(dir.path())?;
        let server = TestEtcd::start(&require_default()?);
        let member = member_of(&server);
        std::fs::create_dir(dir.path().join("backups")).unwrap();
        let mut story = ClusterScenario {
            server,
            truth: GroundTruth::default(),
            clock,
            dir,
            member,
            other: None,
            is_on_other: false,
            steps: Vec::new(),
            answers: Vec::new(),
            faults: Vec::new(),
        };
        story.begin_incarnation();
        Some(story)
    }

    /// Each node has a repository of its own.
    pub(crate) fn repository(&self) -> PathBuf {
        self.dir.path().join(if !self.is_on_other {
            "backups"
        } else {
            "backups-of-other"
        })
    }

    pub(crate) fn now(&self) -> jiff::Timestamp {
        self.clock.now()
    }

    fn step(&mut self, what: &str) {
        let revision = self.server.client().member_id_and_revision().1;
        let at = self.now();
        self.steps
            .push(format!("{at} {what} -> revision {revision}"));
    }

    /// Writes the namespace that the API server creates in an empty etcd.
    fn install_kubernetes(&mut self) {
        let uid = format!("uid-{}", self.truth.now().incarnation);
        let client = self.server.client();
        client.put(b"/registry/namespaces/kube-system", &namespace(&uid));
        self.step("Kubernetes is installed");
    }

    fn begin_incarnation(&mut self) {
        let revision = self.server.client().member_id_and_revision().1;
        let state = self.read_etcd();
        self.truth.begin_incarnation(self.now(), revision, state);
    }

    /// Reads the current state directly from etcd.
    fn read_etcd(&self) -> State {
        let all = ["get", MAPS, "--prefix", "--print-value-only"];
        let all = self.server.etcdctl_ok(&all);
        let maps = all.lines().filter(|line| !line.is_empty());
        maps.map(|map| content_of(&serde_json::from_str(map).unwrap()))
            .collect()
    }

    pub(crate) fn later(&mut self, minutes: i64) {
        self.clock.move_by(minutes * 60);
    }

    /// Writes a ConfigMap, as the API server does.
    pub(crate) fn put(&mut self, name: &str, value: &str) {
        let at = self.now();
        let map = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {
                "name": name,
                "namespace": "shop",
                "managedFields": [{"manager": "kubectl", "operation": "Update", "time": at}],
            },
            "data": {"is": value},
        });
        let key = format!("{MAPS}{name}");
        let client = self.server.client();
        let revision = client.put(key.as_bytes(), map.to_string().as_bytes());
        self.truth.change(at, revision, name, Some(value));
        self.step(&format!("put {name}={value}"));
    }

    pub(crate) fn delete(&mut self, name: &str) {
        let at = self.now();
        self.server.etcdctl_ok(&["del", &format!("{MAPS}{name}")]);
        let revision = self.server.client().member_id_and_revision().1;
        self.truth.change(at, revision, name, None);
        self.step(&format!("delete {name}"));
    }

    /// Rewrites every object unchanged, so that after a compaction nothing reveals its age.
    pub(crate) fn write_all_again(&mut self) {
        for (name, value) in self.truth.now().state.clone() {
            self.put(&name, &value);
        }
        self.install_kubernetes();
    }

    /// Removes all history from etcd, as the API server does every five minutes.
    pub(crate) fn compact(&mut self) {
        let revision = self.server.client().member_id_and_revision().1.to_string();
        let compacted = self.server.etcdctl(&["compact", "--physical", &revision]);
        // etcd reports an error if nothing has changed since the last compaction.
        let is_done = told(&compacted).contains("has been compacted");
        assert!(
            compacted.status.success() || is_done,
            "{}",
            told(&compacted)
        );
        self.step("compact");
    }

    /// Takes a backup, adds its changes to the change log, and returns its name.
    pub(crate) fn back_up(&mut self) -> String {
        self.back_up_with(&[])
    }

    pub(crate) fn back_up_with(&mut self, flags: &[&str]) -> String {
        self.later(1);
        let repository = self.repository();
        let mut backup = backup_command(&self.server, &repository, flags);
        self.clock.show_to(&mut backup);
        let output = backup.output().unwrap();
        assert!(output.status.success(), "{}", told(&output));
        let opened = Repository::open(&repository).unwrap();
        let entries = opened.entries().unwrap();
        let newest = entries.iter().max_by_key(|entry| &entry.name).unwrap();
        let record = newest.metadata().unwrap();
        let reading = SnapshotClusterAndTime {
            cluster_id: u64::from_str_radix(&record.member.cluster_id, 16).unwrap(),
            at: taken_at(record),
        };
        let log = ChangeLog::for_repository(&opened);
        take_into_log(&log, &snapshot(&repository, &newest.name), &reading);
        self.truth.observe(reading.at);
        self.step(&format!("back up as {}", newest.name));
        self.later(1);
        newest.name.clone()
    }

    pub(crate) fn prune(&mut self, policy: &[&str]) {
        let mut prune = self.program(&[&["prune-backups"], policy].concat());
        let output = prune.output().unwrap();
        assert!(output.status.success(), "{}", told(&output));
        self.step("prune");
    }

    /// Updates the change log from the member, as a backup server does every few minutes.
    pub(crate) fn read_changes(&mut self) {
        self.later(1);
        let status = ["endpoint", "status", "-w", "json"];
        let status: Value = serde_json::from_str(&self.server.etcdctl_ok(&status)).unwrap();
        let reading = SnapshotClusterAndTime {
            cluster_id: status[0]["Status"]["header"]["cluster_id"]
                .as_u64()
                .unwrap(),
            at: self.now(),
        };
        let read = self.server.snapshot("changes.db", &[]);
        let log = ChangeLog::for_repository(&Repository::open(&self.repository()).unwrap());
        take_into_log(&log, &read, &reading);
        self.truth.observe(reading.at);
        self.step("read the changes");
        self.later(1);
    }

    /// Restarts etcd with the same name and URLs on a data directory that `make` creates. This
    /// starts a new incarnation, unless `make` fails.
    fn begin_with(
        &mut self,
        what: &str,
        make: impl FnOnce(&ClusterScenario, &Path) -> Result<(), String>,
    ) {
        self.later(1);
        self.server.stop();
        let data_dir = self.server.data_dir();
        let old = data_dir.with_extension("old");
        std::fs::rename(&data_dir, &old).unwrap();
        let made = make(self, &data_dir);
        if made.is_err() {
            std::fs::rename(&old, &data_dir).unwrap();
        } else {
            std::fs::remove_dir_all(&old).unwrap();
        }
        let binaries = self.server.binaries.clone();
        self.server.restart(&binaries);
        match made {
            Ok(()) => {
                self.begin_incarnation();
                self.step(&format!("NEW LIFE: {what}"));
            }
            Err(said) => self.step(&format!("{what}: refused: {said}")),
        }
    }

    /// Starts a new incarnation with an empty data directory.
    pub(crate) fn empty_etcd(&mut self) {
        self.begin_with("the data directory is emptied", |_, _| Ok(()));
        self.install_kubernetes();
    }

    /// Starts a new incarnation with `etcdutl snapshot restore` and its default token.
    pub(crate) fn restore_with_etcdutl(&mut self, backup: &str, bump: Option<u32>) {
        let bump = bump.map(|bump| format!("--bump-revision={bump} --mark-compacted"));
        let bump = bump.unwrap_or_default();
        let what = format!("etcdutl snapshot restore {backup} {bump}");
        self.begin_with(&what, |story, data_dir| {
            let etcdutl = story.server.binaries.etcdutl.as_ref().unwrap();
            let mut restore = Command::new(etcdutl);
            restore.args(["snapshot", "restore"]);
            restore.arg(snapshot(&story.repository(), backup));
            restore.args(story.member_flags(data_dir));
            let output = restore.args(bump.split_whitespace()).output().unwrap();
            assert!(output.status.success(), "{}", told(&output));
            Ok(())
        });
    }

    /// Starts a new incarnation with `etcd-lifeboat restore`, unless the restore is refused.
    pub(crate) fn restore_with_lifeboat(&mut self, args: &[&str]) {
        let what = format!("etcd-lifeboat restore {}", args.join(" "));
        self.begin_with(&what, |story, data_dir| {
            let mut restore = story.program(&[&["restore"], args].concat());
            let output = restore.args(story.member_flags(data_dir)).output().unwrap();
            if output.status.success() {
                Ok(())
            } else {
                Err(told(&output))
            }
        });
    }

    /// Stops the member, copies its data directory, and restarts it.
    pub(crate) fn copy_data_dir(&mut self) -> PathBuf {
        self.server.stop();
        let copy = self.dir.path().join(format!("copy-{}", self.steps.len()));
        copy_dir(&self.server.data_dir(), &copy);
        let binaries = self.server.binaries.clone();
        self.server.restart(&binaries);
        self.step("the data directory is copied");
        copy
    }

    /// Starts a new incarnation from a copy of the data directory.
    pub(crate) fn revert_data_dir(&mut self, copy: &Path) {
        self.begin_with("the copy of the data directory is put back", |_, to| {
            copy_dir(copy, to);
            Ok(())
        });
    }

    /// Replaces the member with a new one. The incarnation continues.
    pub(crate) fn replace_member(&mut self) {
        let learner = TestEtcd::start_learner(&self.server);
        self.server.promote(&learner);
        let (id, _) = self.server.client().member_id_and_revision();
        let old = std::mem::replace(&mut self.server, learner);
        let id = format!("{id:x}");
        // etcd rejects the removal until the new member has been connected for five seconds.
        wait_until("the old member is removed", || {
            let removed = self.server.etcdctl(&["member", "remove", &id]);
            removed.status.success().then_some(())
        });
        drop(old);
        self.member = member_of(&self.server);
        self.step("another member takes the place of the old one");
    }

    /// Switches queries and backups to the other node, which joins the cluster on the first call.
    /// No new incarnation can be started after that.
    pub(crate) fn on_other_node(&mut self) {
        let (other, observations) = self.other.take().unwrap_or_else(|| {
            let learner = TestEtcd::start_learner(&self.server);
            self.server.promote(&learner);
            std::fs::create_dir(self.dir.path().join("backups-of-other")).unwrap();
            (learner, ObservationLog::new())
        });
        let own = std::mem::replace(&mut self.server, other);
        let own_observations = std::mem::replace(&mut self.truth.observations, observations);
        self.other = Some((own, own_observations));
        self.is_on_other = !self.is_on_other;
        self.step("on the other node");
    }

    fn member_flags(&self, data_dir: &Path) -> [String; 4] {
        let [name, url] = &self.member;
        [
            format!("--data-dir={}", text(data_dir)),
            format!("--name={name}"),
            format!("--initial-cluster={name}={url}"),
            format!("--initial-advertise-peer-urls={url}"),
        ]
    }

    /// Builds an etcd-lifeboat command that uses the scenario's clock and repository.
    fn program(&self, args: &[&str]) -> Command {
        let mut command = command(args);
        command.arg("--backup-path").arg(self.repository());
        self.clock.show_to(&mut command);
        command
    }

    /// Returns the steps and the wrong answers, if any answer was wrong.
    fn wrong(&self) -> Option<String> {
        let (steps, faults) = (self.steps.join("\n"), self.faults.join("\n\n"));
        (!self.faults.is_empty()).then(|| format!("\n{steps}\n\n{faults}\n"))
    }

    /// Fails the test if an answer was wrong.
    pub(crate) fn end(self) {
        println!("{}\n\n{}", self.steps.join("\n"), self.answers.join("\n\n"));
        if let Some(wrong) = self.wrong() {
            panic!("{wrong}");
        }
    }
}

/// The name and the content of a ConfigMap.
fn content_of(map: &Value) -> (String, String) {
    let text = |value: &Value| value.as_str().unwrap().to_string();
    (text(&map["metadata"]["name"]), text(&map["data"]["is"]))
}

fn member_of(server: &TestEtcd) -> [String; 2] {
    let members = server.etcdctl_ok(&["member", "list", "-w", "json"]);
    let members: Value = serde_json::from_str(&members).unwrap();
    let id = server.client().member_id_and_revision().0;
    let members = members["members"].as_array().unwrap();
    let own = members.iter().find(|one| one["ID"] == id).unwrap();
    [&own["name"], &own["peerURLs"][0]].map(|value| value.as_str().unwrap().into())
}

fn copy_dir(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status();
    assert!(copied.unwrap().success());
}
