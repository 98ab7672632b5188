//! Decides how much of a filesystem the default hourly and daily backups and the change log may
//! fill. Recent backups and explicit settings are limited only by the reserve.

/// The kubelet evicts pods and deletes images below 15% of free space, and keeps deleting them up to
/// 20% (kubernetes/kubernetes: `eviction/defaults_linux.go` and `apis/config/v1beta1/defaults.go` in
/// `pkg/kubelet`).
const SHARED_FREE_PERCENT: u64 = 20;
/// While this many backups would fit, they make no difference to the kubelet.
const NEGLIGIBLE_BACKUPS: u64 = 1000;
/// etcd preallocates two WAL files.
const DRILL_WAL_BYTES: u64 = 128 << 20;

#[derive(Debug, Clone, Copy)]
pub struct DiskBudget {
    /// The free space to stay above.
    pub floor_bytes: u64,
    /// The size of a full backup.
    backup_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskPressure {
    None,
    /// A restore drill or the change log would run out of space. Backups are thinned.
    Low,
    /// Another backup does not fit. A new hourly or daily backup replaces an old one.
    Full,
    /// The free space is below the floor. Only as many remain as a week needs.
    Exceeded,
}

impl DiskBudget {
    /// `shared_bytes` is the size of the filesystem, unless it is dedicated to backups.
    #[must_use]
    pub fn new(reserve_bytes: u64, shared_bytes: Option<u64>, backup_bytes: u64) -> Self {
        let for_others = shared_bytes.map_or(0, |bytes| bytes / 100 * SHARED_FREE_PERCENT);
        let floor_bytes = for_others
            .min(backup_bytes.saturating_mul(NEGLIGIBLE_BACKUPS))
            .max(reserve_bytes);
        DiskBudget {
            floor_bytes,
            backup_bytes,
        }
    }

    /// `free_bytes` is the space that remains while a full backup is being taken.
    #[must_use]
    pub fn pressure(self, free_bytes: u64, log_bytes: u64) -> DiskPressure {
        // A drill needs two databases and a WAL. The log has to be able to grow.
        let headroom_bytes = self
            .backup_bytes
            .saturating_add(DRILL_WAL_BYTES)
            .max((log_bytes / 2).saturating_mul(3));
        match self.room_bytes(free_bytes) {
            _ if free_bytes < self.floor_bytes => DiskPressure::Exceeded,
            None => DiskPressure::Full,
            Some(room_bytes) if room_bytes < headroom_bytes => DiskPressure::Low,
            Some(_) => DiskPressure::None,
        }
    }

    /// Returns the size up to which the change log may grow: half of the room, counting its own size
    /// as free. The other half is for merging and sorting it.
    #[must_use]
    pub fn log_limit_bytes(self, free_bytes: u64, log_bytes: u64) -> u64 {
        self.room_bytes(free_bytes.saturating_add(log_bytes))
            .unwrap_or_default()
            / 2
    }

    /// Returns the space above the floor that one more backup would leave, if it fits.
    fn room_bytes(self, free_bytes: u64) -> Option<u64> {
        free_bytes
            .checked_sub(self.floor_bytes)?
            .checked_sub(self.backup_bytes)
    }
}
