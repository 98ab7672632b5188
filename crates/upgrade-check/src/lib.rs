//! Finds problems that would break a cluster's next upgrade. Performs no I/O.
//!
//! A healthy cluster has no findings. An uncertain problem is marked as such or not reported. The
//! checks keep only counts and a few names, so memory use does not grow with the cluster.
//!
//! - `checker`: streams the objects through the checks.
//! - `etcd_blockers`, `removed_flags`, `storage_versions`, `legacy_openshift_crds`,
//!   `unavailable_webhooks`, `admission_policies`, `node_blockers`, `disruption_budgets`,
//!   `volume_risks`, `expiring_certificates`, `removed_api_clients`: the checks, by topic.
//! - `release_removals`: what each Kubernetes and etcd release removes.
//! - `version`, `upgrade_path`: the current and target versions.
//! - `finding`, `report`: the results.

mod admission_policies;
mod checker;
mod etcd_blockers;
mod expiring_certificates;
mod finding;
mod legacy_openshift_crds;
mod node_blockers;
mod release_removals;
mod removed_flags;
mod unavailable_webhooks;
mod upgrade_path;
mod version;
mod volume_risks;

mod disruption_budgets;
mod observed_object;
mod removed_api_clients;
mod report;
mod service_endpoints;
mod storage_versions;
#[cfg(test)]
mod tests;

pub use checker::{UpgradeCheckFirstPass, UpgradeCheckInput, UpgradeChecker};
pub use etcd_blockers::{EtcdCheckInput, EtcdMemberSummary};
pub use finding::{
    BOOTSTRAP_TOKEN, DISRUPTION_BUDGETS, FindingCertainty, UpgradeFailurePhase, UpgradeFinding,
};
pub use observed_object::ObservedObject;
pub use report::{UpgradeReport, merge_reports};
pub use version::{KubernetesVersion, KubernetesVersionError};
