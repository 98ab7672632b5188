//! Builds the `status` messages about off-site backups.

use cluster_api::resources::OffsiteStatus;
use jiff::{SignedDuration, Timestamp};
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
}
