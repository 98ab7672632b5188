//! Defines the operator's options and controller names.

use cluster_api::annotations::placement::StorageMode;
use platform::NodeFileLayout;
use std::collections::BTreeSet;

/// The settings from the flags of `etcd-lifeboat operator`.
#[derive(Debug, Clone)]
pub struct OperatorOptions {
    /// The image of the pods that the operator creates.
    pub image: String,
    /// The etcd image for restore drills. Without one, they do not start etcd.
    pub drill_image: Option<String>,
    /// Whether the feature gate `AutomatedEtcdBackup` is on.
    pub automated_backup: bool,
    /// The name of this replica in the Lease.
    pub identity: String,
    pub controllers: EnabledControllers,
    /// The node layout, or `None` to derive it from the platform.
    pub layout: Option<NodeFileLayout>,
    /// Additional host directories to mount for the control-plane archive.
    pub node_directories: Vec<String>,
    /// Additional flags for the backup servers, for tests.
    pub server_flags: Vec<String>,
    /// Where backups are stored unless an annotation overrides it.
    pub storage: StorageMode,
    /// Whether the backup servers also serve metrics over TLS.
    pub secure_metrics: bool,
    /// Additional flags for the pods that copy backups to volumes, for tests.
    pub volume_flags: Vec<String>,
    /// Additional flags for backup Jobs, for tests.
    pub backup_flags: Vec<String>,
}

impl OperatorOptions {
    /// Returns the etcd image if this operator creates drill Jobs.
    pub(crate) fn active_drill_image(&self) -> Option<&String> {
        self.drill_image
            .as_ref()
            .filter(|_| self.controllers.contains(DRILLS))
    }
}

/// Creates `Backup/default`.
pub(crate) const DEFAULT_BACKUP: &str = "default-backup";
/// Creates the objects of each `Backup`.
pub(crate) const PERIODIC_BACKUP: &str = "periodic-backup";
/// Creates the Jobs of each `EtcdBackup`.
pub(crate) const ETCD_BACKUP: &str = "backup";
/// Deletes an `EtcdBackup` whose Job was deleted.
pub(crate) const BACKUP_REMOVAL: &str = "backup-removal";
/// Creates a StatefulSet with a volume for each node, if enabled.
pub(crate) const VOLUMES: &str = "volumes";
/// Creates the Jobs that start etcd for restore drills.
pub(crate) const DRILLS: &str = "drills";
/// Evaluates whether backups are up to date.
pub(crate) const FRESHNESS: &str = "freshness";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnabledControllers(BTreeSet<&'static str>);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnknownController(String);

impl EnabledControllers {
    /// The names of all controllers, as used in `--controllers`, logs and metrics.
    pub const NAMES: [&'static str; 7] = [
        DEFAULT_BACKUP,
        PERIODIC_BACKUP,
        ETCD_BACKUP,
        BACKUP_REMOVAL,
        VOLUMES,
        FRESHNESS,
        DRILLS,
    ];

    #[must_use]
    pub fn all() -> Self {
        EnabledControllers(Self::NAMES.into_iter().collect())
    }

    /// Parses a list as kube-controller-manager does: `*` enables all, and `-NAME` disables one.
    pub fn parse(list: &str) -> Result<Self, UnknownController> {
        let mut enabled = BTreeSet::new();
        let mut disabled = BTreeSet::new();
        for word in list
            .split(',')
            .map(str::trim)
            .filter(|word| !word.is_empty())
        {
            let (name, set) = match word.strip_prefix('-') {
                Some(name) => (name, &mut disabled),
                None => (word, &mut enabled),
            };
            match Self::NAMES.into_iter().find(|known| *known == name) {
                Some(known) => drop(set.insert(known)),
                None if word == "*" => set.extend(Self::NAMES),
                None => {
                    return Err(UnknownController(format!(
                        "unknown controller {word:?}: expected \"*\" (all) or one of {}. To \
                         disable a controller, prefix its name with \"-\"",
                        Self::NAMES.join(", ")
                    )));
                }
            }
        }
        Ok(EnabledControllers(&enabled - &disabled))
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.contains(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_controller_manager_syntax() {
        let enabled = |list| EnabledControllers::parse(list).map(|enabled| enabled.0);
        assert_eq!(enabled("*"), Ok(EnabledControllers::all().0));
        assert_eq!(enabled("*,-freshness").map(|enabled| enabled.len()), Ok(6));
        assert_eq!(
            enabled("backup, backup-removal").map(|enabled| enabled.len()),
            Ok(2)
        );
        let problem = enabled("freshnes").unwrap_err().to_string();
        assert!(
            problem.contains(r#"expected "*" (all) or one of default-backup"#),
            "{problem}"
        );
    }
}
