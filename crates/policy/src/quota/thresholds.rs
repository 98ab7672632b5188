//! Defines when an etcd database counts as nearly full or full.

/// At this share of the quota, the next writes would raise the NOSPACE alarm again.
const FULL_PERCENT: u64 = 90;
/// From this share of its quota, a database is nearly full: backups warn about it, `space` offers
/// to free space, and a backup server may defragment its member.
const NEARLY_FULL_PERCENT: u64 = 80;

pub fn is_nearly_full(bytes: u64, quota_bytes: u64) -> bool {
    u128::from(bytes) * 100 >= u128::from(quota_bytes) * u128::from(NEARLY_FULL_PERCENT)
}

pub fn is_full(bytes: u64, quota_bytes: u64) -> bool {
    u128::from(bytes) * 100 >= u128::from(quota_bytes) * u128::from(FULL_PERCENT)
}
