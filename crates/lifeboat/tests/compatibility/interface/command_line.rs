//! Records and checks the commands, flags and values that the binary's parser accepts.
//!
//! Visible names come from the help. Aliases and hidden names are searched for in the source of
//! this checkout, and count only if the binary accepts them. Every probe ends with `--help`, so no
//! command ever runs.

use super::strings;
use crate::support::cluster::other_program;
use crate::support::node::told;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output};

pub(super) const PLUGIN: &str = "kubectl lifeboat";

/// A command such as `offsite copy` or `kubectl lifeboat get`, with or without arguments.
pub(super) fn command(line: &str) -> Command {
    let mut command = Command::new(other_program());
    let (name, line) = match line.strip_prefix(PLUGIN) {
        Some(rest) => ("kubectl-lifeboat", rest),
        None => ("etcd-lifeboat", line),
    };
    command.arg0(name).args(line.split_whitespace()).env_clear();
    command
}

fn probe(name: &str, argument: &str) -> Output {
    command(&format!("{name} {argument} --help"))
        .output()
        .unwrap()
}

fn accepts(name: &str, argument: &str) -> bool {
    probe(name, argument).status.success()
}

#[derive(PartialEq)]
enum Flag {
    Unknown,
    Switch,
    WithValue,
}

fn kind_of(name: &str, flag: &str) -> Flag {
    let said = told(&probe(name, &format!("{flag}=?")));
    // For a short switch, the parser takes `=` for the next switch.
    if said.starts_with("error: unexpected value")
        || said.starts_with("error: unexpected argument '-='")
    {
        Flag::Switch
    } else if said.starts_with("error: unexpected argument") || said.contains("error: unrecognized")
    {
        Flag::Unknown
    } else {
        Flag::WithValue
    }
}

/// Returns the parts of the released interface that the binary rejects.
pub(super) fn rejected(released: &Value) -> Vec<String> {
    let mut rejected = Vec::new();
    for (name, flags) in released["commands"].as_object().unwrap() {
        let help = probe(name, "");
        if !help.status.success() {
            rejected.push(name.clone());
            continue;
        }
        let switches = strings(&released["switches"][name]);
        for flag in strings(flags) {
            let values = strings(&released["values"][name][flag]);
            let is_switch = switches.contains(flag);
            if is_switch && !accepts(name, flag) {
                rejected.push(format!("{name} {flag}"));
            } else if !is_switch && values.is_empty() && kind_of(name, flag) != Flag::WithValue {
                rejected.push(format!("{name} {flag}=VALUE"));
            }
            let arguments = values.iter().map(|value| format!("{flag}={value}"));
            let gone = arguments.filter(|argument| !accepts(name, argument));
            rejected.extend(gone.map(|argument| format!("{name} {argument}")));
        }
        let variables = variables(&told(&help));
        let gone = strings(&released["environment"][name]).into_iter();
        let gone = gone.filter(|variable| !variables.contains(*variable));
        rejected.extend(gone.map(|variable| format!("{name}: ${variable}")));
    }
    rejected
}

pub(super) fn observe() -> Value {
    let mut hidden = HiddenNames::default();
    hidden.scan(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    let mut found = json!({});
    let mut names = vec![String::new(), PLUGIN.into()];
    while let Some(name) = names.pop() {
        let help = told(&probe(&name, ""));
        let mut subcommands = subcommands(&help);
        if !subcommands.is_empty() {
            let accepted = hidden.commands.iter().filter(|word| accepts(&name, word));
            subcommands.extend(accepted.cloned());
        }
        names.extend(
            subcommands
                .iter()
                .map(|word| format!("{name} {word}").trim().to_string()),
        );

        let mut flags = visible_flags(&help);
        for flag in &hidden.flags {
            if !flags.contains_key(flag) && kind_of(&name, flag) != Flag::Unknown {
                flags.insert(flag.clone(), BTreeSet::new());
            }
        }
        let mut switches = Vec::new();
        for (flag, values) in &mut flags {
            let is_optional = help.contains(&format!("{flag}[="));
            let is_version = ["-V", "--version"].contains(&flag.as_str());
            if is_optional || is_version || kind_of(&name, flag) == Flag::Switch {
                switches.push(flag.clone());
            }
            if !values.is_empty() {
                values.extend(hidden.values.iter().cloned());
                values.retain(|value| accepts(&name, &format!("{flag}={value}")));
                found["values"][&name][flag] = json!(values);
            }
        }
        found["commands"][&name] = json!(flags.keys().collect::<Vec<_>>());
        if !switches.is_empty() {
            found["switches"][&name] = json!(switches);
        }
        if !variables(&help).is_empty() {
            found["environment"][&name] = json!(variables(&help));
        }
    }
    found
}

fn subcommands(help: &str) -> BTreeSet<String> {
    // The heading is "Commands:", or that of a group, such as "Backup commands:".
    let sections = help.split("ommands:\n").skip(1);
    let lines = sections.flat_map(|section| section.lines().take_while(|line| !line.is_empty()));
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names
        .filter(|name| !["", "help"].contains(name))
        .map(Into::into)
        .collect()
}

fn variables(help: &str) -> BTreeSet<String> {
    let names = help.split("[env:").skip(1);
    let names = names.filter_map(|rest| rest.trim_start().split(['=', ']']).next());
    names.map(Into::into).collect()
}

/// The long and short flags in the help, each with its possible values.
fn visible_flags(help: &str) -> BTreeMap<String, BTreeSet<String>> {
    let options = help.split("\nExamples:\n").next().unwrap();
    let mut entries: Vec<Vec<&str>> = Vec::new();
    for line in options.lines() {
        if line.starts_with("  -") || line.starts_with("      --") {
            entries.push(Vec::new());
        }
        if let Some(entry) = entries.last_mut() {
            entry.push(line.trim());
        }
    }
    let mut flags = BTreeMap::new();
    for entry in entries {
        let listed = entry.iter().skip_while(|line| **line != "Possible values:");
        let listed = listed.filter_map(|line| line.strip_prefix("- ")?.split(':').next());
        let text = entry.join(" ");
        let inline = text.split("[possible values: ").skip(1);
        let inline = inline.flat_map(|rest| rest.split(']').next().unwrap().split(", "));
        let values: BTreeSet<_> = listed.chain(inline).map(String::from).collect();
        let names = entry[0].split(' ').take_while(|word| word.starts_with('-'));
        for name in names.filter_map(|word| word.split([',', '[', '.']).next()) {
            if !["-h", "--help"].contains(&name) {
                flags.insert(name.to_string(), values.clone());
            }
        }
    }
    flags
}

/// Candidates for the names that the help does not show.
#[derive(Default)]
struct HiddenNames {
    commands: BTreeSet<String>,
    flags: BTreeSet<String>,
    values: BTreeSet<String>,
}

impl HiddenNames {
    fn scan(&mut self, path: &Path) {
        if let Ok(entries) = path.read_dir() {
            return entries.for_each(|entry| self.scan(&entry.unwrap().path()));
        }
        let source = std::fs::read_to_string(path).unwrap_or_default();
        for (start, _) in source.match_indices("#[") {
            let Some((attribute, item)) = source[start + 2..].split_once(")]\n") else {
                continue;
            };
            if !attribute.contains("alias") && !attribute.contains("hide = true") {
                continue;
            }
            let mut names: Vec<_> = attribute
                .split('"')
                .skip(1)
                .step_by(2)
                .map(String::from)
                .collect();
            names.push(name_of(item));
            names.retain(|name| {
                let is_valid = |char: char| char.is_ascii_alphanumeric() || char == '-';
                !name.is_empty() && name.chars().all(is_valid)
            });
            if attribute.starts_with("arg(") {
                let quoted = attribute.split('\'').skip(1).step_by(2);
                let initials = names.iter().map(|name| &name[..1]);
                let short = quoted
                    .chain(initials)
                    .filter(|_| attribute.contains("short"));
                self.flags.extend(
                    short
                        .filter(|letter| *letter != "h")
                        .map(|letter| format!("-{letter}")),
                );
                self.flags
                    .extend(names.iter().map(|name| format!("--{name}")));
            } else if attribute.starts_with("command(") {
                self.commands.extend(names);
            } else if attribute.starts_with("value(") {
                self.values.extend(names);
            }
        }
    }
}

/// The name that clap derives from the field or variant at the start of the text.
fn name_of(item: &str) -> String {
    let mut lines = item.lines().map(str::trim);
    let line = lines
        .find(|line| !line.starts_with(['#', '/']))
        .unwrap_or_default();
    let line = line
        .strip_prefix("pub")
        .and_then(|rest| rest.split_once(' '))
        .map_or(line, |(_, rest)| rest);
    let mut name = String::new();
    for char in line
        .chars()
        .take_while(|char| char.is_alphanumeric() || *char == '_')
    {
        if char.is_uppercase() || char == '_' {
            name.push('-');
        }
        name.extend(char.to_lowercase().filter(|char| *char != '_'));
    }
    name.trim_start_matches('-').into()
}
