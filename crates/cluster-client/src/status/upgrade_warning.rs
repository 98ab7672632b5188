//! Builds the `status` warning about the next Kubernetes upgrade.

use cluster_api::resources::UpgradeStatus;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;

/// Older results are ignored. Nodes run the check once a day.
const MAX_RESULT_AGE: SignedDuration = SignedDuration::from_hours(72);

/// Returns a warning with the number of findings that block the next upgrade, if there are any.
pub(crate) fn blocked_warning<'n>(
    nodes: impl IntoIterator<Item = &'n UpgradeStatus>,
    now: Timestamp,
) -> Option<String> {
    let is_recent = |status: &&UpgradeStatus| {
        let at = status.checked_at.parse::<Timestamp>();
        at.is_ok_and(|at| now.duration_since(at) < MAX_RESULT_AGE)
    };
    let nodes: Vec<_> = nodes.into_iter().filter(is_recent).collect();
    // During a rolling upgrade, nodes report different target releases.
    let to = nodes.iter().map(|status| &status.to).max_by_key(|to| {
        let minor = to.split('.').nth(1);
        minor.and_then(|minor| minor.parse::<u32>().ok())
    })?;
    let newest = nodes.iter().filter(|status| status.to == *to);
    let findings: BTreeSet<_> = newest.flat_map(|status| &status.blocked_by).collect();
    let number = match findings.len() {
        0 => return None,
        1 => "1 finding".into(),
        number => format!("{number} findings"),
    };
    Some(format!(
        "{number} would block an upgrade to Kubernetes {to}; run `kubectl lifeboat \
         upgrade-check` for details"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocking_findings_are_deduplicated_across_nodes() {
        let node = |to: &str, checked_at: &str, blocked_by: &[&str]| UpgradeStatus {
            to: to.into(),
            blocked_by: blocked_by
                .iter()
                .map(|status| String::from(*status))
                .collect(),
            checked_at: checked_at.into(),
        };
        let now = "2026-12-22T12:00:00Z".parse().unwrap();
        let today = "2026-12-22T05:00:00Z";
        let said = |nodes: &[UpgradeStatus]| blocked_warning(nodes, now);
        assert_eq!(said(&[]), None);
        assert_eq!(said(&[node("1.38", today, &[])]), None);
        let old = node("1.38", "2026-12-12T05:00:00Z", &["webhooks: a"]);
        assert_eq!(said(&[old]), None);
        let two = [
            node("1.38", today, &["webhooks: a"]),
            node("1.38", today, &["webhooks: a", "flags: b"]),
            node("1.9", today, &["flags: c"]),
        ];
        let said = said(&two).unwrap();
        assert!(
            said.starts_with("2 findings would block an upgrade to Kubernetes 1.38"),
            "{said}"
        );
    }
}
