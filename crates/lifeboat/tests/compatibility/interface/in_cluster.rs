//! Collects the JSON fields, metrics and legacy CRDs that are only observable on a running cluster.
//!
//! A field is observed only if this scenario makes it appear, so a command that is added here
//! should run once for each state in which its output has different fields.

use super::command_line::{PLUGIN, command};
use super::manifests::{crds, manifests};
use super::merge;
use crate::support::cluster::{
    OTHER_IMAGE, OperatorCluster, SHARED_MACHINE, bare_cluster, get, other_program,
};
use crate::support::full_etcd;
use crate::support::node::{BackupServerProcess, log_file, text, told, wait_until};
use crate::support::operator::Operator;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Command, Output};
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;
use test_support::kubernetes::faults::ClusterFault;

/// The keys of these objects are data, such as the names of backups or resources.
const MAPS: [&str; 4] = ["reasons", "resources", "sha256", "writers"];
/// These contain Kubernetes objects or parts of them.
const OPAQUE: [&str; 3] = ["object", "metadata", "data"];
/// Servers compute this at the lowest CPU priority, so it may not be there yet. Its fields are
/// recorded with the CRD of `NodeBackup`.
const BACKGROUND_RESULT: &str = "next_upgrade";
const WEB: &str = "configmap web -n default";

struct Scenario {
    cluster: OperatorCluster,
    /// The working directory of all commands.
    dir: PathBuf,
    found: Value,
}

pub(super) fn observe() -> Option<Value> {
    let cluster = bare_cluster(1, None)?;
    let dir = cluster.dir().join("interface");
    std::fs::create_dir_all(dir.join("offsite")).unwrap();
    let mut scenario = Scenario {
        cluster,
        dir,
        found: json!({}),
    };
    let operator = scenario.start_operator();
    let server = scenario.start_server();
    scenario.change_objects();
    scenario.observe_plugin();
    scenario.observe_metrics(&operator, &server);
    drop(server);
    scenario.observe_node();
    scenario.observe_offsite();
    scenario.observe_full_etcd();
    scenario.observe_outage();
    Some(scenario.found)
}

impl Scenario {
    /// `$NODE` stands for the flags that find the node's etcd, and `$OFFSITE` for a destination.
    fn command(&self, line: &str) -> Command {
        let root = self.cluster.nodes().remove(0).root;
        let line = line
            .replace(
                "$NODE",
                &format!("--host-root {} --min-free 1", text(&root)),
            )
            .replace("$OFFSITE", &format!("file://{}/offsite", text(&self.dir)));
        let mut command = command(&line);
        command
            .current_dir(&self.dir)
            .env("KUBECONFIG", self.cluster.kubeconfig());
        command
    }

    fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    fn run_ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {}", told(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command with `--output json`, and notes its fields. The exit code may report a finding.
    fn json(&mut self, name: &str, arguments: &str) -> Value {
        let output = self.run(&format!("{name} {arguments} --output json"));
        self.note(name, &output)
    }

    fn note(&mut self, name: &str, output: &Output) -> Value {
        let documents = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        let documents: Vec<Value> = documents.map_while(Result::ok).collect();
        assert!(!documents.is_empty(), "{name}: {}", told(output));
        let mut fields = BTreeSet::new();
        documents
            .iter()
            .for_each(|json| add_fields(json, "", &mut fields));
        merge(&mut self.found["json"][name], &json!(fields));
        documents[0].clone()
    }

    fn plugin_json(&mut self, name: &str, arguments: &str) -> Value {
        self.json(&format!("{PLUGIN} {name}"), arguments)
    }

    /// Without `--crds`, so that the operator creates the CRDs of the legacy API groups.
    fn start_operator(&mut self) -> Operator {
        let manifests = manifests(&format!("--image {OTHER_IMAGE}"));
        let objects = manifests.split("---\n");
        let objects: Vec<_> = objects
            .filter(|text| !text.contains("kind: Deployment\n"))
            .collect();
        self.cluster.apply(&objects.join("---\n"));
        self.json("status", "");
        let log = self.dir.join("operator.log");
        let flags = format!(
            "--image {OTHER_IMAGE} --identity a {}",
            SHARED_MACHINE.join(" ")
        );
        let operator = Operator::spawn(self.command(&format!("operator {flags}")), log);
        wait_until("a backup", || {
            self.run("status").status.success().then_some(())
        });
        let installed = get(&self.cluster, &["crds"]).unwrap();
        self.found["legacy_crds"] = crds(installed["items"].as_array().unwrap());
        operator
    }

    /// A second backup server, which uploads its backups and whose repository is in `backups`.
    fn start_server(&self) -> BackupServerProcess {
        std::fs::write(
            self.dir.join("public"),
            self.run_ok("offsite keygen private"),
        )
        .unwrap();
        let log = self.dir.join("server.log");
        let mut command = self.command(
            "backup-server $NODE --backup-path backups --listen 127.0.0.1:0 \
             --offsite $OFFSITE --offsite-recipients public",
        );
        command.arg("--schedule=@every 5s").stderr(log_file(&log));
        let child = command.spawn().unwrap();
        let server = BackupServerProcess { child, log };
        wait_until("the server's first backup", || {
            self.run("verify latest --backup-path backups")
                .status
                .success()
                .then_some(())
        });
        server
    }

    /// Leaves a created, a changed and a deleted object in both change logs.
    fn change_objects(&self) {
        for line in [
            "create configmap web --from-literal=a=1",
            r#"patch configmap web -p {"data":{"a":"2"}}"#,
            "create configmap gone",
            "delete configmap gone",
        ] {
            let _ = self
                .cluster
                .kubectl_ok(&line.split(' ').collect::<Vec<_>>());
        }
        self.run_ok(&format!("{PLUGIN} backup"));
        let log = "log configmap gone -n default --output json";
        for line in [
            format!("{PLUGIN} {log}"),
            format!("{log} --backup-path backups"),
        ] {
            wait_until(&line, || {
                told(&self.run(&line)).contains("\"deleted\"").then_some(())
            });
        }
    }

    fn observe_plugin(&mut self) {
        self.run_ok("runbook");
        self.json("status", "");
        for name in ["status", "list", "top", "upgrade-check", "report"] {
            self.plugin_json(name, "");
        }
        self.observe_space(&format!("{PLUGIN} space"), "");
        self.plugin_json("get", WEB);
        self.plugin_json("get", "configmaps -n default");
        self.plugin_json("log", "configmaps -n default --patch");
        self.plugin_json("log", "configmaps -n default --sum");
        let created = get(&self.cluster, &["configmap", "web"]).unwrap();
        let created = created["metadata"]["creationTimestamp"].as_str().unwrap();
        let before =
            created.parse::<jiff::Timestamp>().unwrap() - jiff::SignedDuration::from_secs(1);
        self.plugin_json("diff", &format!("configmaps -n default --at {before}"));
    }

    fn observe_metrics(&mut self, operator: &Operator, server: &BackupServerProcess) {
        let of_server = wait_until(
            "the metrics of a backup, an upload and the change log",
            || {
                let (_, metrics) = server.get("/metrics");
                let names = [
                    "snapshot_revision",
                    "change_log_until",
                    "offsite_last_copied",
                ];
                names
                    .iter()
                    .all(|name| metrics.contains(name))
                    .then_some(metrics)
            },
        );
        let mut found = BTreeSet::new();
        for line in of_server.lines().chain(operator.get("/metrics").1.lines()) {
            if let Some((name, kind)) = line
                .strip_prefix("# TYPE ")
                .and_then(|rest| rest.split_once(' '))
            {
                let suffix = if kind == "counter" { "_total" } else { "" };
                found.extend([format!("{name}{suffix}"), format!("{name}{suffix}: {kind}")]);
            } else if let Some((name, labels)) =
                line.split_once('{').filter(|_| !line.starts_with('#'))
            {
                let labels = labels
                    .split("\",")
                    .filter_map(|label| label.split_once('='));
                found.extend(labels.map(|(label, _)| format!("{name}{{{label}}}")));
            }
        }
        found.retain(|name| !(name.contains("upgrade") && name.contains('{')));
        self.found["metrics"] = json!(found);
    }

    fn observe_node(&mut self) {
        const HERE: &str = "--backup-path backups";
        self.json("backup-server", &format!("$NODE {HERE} --dry-run"));
        self.json("cluster-backup", "$NODE --backup-dir backups");
        let first = self.json("list", HERE);
        for line in ["delete configmap kube-root-ca.crt", "create configmap new"] {
            let _ = self
                .cluster
                .kubectl_ok(&line.split(' ').collect::<Vec<_>>());
        }
        self.json("cluster-backup", "$NODE --backup-dir backups");
        let first = first[0]["name"].as_str().unwrap();
        self.json("diff", &format!("latest {first} {HERE}"));
        self.json("diff", &format!("{first} latest {HERE}"));
        self.json("verify", &format!("latest {HERE}"));
        std::fs::write(self.dir.join("corrupt.db"), vec![7; (1 << 16) + 32]).unwrap();
        self.json("verify", "corrupt.db");
        for arguments in [
            "--data-dir restored",
            "--data-dir bumped --bump-revision auto",
            "--data-dir planned --plan",
            "--to-snapshot new.db --bump-revision auto",
        ] {
            self.json("restore", &format!("latest {HERE} {arguments}"));
        }
        for name in ["top", "upgrade-check", "drill"] {
            self.json(name, HERE);
        }
        // The kubelets are too old for this version, which is a finding.
        self.json("upgrade-check", &format!("{HERE} --to 1.99"));
        for arguments in [WEB, "configmaps -n default"] {
            self.json("get", &format!("{arguments} {HERE}"));
        }
        for flag in ["--patch", "--sum"] {
            self.json("log", &format!("configmaps -n default {flag} {HERE}"));
        }
        // The plugin of any version reads this format from the servers.
        for (name, arguments) in [
            ("get", WEB),
            ("log", "configmaps -n default --patch"),
            ("top", ""),
            ("upgrade-check", ""),
        ] {
            let name = format!("{name} --output lines");
            let output = self.run(&format!("{name} {arguments} {HERE}"));
            self.note(&name, &output);
        }
        self.observe_space("space", &format!("$NODE {HERE}"));
        let retention = "--type RetentionNumber --max-number-of-backups 1 --dry-run";
        self.json("prune-backups", &format!("{HERE} {retention}"));
    }

    /// `objects_at` is reported only if etcd has changed since the newest backup.
    fn observe_space(&mut self, name: &str, arguments: &str) {
        wait_until("a report that is older than etcd's data", || {
            let label = format!("changed={}", jiff::Timestamp::now().as_millisecond());
            let change = ["label", "--overwrite", "namespace", "default", &label];
            let _ = self.cluster.kubectl_ok(&change);
            self.json(name, arguments).get("objects_at").cloned()
        });
    }

    fn observe_offsite(&mut self) {
        self.json(
            "offsite copy",
            "$OFFSITE --recipients public --backup-path backups",
        );
        self.json("offsite list", "$OFFSITE --key private");
        self.json(
            "restore",
            "$OFFSITE --offsite-key private --data-dir downloaded --backup-path backups",
        );
    }

    /// `cluster-restore` has no `--host-root`, so it runs with the node's directories mounted.
    fn diagnose(&mut self) {
        let root = self.cluster.nodes().remove(0).root;
        let script = r#"mount --bind "$0/etc" /etc && mount --bind "$0/var/lib" /var/lib && \
            exec "$@" cluster-restore --backup-path backups --output json"#;
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "sh", "-c", script])
            .arg(root)
            .arg(other_program());
        let output = command.current_dir(&self.dir).output().unwrap();
        self.note("cluster-restore", &output);
    }

    fn observe_full_etcd(&mut self) {
        let server = TestEtcd::start_with(&require_default().unwrap(), &full_etcd::quota(8));
        full_etcd::fill_up(&server, full_etcd::KEYS);
        let endpoint = &server.endpoint;
        self.json(
            "space",
            &format!("--endpoints {endpoint} --backup-path none --min-free 1"),
        );
    }

    fn observe_outage(&mut self) {
        // A restore needs more of etcd's flags than the simulated node has.
        let node = self.cluster.nodes().remove(0);
        let manifest = node.root.join("etc/kubernetes/manifests/etcd.yaml");
        let name = node.root.file_name().unwrap().to_str().unwrap();
        let flags = format!(
            "- etcd\n    - --name={name}\n    - --initial-advertise-peer-urls={}\n",
            node.etcd_endpoint
        );
        let pod = std::fs::read_to_string(&manifest).unwrap();
        let pod = pod
            .replacen("- etcd\n", &flags, 1)
            .replace("10.0.0.5", "127.0.0.1");
        std::fs::write(manifest, pod).unwrap();
        self.diagnose();
        self.cluster
            .fault(ClusterFault::Stop, "etcd/node-1")
            .unwrap();
        self.diagnose();
        self.run("cluster-backup $NODE --backup-dir backups");
        self.run("offsite copy file:///dev/null/missing --recipients public --backup-path backups");
        self.json("logbook", "--backup-path backups");
    }
}

/// Adds the path of each field, and for scalars also the path with the type.
fn add_fields(value: &Value, at: &str, all: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Object(fields) => {
            let parent = at.rsplit('.').next().unwrap_or_default();
            if OPAQUE.contains(&parent) {
                return;
            }
            for (name, value) in fields.iter().filter(|(name, _)| *name != BACKGROUND_RESULT) {
                let name = if MAPS.contains(&parent) { "*" } else { name };
                let at = format!("{at}.{name}").trim_start_matches('.').to_string();
                add_fields(value, &at, all);
                all.insert(at);
            }
            return;
        }
        Value::Array(items) => {
            return items
                .iter()
                .for_each(|item| add_fields(item, &format!("{at}[]"), all));
        }
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
    };
    all.insert(format!("{at}: {kind}"));
}
