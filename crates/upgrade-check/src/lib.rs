//! What in a cluster breaks its next upgrade: facts in, findings out. Uses no file and no network.
//!
//! - `check`: takes the facts, object after object, and answers.
//! - `etcd`, `flags`, `stored`, `legacy_crds`, `webhooks`, `policies`, `nodes`, `budgets`, `volumes`, `certificates`, `writers`: one group of checks each. They keep counts and a few names, so memory
//!   does not grow with the cluster.
//! - `releases`: what each release of Kubernetes and etcd no longer has, by a table from their sources.
//! - `version`, `upgrade`: from where to where. `finding`: what a person reads.
//!
//! A cluster without faults has no finding. Where it is uncertain whether something breaks, the finding says so, or there is none.

mod answer;
mod backends;
mod budgets;
mod certificates;
mod check;
mod etcd;
mod finding;
mod flags;
mod legacy_crds;
mod nodes;
mod policies;
mod releases;
mod seen;
mod selector;
mod stored;
mod upgrade;
mod version;
mod volumes;
mod webhooks;
mod writers;

#[cfg(test)]
mod tests;

pub use answer::{Answer, merged};
pub use check::{Check, Facts, Survey};
pub use etcd::{Etcd, Member};
pub use finding::{BOOTSTRAP_TOKEN, Breaks, Certainty, DISRUPTION_BUDGETS, Finding};
pub use seen::Seen;
pub use version::{Version, VersionError};
