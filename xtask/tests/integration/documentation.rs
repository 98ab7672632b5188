//! Tests that the manual covers every alert, failure reason and command, that its links resolve,
//! and that its prose is wrapped.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const MAX_COLUMNS: usize = 100;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Reads a file, given its path relative to the repository root.
fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// All Markdown files outside build output and hidden directories, relative to the repository root.
fn markdown_files() -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut dirs = vec![PathBuf::new()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(root().join(&dir)).unwrap() {
            let entry = entry.unwrap();
            let name = entry.file_name();
            if name == "target" || name == "node_modules" || name.to_string_lossy().starts_with('.')
            {
                continue;
            }
            let path = dir.join(name);
            if entry.file_type().unwrap().is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                files.push(path);
            }
        }
    }
    files.sort();
    assert!(files.contains(&PathBuf::from("deploy/helm/etcd-lifeboat/README.md")));
    files
}

/// The lines outside fenced code blocks, with their line numbers.
fn prose(markdown: &str) -> Vec<(usize, &str)> {
    let mut lines = Vec::new();
    let mut fence = None;
    for (number, line) in (1..).zip(markdown.lines()) {
        let ticks = line.trim_start().chars().take_while(|c| *c == '`').count();
        match fence {
            None if ticks >= 3 => fence = Some(ticks),
            None => lines.push((number, line)),
            Some(opening) if ticks >= opening => fence = None,
            Some(_) => {}
        }
    }
    lines
}

fn heading(line: &str) -> Option<&str> {
    let rest = line.strip_prefix('#')?;
    rest.trim_start_matches('#').strip_prefix(' ')
}

/// The anchors of a page's headings, as Git forges and mdBook generate them.
fn anchors(markdown: &str) -> BTreeSet<String> {
    let anchor = |title: &str| -> String {
        let title = title.trim().to_lowercase().replace(' ', "-");
        title
            .chars()
            .filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_'))
            .collect()
    };
    prose(markdown)
        .into_iter()
        .filter_map(|(_, line)| heading(line))
        .map(anchor)
        .collect()
}

/// The targets of a page's inline links and images.
fn links(markdown: &str) -> Vec<&str> {
    prose(markdown)
        .into_iter()
        .flat_map(|(_, line)| line.split("](").skip(1))
        .filter_map(|rest| rest.split([')', ' ']).next())
        .collect()
}

/// Whether a line is prose that exceeds the limit and could be wrapped.
fn is_too_long(line: &str) -> bool {
    let text = line.trim_start();
    let text = match text.split_once(' ') {
        Some(("-" | "*" | ">", item)) => item,
        Some((marker, item)) if marker.trim_end_matches('.').parse::<u8>().is_ok() => item,
        _ => text,
    };
    let is_one_link = text.starts_with(['[', '!'])
        && text
            .split_once("](")
            .is_some_and(|(_, rest)| !rest.contains(' '));
    let is_unbreakable = is_one_link || !text.contains(' ');
    let is_exempt = is_unbreakable || text.starts_with('|') || heading(line).is_some();
    line.chars().count() > MAX_COLUMNS && !is_exempt
}

#[test]
fn every_alert_links_to_its_runbook() {
    let runbooks = anchors(&read("docs/runbooks/alerts.md"));
    let mut linked = BTreeSet::new();
    for file in [
        "deploy/prometheus/alerts.yaml",
        "deploy/helm/etcd-lifeboat/templates/all.yaml",
    ] {
        let rules = read(file);
        assert!(rules.contains("- alert: "), "{file} has no alerts");
        for rule in rules.split("- alert: ").skip(1) {
            let name = rule.lines().next().unwrap();
            let url = rule
                .lines()
                .find_map(|line| line.trim().strip_prefix("runbook_url: "))
                .unwrap_or_else(|| panic!("{file}: {name} has no runbook_url"));
            // In the chart, the path is a quoted string in a template expression.
            let anchor = url
                .split_once("/runbooks/alerts.md#")
                .and_then(|(_, rest)| rest.split('"').next());
            let expected = name.to_lowercase();
            assert_eq!(anchor, Some(expected.as_str()), "{file}: {url}");
            assert!(runbooks.contains(&expected), "{name} has no runbook");
            linked.insert(expected);
        }
    }
    let obsolete: Vec<_> = runbooks
        .difference(&linked)
        .filter(|anchor| anchor.starts_with("etcdlifeboat"))
        .collect();
    assert!(obsolete.is_empty(), "no such alerts: {obsolete:?}");
}

#[test]
fn every_failure_reason_has_a_troubleshooting_entry() {
    let page = read("docs/runbooks/troubleshooting.md");
    let source = read("crates/policy/src/failure_reason.rs");
    let reasons: Vec<_> = source
        .lines()
        .filter_map(|line| line.trim().strip_suffix("\",")?.split_once(" = \""))
        .map(|(_, reason)| reason)
        .collect();
    assert!(reasons.len() > 10, "{reasons:?}");
    let missing: Vec<_> = reasons
        .iter()
        .filter(|reason| !page.contains(&format!("\n| `{reason}` |")))
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn every_released_command_is_in_the_reference() {
    let released = read("crates/lifeboat/tests/released/interface.json");
    let released: serde_json::Value = serde_json::from_str(&released).unwrap();
    let current = anchors(&read("docs/reference/cli.md"));
    let renamed = read("docs/reference/renamed-commands.md");
    let renamed: BTreeSet<_> = renamed
        .split('`')
        .skip(1)
        .step_by(2)
        .map(|code| code.trim_start_matches("etcd-lifeboat "))
        .filter_map(|code| code.split(' ').next())
        .collect();
    let commands = released["commands"].as_object().unwrap().keys();
    let missing: Vec<_> = commands
        // Skip the root command, subcommands and the plugin's commands.
        .filter(|name| !name.is_empty() && !name.contains(' '))
        // Only the program itself runs these.
        .filter(|name| !["drill-worker", "ui-session"].contains(&name.as_str()))
        .filter(|name| !current.contains(&format!("etcd-lifeboat-{name}")))
        .filter(|name| !renamed.contains(name.as_str()))
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn links_resolve() {
    let mut broken = Vec::new();
    for file in markdown_files() {
        let page = read(&file);
        for target in links(&page) {
            if target.contains("://") || target.starts_with("mailto:") {
                continue;
            }
            let (path, fragment) = target.split_once('#').unwrap_or((target, ""));
            let linked = if path.is_empty() {
                file.clone()
            } else {
                file.parent().unwrap().join(path)
            };
            let resolves = if fragment.is_empty() {
                root().join(&linked).exists()
            } else {
                root().join(&linked).is_file() && anchors(&read(&linked)).contains(fragment)
            };
            if !resolves {
                broken.push(format!("{}: {target}", file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let summary = read("docs/SUMMARY.md");
    let mut listed: BTreeSet<_> = links(&summary).into_iter().map(Path::new).collect();
    listed.insert(Path::new("SUMMARY.md"));
    let files = markdown_files();
    let missing: Vec<_> = files
        .iter()
        .filter_map(|file| file.strip_prefix("docs").ok())
        .filter(|page| !listed.contains(*page))
        .collect();
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn prose_is_wrapped() {
    let mut too_long = Vec::new();
    for file in markdown_files() {
        let page = read(&file);
        for (number, line) in prose(&page) {
            if is_too_long(line) {
                too_long.push(format!("{}:{number}", file.display()));
            }
        }
    }
    assert!(
        too_long.is_empty(),
        "lines longer than {MAX_COLUMNS} columns: {too_long:#?}"
    );
}

#[test]
fn only_lines_that_can_be_wrapped_are_too_long() {
    let word = "é".repeat(MAX_COLUMNS);
    for (line, expected) in [
        (format!("a {}", "é".repeat(MAX_COLUMNS - 2)), false),
        (format!("a {}", "é".repeat(MAX_COLUMNS - 1)), true),
        (format!("- see [a link]({word})"), true),
        (format!("[a link]({word}) and text"), true),
        (format!("  1. [a link]({word})."), false),
        (format!("- {word}"), false),
        (format!("| a | {word} |"), false),
        (format!("## A {word}"), false),
    ] {
        assert_eq!(is_too_long(&line), expected, "{line}");
    }
}

#[test]
fn code_blocks_are_not_prose() {
    let page = "# A b\n  ````md\n```sh\n# comment\n```\n[c](d)\n  ````\n[e](f)\n";
    assert_eq!(prose(page), [(1, "# A b"), (8, "[e](f)")]);
    assert_eq!(anchors(page), BTreeSet::from(["a-b".to_string()]));
    assert_eq!(links(page), ["f"]);
}
