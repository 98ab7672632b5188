//! Finds problems that would break a cluster's next upgrade. Performs no I/O.
//!
//! A healthy cluster has no findings. An uncertain problem is marked as such or not reported. The
//! checks keep only counts and a few names, so memory use does not grow with the cluster.
//!
//! - `check`: streams the objects through the checks.
//! - `etcd`, `flags`, `storage_versions`, `legacy_crds`, `webhooks`, `policies`, `nodes`,
//!   `disruption_budgets`, `volumes`, `certificates`, `removed_api_clients`: the checks, by topic.
//! - `releases`: what each Kubernetes and etcd release removes.
//! - `version`, `upgrade`: the current and target versions.
//! - `finding`, `report`: the results.

mod certificates;
mod check;
mod etcd;
mod finding;
mod flags;
mod legacy_crds;
mod nodes;
mod policies;
mod releases;
mod selector;
mod upgrade;
mod version;
mod volumes;
mod webhooks;

mod disruption_budgets;
mod observed_object;
mod removed_api_clients;
mod report;
mod service_endpoints;
mod storage_versions;
#[cfg(test)]
mod tests;

pub use check::{UpgradeCheckInput, UpgradeChecker, UpgradeSurvey};
pub use etcd::{EtcdMemberSummary, EtcdUpgradeState};
pub use finding::{BOOTSTRAP_TOKEN, Certainty, DISRUPTION_BUDGETS, FailurePhase, UpgradeFinding};
pub use observed_object::ObservedObject;
pub use report::{UpgradeReport, merge_reports};
pub use version::{KubernetesVersion, VersionError};
