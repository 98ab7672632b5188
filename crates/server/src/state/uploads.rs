//! Holds the state of off-site uploads, for metrics and the `NodeBackup`.

use super::inventory::Inventory;
use crate::backup_plan::ScheduleAndRetention;
use crate::http::openmetrics::{MetricsWriter, seconds};
use jiff::Timestamp;
use policy::schedule::uploads::{ZonedSchedule, stale_at};
use prometheus_client::metrics::counter::ConstCounter;
use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UploadedBackup {
    pub(crate) name: String,
    pub(crate) revision: i64,
    pub(crate) copied_at: Timestamp,
    pub(crate) expires_at: Timestamp,
    /// `None` if the backup was uploaded before the server started.
    pub(crate) sent_bytes: Option<u64>,
    /// Hex-encoded.
    pub(crate) lineage: String,
}

/// The result of the node's last check of its off-site backups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct OffsiteCheckStatus {
    /// When object names and sizes were last compared with the store's listing.
    pub(crate) listed_at: Option<Timestamp>,
    /// When a sample of the data was last read back.
    pub(crate) read_at: Option<Timestamp>,
    /// The number of off-site backups that cannot be restored.
    pub(crate) lost: u64,
    pub(crate) problem: Option<String>,
    /// The newest off-site backup from another server that uploads under the same names.
    pub(crate) other_server: Option<String>,
    /// The last upload, if it is intact, has every change up to this time.
    pub(crate) recovery_point: Option<Timestamp>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct OffsiteState {
    /// The destination URL.
    pub(crate) url: String,
    /// The upload schedule. `None` if the configuration is invalid.
    pub(crate) schedule: Option<ZonedSchedule>,
    pub(crate) last: Option<UploadedBackup>,
    /// When the first backup since the last upload was verified. It may have been pruned since.
    pub(crate) pending_since: Option<Timestamp>,
    /// The node's public signing key, hex-encoded.
    pub(crate) signer: String,
    /// When an administrator last verified that the off-site backups can be decrypted.
    pub(crate) decrypted_at: Option<Timestamp>,
    pub(crate) checked: OffsiteCheckStatus,
    /// The error of the last attempt, if it failed.
    pub(crate) problem: Option<String>,
    pub(crate) successes: u64,
    pub(crate) failures: u64,
    pub(crate) sent_bytes: u64,
}

impl OffsiteState {
    /// Updates `pending_since` from the backups that have not been uploaded yet.
    pub(crate) fn update_pending(&mut self, inventory: &Inventory) {
        let last = self.last.as_ref();
        let pending = inventory
            .entries
            .iter()
            .take_while(|backup| last.is_none_or(|last| backup.name != last.name));
        let oldest = pending.last().map(|backup| backup.record.finished_at);
        self.pending_since = oldest.map(|oldest| self.pending_since.unwrap_or(oldest));
    }

    /// Returns when the off-site backups become stale, or `None` if the schedule has no future runs
    /// or there has been nothing to upload yet.
    pub(crate) fn stale_at(&self, backups: Option<&ScheduleAndRetention>) -> Option<Timestamp> {
        let copied_at = self.last.as_ref().map(|last| last.copied_at);
        let backups = backups.map(|backups| ZonedSchedule {
            schedule: backups.schedule.clone(),
            zone: backups.zone.clone(),
        });
        let since = copied_at.or(self.pending_since)?;
        let uploads = self.schedule.as_ref()?;
        stale_at(uploads, backups.as_ref(), since, self.pending_since)
    }

    pub(crate) fn encode(
        &self,
        stale_at: Option<Timestamp>,
        out: &mut MetricsWriter<'_>,
    ) -> fmt::Result {
        let zero_if_never = |time: Option<Timestamp>| Some(time.map_or(0.0, seconds));
        out.gauge(
            "offsite_last_copied_timestamp_seconds",
            "Completion time of the most recent off-site backup, or 0 if there is none",
            zero_if_never(self.last.as_ref().map(|last| last.copied_at)),
        )?;
        out.time(
            "offsite_stale_at_timestamp_seconds",
            "Time when the most recent off-site backup will be considered stale",
            stale_at,
        )?;
        out.outcomes(
            "offsite_copies",
            "Total number of off-site backup attempts, by outcome",
            (self.successes, self.failures),
        )?;
        out.family(
            "offsite_sent_bytes",
            "Total bytes uploaded for off-site backups",
            [(
                [("place", self.url.as_str())],
                ConstCounter::new(self.sent_bytes),
            )],
        )?;
        out.gauge(
            "offsite_decrypted_timestamp_seconds",
            "Time when an administrator last verified that off-site backups can be \
             decrypted, or 0 if never",
            zero_if_never(self.decrypted_at),
        )?;
        out.gauge(
            "offsite_listed_timestamp_seconds",
            "Time when this node last checked that its off-site backups still exist at the \
             destination, or 0 if never",
            zero_if_never(self.checked.listed_at),
        )?;
        out.gauge(
            "offsite_read_timestamp_seconds",
            "Time when this node last read back a sample of its off-site backup data, or 0 if never",
            zero_if_never(self.checked.read_at),
        )?;
        out.gauge(
            "offsite_lost_copies",
            "Number of off-site backups that cannot be restored because data is missing \
             from the destination or was moved to archive storage",
            Some(self.checked.lost as f64),
        )
    }
}
