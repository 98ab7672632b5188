//! Builds the `status` messages about off-site backups, drills and the next Kubernetes upgrade.

use cluster_api::drill_status::DrillStatus;
use cluster_api::resources::{OffsiteStatus, UpgradeStatus};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;
use text::shell::ShellCommand;

/// A private key that has not been used for this long may have been lost.
const KEY_TEST_INTERVAL: SignedDuration = SignedDuration::from_hours(180 * 24);

/// Returns a problem if a node's off-site backups are stale.
pub(crate) fn stale_problem(node: &str, offsite: &OffsiteStatus, now: Timestamp) -> Option<String> {
    let stale_at: Timestamp = offsite.stale_at.as_ref()?.parse().ok()?;
    if stale_at > now {
        return None;
    }
    let newest = match &offsite.last_copied {
        Some(last) => format!("last upload: {}", last.copied_at),
        None => "nothing uploaded yet".into(),
    };
    let reason = offsite.problem.as_ref();
    let reason = reason.map_or(String::new(), |reason| format!(": {reason}"));
    Some(format!(
        "{node}: off-site backups in {} are stale ({newest}){reason}",
        offsite.url
    ))
}

/// Returns a warning if some off-site backups are not restorable. It is not a problem for the
/// cluster's state, because later backups are.
pub(crate) fn unrestorable_warning(node: &str, offsite: &OffsiteStatus) -> Option<String> {
    let lost = offsite.lost.as_ref()?;
    Some(format!(
        "{node}: {}: {lost}; run `{}` to see which backups are restorable",
        offsite.url,
        ShellCommand::new("etcd-lifeboat offsite list").arg(&offsite.url)
    ))
}

/// Returns a warning if another server uploads under this node's name. Their backups would be
/// indistinguishable during a recovery.
pub(crate) fn duplicate_uploader_warning(node: &str, offsite: &OffsiteStatus) -> Option<String> {
    let newest = offsite.other_server.as_ref()?;
    Some(format!(
        "{node}: another backup server is uploading to {} under the same node name (most recent \
         upload: {newest}). You could restore the wrong server's backup by mistake. Give each \
         cluster its own bucket or prefix",
        offsite.url
    ))
}

/// Returns a reminder to test the private key, unless it was tested recently.
pub(crate) fn untested_key_warning<'c>(
    offsite: impl IntoIterator<Item = &'c OffsiteStatus>,
    now: Timestamp,
) -> Option<String> {
    let mut url = None;
    let mut newest: Option<Timestamp> = None;
    for offsite in offsite {
        url = url.or(offsite.last_copied.as_ref().map(|_| &offsite.url));
        let decrypted_at = offsite.decrypted_at.as_ref();
        newest = newest.max(decrypted_at.and_then(|time| time.parse().ok()));
    }
    let url = url?;
    if newest.is_some_and(|newest| now.duration_since(newest) < KEY_TEST_INTERVAL) {
        return None;
    }
    let since = match newest {
        Some(newest) => format!("since {newest}"),
        None => "yet".into(),
    };
    Some(format!(
        "decryption of the off-site backups in {url} has not been tested {since}. To test your \
         private key, run `{}` on the machine that has the key",
        ShellCommand::new("etcd-lifeboat offsite verify")
            .arg(url)
            .flag("--offsite-key FILE")
    ))
}

pub(crate) fn drill_warnings(node: &str, drill: &DrillStatus) -> Vec<String> {
    let failed = drill.last.iter().filter(|last| !last.passed).map(|last| {
        format!(
            "{node}: the restore drill of backup {} {}. The node repeats the drill every night until \
             it passes",
            last.backup, last.message
        )
    });
    let skipped = drill
        .skipped
        .iter()
        .map(|reason| format!("{node}: a restore drill was skipped: {reason}"));
    failed.chain(skipped).collect()
}

/// Older results of the upgrade check are ignored. Nodes run the check once a day.
const MAX_RESULT_AGE: SignedDuration = SignedDuration::from_hours(72);

/// Returns a warning with the number of findings that block the next upgrade, if there are any.
pub(crate) fn blocked_upgrade_warning<'n>(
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
    use cluster_api::resources::OffsiteCopy;

    fn offsite_status(stale_at: &str, decrypted_at: Option<&str>) -> OffsiteStatus {
        OffsiteStatus {
            url: "s3://backups".into(),
            last_copied: Some(OffsiteCopy::default()),
            stale_at: Some(stale_at.into()),
            decrypted_at: decrypted_at.map(String::from),
            ..OffsiteStatus::default()
        }
    }

    #[test]
    fn offsite_backups_are_stale_at_reported_time() {
        let offsite = offsite_status("2026-11-22T05:00:00Z", None);
        let at = |now: &str| stale_problem("node-1", &offsite, now.parse().unwrap());
        assert_eq!(at("2026-11-22T04:59:59Z"), None);
        assert!(at("2026-11-22T05:00:00Z").unwrap().starts_with("node-1: "));
    }

    #[test]
    fn unrestorable_warning_suggests_list_command() {
        let mut offsite = offsite_status("", None);
        assert_eq!(unrestorable_warning("node-1", &offsite), None);
        offsite.lost = Some("2 backups are not restorable".into());
        let said = unrestorable_warning("node-1", &offsite).unwrap();
        assert!(said.starts_with("node-1: ") && said.contains("offsite list s3://backups"));
    }

    #[test]
    fn warns_about_key_untested_for_six_months() {
        let now = "2026-11-22T05:00:00Z".parse().unwrap();
        let tried = |times: &[Option<&str>]| {
            let all: Vec<_> = times.iter().map(|at| offsite_status("", *at)).collect();
            untested_key_warning(&all, now)
        };
        assert!(tried(&[None]).unwrap().contains("not been tested yet"));
        let old = Some("2026-05-01T00:00:00Z");
        assert!(
            tried(&[None, old])
                .unwrap()
                .contains("not been tested since 2026-05-01")
        );
        assert_eq!(tried(&[old, Some("2026-11-01T00:00:00Z")]), None);
        assert_eq!(tried(&[]), None);
    }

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
        let said = |nodes: &[UpgradeStatus]| blocked_upgrade_warning(nodes, now);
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
