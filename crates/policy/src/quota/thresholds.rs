//! The shares of its quota at which an etcd database counts as nearly full or full.

/// From this part of its quota on, a database counts as full. With less room the next writes would bring the alarm back.
const FULL_PERCENT: u64 = 90;
/// From this share of its quota, a database is nearly full: backups warn about it, `space` offers
/// to free space, and a backup server may defragment its member.
const NEARLY_FULL_PERCENT: u64 = 80;

pub fn is_nearly_full(bytes: u64, quota_bytes: u64) -> bool {
    u128::from(bytes) * 100 >= u128::from(quota_bytes) * u128::from(NEARLY_FULL_PERCENT)
}

/// Whether so many bytes are too many for this quota.
pub fn is_full(bytes: u64, quota_bytes: u64) -> bool {
    u128::from(bytes) * 100 >= u128::from(quota_bytes) * u128::from(FULL_PERCENT)
}
