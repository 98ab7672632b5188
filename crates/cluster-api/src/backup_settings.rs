//! Represents the settings of a `Backup` independently of its API group.

use crate::annotations::tiered_retention::parse_tiered_retention;
use crate::resources::{Backup, BackupSpec, REQUESTED_AT};
use crate::validation::validate;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Annotation of a `Backup` in our own group: if it is `"true"`, the operator copies the settings
/// of OpenShift's `Backup` of the same name into it.
pub const FOLLOW_OPENSHIFT: &str = "lifeboat.etcd.io/follow-openshift";
const UID_PREFIX: &str = "uid:";

/// Everything in a `Backup` that decides when backups are taken and which are retained.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq)]
pub struct BackupSettings {
    pub spec: BackupSpec,
    /// The annotations for which [`is_setting`] is true.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

impl BackupSettings {
    #[must_use]
    pub fn from_backup(backup: &Backup) -> Self {
        let mut annotations = backup.annotations().clone();
        annotations.retain(|key, _| is_setting(key));
        BackupSettings {
            spec: backup.spec.clone(),
            annotations,
        }
    }

    /// Returns whether the schedule and retention are valid for a `Backup` with this name.
    pub fn is_valid(&self, name: &str) -> bool {
        validate(name, &self.spec).is_ok() && parse_tiered_retention(&self.annotations).is_ok()
    }
}

pub fn is_setting(key: &str) -> bool {
    key.starts_with("lifeboat.etcd.io/") && ![REQUESTED_AT, FOLLOW_OPENSHIFT].contains(&key)
}

/// Returns the [`FOLLOW_OPENSHIFT`] value that follows only the object with this UID, not a later
/// one with the same name.
#[must_use]
pub fn follow_only(uid: &str) -> String {
    format!("{UID_PREFIX}{uid}")
}

pub fn is_follow_only(value: &str) -> bool {
    value.starts_with(UID_PREFIX)
}

/// Returns whether a `Backup` with these annotations follows the object with this UID.
#[must_use]
pub fn follows(annotations: &BTreeMap<String, String>, uid: &str) -> bool {
    let value = annotations.get(FOLLOW_OPENSHIFT);
    value.is_some_and(|value| value == "true" || *value == follow_only(uid))
}
