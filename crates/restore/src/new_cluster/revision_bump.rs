//! Decides the revision at which a restored cluster starts.
//!
//! Watchers remember the last revision that they saw. If a restored cluster continues below it,
//! they miss all events until it is reached again, and then mistake new revisions for old ones. A
//! restore can therefore start above every revision that a client may have seen and mark all
//! earlier ones as compacted, which makes clients relist.
//!
//! If several members are restored, only the first decides: `auto` could differ between nodes.

use jiff::Timestamp;
use text::shell::ShellCommand;

/// The minimum that `auto` adds to the highest known revision.
pub const MIN_AUTO_BUMP: i64 = 1_000_000_000;
/// An upper bound on a cluster's write rate.
const MAX_REVISIONS_PER_SECOND: i64 = 10_000;
/// Higher revisions are rejected, because they would leave no headroom for later restores.
const MAX_REVISION: i64 = 1 << 62;

/// The revision bump that the user requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RevisionBump {
    None,
    /// Relative to the snapshot's last record, as in `etcdutl`.
    Relative(i64),
    Absolute(i64),
    /// Above every known revision, plus a margin.
    Auto,
}

/// A revision that a client may have seen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedRevision {
    /// Where the revision was found, for messages.
    pub from: String,
    pub revision: i64,
    /// When the revision was reached, if known.
    pub at: Option<Timestamp>,
}

/// The revision at which the restored cluster starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BumpedRevision {
    pub revision: i64,
    /// Explains to the user how `revision` was computed.
    pub reason: String,
    /// For example, evidence that was ignored as invalid.
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RevisionBumpError {
    #[error(
        "the revision bump is too large: {from} + {by} exceeds the maximum allowed revision \
         ({MAX_REVISION})"
    )]
    Overflow { from: i64, by: i64 },
    #[error(
        "the revision bump is too small. The cluster would start at revision {target}, but \
         the snapshot is already at revision {current}. Use {} or higher",
        ShellCommand::fragment().option("--bump-revision", .current.saturating_sub(*.last_record).saturating_add(1))
    )]
    Falls {
        target: i64,
        current: i64,
        /// The revision of the last record of the snapshot, from which `--bump-revision` counts.
        last_record: i64,
    },
}

/// Computes the starting revision. `last_record` and `current` are the snapshot's revisions.
pub fn resolve_bump(
    bump: RevisionBump,
    last_record: i64,
    current: i64,
    evidence: &[ObservedRevision],
    now: Timestamp,
) -> Result<Option<BumpedRevision>, RevisionBumpError> {
    let (from, by, reason, warnings) = match bump {
        RevisionBump::None => return Ok(None),
        RevisionBump::Relative(by) => (
            last_record,
            by,
            format!("last stored revision ({last_record}) plus a bump of {by}"),
            Vec::new(),
        ),
        RevisionBump::Absolute(revision) => (0, revision, "as requested".into(), Vec::new()),
        RevisionBump::Auto => auto_bump(current, evidence, now),
    };
    let revision = from
        .checked_add(by)
        .filter(|revision| (0..=MAX_REVISION).contains(revision))
        .ok_or(RevisionBumpError::Overflow { from, by })?;
    if revision <= current {
        return Err(RevisionBumpError::Falls {
            target: revision,
            current,
            last_record,
        });
    }
    Ok(Some(BumpedRevision {
        revision,
        reason,
        warnings,
    }))
}

fn auto_bump(
    current: i64,
    evidence: &[ObservedRevision],
    now: Timestamp,
) -> (i64, i64, String, Vec<String>) {
    let mut highest = (current, "the snapshot");
    let mut newest: Option<Timestamp> = None;
    let mut warnings = Vec::new();
    for observed in evidence {
        if !(0..=MAX_REVISION).contains(&observed.revision) {
            warnings.push(format!(
                "{}: ignoring invalid revision {}",
                observed.from, observed.revision
            ));
            continue;
        }
        if observed.revision > highest.0 {
            highest = (observed.revision, &observed.from);
        }
        // A time in the future is from a wrong clock.
        newest = newest.max(observed.at.filter(|at| *at <= now));
    }
    // The cluster may have kept writing since the newest evidence.
    let age_s = newest.map_or(0, |at| now.duration_since(at).as_secs());
    let by = age_s
        .saturating_mul(MAX_REVISIONS_PER_SECOND)
        .max(MIN_AUTO_BUMP);
    let reason = format!(
        "highest known revision ({}, from {}) plus a bump of {by}",
        highest.0, highest.1
    );
    (highest.0, by, reason, warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn evidence(revision: i64, time: Option<&str>) -> ObservedRevision {
        ObservedRevision {
            from: "backup x".into(),
            revision,
            at: time.map(at),
        }
    }

    #[test]
    fn explicit_bump_counts_from_last_record_and_must_increase() {
        let now = at("2026-11-22T00:00:00Z");
        let decide =
            |bump, last_record, current| resolve_bump(bump, last_record, current, &[], now);
        assert_eq!(decide(RevisionBump::None, 5, 9), Ok(None));
        assert_eq!(
            decide(RevisionBump::Relative(10), 5, 9)
                .unwrap()
                .unwrap()
                .revision,
            15
        );
        assert_eq!(
            decide(RevisionBump::Absolute(10), 5, 9)
                .unwrap()
                .unwrap()
                .revision,
            10
        );
        let error = decide(RevisionBump::Relative(4), 5, 9).unwrap_err();
        let advice = "Use --bump-revision 5 or higher";
        assert!(error.to_string().ends_with(advice), "{error}");
        for (bump, last) in [
            (RevisionBump::Relative(i64::MAX), 5),
            (RevisionBump::Relative(1), i64::MAX),
            (RevisionBump::Absolute(-1), 5),
        ] {
            let error = decide(bump, last, 9).unwrap_err();
            assert!(
                matches!(error, RevisionBumpError::Overflow { .. }),
                "{error}"
            );
        }
    }

    #[test]
    fn auto_bump_exceeds_all_known_revisions() {
        let now = at("2026-11-22T00:00:00Z");
        let decide = |evidence: &[ObservedRevision]| {
            resolve_bump(RevisionBump::Auto, 5, 9, evidence, now)
                .unwrap()
                .unwrap()
        };
        assert_eq!(decide(&[]).revision, 9 + MIN_AUTO_BUMP);
        // A newer backup of the same repository, from after an earlier restore.
        let restored = evidence(7_000_000_000, Some("2026-11-21T23:59:00Z"));
        let observed = decide(&[evidence(6, None), restored.clone()]);
        assert_eq!(observed.revision, 7_000_000_000 + MIN_AUTO_BUMP);
        assert!(
            observed.reason.contains("from backup x"),
            "{}",
            observed.reason
        );
        // The newest evidence is ten days old, which allows for 10,000 revisions a second since.
        let old = evidence(100, Some("2026-11-12T00:00:00Z"));
        assert_eq!(decide(&[old]).revision, 100 + 10 * 24 * 3600 * 10_000);
        // Invalid revisions cause warnings, and future times are ignored.
        let observed = decide(&[
            evidence(i64::MAX, None),
            evidence(-1, None),
            evidence(7, Some("2027-11-12T00:00:00Z")),
        ]);
        assert_eq!(observed.revision, 9 + MIN_AUTO_BUMP);
        assert_eq!(observed.warnings.len(), 2);
    }
}
