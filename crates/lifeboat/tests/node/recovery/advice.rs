//! Tests that every command and flag that a message recommends exists.

use crate::support::node::told;
use std::collections::BTreeSet;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

const NODE: &str = "etcd-lifeboat";
const PLUGIN: &str = "kubectl lifeboat";
/// Commands that `--help` does not list.
const RUN_BY_PODS: [&str; 4] = ["operator", "request-backup", "send-backup", "volume-server"];
/// Source paths whose messages belong to one command, and may therefore name only its flags.
const COMMAND_SOURCES: [(&str, &str); 6] = [
    ("recovery/src/diagnosis", "cluster-restore"),
    (
        "recovery/src/operations/join_and_resume.rs",
        "cluster-restore",
    ),
    ("recovery/src/operations/restore.rs", "cluster-restore"),
    ("recovery/src/operations/rollback.rs", "cluster-restore"),
    ("restore/src/refusal.rs", "cluster-restore"),
    ("restore/src/error.rs", "restore"),
];

/// Runs the real parser. With `--help` as the last argument, no command ever starts.
fn parse(program: &str, words: &[&str]) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
    command.arg0(program.replace(' ', "-")).env_clear();
    let output = command.args(words).arg("--help").output().unwrap();
    if output.status.success() {
        Ok(told(&output))
    } else {
        Err(told(&output))
    }
}

fn flags_in(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    let is_flag = |word: &&str| {
        let name = word.strip_prefix("--").unwrap_or_default();
        name.starts_with(|c: char| c.is_ascii_lowercase())
    };
    words.filter(is_flag).map(String::from).collect()
}

/// The help of each command, by its name with the program.
static HELP: LazyLock<Vec<(String, String)>> = LazyLock::new(|| {
    let mut waiting = vec![(NODE, Vec::<String>::new()), (PLUGIN, Vec::new())];
    waiting.extend(RUN_BY_PODS.map(|name| (NODE, vec![name.into()])));
    let mut all = Vec::new();
    while let Some((program, words)) = waiting.pop() {
        let help = parse(
            program,
            &words.iter().map(String::as_str).collect::<Vec<_>>(),
        )
        .unwrap();
        let groups = help.split("ommands:\n").skip(1);
        let names = groups.flat_map(|group| {
            let lines = group.lines();
            lines.map_while(|line| line.strip_prefix("  ")?.split(' ').next())
        });
        for name in names.filter(|name| !["", "help"].contains(name)) {
            waiting.push((program, [&words[..], &[name.into()]].concat()));
        }
        all.push((format!("{program} {}", words.join(" ")), help));
    }
    all
});

/// Returns a flag that `output` mentions but `help` does not. Complete commands are ignored.
pub(crate) fn unknown_flag(help: &str, output: &str) -> Option<String> {
    let own = flags_in(help);
    let clauses = output.split(['`', '\n', '"']);
    let prose = clauses
        .filter(|clause| !clause.contains("etcd-lifeboat ") && !clause.starts_with("etcdctl "));
    prose.flat_map(flags_in).find(|flag| !own.contains(flag))
}

fn sources(path: &Path, found: &mut Vec<PathBuf>) {
    match path.read_dir() {
        Ok(entries) => entries.for_each(|entry| sources(&entry.unwrap().path(), found)),
        Err(_)
            if path.extension().is_some_and(|end| end == "rs") && !path.ends_with("tests.rs") =>
        {
            found.push(path.into());
        }
        Err(_) => {}
    }
}

fn crates() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// The string literals outside of tests and comments, with their files.
fn messages(place: &Path) -> Vec<(PathBuf, String)> {
    let (mut files, mut all) = (Vec::new(), Vec::new());
    sources(place, &mut files);
    assert!(!files.is_empty(), "{} has moved", place.display());
    for file in files {
        let source = std::fs::read_to_string(&file).unwrap();
        let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let code = source
            .lines()
            .map(str::trim_start)
            .filter(|line| !line.starts_with("//"));
        let code = code
            .collect::<Vec<_>>()
            .join("\n")
            .replace("\\\\", "")
            .replace("\\\"", "'");
        let code = code
            .replace("'\"'", "")
            .replace("\\\n", "")
            .replace("\\n", "\n");
        let code = code.replace("{COMMAND}", "etcd-lifeboat cluster-restore");
        let literals = code.split('"').skip(1).step_by(2);
        all.extend(literals.map(|literal| (file.clone(), literal.to_string())));
    }
    all
}

/// The commands in a message, as a name from [`HELP`] and the words that follow it.
fn commands_in(message: &str) -> Vec<(&'static str, Vec<&str>)> {
    let mut found = Vec::new();
    for (name, _) in HELP.iter().filter(|(name, _)| !name.ends_with(' ')) {
        // Between backticks, the name of the binary can be left out.
        let short = name
            .strip_prefix("etcd-lifeboat ")
            .map(|rest| format!("`{rest}"));
        for start in [Some(name.clone()), short].into_iter().flatten() {
            for (at, _) in message.match_indices(&start) {
                let rest = &message[at + start.len()..];
                let ends = [
                    "`", "\n", ". ", ", ", ": ", "; ", " | ", " > ", " # ", " && ", ")",
                ];
                let end = ends.iter().filter_map(|end| rest.find(end)).min();
                let rest = &rest[..end.unwrap_or(rest.len())];
                let words: Vec<_> = rest
                    .split_whitespace()
                    .map(|word| word.trim_end_matches('.'))
                    .collect();
                let longer = format!("{name} {}", words.first().unwrap_or(&"?"));
                if rest.starts_with(' ') && HELP.iter().all(|(other, _)| *other != longer) {
                    found.push((name.as_str(), words));
                }
            }
        }
    }
    found
}

#[test]
fn every_command_in_a_message_is_accepted_by_the_parser() {
    let product = crates()
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let product = product.filter(|dir| !dir.ends_with("test-support"));
    let (mut probes, mut wrong) = (BTreeSet::new(), Vec::new());
    for (file, message) in product.flat_map(|dir| messages(&dir.join("src"))) {
        for program in [NODE, PLUGIN] {
            for rest in message.split(&format!("`{program} ")).skip(1) {
                let name = rest.split([' ', '`']).next().unwrap();
                if name.starts_with(|c: char| c.is_ascii_lowercase()) {
                    probes.insert((program, name.to_string(), file.clone()));
                }
            }
        }
        for (name, words) in commands_in(&message) {
            let program = if name.starts_with(PLUGIN) {
                PLUGIN
            } else {
                NODE
            };
            // Values are mostly placeholders, so each flag is parsed by itself.
            for flag in flags_in(&words.join(" ")) {
                probes.insert((
                    program,
                    format!("{} {flag}", &name[program.len()..]),
                    file.clone(),
                ));
            }
        }
    }
    assert!(probes.len() > 100, "only {} were found", probes.len());
    for (program, line, file) in probes {
        let error = parse(program, &line.split_whitespace().collect::<Vec<_>>()).err();
        let is_unknown = |error: &String| {
            error.contains("unexpected argument") || error.contains("unrecognized subcommand")
        };
        if error.as_ref().is_some_and(is_unknown) {
            wrong.push(format!("{}: {program} {}", file.display(), line.trim()));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn bare_flags_in_messages_belong_to_the_printing_command() {
    let mut wrong = Vec::new();
    for (place, command) in COMMAND_SOURCES {
        let help = parse(NODE, &[command]).unwrap();
        for (file, message) in messages(&crates().join(place)) {
            // A literal that starts with a flag is part of a command that is being built.
            let unknown = unknown_flag(&help, &message).filter(|_| !message.starts_with("--"));
            wrong.extend(unknown.map(|flag| format!("{}: {flag}", file.display())));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let advice = "for the database of a stopped member use --no-such-flag";
    let help = parse(NODE, &["restore"]).unwrap();
    assert_eq!(unknown_flag(&help, advice).unwrap(), "--no-such-flag");
}
