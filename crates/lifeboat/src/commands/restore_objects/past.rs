//! Collects the objects from a backup server's response.

use jiff::Timestamp;
use object_restore::plan::Id;
use queries::line::{Line, display_name, earlier_state, incomplete, unknown_state};
use serde_json::Value;
use std::collections::BTreeSet;

/// Objects as of a point in time.
pub(super) struct Past {
    pub(super) objects: Vec<Value>,
    pub(super) at: Option<Timestamp>,
    /// The revision at that time, if it belongs to the current incarnation.
    pub(super) revision: Option<i64>,
    /// Set if the objects may be older than requested.
    pub(super) warning: Option<String>,
    /// Messages about anything that could not be read.
    pub(super) problems: Vec<String>,
}

impl Past {
    /// Merges responses. If an object appears in several, the first wins.
    pub(super) fn joined(answers: Vec<Past>) -> Self {
        let mut joined = Past {
            objects: Vec::new(),
            at: None,
            revision: None,
            warning: None,
            problems: Vec::new(),
        };
        let mut known = BTreeSet::new();
        for answer in answers {
            joined.at = joined.at.max(answer.at);
            joined.warning = joined.warning.or(answer.warning);
            joined.problems.extend(answer.problems);
            let objects = answer.objects.into_iter();
            let new = objects.filter(|object| known.insert(Id::of(object)));
            joined.objects.extend(new);
        }
        joined
    }

    pub(super) fn of(lines: Vec<Line>) -> Self {
        let mut past = Past {
            objects: Vec::new(),
            at: None,
            revision: None,
            warning: None,
            problems: Vec::new(),
        };
        for line in lines {
            match line {
                Line::AsOf {
                    at,
                    revision,
                    life,
                    unrecorded,
                    ..
                } => {
                    past.warning = unrecorded.as_deref().map(earlier_state);
                    past.at = at;
                    past.revision = Some(revision).filter(|_| life.is_none());
                }
                Line::Object {
                    object, unknown, ..
                } => {
                    if !unknown.is_empty() {
                        let id = Id::of(&object);
                        past.problems.push(format!(
                            "{id} has fields that this version of etcd-lifeboat does not \
                             recognize; they will not be restored"
                        ));
                    }
                    past.objects.push(object);
                }
                Line::Unreadable { name, reason } => {
                    let name = display_name(&name);
                    past.problems
                        .push(format!("cannot restore {name}: {reason}"));
                }
                Line::Unsure { names, count } => past.problems.push(unknown_state(&names, count)),
                Line::Incomplete { of } => past.problems.push(incomplete(&of)),
                Line::Event(_)
                | Line::Gap { .. }
                | Line::Reach { .. }
                | Line::Top(_)
                | Line::UpgradeCheck(_) => {}
            }
        }
        past
    }
}
