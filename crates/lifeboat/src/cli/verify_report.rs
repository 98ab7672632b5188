//! Formats a verification report as text.

use super::color::Painter;
use super::output;
use repository::verify::report::{VerifyCheck, VerifyReport};

pub(crate) fn format_report(name: &str, report: &VerifyReport) -> String {
    let passed = |name: &str, ok| {
        let mut checks = report.checks.iter();
        checks.any(|check| check.name == name && check.ok == ok)
    };
    let verdict = if !report.ok {
        "NOT OK"
    } else if passed("trailer", None) && !passed("member", Some(true)) {
        // A hash that matches a member's also shows that the snapshot is complete.
        "intact, but completeness could not be verified"
    } else {
        "ok"
    };
    let painter = Painter::stdout();
    let mut text = format!("{name}: {}\n\n", painter.status(verdict));
    let checks = output::table(
        ["CHECK", "RESULT", "TIME", "DETAIL"],
        report.checks.iter().map(|check| {
            let result = match check.ok {
                Some(true) => "ok",
                Some(false) => "FAILED",
                None => "skipped",
            };
            [
                check.name.to_string(),
                result.to_string(),
                format!("{:.1} s", check.took_ms as f64 / 1000.0),
                check.detail.clone(),
            ]
        }),
    );
    text += &painter.columns(&checks, &["RESULT"]);
    for check in &report.checks {
        text += &format_findings(check);
    }
    let numbers = summary_rows(report);
    if !numbers.is_empty() {
        text += "\n";
        text += output::table(["", ""], numbers).trim_start();
    }
    text
}

fn format_findings(check: &VerifyCheck) -> String {
    let mut text = String::new();
    for (kind, lines) in [("error", &check.errors), ("warning", &check.warnings)] {
        let kind = Painter::stdout().status(kind);
        for line in lines {
            text += &format!("{kind}: {}: {line}\n", check.name);
        }
    }
    if !text.is_empty() {
        text.insert(0, '\n');
    }
    text
}

fn summary_rows(report: &VerifyReport) -> Vec<[String; 2]> {
    let mut rows = Vec::new();
    let mut row = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            rows.push([name.to_string(), value]);
        }
    };
    let number = |value: u64| Some(value.to_string());
    row("hash", report.hash.clone());
    row(
        "revision",
        report.revision.map(|revision| revision.to_string()),
    );
    if let Some(details) = &report.details {
        row(
            "compacted to",
            (details.compact_revision >= 0).then(|| details.compact_revision.to_string()),
        );
        row("keys", report.total_keys.map(|keys| keys.to_string()));
        row("records", number(details.records));
        row(
            "raft index",
            details.consistent_index.map(|index| index.to_string()),
        );
        row("members", number(details.members));
        row("cluster version", details.cluster_version.clone());
        row("storage version", details.storage_version.clone());
    }
    row("size", report.size_bytes.map(output::size));
    rows
}
