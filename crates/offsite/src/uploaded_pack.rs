//! Tracks the state of a pack that the node has uploaded.

use crate::format::{ObjectLossKind, OffsiteObjectKey, OffsiteRetention};
use crate::pack_listing::PackListing;
use crate::store::ObjectLockMode;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredPack {
    /// The object name, relative to `ROOT`.
    pub(crate) key: String,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
    pub(crate) units: u64,
    /// When the pack was last uploaded or scrubbed.
    #[serde(default)]
    pub(crate) seen_at: Option<Timestamp>,
    /// The problem that the last scrub found, and when. Only a successful read clears it.
    #[serde(default)]
    pub(crate) found: Option<(ObjectLossKind, Timestamp)>,
    /// Since when reads of this pack fail while others succeed.
    #[serde(default)]
    pub(crate) fails_since: Option<Timestamp>,
    /// Whether a scrub disproved the pack's corruption marker.
    #[serde(default)]
    pub(crate) is_mark_wrong: bool,
    /// Older versions do not record the lock.
    #[serde(default)]
    pub(crate) lock: ObjectLockMode,
    /// Older versions do not record the upload time.
    #[serde(default)]
    pub(crate) sent_at: Option<Timestamp>,
}

impl StoredPack {
    /// Returns when the pack may be deleted. If `keep` was shortened, lifecycle rules delete it
    /// before the time in its name.
    pub(crate) fn retained_until(&self, keep: OffsiteRetention) -> Option<Timestamp> {
        let key = OffsiteObjectKey::parse_relative(&self.key)?;
        let by_rule = self.sent_at.zip(keep.max_object_age(key.class));
        let by_rule = by_rule.and_then(|(sent_at, needed)| sent_at.checked_add(needed).ok());
        Some(by_rule.map_or(key.expires, |by_rule| by_rule.min(key.expires)))
    }

    /// Returns why the pack is unusable, according to the listing and the last scrub.
    pub(crate) fn loss(&self, listing: &PackListing) -> Option<ObjectLossKind> {
        let listed = listing.listed_loss(&self.key, self.bytes);
        let scrubbed = self.found.map(|(loss, _)| loss);
        let marked = self
            .has_unchecked_marker(listing)
            .then_some(ObjectLossKind::Damaged);
        listed.or(scrubbed).or(marked)
    }

    /// Returns whether the pack has a corruption marker that no scrub has checked yet.
    pub(crate) fn has_unchecked_marker(&self, listing: &PackListing) -> bool {
        self.found.is_none() && !self.is_mark_wrong && listing.is_marked(&self.key)
    }
}
