//! The manual covers every alert and command, and its links resolve.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn files_below(dir: &Path, extensions: &[&str], files: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files_below(&path, extensions, files);
        } else if path
            .extension()
            .is_some_and(|extension| extensions.iter().any(|one| extension == *one))
        {
            files.push(path);
        }
    }
    files.sort();
}

/// The documentation without its code.
fn prose(markdown: &str) -> String {
    let parts = markdown.split("```").step_by(2);
    parts.collect::<Vec<_>>().join(" ")
}

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

#[test]
fn each_alert_and_each_reason_is_on_the_page_that_says_what_to_do() {
    let page = read("docs/troubleshooting.md");
    let alerts = [
        "deploy/prometheus/alerts.yaml",
        "deploy/helm/etcd-lifeboat/templates/all.yaml",
    ]
    .map(read)
    .join("\n");
    let alerts = alerts.lines().filter_map(|line| line.split_once("alert: "));
    let alerts: BTreeSet<_> = alerts.map(|(_, name)| format!("`{name}`")).collect();
    let reasons = read("crates/backup-plan/src/reason.rs");
    let reasons = reasons.lines().filter_map(|line| {
        let (_, word) = line.trim().strip_suffix("\",")?.split_once(" = \"")?;
        // Who stops a run knows why it has made no backup.
        (word != "stopped").then(|| format!("`{word}`"))
    });
    let reasons: BTreeSet<_> = reasons.collect();
    assert!(
        alerts.len() > 20 && reasons.len() > 10,
        "{alerts:?}, {reasons:?}"
    );
    let missing: Vec<_> = alerts
        .union(&reasons)
        .filter(|name| !page.contains(*name))
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn the_page_of_all_commands_has_each_released_one() {
    let released = read("crates/lifeboat/tests/released/interface.json");
    let released: serde_json::Value = serde_json::from_str(&released).unwrap();
    let page = read("docs/commands.md");
    let commands = released["commands"].as_object().unwrap().keys();
    let missing: Vec<_> = commands
        // Neither subcommands nor those of the plugin have rows of their own.
        .filter(|name| !name.is_empty() && !name.contains(' '))
        .filter(|name| !page.contains(&format!("| `{name}` |")))
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
}

/// The anchor of a heading, as forges and mdBook make it.
fn anchor(heading: &str) -> String {
    heading
        .trim_start_matches('#')
        .trim()
        .to_lowercase()
        .chars()
        .filter(|char| char.is_alphanumeric() || *char == ' ' || *char == '-' || *char == '_')
        .map(|char| if char == ' ' { '-' } else { char })
        .collect()
}

#[test]
fn links_between_pages_lead_somewhere() {
    let mut files: Vec<_> = [
        "README.md",
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
        "CHANGELOG.md",
    ]
    .map(|name| root().join(name))
    .to_vec();
    files_below(&root().join("docs"), &["md"], &mut files);
    let mut broken = Vec::new();
    for file in &files {
        let text = prose(&std::fs::read_to_string(file).unwrap());
        for (_, rest) in text
            .match_indices("](")
            .map(|(at, _)| text.split_at(at + 2))
        {
            let target = rest.split([')', ' ']).next().unwrap();
            if target.starts_with("http") || target.is_empty() {
                continue;
            }
            let (path, fragment) = target.split_once('#').unwrap_or((target, ""));
            let linked = if path.is_empty() {
                file.clone()
            } else {
                file.parent().unwrap().join(path)
            };
            let Ok(page) = std::fs::read_to_string(&linked).or_else(|error| {
                if linked.is_dir() {
                    Ok(String::new())
                } else {
                    Err(error)
                }
            }) else {
                broken.push(format!("{}: {target}", file.display()));
                continue;
            };
            let mut headings = page.lines().filter(|line| line.starts_with('#'));
            if !fragment.is_empty() && !headings.any(|heading| anchor(heading) == fragment) {
                broken.push(format!("{}: {target}", file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
    // Each page is in the table of contents.
    let summary = std::fs::read_to_string(root().join("docs/SUMMARY.md")).unwrap();
    for file in files
        .iter()
        .filter(|file| file.parent().unwrap().ends_with("docs"))
    {
        let name = file.file_name().unwrap().to_str().unwrap();
        assert!(
            name == "SUMMARY.md" || summary.contains(&format!("({name})")),
            "{name}"
        );
    }
}
