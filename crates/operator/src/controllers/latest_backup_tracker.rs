//! Tracks a node's latest backup, and when the operator first saw it.

use cluster_api::resources::NodeBackupEntry;
use jiff::Timestamp;

/// Identifies how recent a backup is. A changed name is not enough, because deleting the latest
/// backup makes an older one the latest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BackupMark {
    sequence: i64,
    revision: i64,
    /// By the node's clock.
    finished_at: Timestamp,
}

impl BackupMark {
    pub(crate) fn from_entry(entry: &NodeBackupEntry) -> Self {
        BackupMark {
            sequence: entry.sequence,
            revision: entry.revision,
            finished_at: entry.finished_at.parse().unwrap_or(Timestamp::UNIX_EPOCH),
        }
    }

    fn is_beyond(&self, other: &BackupMark) -> bool {
        self.sequence > other.sequence
            || self.revision > other.revision
            || self.finished_at > other.finished_at
    }

    fn max(&self, other: &BackupMark) -> BackupMark {
        BackupMark {
            sequence: self.sequence.max(other.sequence),
            revision: self.revision.max(other.revision),
            finished_at: self.finished_at.max(other.finished_at),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BackupProgress {
    pub(crate) highest: BackupMark,
    /// The mark of the latest backup that still exists.
    pub(crate) latest: BackupMark,
    /// When that backup was first seen.
    pub(crate) at: Timestamp,
}

impl BackupProgress {
    /// Records the latest backup, as seen at `now`.
    pub(crate) fn update(&mut self, mark: BackupMark, now: Timestamp) {
        if mark.is_beyond(&self.highest) {
            self.highest = self.highest.max(&mark);
            self.at = now;
        } else {
            // The latest backup was deleted, exposing an older one. Both times are by the node's
            // clock, so their difference is the difference in age.
            let older = self.latest.finished_at.duration_since(mark.finished_at);
            self.at = self
                .at
                .checked_sub(older)
                .unwrap_or(Timestamp::UNIX_EPOCH)
                .min(now);
        }
        self.latest = mark;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(sequence: i64, revision: i64, finished_s: i64) -> BackupMark {
        BackupMark {
            sequence,
            revision,
            finished_at: Timestamp::from_second(finished_s).unwrap(),
        }
    }

    #[test]
    fn deleting_latest_backup_is_not_progress() {
        let second = |second| Timestamp::from_second(second).unwrap();
        let first = mark(7, 700, 1000);
        let mut progress = BackupProgress {
            highest: first,
            latest: first,
            // The node's clock is an hour behind.
            at: second(4600),
        };
        let next = mark(8, 800, 1300);
        progress.update(next, second(4900));
        assert_eq!(progress.at, second(4900));
        // Deleting the latest backup does not make the previous one look newer.
        progress.update(first, second(5000));
        assert_eq!(progress.at, second(4600));
        // The deleted backup reappears, for example from another disk.
        progress.update(next, second(5100));
        assert_eq!(progress.at, second(4900));
        // On a new disk, sequences restart at 1. A later time or a higher revision is enough.
        progress.update(mark(1, 900, 1200), second(5200));
        assert_eq!(progress.at, second(5200));
        progress.update(mark(2, 100, 1500), second(5300));
        assert_eq!(progress.at, second(5300));
    }
}
