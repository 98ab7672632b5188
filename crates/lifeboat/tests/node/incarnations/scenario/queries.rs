//! Queries etcd-lifeboat about past state and checks its answers.
//!
//! An answer must be correct, report that the state is unknown, or state that it comes from another
//! incarnation. Anything else is a fault.

use super::{ClusterScenario, content_of};
use crate::incarnations::scenario::ground_truth::State;
use crate::support::node::{text, told};
use jiff::Timestamp;
use serde_json::Value;
use std::process::Output;

/// Phrases that indicate that an answer concerns another incarnation.
const OTHER_INCARNATION_PHRASES: [&str; 4] = [
    "reset or restored",
    "another cluster",
    "different cluster",
    "is ambiguous",
];

/// `restore` also prints these warnings for correct recovery points, so they excuse no wrong one.
const EARLIER_POINT: &str = "this recovery point is from before etcd was reset or restored";
const REUSED_REVISION: &str =
    "this revision number was also used before etcd was reset or restored";

/// The result of a query.
pub(crate) struct QueryResult {
    command: String,
    /// `None` if the command reported that the state is unknown.
    pub state: Option<State>,
    said: String,
}

impl QueryResult {
    fn is_from_another_incarnation(&self) -> bool {
        let said = self.said.replace(EARLIER_POINT, "");
        let said = said.replace(REUSED_REVISION, "");
        OTHER_INCARNATION_PHRASES
            .iter()
            .any(|words| said.contains(words))
    }

    fn text(&self) -> String {
        let QueryResult {
            command,
            state,
            said,
        } = self;
        format!("$ {command}\n  gave {state:?}\n  said {said}")
    }

    fn fault(&self, right: &str) -> String {
        format!("{}\n  right: {right}", self.text())
    }
}

fn ran(args: &[&str]) -> String {
    format!("etcd-lifeboat {}", args.join(" "))
}

fn state_in(output: &Output) -> State {
    let list: Value = serde_json::from_slice(&output.stdout).unwrap();
    let items = list["items"].as_array().unwrap();
    items.iter().map(content_of).collect()
}

impl ClusterScenario {
    /// Gets all ConfigMaps as of `at`.
    pub(crate) fn get_all(&self, at: Timestamp) -> QueryResult {
        let at = at.to_string();
        let args = ["get", "configmaps", "-n", "shop", "--at", &at, "-o", "json"];
        let output = self.program(&args).output().unwrap();
        QueryResult {
            command: ran(&args),
            state: output.status.success().then(|| state_in(&output)),
            said: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Gets one ConfigMap as of `at`. The state is empty if it did not exist.
    pub(crate) fn get_one(&self, name: &str, at: Timestamp) -> QueryResult {
        let at = at.to_string();
        let args = [
            "get",
            "configmap",
            name,
            "-n",
            "shop",
            "--at",
            &at,
            "-o",
            "json",
        ];
        let output = self.program(&args).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        let state = if output.status.success() {
            let map = serde_json::from_slice(&output.stdout).unwrap();
            Some(State::from([content_of(&map)]))
        } else {
            said.contains("did not exist then").then(State::new)
        };
        QueryResult {
            command: ran(&args),
            state,
            said,
        }
    }

    /// Runs `restore latest` with `flags` and returns the restored state.
    pub(crate) fn restored(&self, flags: &[&str]) -> QueryResult {
        let args = [&["restore", "latest"], flags].concat();
        let out = self.repository().with_file_name("restored.db");
        let _ = std::fs::remove_file(&out);
        let mut restore = self.program(&args);
        let output = restore.arg("--to-snapshot").arg(&out).output().unwrap();
        let state = output.status.success().then(|| {
            let from = ["get", "configmaps", "-n", "shop", "-o", "json", "--from"];
            let shown = self.program(&[&from[..], &[text(&out)]].concat()).output();
            state_in(&shown.unwrap())
        });
        QueryResult {
            command: ran(&args),
            state,
            said: told(&output),
        }
    }

    fn judge(&mut self, answer: &QueryResult, right: &[State]) {
        self.answers.push(answer.text());
        let Some(state) = &answer.state else {
            return;
        };
        if !right.contains(state) && !answer.is_from_another_incarnation() {
            self.faults.push(answer.fault(&format!("{right:?}")));
        }
    }

    /// Asks `get` for all objects at a time, and for each one.
    pub(crate) fn ask_get(&mut self, at: Timestamp) {
        let right: Vec<_> = self.truth.at(at).into_iter().cloned().collect();
        let all = self.get_all(at);
        self.judge(&all, &right);
        for name in self.truth.names() {
            let only = |state: &State| {
                let one = state.get_key_value(&name);
                one.map(|(name, value)| (name.clone(), value.clone()))
                    .into_iter()
                    .collect()
            };
            let right: Vec<State> = right.iter().map(only).collect();
            let one = self.get_one(&name, at);
            self.judge(&one, &right);
        }
    }

    pub(crate) fn ask_restore_to(&mut self, at: Timestamp) {
        let right: Vec<_> = self.truth.at(at).into_iter().cloned().collect();
        let answer = self.restored(&["--to", &at.to_string()]);
        self.judge(&answer, &right);
    }

    /// Checks that a revision that occurred in several incarnations is not restored silently.
    pub(crate) fn ask_restore_to_revision(&mut self, revision: i64) {
        let right: Vec<_> = self
            .truth
            .at_revision(revision)
            .into_iter()
            .cloned()
            .collect();
        let answer = self.restored(&["--to-revision", &revision.to_string()]);
        if right.len() < 2 {
            return self.judge(&answer, &right);
        }
        self.answers.push(answer.text());
        let warns = |line: &str| line.contains("warning") && !line.contains(EARLIER_POINT);
        if answer.state.is_some() && !answer.said.lines().any(warns) {
            let fault = answer.fault(&format!("several lives had this revision: {right:?}"));
            self.faults.push(fault);
        }
    }

    pub(crate) fn ask_restore_latest(&mut self) {
        let right = vec![self.truth.newest_read().clone()];
        let answer = self.restored(&["--bump-revision", "auto"]);
        self.judge(&answer, &right);
    }

    /// Requires the correct state. Unlike the other checks, it does not accept "unknown".
    pub(crate) fn must_know(&mut self, answer: &QueryResult, right: &State) {
        if answer.state.as_ref() != Some(right) {
            self.faults.push(answer.fault(&format!("{right:?}")));
        }
    }

    pub(crate) fn must_have(&mut self, backup: &str) {
        let fault = format!("backup {backup} is gone");
        if !self.repository().join(backup).exists() && !self.faults.contains(&fault) {
            self.step(&fault);
            self.faults.push(fault);
        }
    }

    pub(crate) fn list(&self) -> String {
        told(&self.program(&["list"]).output().unwrap())
    }

    /// Runs a command and returns its output.
    pub(crate) fn says(&self, args: &[&str]) -> String {
        told(&self.program(args).output().unwrap())
    }

    /// Returns whether a command fails.
    pub(crate) fn refuses(&self, args: &[&str]) -> bool {
        !self.program(args).output().unwrap().status.success()
    }

    /// Checks that the end of each recovery window in `list` can be restored.
    pub(crate) fn ask_list(&mut self) {
        let listed = self.list();
        self.answers.push(listed.clone());
        let window = listed.split_once("Recovery window: ");
        let window = window.map_or("", |(_, rest)| rest.split_once(". To restore").unwrap().0);
        let spans = window.split(" to ").skip(1);
        let ends: Vec<Timestamp> = spans
            .map(|end| format!("{}T{}Z", &end[..10], &end[11..19]).parse().unwrap())
            .collect();
        for end in ends {
            let right: Vec<_> = self.truth.at(end).into_iter().cloned().collect();
            let answer = self.restored(&["--to", &end.to_string()]);
            self.judge(&answer, &right);
            if answer.state.is_none() {
                self.faults.push(answer.fault("what `list` says"));
            }
        }
    }

    /// Checks that `log` shows only real changes, and omits no observed one without reporting a
    /// gap.
    pub(crate) fn ask_log(&mut self) {
        let args = ["log", "configmaps", "-n", "shop", "-p", "-o", "json"];
        let output = self.program(&args).output().unwrap();
        let lines: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let shown: Vec<_> = lines.iter().map(Value::to_string).collect();
        let answer = format!("$ {}\n  gave {}", ran(&args), shown.join("\n  "));
        let events: Vec<_> = lines.iter().filter_map(|line| line.get("event")).collect();
        for event in &events {
            if !self.is_true(event) {
                self.faults.push(format!("{answer}\n  right: no {event}"));
            }
        }
        let reach = lines.iter().find_map(|line| line.get("reach"));
        let since = reach.and_then(|reach| reach["since"].as_str()?.parse().ok());
        let has_gap = lines.iter().any(|line| line.get("gap").is_some());
        let read = self.truth.changes_read(since.unwrap_or(Timestamp::MAX));
        if read > events.len() && !has_gap {
            let right = format!("{read} changes since {since:?}, or that some are missing");
            self.faults.push(format!("{answer}\n  right: {right}"));
        }
        self.answers.push(answer);
    }

    fn is_true(&self, event: &Value) -> bool {
        let name = event["name"].as_str().unwrap();
        let name = name.rsplit('/').next().unwrap();
        let fields = event["fields"].as_array().into_iter().flatten();
        let said = |side: &str| {
            let mut fields = fields.clone().filter(|one| one["field"] == "data.is");
            fields.next().and_then(|one| one[side].as_str())
        };
        let mut changes = self.truth.changes_at(event["revision"].as_i64().unwrap());
        changes.any(|(before, after)| {
            let [before, after] = [before, after].map(|state| state.get(name));
            let is_what = match event["what"].as_str().unwrap() {
                "created" => before.is_none() && after.is_some(),
                "deleted" => before.is_some() && after.is_none(),
                _ => before.is_some() && after.is_some(),
            };
            let is_said = |said: Option<&str>, real: Option<&String>| {
                said.is_none_or(|said| Some(said) == real.map(String::as_str))
            };
            is_what && is_said(said("from"), before) && is_said(said("to"), after)
        })
    }
}
