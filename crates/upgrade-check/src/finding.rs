//! Defines findings and the names of the checks.

use crate::observed_object::truncate_name;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::fmt::{Display, Formatter};

/// When a problem takes effect, relative to the upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpgradeFailurePhase {
    /// Already broken, or about to break even without an upgrade.
    Before,
    During,
    After,
    /// A value from a later version.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FindingCertainty {
    Certain,
    Likely,
    Possible,
    /// A value from a later version.
    #[serde(other)]
    Unknown,
}

/// A problem to fix before the upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeFinding {
    /// The name of the check. Scripts depend on it.
    pub check: String,
    /// The affected item, such as the name of a webhook.
    pub subject: String,
    /// Whether the upgrade would fail, or break something that works.
    pub blocks: bool,
    pub breaks: UpgradeFailurePhase,
    pub certainty: FindingCertainty,
    /// What breaks, and why.
    pub problem: String,
    pub advice: String,
    /// Commands that carry out the advice, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub commands: Vec<String>,
}

impl UpgradeFinding {
    /// Starts a finding that is certain to make the upgrade fail while it runs.
    pub(crate) fn blocker(check: &str, subject: impl Into<String>) -> Self {
        UpgradeFinding {
            check: check.into(),
            subject: subject.into(),
            blocks: true,
            breaks: UpgradeFailurePhase::During,
            certainty: FindingCertainty::Certain,
            problem: String::new(),
            advice: String::new(),
            commands: Vec::new(),
        }
    }

    /// Starts a finding that may affect the upgrade while it runs, but does not block it.
    pub(crate) fn warning(check: &str, subject: impl Into<String>) -> Self {
        UpgradeFinding {
            blocks: false,
            certainty: FindingCertainty::Possible,
            ..Self::blocker(check, subject)
        }
    }
}

/// The checks, in the order in which to fix their findings.
const ORDER: [&str; 25] = [
    BOOTSTRAP_TOKEN,
    ETCD_DOWNGRADE,
    ETCD_REMOVED_MEMBERS,
    ETCD_LEARNERS,
    ETCD_V2_DATA,
    ETCD_PATCH_RELEASE,
    ETCD_FLAGS,
    FLAGS,
    FEATURE_GATES,
    UNREADABLE_OBJECTS,
    UNREADABLE_CUSTOM_RESOURCES,
    WEBHOOKS,
    ADMISSION_POLICIES,
    NOT_READY,
    OLD_KUBELETS,
    CGROUP_V1,
    OLD_RUNTIMES,
    DISRUPTION_BUDGETS,
    VOLUMES,
    CERTIFICATES,
    CONVERSION_WEBHOOKS,
    API_SERVICES,
    LEGACY_CRDS,
    OLD_CUSTOM_VERSIONS,
    OLD_CLIENTS,
];

/// The check of the token that k3s and RKE2 servers need to start from a backup.
pub const BOOTSTRAP_TOKEN: &str = "bootstrap-token";
pub(crate) const ETCD_DOWNGRADE: &str = "etcd-downgrade";
pub(crate) const ETCD_REMOVED_MEMBERS: &str = "etcd-removed-members";
pub(crate) const ETCD_LEARNERS: &str = "etcd-learners";
pub(crate) const ETCD_V2_DATA: &str = "etcd-v2-data";
pub(crate) const ETCD_PATCH_RELEASE: &str = "etcd-patch-release";
pub(crate) const ETCD_FLAGS: &str = "etcd-flags";
pub(crate) const FLAGS: &str = "flags";
pub(crate) const FEATURE_GATES: &str = "feature-gates";
pub(crate) const UNREADABLE_OBJECTS: &str = "unreadable-objects";
pub(crate) const UNREADABLE_CUSTOM_RESOURCES: &str = "unreadable-custom-resources";
pub(crate) const WEBHOOKS: &str = "webhooks";
pub(crate) const ADMISSION_POLICIES: &str = "admission-policies";
pub(crate) const NOT_READY: &str = "nodes-not-ready";
pub(crate) const OLD_KUBELETS: &str = "old-kubelets";
pub(crate) const CGROUP_V1: &str = "cgroup-v1";
pub(crate) const OLD_RUNTIMES: &str = "old-runtimes";
pub const DISRUPTION_BUDGETS: &str = "disruption-budgets";
pub(crate) const VOLUMES: &str = "volumes";
pub(crate) const CERTIFICATES: &str = "certificates";
pub(crate) const CONVERSION_WEBHOOKS: &str = "conversion-webhooks";
pub(crate) const API_SERVICES: &str = "api-services";
pub(crate) const LEGACY_CRDS: &str = "legacy-crds";
pub(crate) const OLD_CUSTOM_VERSIONS: &str = "old-custom-versions";
pub(crate) const OLD_CLIENTS: &str = "old-clients";

/// Sorts blocking findings first, then by `ORDER`. Checks from a later version come last.
pub(crate) fn sort_findings(findings: &mut [UpgradeFinding]) {
    let rank = |finding: &UpgradeFinding| ORDER.iter().position(|check| *check == finding.check);
    findings.sort_by_cached_key(|finding| {
        let rank = rank(finding).unwrap_or(ORDER.len());
        (!finding.blocks, rank, finding.subject.clone())
    });
}

/// A count of objects, with the names of the first few.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NameSample {
    pub(crate) count: u64,
    names: Vec<String>,
}

impl NameSample {
    const MAX_NAMES: usize = 3;

    pub(crate) fn add(&mut self, name: impl Display) {
        self.count += 1;
        if self.names.len() < Self::MAX_NAMES {
            self.names.push(truncate_name(&name.to_string()));
        }
    }

    /// Collects the entries that began at least `time` before `at`.
    pub(crate) fn older_than(
        entries: &[(Timestamp, String)],
        at: Timestamp,
        time: SignedDuration,
    ) -> Self {
        let mut sample = NameSample::default();
        for (since, name) in entries {
            if at.duration_since(*since) >= time {
                sample.add(name);
            }
        }
        sample
    }

    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns `noun` if the count is one, and `nouns` otherwise.
    pub(crate) fn pluralize<'n>(&self, noun: &'n str, nouns: &'n str) -> &'n str {
        if self.count == 1 { noun } else { nouns }
    }
}

impl Display for NameSample {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.names.join(", "))?;
        match self.count.saturating_sub(self.names.len() as u64) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tolerates_unknown_enum_values() {
        let text = r#"{"check":"new","subject":"x","blocks":true,"breaks":"soon","certainty":"hardly","problem":"p","advice":"a"}"#;
        let finding: UpgradeFinding = serde_json::from_str(text).unwrap();
        assert_eq!(
            (finding.breaks, finding.certainty),
            (UpgradeFailurePhase::Unknown, FindingCertainty::Unknown)
        );
    }
}
