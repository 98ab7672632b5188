//! Caches authorization results, so that not every scrape queries the API server.
//!
//! Only the hash of each token is stored. The TTLs match those of controller-runtime
//! (`pkg/metrics/filters/filters.go`).

use cluster_client::metrics_access::MetricsAuthDecision;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use std::time::{Duration, Instant};

const ALLOW_TTL: Duration = Duration::from_secs(60);
const DENY_TTL: Duration = Duration::from_secs(30);
/// Bounds the cache, because any client can send arbitrary tokens.
const MAX_ENTRIES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct AuthCache(Vec<CachedDecision>);

#[derive(Debug)]
struct CachedDecision {
    token: [u8; SHA256_OUTPUT_LEN],
    access: MetricsAuthDecision,
    until: Instant,
}

fn hash_token(token: &str) -> [u8; SHA256_OUTPUT_LEN] {
    let mut hash = [0; SHA256_OUTPUT_LEN];
    hash.copy_from_slice(digest(&SHA256, token.as_bytes()).as_ref());
    hash
}

impl AuthCache {
    pub(super) fn get(&self, token: &str, now: Instant) -> Option<MetricsAuthDecision> {
        let token = hash_token(token);
        let mut valid = self.0.iter().filter(|entry| now < entry.until);
        let entry = valid.find(|entry| entry.token == token)?;
        Some(entry.access)
    }

    pub(super) fn insert(&mut self, token: &str, access: MetricsAuthDecision, now: Instant) {
        let token = hash_token(token);
        self.0
            .retain(|entry| now < entry.until && entry.token != token);
        if self.0.len() >= MAX_ENTRIES {
            // Evict denials first, so that invalid tokens cannot displace a valid one.
            let victim = self.0.iter().enumerate();
            let victim = victim
                .min_by_key(|(_, old)| (old.access == MetricsAuthDecision::Allowed, old.until));
            if let Some((index, _)) = victim {
                self.0.swap_remove(index);
            }
        }
        let valid_for = match access {
            MetricsAuthDecision::Allowed => ALLOW_TTL,
            MetricsAuthDecision::Forbidden | MetricsAuthDecision::Unauthorized => DENY_TTL,
        };
        self.0.push(CachedDecision {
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
    fn entries_expire_after_their_ttl() {
        let (mut known, now) = (AuthCache::default(), Instant::now());
        known.insert("prometheus", MetricsAuthDecision::Allowed, now);
        known.insert("tenant", MetricsAuthDecision::Forbidden, now);
        let after = |seconds| now + Duration::from_secs(seconds);
        assert_eq!(
            known.get("prometheus", after(59)),
            Some(MetricsAuthDecision::Allowed)
        );
        assert_eq!(known.get("prometheus", after(60)), None);
        assert_eq!(
            known.get("tenant", after(29)),
            Some(MetricsAuthDecision::Forbidden)
        );
        assert_eq!(known.get("tenant", after(30)), None);
        known.insert("tenant", MetricsAuthDecision::Allowed, after(10));
        assert_eq!(
            known.get("tenant", after(11)),
            Some(MetricsAuthDecision::Allowed)
        );
    }

    #[test]
    fn invalid_tokens_do_not_grow_cache_or_evict_valid_token() {
        let (mut known, now) = (AuthCache::default(), Instant::now());
        known.insert("prometheus", MetricsAuthDecision::Allowed, now);
        for number in 0..1000 {
            known.insert(&number.to_string(), MetricsAuthDecision::Unauthorized, now);
        }
        assert_eq!(known.0.len(), MAX_ENTRIES);
        assert_eq!(
            known.get("prometheus", now),
            Some(MetricsAuthDecision::Allowed)
        );
        assert_eq!(
            known.get("999", now),
            Some(MetricsAuthDecision::Unauthorized)
        );
    }
}
