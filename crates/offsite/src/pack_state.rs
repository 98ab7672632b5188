//! Tracks the state of a pack that the node has uploaded.

use crate::format::Loss;
use crate::format::{Keep, Key};
use crate::remote_packs::Stored;
use crate::store::Lock;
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
    pub(crate) found: Option<(Loss, Timestamp)>,
    /// Since when reads of this pack fail while others succeed.
    #[serde(default)]
    pub(crate) fails_since: Option<Timestamp>,
    /// Whether a scrub disproved the pack's corruption marker.
    #[serde(default)]
    pub(crate) is_mark_wrong: bool,
    /// Older versions do not record the lock.
    #[serde(default)]
    pub(crate) lock: Lock,
    /// Older versions do not record the upload time.
    #[serde(default)]
    pub(crate) sent_at: Option<Timestamp>,
}

impl StoredPack {
    /// Returns when the pack may be deleted. If `keep` was shortened, lifecycle rules delete it
    /// before the time in its name.
    pub(crate) fn stays_until(&self, keep: Keep) -> Option<Timestamp> {
        let key = Key::parse_short(&self.key)?;
        let by_rule = self.sent_at.zip(keep.needed(key.class));
        let by_rule = by_rule.and_then(|(sent_at, needed)| sent_at.checked_add(needed).ok());
        Some(by_rule.map_or(key.expires, |by_rule| by_rule.min(key.expires)))
    }

    /// Returns why the pack is unusable, according to the listing and the last scrub.
    pub(crate) fn loss(&self, stored: &Stored) -> Option<Loss> {
        let listed = stored.listed_loss(&self.key, self.bytes);
        let found = self.found.map(|(loss, _)| loss);
        let marked = self.is_doubted(stored).then_some(Loss::Damaged);
        listed.or(found).or(marked)
    }

    /// Returns whether the pack has a corruption marker that no scrub has checked yet.
    pub(crate) fn is_doubted(&self, stored: &Stored) -> bool {
        self.found.is_none() && !self.is_mark_wrong && stored.is_marked(&self.key)
    }
}
