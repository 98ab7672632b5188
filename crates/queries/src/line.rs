//! Defines the results of queries. A backup server sends each one to `kubectl lifeboat` as a line
//! of JSON.

use jiff::Timestamp;
use kubernetes_objects::stored::UnknownField;
use kubernetes_objects::{FieldChange, Object, kubectl_name};
use policy::metadata::SpaceRecord;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;
use text::escape::{counted, one_line};
use upgrade_check::Answer;

/// Starts the messages that show that a command is alive. `kubectl lifeboat` passes them on.
pub const PROGRESS_PREFIX: &str = "still ";
/// The end of the error of `get` for a named object. `kubectl lifeboat` recognizes it.
pub(crate) const DID_NOT_EXIST: &str = "did not exist then";

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Line {
    /// First: of which moment everything after it is.
    AsOf {
        revision: i64,
        at: Option<Timestamp>,
        /// Which earlier life of the cluster it is of, if not of the running one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        life: Option<String>,
        /// Why the state at the requested time is unknown, if this is only the last one before it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unrecorded: Option<String>,
        /// The node's warning that it lacks the newest changes, which the plugin repeats.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        outdated: Option<String>,
    },
    Object {
        revision: i64,
        object: Value,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        unknown: Vec<UnknownField>,
    },
    /// An object whose value cannot be shown.
    Unreadable { name: String, reason: String },
    /// Objects whose state at that moment is unknown.
    Unsure { names: Vec<String>, count: u64 },
    /// Changes of keys that begin with one of these are missing near that moment, so objects can be missing here.
    Incomplete { of: Vec<String> },
    /// A change of an object.
    Event(Event),
    /// Changes between these times are missing.
    Gap {
        from: Timestamp,
        to: Timestamp,
        /// The life of the cluster that ended here, if another one began.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ended: Option<String>,
    },
    /// What fills etcd.
    Top(Top),
    /// What breaks the next upgrade.
    UpgradeCheck(Box<Answer>),
    /// Last: from when to when changes are known.
    Reach {
        since: Timestamp,
        until: Timestamp,
        /// Older changes that are not shown, because there are more than a person has asked for.
        #[serde(default, skip_serializing_if = "is_zero")]
        left_out: u64,
    },
}

#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The warning for an answer that is older than the requested time.
pub fn earlier_state(why: &str) -> String {
    let why = one_line(why);
    format!("warning: {why}; showing the closest earlier state instead")
}

/// An object's name in a [`Line`].
pub(crate) fn name_of(object: &Object) -> String {
    let namespace = object.namespace.as_ref();
    let namespace = namespace.map_or_else(String::new, |namespace| format!("{namespace}/"));
    let resource = match object.resource.as_str() {
        // As etcd has them.
        "specs" => "services",
        resource => resource,
    };
    format!("{resource} {namespace}{}", object.name)
}

/// An object name from a [`Line`], such as `minions node1`, with the resource as kubectl names it.
pub fn display_name(name: &str) -> String {
    match name.split_once(' ') {
        Some((resource, rest)) => format!("{} {rest}", kubectl_name(resource)),
        None => name.into(),
    }
}

/// The message for a [`Line::Unsure`].
pub fn unknown_state(names: &[String], count: u64) -> String {
    let names: Vec<_> = names.iter().map(|name| display_name(name)).collect();
    format!(
        "cannot determine the state of {} ({}) at the requested time because the change log \
         has a gap. Another node may have the missing changes",
        counted(count, "object"),
        names.join(", ")
    )
}

/// Why objects can be missing.
pub fn incomplete(of: &[String]) -> String {
    let kind = |prefix: &str| {
        let path = prefix.trim_end_matches('/');
        path.rsplit('/').next().map(kubectl_name)
    };
    let kinds: BTreeSet<_> = of.iter().filter_map(|prefix| kind(prefix)).collect();
    // An empty prefix is that of all keys.
    let of = match kinds.contains("") {
        true => String::new(),
        false => format!(" to {}", Vec::from_iter(kinds).join(", ")),
    };
    format!(
        "results may be incomplete or outdated because some changes{of} were not recorded around \
         the requested time. Objects deleted shortly after that time may be missing. Another node \
         may have a complete change log"
    )
}

/// A change of an object.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Event {
    pub name: String,
    pub revision: i64,
    pub at: Option<Timestamp>,
    /// Whether it was made then. Otherwise it was made at the latest then.
    pub is_exact: bool,
    /// The program that made it.
    pub by: Option<String>,
    /// Such as `created`.
    pub what: String,
    /// Why it is unreadable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<FieldChange>,
}

impl Line {
    /// How much it says is missing. Another node can have that.
    #[cfg(feature = "kubernetes")]
    pub(crate) fn missing(&self) -> u64 {
        match self {
            Line::Unsure { count, .. } => *count,
            // A gap has a known end, but a node that is cut off can be hours behind.
            Line::AsOf {
                outdated: Some(_), ..
            } => 2,
            Line::AsOf { unrecorded, .. } => unrecorded.is_some().into(),
            Line::Gap { .. } | Line::Incomplete { .. } => 1,
            _ => 0,
        }
    }

    /// Its place in a list of events.
    pub(crate) fn at(&self) -> Option<(Timestamp, i64)> {
        match self {
            Line::Event(event) => Some((event.at?, event.revision)),
            Line::Gap { to, .. } => Some((*to, 0)),
            _ => None,
        }
    }
}

/// The objects of a kind in a namespace.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Used {
    /// Which API server has them, if its prefix is not the usual one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd_prefix: Option<String>,
    pub resource: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    pub objects: u64,
    pub bytes: u64,
    /// Since `since`.
    pub changes: u64,
    pub changed_bytes: u64,
    /// The program that has made most of the changes.
    pub writer: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Top {
    pub since: Timestamp,
    pub until: Timestamp,
    /// Nodes with an older version do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<Fill>,
    pub all: Vec<Used>,
}

/// How full the database of etcd is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fill {
    /// The size of the database.
    pub bytes: u64,
    /// Missing if etcd has no limit, or if it is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// Nodes with an older version do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<SpaceRecord>,
    /// Missing if there is no backup that is old enough to compare with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub growth: Option<Growth>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Growth {
    pub since: Timestamp,
    pub bytes_per_day: u64,
    /// The number of days until the database reaches the quota.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_in_days: Option<u64>,
}
