//! Summarizes the health of a node's off-site backups.

use crate::format::{ObjectLossKind, OffsiteObjectKey};
use crate::lifecycle_rules::PrematureExpiryRule;
use crate::upload_state::UploadState;
use jiff::{SignedDuration, Timestamp};

/// How long a loss is reported. The backup itself may not expire for a year.
const LOSS_REPORT_PERIOD: SignedDuration = SignedDuration::from_hours(30 * 24);

/// What a node knows about its unexpired off-site backups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OffsiteHealth {
    /// When names and sizes were last compared with a listing.
    pub listed_at: Option<Timestamp>,
    /// When data was last scrubbed. `None` if never; the node may lack read permission.
    pub read_at: Option<Timestamp>,
    /// Newest first.
    pub lost: Vec<LostOffsiteBackup>,
    /// The newest backup of another server that uploads to this destination under the same names.
    pub other_server: Option<String>,
    pub early_rule: Option<PrematureExpiryRule>,
    /// The last upload, if it is intact, has every change up to this time.
    pub recovery_point: Option<Timestamp>,
}

/// An off-site backup that is not restorable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostOffsiteBackup {
    /// The name of the backup.
    pub backup: String,
    pub loss: ObjectLossKind,
    pub since: Timestamp,
}

impl OffsiteHealth {
    pub(crate) fn from_state(state: &UploadState) -> Self {
        let backup = |manifest: &str| {
            Some(
                OffsiteObjectKey::parse_relative(manifest)?
                    .backup_name()
                    .to_string(),
            )
        };
        let intact = state.copies.iter().filter(|copy| copy.lost.is_none());
        let intact: Vec<_> = intact.filter_map(|copy| backup(&copy.manifest)).collect();
        let lost = state.copies.iter().rev().filter_map(|copy| {
            let (loss, since) = copy.lost?;
            // A backup that was uploaded again is not lost.
            let backup = backup(&copy.manifest).filter(|backup| !intact.contains(backup))?;
            Some(LostOffsiteBackup {
                backup,
                loss,
                since,
            })
        });
        OffsiteHealth {
            listed_at: state.checked.listed_at,
            read_at: state.checked.read_at,
            lost: lost.collect(),
            other_server: state.other_server.clone(),
            early_rule: state.early_rule,
            recovery_point: state
                .last_intact()
                .and_then(|last| Some(last.label.quorum_at?.time)),
        }
    }

    /// Describes recent losses, and any lifecycle rule that will cause more.
    #[must_use]
    pub fn problem(&self, now: Timestamp) -> Option<String> {
        let rule = self.early_rule.as_ref().map(ToString::to_string);
        let all: Vec<_> = self.losses(now).into_iter().chain(rule).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    fn losses(&self, now: Timestamp) -> Option<String> {
        let mut losses = self.lost.iter();
        let newest = losses.find(|lost| now.duration_since(lost.since) < LOSS_REPORT_PERIOD)?;
        let count = match self.lost.len() {
            1 => "1 off-site backup is not restorable:".into(),
            count => format!("{count} off-site backups are not restorable. For example,"),
        };
        Some(format!(
            "{count} part of backup {} {}",
            newest.backup, newest.loss
        ))
    }
}
