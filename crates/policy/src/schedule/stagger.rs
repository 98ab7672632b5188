//! Staggers backups across members on a best-effort basis, without a coordinator. Each member
//! derives its own position from the list of voters.

use std::time::Duration;

/// The time for a run with a small database, including its verification and a margin.
const MIN_SLOT: Duration = Duration::from_secs(3);
const MAX_SLOT: Duration = Duration::from_secs(60);
/// The speed of a slow disk.
const BYTES_PER_S: u64 = 32 << 20;

/// Returns the length of a member's time slot. The database size is rounded up to a power of two,
/// so that members with slightly different sizes agree.
#[must_use]
pub fn slot_duration(db_bytes: u64) -> Duration {
    let rounded = db_bytes.checked_next_power_of_two().unwrap_or(u64::MAX);
    Duration::from_secs(rounded / BYTES_PER_S).clamp(MIN_SLOT, MAX_SLOT)
}

/// Returns how long after the due time a member starts. Voters go in ID order, with the leader
/// last. A member that is not among `voters` starts immediately.
#[must_use]
pub fn start_delay(
    voters: &[u64],
    member: u64,
    leader: u64,
    db_bytes: u64,
    period: Duration,
) -> Duration {
    let mut order: Vec<_> = voters.to_vec();
    order.sort_unstable_by_key(|voter| (*voter == leader, *voter));
    order.dedup();
    let Ok(count) = u32::try_from(order.len()) else {
        return Duration::ZERO;
    };
    let rank = order
        .iter()
        .position(|voter| *voter == member)
        .and_then(|rank| u32::try_from(rank).ok())
        .unwrap_or(0);
    (period / count.max(1)).min(slot_duration(db_bytes)) * rank
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: u64 = 8 << 30;

    #[test]
    fn members_are_staggered_with_leader_last() {
        let voters = [30, 10, 20];
        let five_minutes = Duration::from_secs(300);
        let delays = |leader| {
            voters.map(|member| start_delay(&voters, member, leader, LARGE, five_minutes).as_secs())
        };
        assert_eq!(delays(30), [120, 0, 60]);
        assert_eq!(delays(10), [60, 120, 0]);
        assert_eq!(delays(0), [120, 0, 60]);
    }

    #[test]
    fn slots_fit_in_the_period() {
        let ten_seconds = Duration::from_secs(10);
        assert_eq!(
            start_delay(&[1, 2, 3, 4, 5], 4, 9, LARGE, ten_seconds).as_secs(),
            6
        );
        for (voters, member) in [(&[1][..], 1), (&[], 1), (&[1, 2], 7)] {
            let delay = start_delay(voters, member, 1, LARGE, ten_seconds);
            assert_eq!(delay, Duration::ZERO);
        }
    }

    #[test]
    fn slot_grows_with_rounded_database_size() {
        for (mib, seconds) in [(0, 3), (20, 3), (100, 4), (300, 16), (500, 16), (2000, 60)] {
            assert_eq!(slot_duration(mib << 20).as_secs(), seconds, "{mib} MiB");
        }
        assert_eq!(slot_duration(u64::MAX).as_secs(), 60);
    }
}
