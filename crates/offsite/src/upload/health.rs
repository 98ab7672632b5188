//! What is wrong with the copies of a node, and how the node knows.

use crate::format::Loss;
use crate::format::{Key, Kind};
use crate::lifecycle::EarlyRule;
use crate::upload_state::State;
use jiff::{SignedDuration, Timestamp};

/// Somebody who has learned of a loss need not hear of it for a year.
const NEWS: SignedDuration = SignedDuration::from_hours(30 * 24);

/// What a node knows of its copies that still stay.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// When names and sizes were compared with what the store lists.
    pub listed_at: Option<Timestamp>,
    /// When some data was read back. `None` if never: the node may have no right to read.
    pub read_at: Option<Timestamp>,
    /// Newest first.
    pub lost: Vec<LostCopy>,
    /// The newest copy of another server that copies to the same place, under the same names.
    pub other_server: Option<String>,
    pub early_rule: Option<EarlyRule>,
}

/// A copy that cannot come back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostCopy {
    /// The name of the backup.
    pub backup: String,
    pub loss: Loss,
    pub since: Timestamp,
}

impl Health {
    pub(crate) fn of(state: &State) -> Self {
        let backup = |manifest: &str| match Key::parse_short(manifest)?.kind {
            Kind::Manifest { backup, .. } => Some(backup),
            Kind::Pack { .. } => None,
        };
        let whole = state.copies.iter().filter(|copy| copy.lost.is_none());
        let whole: Vec<_> = whole.filter_map(|copy| backup(&copy.manifest)).collect();
        let lost = state.copies.iter().rev().filter_map(|copy| {
            let (loss, since) = copy.lost?;
            // What was sent once more is not lost.
            let backup = backup(&copy.manifest).filter(|backup| !whole.contains(backup))?;
            Some(LostCopy {
                backup,
                loss,
                since,
            })
        });
        Health {
            listed_at: state.checked.listed_at,
            read_at: state.checked.read_at,
            lost: lost.collect(),
            other_server: state.other_server.clone(),
            early_rule: state.early_rule,
        }
    }

    /// What people must know of the losses of the last weeks, and of those that will come.
    #[must_use]
    pub fn problem(&self, now: Timestamp) -> Option<String> {
        let rule = self.early_rule.as_ref().map(ToString::to_string);
        let all: Vec<_> = self.losses(now).into_iter().chain(rule).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    fn losses(&self, now: Timestamp) -> Option<String> {
        let mut news = self.lost.iter();
        let newest = news.find(|lost| now.duration_since(lost.since) < NEWS)?;
        let count = match self.lost.len() {
            1 => "1 off-site backup is".into(),
            count => format!("{count} off-site backups are"),
        };
        Some(format!(
            "{count} not restorable: part of backup {} {}",
            newest.backup, newest.loss
        ))
    }
}
