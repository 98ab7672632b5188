//! Finds clients that write objects through an API version that the upgrade removes. Reads leave no
//! trace, and an object records at most ten updating managers (kubernetes/apimachinery:
//! `pkg/util/managedfields/internal/capmanagers.go`).

use crate::finding::{
    FindingCertainty, NameSample, OLD_CLIENTS, UpgradeFailurePhase, UpgradeFinding,
};
use crate::observed_object::{ObservedObject, truncate_name};
use crate::release_removals::releases;
use crate::upgrade_path::Upgrade;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// Older writes may come from a client that has since been updated or removed.
const RECENT: SignedDuration = SignedDuration::from_hours(30 * 24);
const MAX_WRITERS: usize = 1000;
const MAX_VERSIONS: usize = 20;

#[derive(Debug, Default)]
struct Writer {
    /// The time of the last write, by API version.
    last: BTreeMap<String, Timestamp>,
    objects: NameSample,
    /// The last object seen, so that each is counted once.
    latest: String,
}

#[derive(Debug, Default)]
pub(crate) struct Writers(BTreeMap<(String, String), Writer>);

/// Returns whether the upgrade removes a version of this object's kind.
pub(crate) fn wants(object: &ObservedObject<'_>, upgrade: &Upgrade) -> bool {
    let (group, _) = object.api_version.split_once('/').unwrap_or_default();
    let mut unserved = releases().unserved.iter();
    unserved.any(|(name, since)| {
        let same_kind = name
            .split_once(' ')
            .filter(|(_, kind)| *kind == object.kind);
        upgrade.crosses(*since)
            && same_kind.is_some_and(|(version, _)| version.split('/').next() == Some(group))
    })
}

impl Writers {
    pub(crate) fn observe(&mut self, object: &ObservedObject<'_>) {
        for entry in object.list("/metadata/managedFields") {
            let text = |name: &str| entry[name].as_str();
            let (Some(manager), Some(version), Some(time)) =
                (text("manager"), text("apiVersion"), text("time"))
            else {
                continue;
            };
            let Ok(time) = time.parse::<Timestamp>() else {
                continue;
            };
            // Cluster components are upgraded with the cluster.
            if manager.starts_with("kube-") || manager.starts_with("api-priority-and-fairness") {
                continue;
            }
            let key = (truncate_name(object.kind), truncate_name(manager));
            if self.0.len() >= MAX_WRITERS && !self.0.contains_key(&key) {
                continue;
            }
            let writer = self.0.entry(key).or_default();
            let version = truncate_name(version);
            let is_old = releases()
                .unserved
                .contains_key(format!("{version} {}", object.kind).as_str());
            if writer.last.len() < MAX_VERSIONS || writer.last.contains_key(&version) {
                let last = writer.last.entry(version).or_insert(time);
                *last = time.max(*last);
            }
            let name = truncate_name(&object.full_name());
            if is_old && writer.latest != name {
                writer.objects.add(&name);
                writer.latest = name;
            }
        }
    }

    pub(crate) fn findings(&self, upgrade: &Upgrade, at: Timestamp, out: &mut Vec<UpgradeFinding>) {
        for ((kind, manager), writer) in &self.0 {
            // Only the last write counts: a newer API version means that the client was updated.
            let Some((version, last)) = writer.last.iter().max_by_key(|(_, last)| **last) else {
                continue;
            };
            let removed_in = releases()
                .unserved
                .get(format!("{version} {kind}").as_str());
            let Some(removed_in) = removed_in.filter(|removed_in| upgrade.crosses(**removed_in))
            else {
                continue;
            };
            if at.duration_since(*last) > RECENT {
                continue;
            }
            out.push(UpgradeFinding {
                breaks: UpgradeFailurePhase::After,
                certainty: FindingCertainty::Likely,
                problem: format!(
                    "Client {manager} uses the deprecated {version} API to write {kind} objects \
                     (last write: {}). Affected objects: {}. This API version is removed in \
                     Kubernetes 1.{removed_in}, so the client's requests will fail.",
                    last.strftime("%Y-%m-%d"),
                    writer.objects,
                ),
                advice: "Update the client to use a supported API version. This check cannot \
                     detect read-only clients, so also look for deprecated API requests in \
                     the API server metrics:"
                    .into(),
                commands: vec![
                    "kubectl get --raw /metrics | grep ^apiserver_requested_deprecated_apis".into(),
                ],
                ..UpgradeFinding::warning(OLD_CLIENTS, format!("{manager} {kind}"))
            });
        }
    }
}
