//! Caches authorization results, so that not every scrape queries the API server.
//!
//! Only the hash of each token is stored. The TTLs match those of controller-runtime
//! (`pkg/metrics/filters/filters.go`).

use cluster_client::metrics_access::Access;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use std::time::{Duration, Instant};

const ALLOWED_FOR: Duration = Duration::from_secs(60);
const REFUSED_FOR: Duration = Duration::from_secs(30);
/// Bounds the cache, because any client can send arbitrary tokens.
const MAX_ANSWERS: usize = 64;

#[derive(Debug, Default)]
pub(super) struct AuthCache(Vec<Answer>);

#[derive(Debug)]
struct Answer {
    token: [u8; SHA256_OUTPUT_LEN],
    access: Access,
    until: Instant,
}

fn hashed(token: &str) -> [u8; SHA256_OUTPUT_LEN] {
    let mut hash = [0; SHA256_OUTPUT_LEN];
    hash.copy_from_slice(digest(&SHA256, token.as_bytes()).as_ref());
    hash
}

impl AuthCache {
    pub(super) fn of(&self, token: &str, now: Instant) -> Option<Access> {
        let token = hashed(token);
        let mut valid = self.0.iter().filter(|answer| now < answer.until);
        let answer = valid.find(|answer| answer.token == token)?;
        Some(answer.access)
    }

    pub(super) fn remember(&mut self, token: &str, access: Access, now: Instant) {
        let token = hashed(token);
        self.0
            .retain(|answer| now < answer.until && answer.token != token);
        if self.0.len() >= MAX_ANSWERS {
            // Evict denials first, so that invalid tokens cannot displace a valid one.
            let next = self.0.iter().enumerate();
            let next = next.min_by_key(|(_, old)| (old.access == Access::Allowed, old.until));
            if let Some((place, _)) = next {
                self.0.swap_remove(place);
            }
        }
        let valid_for = match access {
            Access::Allowed => ALLOWED_FOR,
            Access::Forbidden | Access::Unauthorized => REFUSED_FOR,
        };
        self.0.push(Answer {
            token,
            access,
            until: now + valid_for,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_right_that_was_taken_away_ends_within_a_minute_and_a_new_one_counts_after_half_of_it() {
        let (mut known, now) = (AuthCache::default(), Instant::now());
        known.remember("prometheus", Access::Allowed, now);
        known.remember("tenant", Access::Forbidden, now);
        let after = |seconds| now + Duration::from_secs(seconds);
        assert_eq!(known.of("prometheus", after(59)), Some(Access::Allowed));
        assert_eq!(known.of("prometheus", after(60)), None);
        assert_eq!(known.of("tenant", after(29)), Some(Access::Forbidden));
        assert_eq!(known.of("tenant", after(30)), None);
        known.remember("tenant", Access::Allowed, after(10));
        assert_eq!(known.of("tenant", after(11)), Some(Access::Allowed));
    }

    #[test]
    fn many_wrong_tokens_cost_no_memory_and_do_not_displace_the_right_one() {
        let (mut known, now) = (AuthCache::default(), Instant::now());
        known.remember("prometheus", Access::Allowed, now);
        for number in 0..1000 {
            known.remember(&number.to_string(), Access::Unauthorized, now);
        }
        assert_eq!(known.0.len(), MAX_ANSWERS);
        assert_eq!(known.of("prometheus", now), Some(Access::Allowed));
        assert_eq!(known.of("999", now), Some(Access::Unauthorized));
    }
}
