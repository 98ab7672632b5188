//! Defines the results of queries. A backup server sends each one to `kubectl lifeboat` as a line
//! of JSON.

use jiff::Timestamp;
use kubernetes_objects::stored::UnknownProtobufField;
use kubernetes_objects::{FieldChange, ObjectIdentity, kubectl_name};
use policy::metadata::QuotaUsage;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;
use text::escape::{counted, one_line};
use upgrade_check::UpgradeReport;

/// The suffix of `get`'s error for a missing object. `kubectl lifeboat` matches on it.
pub(crate) const DID_NOT_EXIST: &str = "did not exist then";

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResultLine {
    /// The first line: the point in time that the remaining lines describe.
    AsOf {
        revision: i64,
        at: Option<Timestamp>,
        /// The earlier incarnation that the state belongs to, if not the current one.
        #[serde(rename = "life", default, skip_serializing_if = "Option::is_none")]
        incarnation: Option<String>,
        /// The reason why the requested time is not covered, if an earlier state is returned.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unrecorded: Option<String>,
        /// The node's warning that it lacks the newest changes, which the plugin repeats.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        outdated: Option<String>,
        /// Other ways in which the objects may differ from the requested ones.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String>,
    },
    Object {
        revision: i64,
        object: Value,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        unknown: Vec<UnknownProtobufField>,
    },
    Unreadable {
        name: String,
        reason: String,
    },
    /// Objects whose state at that time is unknown.
    Unsure {
        names: Vec<String>,
        count: u64,
    },
    /// Changes under these key prefixes were not recorded around that time, so objects may be
    /// missing.
    Incomplete {
        of: Vec<String>,
    },
    Event(ObjectChangeEvent),
    /// Changes between these times are missing.
    Gap {
        from: Timestamp,
        to: Timestamp,
        /// The incarnation that ended here, if a new one began.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ended: Option<String>,
    },
    Top(StorageUsageReport),
    UpgradeCheck(Box<UpgradeReport>),
    /// The last line: the period that the change log covers.
    Reach {
        since: Timestamp,
        until: Timestamp,
        /// The number of older changes omitted because of the requested limit.
        #[serde(default, skip_serializing_if = "is_zero")]
        left_out: u64,
    },
}

#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Formats the warning for a result that is older than the requested time.
pub fn earlier_state_warning(reason: &str) -> String {
    let reason = one_line(reason);
    format!("warning: {reason}; showing the closest earlier state instead")
}

pub(crate) fn wire_name(object: &ObjectIdentity) -> String {
    let namespace = object.namespace.as_ref();
    let namespace = namespace.map_or_else(String::new, |namespace| format!("{namespace}/"));
    let resource = match object.resource.as_str() {
        // etcd stores Services under `services/specs`.
        "specs" => "services",
        resource => resource,
    };
    format!("{resource} {namespace}{}", object.name)
}

/// Converts an object name from a [`ResultLine`], such as `minions node1`, to kubectl's resource name.
pub fn display_name(name: &str) -> String {
    match name.split_once(' ') {
        Some((resource, rest)) => format!("{} {rest}", kubectl_name(resource)),
        None => name.into(),
    }
}

pub fn unknown_state_message(names: &[String], count: u64) -> String {
    let names: Vec<_> = names.iter().map(|name| display_name(name)).collect();
    format!(
        "cannot determine the state of {} ({}) at the requested time because the change log \
         has a gap. Another node may have the missing changes",
        counted(count, "object"),
        names.join(", ")
    )
}

pub fn incomplete_message(of: &[String]) -> String {
    let kind = |prefix: &str| {
        let path = prefix.trim_end_matches('/');
        path.rsplit('/').next().map(kubectl_name)
    };
    let kinds: BTreeSet<_> = of.iter().filter_map(|prefix| kind(prefix)).collect();
    // An empty prefix matches all keys.
    let of = if kinds.contains("") {
        String::new()
    } else {
        format!(" to {}", Vec::from_iter(kinds).join(", "))
    };
    format!(
        "results may be incomplete or outdated because some changes{of} were not recorded around \
         the requested time. Objects deleted shortly after that time may be missing. Another node \
         may have a complete change log"
    )
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ObjectChangeEvent {
    pub name: String,
    pub revision: i64,
    pub at: Option<Timestamp>,
    /// Whether `at` is the exact time of the change rather than an upper bound.
    pub is_exact: bool,
    /// The client that made the change.
    pub by: Option<String>,
    /// The type of change, such as `created`.
    pub what: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<FieldChange>,
}

impl ResultLine {
    /// Scores how much data this line reports as missing. Another node may have that data.
    #[cfg(feature = "kubernetes")]
    pub(crate) fn missing_score(&self) -> u64 {
        match self {
            ResultLine::Unsure { count, .. } => count.saturating_mul(2),
            // A gap has a known end, but a partitioned node can be hours behind.
            ResultLine::AsOf {
                outdated: Some(_), ..
            } => 4,
            ResultLine::AsOf {
                unrecorded: Some(_),
                ..
            }
            | ResultLine::Gap { .. }
            | ResultLine::Incomplete { .. } => 2,
            // Another node may have been watching.
            ResultLine::AsOf { warnings, .. } => (!warnings.is_empty()).into(),
            _ => 0,
        }
    }

    pub(crate) fn sort_key(&self) -> Option<(Timestamp, i64)> {
        match self {
            ResultLine::Event(event) => Some((event.at?, event.revision)),
            ResultLine::Gap { to, .. } => Some((*to, 0)),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ResourceStorageUsage {
    /// The API server's etcd prefix, if it is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd_prefix: Option<String>,
    pub resource: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    pub objects: u64,
    pub bytes: u64,
    /// The number of changes since [`StorageUsageReport::since`].
    pub changes: u64,
    pub changed_bytes: u64,
    /// The client that made the most changes.
    pub writer: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StorageUsageReport {
    pub since: Timestamp,
    pub until: Timestamp,
    /// Older nodes omit this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<DatabaseUsage>,
    pub all: Vec<ResourceStorageUsage>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseUsage {
    pub bytes: u64,
    /// Omitted if etcd has no quota or the quota is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// Older nodes omit this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<QuotaUsage>,
    /// Omitted if no backup is old enough to compare with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub growth: Option<DatabaseGrowth>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseGrowth {
    pub since: Timestamp,
    pub bytes_per_day: u64,
    /// The number of days until the database reaches the quota.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_in_days: Option<u64>,
}
