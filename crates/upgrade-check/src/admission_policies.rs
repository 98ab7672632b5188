//! Finds admission policies that may reject the RBAC roles that an upgraded API server writes.
//! Their expressions are not evaluated.

use crate::finding::{ADMISSION_POLICIES, UpgradeFinding};
use crate::observed_object::{ObservedObject, truncate_name};
use crate::unavailable_webhooks::matches_roles;
use std::collections::BTreeSet;

const MAX_POLICIES: usize = 1000;

#[derive(Debug, Default)]
pub(crate) struct Policies {
    /// Policies that match those roles.
    matching_roles: BTreeSet<String>,
    /// Policies with a `Deny` binding.
    denying: BTreeSet<String>,
}

impl Policies {
    pub(crate) fn wants(object: &ObservedObject<'_>) -> bool {
        [
            "validatingadmissionpolicies",
            "validatingadmissionpolicybindings",
        ]
        .contains(&object.resource)
    }

    pub(crate) fn observe(&mut self, object: &ObservedObject<'_>) {
        let (names, name) = match object.resource {
            "validatingadmissionpolicies" => {
                let rules = object.list("/spec/matchConstraints/resourceRules");
                let is_strict = object.text("/spec/failurePolicy") != Some("Ignore");
                let is_relevant = is_strict && rules.iter().any(matches_roles);
                (
                    &mut self.matching_roles,
                    Some(object.name).filter(|_| is_relevant),
                )
            }
            "validatingadmissionpolicybindings" => {
                let actions = object.list("/spec/validationActions");
                let denies = actions.iter().any(|action| action == "Deny");
                (
                    &mut self.denying,
                    object.text("/spec/policyName").filter(|_| denies),
                )
            }
            _ => return,
        };
        if names.len() < MAX_POLICIES {
            names.extend(name.map(truncate_name));
        }
    }

    pub(crate) fn findings(&self, out: &mut Vec<UpgradeFinding>) {
        let policies = self.matching_roles.intersection(&self.denying);
        out.extend(policies.map(|name| UpgradeFinding {
            problem: format!(
                "ValidatingAdmissionPolicy {name} may reject changes to ClusterRoles or \
                 ClusterRoleBindings. The new API server updates the built-in RBAC roles \
                 and bindings at startup, and exits after 30s if those updates are rejected."
            ),
            advice: "Test the policy with the dry-run commands below. If both succeed, no action is \
             needed. If either is rejected, exempt the system:masters group from the policy.".into(),
            commands: vec![
                "kubectl create clusterrole lifeboat-test --verb=get --resource=pods --dry-run=server".into(),
                "kubectl create clusterrolebinding lifeboat-test --clusterrole=view --user=lifeboat-test --dry-run=server".into(),
            ],
            ..UpgradeFinding::warning(ADMISSION_POLICIES, format!("validatingadmissionpolicy/{name}"))
        }));
    }
}
