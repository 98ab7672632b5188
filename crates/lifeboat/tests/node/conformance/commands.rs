//! Runs a request through the real binary, and reads the data that it returned or wrote.

use super::etcd::{Etcd, Ports, USER_FLAG, decode, encode, items};
use super::machines::Machine;
use super::request::{Command, Point, Request, Source};
use super::site::Site;
use super::truth::{BALLAST, CONFIG_MAPS, COUNTER, Data, Entry, PLAIN_KEYS, SECRETS, State, Truth};
use crate::support::node::{log_file, text, told};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::process::Output;
use test_support::node_trees::NodeTreeKind;
use test_support::web_ui::RunningUi;

/// The part of the logged keys that a command reveals.
pub(super) type View = BTreeMap<String, String>;

#[derive(Default)]
pub(super) struct Outcome {
    pub arguments: String,
    pub code: Option<i32>,
    pub output: String,
    pub view: View,
    pub has_warning: bool,
    pub has_written: bool,
    /// The kinds of caveats, for commands that report them as JSON.
    pub caveats: Option<Vec<String>>,
    /// What a real etcd serves after the restore.
    pub restored: Option<Data>,
    /// Why that etcd rejected a write.
    pub write_error: Option<String>,
    json: Value,
}

impl Outcome {
    fn new(arguments: String, output: &Output) -> Outcome {
        let json: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let printed = match json {
            Value::Null => told(output),
            _ => format!("{json}\n{}", String::from_utf8_lossy(&output.stderr)),
        };
        Outcome {
            arguments,
            code: output.status.code(),
            has_warning: printed.lines().any(|line| line.starts_with("warning")),
            output: printed,
            json,
            ..Outcome::default()
        }
    }
}

fn is_logged(truth: &Truth, key: &str) -> bool {
    !(truth.excludes_secrets && key.starts_with(SECRETS))
}

/// Finds the workload's value in an object, whatever its format.
fn value_in(object: &str) -> Option<String> {
    let rest = object[object.find("value0")?..].chars();
    Some(rest.take_while(char::is_ascii_alphanumeric).collect())
}

/// Returns what a command must show for the given data.
pub(super) fn view_of(truth: &Truth, request: &Request, data: &Data) -> View {
    if request.command == Command::Drill {
        return View::from([("revision".into(), data.revision.to_string())]);
    }
    let show = |key: &str, entry: &Entry| {
        let (
            Entry {
                value,
                mod_revision,
                ..
            },
            is_plain,
        ) = (entry, key.starts_with(PLAIN_KEYS));
        let name = key.strip_prefix(CONFIG_MAPS);
        match (request.command, &request.point) {
            (_, Point::BeforeDeletion(deleted, _)) if name != Some(deleted) => None,
            (Command::Ui, _) if name != Some(COUNTER) => None,
            (Command::Get | Command::PluginGet | Command::Ui, _) => name.and(value_in(value)),
            (Command::RestoreKeys | Command::DiffRaw, _) => is_plain.then(|| value.clone()),
            (Command::GetRaw, _) => is_plain.then(|| format!("{value} at {mod_revision}")),
            (Command::Diff, _) if key.starts_with(BALLAST) => None,
            (Command::Diff, _) => Some(format!("{} bytes at {mod_revision}", value.len())),
            _ => Some(format!("{entry:?}")),
        }
    };
    let logged = data.keys.iter().filter(|(key, _)| is_logged(truth, key));
    logged
        .filter_map(|(key, entry)| Some((key.clone(), show(key, entry)?)))
        .collect()
}

pub(super) struct Runner<'a> {
    site: &'a Site,
    systemd: Machine<'a>,
    /// The platforms take turns.
    platforms: [(NodeTreeKind, Option<Machine<'a>>); 2],
    /// The etcd that `restore-keys` writes to.
    target: Option<(Etcd, Ports)>,
}

impl<'a> Runner<'a> {
    pub(super) fn new(site: &'a Site, seed: u64) -> Option<Self> {
        let rancher = [NodeTreeKind::K3s, NodeTreeKind::Rke2][seed as usize % 2];
        Some(Runner {
            site,
            systemd: Machine::boot(site, None)?,
            platforms: [(rancher, None), (NodeTreeKind::OpenShift, None)],
            target: None,
        })
    }

    /// `near` is the state that the request refers to, or any state if there is none.
    pub(super) fn run(&mut self, truth: &Truth, request: &Request, near: &State) -> Outcome {
        std::fs::remove_dir_all(self.site.path("scratch")).unwrap();
        std::fs::create_dir(self.site.path("scratch")).unwrap();
        match request.command {
            Command::Restore
            | Command::RestoreToSnapshot
            | Command::ClusterRestore
            | Command::PlatformSteps => self.restore(truth, request),
            Command::RestoreKeys => self.restore_keys(truth, request),
            Command::Drill => self.drill(request),
            Command::Get | Command::PluginGet => self.get(request),
            Command::GetRaw => self.get_raw(request),
            Command::Diff => self.diff(truth, request),
            Command::DiffRaw => self.diff_raw(truth, request, near),
            Command::Ui => self.ui(truth, request),
        }
    }

    fn source(&self, request: &Request) -> Option<String> {
        let (url, root) = (self.site.url(), self.site.root());
        let path = request.snapshot.as_ref().map(|one| text(&one.path));
        Some(match request.source {
            Source::Directory => return None,
            Source::Latest => "latest".into(),
            Source::Url => format!("{url} --offsite-key={root}/files/key"),
            Source::Name if request.has_directory => path?.rsplit('/').next()?.into(),
            _ => path?.into(),
        })
    }

    /// Returns the arguments that select the data. `flag` precedes the source.
    pub(super) fn selection(&self, request: &Request, flag: &str) -> String {
        let source = self.source(request).map(|source| format!("{flag}{source}"));
        let (source, point) = (source.unwrap_or_default(), request.point.flag());
        let dir = if request.has_directory {
            "backups"
        } else {
            "scratch/none"
        };
        format!("{source} {point} --backup-dir={}/{dir}", self.site.root())
    }

    fn execute(&self, arguments: String) -> Outcome {
        let output = self.site.lifeboat(&arguments).output().unwrap();
        Outcome::new(arguments, &output)
    }

    fn platform_for(&mut self, source: Source) -> &Machine<'a> {
        self.platforms.reverse();
        // OpenShift's script also needs a backup's control-plane archive.
        if source == Source::File && self.platforms[0].0 == NodeTreeKind::OpenShift {
            self.platforms.reverse();
        }
        let (kind, machine) = &mut self.platforms[0];
        machine.get_or_insert_with(|| Machine::boot(self.site, Some(*kind)).unwrap())
    }

    fn restore(&mut self, truth: &Truth, request: &Request) -> Outcome {
        let (site, ports) = (self.site, Ports::default());
        let (selection, member) = (self.selection(request, ""), ports.member_flags());
        let mut outcome = match request.command {
            Command::ClusterRestore | Command::PlatformSteps => {
                let arguments = format!("cluster-restore {selection} --yes {USER_FLAG}");
                // These machines share the node's directory, but do not replace its cluster.
                let logbook = site.path("backups").join(repository::logbook::file::FILE);
                let events = std::fs::read(&logbook).unwrap();
                let output = match request.command {
                    Command::ClusterRestore => self.systemd.restore(&arguments),
                    _ => self.platform_for(request.source).follow_steps(&arguments),
                };
                std::fs::write(logbook, events).unwrap();
                Outcome::new(arguments, &output)
            }
            command => {
                let to = match command {
                    Command::Restore => format!("{member} --data-dir"),
                    _ if request.is_for_backup() => "--bump-revision=auto --to-snapshot".into(),
                    _ => "--to-snapshot".into(),
                };
                let mut outcome =
                    self.execute(format!("restore {selection} -ojson {to}=scratch/out"));
                let kinds = items(&outcome.json["caveats"]).map(|one| one["kind"].as_str());
                outcome.caveats = Some(kinds.map(|kind| kind.unwrap().into()).collect());
                outcome
            }
        };
        let result = site.path("scratch/out");
        outcome.has_written = result.exists();
        if outcome.code != Some(0) || !outcome.has_written {
            return outcome;
        }
        if result.is_file() {
            site.restore_with_etcdutl(&result, &format!("--data-dir=scratch/data {member}"));
        } else {
            std::fs::rename(result, site.path("scratch/data")).unwrap();
        }
        let etcd = site.start_etcd(&ports, "scratch/data");
        let data = etcd.read();
        outcome.write_error = etcd.put("probe", "").err();
        outcome.view = view_of(truth, request, &data);
        outcome.restored = Some(data);
        outcome
    }

    fn restore_keys(&mut self, truth: &Truth, request: &Request) -> Outcome {
        let (etcd, ports) = self.target.take().unwrap_or_else(|| {
            let ports = Ports::default();
            (self.site.start_etcd(&ports, "target"), ports)
        });
        let everything = json!({"key": encode("\0"), "range_end": encode("\0")});
        etcd.call("kv/deleterange", everything);
        etcd.put(&format!("{PLAIN_KEYS}{COUNTER}"), "live").unwrap();
        let before = etcd.read_keys().revision;
        let mut outcome = self.execute(format!(
            "restore-keys {PLAIN_KEYS} --prefix {} --overwrite --yes --host-root=root --endpoints={}",
            self.selection(request, "--from="),
            ports.endpoint()
        ));
        let after = etcd.read_keys();
        outcome.has_written = after.revision != before;
        outcome.view = view_of(truth, request, &after);
        self.target = Some((etcd, ports));
        outcome
    }

    fn drill(&self, request: &Request) -> Outcome {
        let (selection, etcd) = (self.selection(request, ""), text(&self.site.binaries.etcd));
        let mut outcome = self.execute(format!(
            "drill {selection} -ojson --scratch-dir=scratch --etcd={etcd} {USER_FLAG}"
        ));
        outcome.view = View::from([("revision".into(), outcome.json["revision"].to_string())]);
        outcome
    }

    fn get(&self, request: &Request) -> Outcome {
        let name = match &request.point {
            Point::BeforeDeletion(name, _) => name,
            _ => "",
        };
        let selection = self.selection(request, "--from=");
        let arguments = format!("get configmaps {name} -nshop -ojson {selection}");
        let mut command = self.site.lifeboat(&arguments);
        if request.command == Command::PluginGet {
            command.arg0("kubectl-lifeboat");
        }
        let mut outcome = Outcome::new(arguments, &command.output().unwrap());
        let objects = items(&outcome.json["items"]).chain([&outcome.json]);
        outcome.view.extend(objects.filter_map(|object| {
            let key = format!("{CONFIG_MAPS}{}", object["metadata"]["name"].as_str()?);
            Some((key, object["data"]["is"].as_str()?.into()))
        }));
        outcome
    }

    fn get_raw(&self, request: &Request) -> Outcome {
        let selection = self.selection(request, "--from=");
        let mut outcome = self.execute(format!(
            "get --raw {PLAIN_KEYS} --prefix -ojson {selection}"
        ));
        for entry in items(&outcome.json) {
            let shown = format!("{} at {}", decode(&entry["value"]), entry["mod_revision"]);
            outcome.view.insert(decode(&entry["key"]), shown);
        }
        outcome
    }

    fn diff(&self, truth: &Truth, request: &Request) -> Outcome {
        let selection = self.selection(request, "");
        let mut outcome = self.execute(format!("diff -ojson files/empty.db {selection}"));
        for change in items(&outcome.json["changes"]) {
            let (key, to) = (change["key"].as_str().unwrap(), &change["to"]);
            if is_logged(truth, key) && !key.starts_with(BALLAST) {
                let shown = format!("{} bytes at {}", to["value_bytes"], to["mod_revision"]);
                outcome.view.insert(key.into(), shown);
            }
        }
        outcome
    }

    /// Compares the point with a watched time, and applies the differences to that time's keys.
    fn diff_raw(&self, truth: &Truth, request: &Request, near: &State) -> Outcome {
        let watched = truth.marks.iter().filter(|mark| mark.watch.is_some());
        let anchor = watched.min_by_key(|mark| {
            let state = &truth.states[mark.state];
            (state.history != near.history, state.span != near.span)
        });
        let (anchor, selection) = (anchor.unwrap(), self.selection(request, ""));
        let is_start = match request.point {
            Point::Time(time) => time < anchor.time,
            Point::Revision(revision) => revision < truth.states[anchor.state].data.revision,
            _ => false,
        };
        let (side, flags) = if is_start {
            ("old", selection.replace("--at", "--since") + " --at")
        } else {
            ("new", selection + " --since")
        };
        let time = anchor.time;
        let mut outcome = self.execute(format!(
            "diff --raw {PLAIN_KEYS} --prefix -ojson {flags}={time}"
        ));
        outcome.view = view_of(truth, request, &truth.states[anchor.state].data);
        for change in items(&outcome.json) {
            match &change[side] {
                Value::Null => outcome.view.remove(&decode(&change["key"])),
                value => outcome.view.insert(decode(&change["key"]), decode(value)),
            };
        }
        outcome
    }

    /// A UI session holds one off-site history, which the user selects by naming a backup.
    fn url_of_history(&self, truth: &Truth, request: &Request) -> Option<String> {
        if request.source != Source::Url
            || truth.histories.len() == 1
            || request.point == Point::Newest
        {
            return None;
        }
        let selection = self.selection(request, "");
        let plan = self.execute(format!(
            "restore {selection} --dry-run -ojson --data-dir=scratch/out"
        ));
        Some(
            self.source(request)?
                .replacen(&self.site.url(), plan.json["url"].as_str()?, 1),
        )
    }

    fn ui(&self, truth: &Truth, request: &Request) -> Outcome {
        let directory = format!("{}/backups", self.site.root());
        let source = self.url_of_history(truth, request).or(self.source(request));
        let arguments = format!("ui {}", source.unwrap_or(directory));
        let key = format!("{CONFIG_MAPS}{COUNTER}");
        let path = match request.point {
            Point::Time(time) => format!("/object?key={key}&at={time}"),
            _ => format!("/object?key={key}&yaml=newest"),
        };
        let (mut command, log) = (
            self.site.lifeboat(&arguments),
            self.site.path("scratch/log"),
        );
        command.env("TMPDIR", self.site.path("scratch"));
        let ui = RunningUi::try_start(command.stderr(log_file(&log)));
        let page = ui.map(|ui| ui.wait_for(&path, "<h1")).unwrap_or_default();
        let card = page.split_once("<h2>YAML").map(|(_, rest)| rest);
        let card = card.and_then(|rest| rest.split("</section>").next());
        let shown = card.or(page.split("<main").nth(1)).unwrap_or_default();
        let (value, has_warning) = (card.and_then(value_in), shown.contains("Warning:"));
        let is_refused = card.is_none() || (value.is_none() && has_warning);
        let words = shown.split('<').filter_map(|tag| tag.rsplit('>').next());
        Outcome {
            arguments: format!("{arguments} # {path}"),
            code: Some(is_refused.into()),
            output: std::fs::read_to_string(log).unwrap() + &Vec::from_iter(words).join(" "),
            view: View::from_iter(value.map(|value| (key, value))),
            has_warning,
            ..Outcome::default()
        }
    }
}
