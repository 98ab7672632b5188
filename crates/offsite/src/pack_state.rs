//! What a node remembers of a pack that it has sent.

use crate::format::Loss;
use crate::format::{Keep, Key};
use crate::remote_packs::Stored;
use crate::store::Lock;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredPack {
    /// Its name, from the class on.
    pub(crate) key: String,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
    pub(crate) units: u64,
    /// When it was last sent or read back.
    #[serde(default)]
    pub(crate) seen_at: Option<Timestamp>,
    /// What was wrong when it was last read, and when that was. Only a good read clears it.
    #[serde(default)]
    pub(crate) found: Option<(Loss, Timestamp)>,
    /// Since when the store does not give it, but gives others.
    #[serde(default)]
    pub(crate) fails_since: Option<Timestamp>,
    /// Whether somebody says that it is damaged, and a read has shown that it is not.
    #[serde(default)]
    pub(crate) is_mark_wrong: bool,
    /// How the store protects it. An older program does not note it.
    #[serde(default)]
    pub(crate) lock: Lock,
    /// When it was sent. An older program does not note it.
    #[serde(default)]
    pub(crate) sent_at: Option<Timestamp>,
}

impl StoredPack {
    /// Until when it stays. After `keep` was made shorter, the rules of a store remove it before the time in its name.
    pub(crate) fn stays_until(&self, keep: Keep) -> Option<Timestamp> {
        let key = Key::parse_short(&self.key)?;
        let by_rule = self.sent_at.zip(keep.needed(key.class));
        let by_rule = by_rule.and_then(|(sent_at, needed)| sent_at.checked_add(needed).ok());
        Some(by_rule.map_or(key.expires, |by_rule| by_rule.min(key.expires)))
    }

    /// Why it cannot be used, by the list of the store and by what was read.
    pub(crate) fn loss(&self, stored: &Stored) -> Option<Loss> {
        let listed = stored.listed_loss(&self.key, self.bytes);
        let found = self.found.map(|(loss, _)| loss);
        let marked = self.is_doubted(stored).then_some(Loss::Damaged);
        listed.or(found).or(marked)
    }

    /// Whether somebody says that it is damaged, and nobody has looked since.
    pub(crate) fn is_doubted(&self, stored: &Stored) -> bool {
        self.found.is_none() && !self.is_mark_wrong && stored.is_marked(&self.key)
    }
}
