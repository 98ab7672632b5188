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
    fn row(name: &str, value: Option<impl ToString>) -> Option<[String; 2]> {
        Some([name.into(), value?.to_string()])
    }
    let hash = report.hash.as_ref();
    let mut rows = vec![row("hash", hash), row("revision", report.revision)];
    if let Some(details) = &report.details {
        let compacted = details.compact_revision;
        rows.extend([
            row("compacted to", (compacted >= 0).then_some(compacted)),
            row("keys", report.total_keys),
            row("records", Some(details.records)),
            row("raft index", details.consistent_index),
            row("members", Some(details.members)),
            row("cluster version", details.cluster_version.as_ref()),
            row("storage version", details.storage_version.as_ref()),
        ]);
    }
    rows.push(row("size", report.size_bytes.map(output::size)));
    rows.into_iter().flatten().collect()
}
