//! Finds problems that would break a cluster's next upgrade. Performs no I/O.
//!
//! A healthy cluster has no findings. An uncertain problem is marked as such or not reported. The
//! checks keep only counts and a few names, so memory use does not grow with the cluster.

mod admission_policies;
mod checker;
mod disruption_budgets;
mod etcd_blockers;
mod expiring_certificates;
mod finding;
mod legacy_openshift_crds;
mod node_blockers;
mod observed_object;
mod release_removals;
mod removed_api_clients;
mod removed_flags;
mod report;
mod service_endpoints;
mod storage_versions;
#[cfg(test)]
mod tests;
mod unavailable_webhooks;
mod upgrade_path;
mod version;
mod volume_risks;

pub use checker::{UpgradeCheckFirstPass, UpgradeCheckInput, UpgradeChecker};
pub use etcd_blockers::{EtcdCheckInput, EtcdMemberSummary};
pub use finding::{
    BOOTSTRAP_TOKEN, DISRUPTION_BUDGETS, FindingCertainty, UpgradeFailurePhase, UpgradeFinding,
};
pub use observed_object::ObservedObject;
pub use report::{UpgradeReport, merge_reports};
pub use version::{KubernetesVersion, KubernetesVersionError};
