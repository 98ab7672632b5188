//! Finds admission policies that may reject the RBAC roles that an upgraded API server writes.
//! Their expressions are not evaluated.

use crate::finding::{ADMISSION_POLICIES, Certainty, FailurePhase, UpgradeFinding};
use crate::observed_object::{ObservedObject, truncate_name};
use crate::webhooks::matches_roles;
use std::collections::BTreeSet;

const MAX_POLICIES: usize = 1000;

#[derive(Debug, Default)]
pub(crate) struct Policies {
    /// Policies that match those roles.
    about_roles: BTreeSet<String>,
    /// Policies with a `Deny` binding.
    that_deny: BTreeSet<String>,
}

impl Policies {
    pub(crate) fn wants(seen: &ObservedObject<'_>) -> bool {
        [
            "validatingadmissionpolicies",
            "validatingadmissionpolicybindings",
        ]
        .contains(&seen.resource)
    }

    pub(crate) fn observe(&mut self, seen: &ObservedObject<'_>) {
        let (names, name) = match seen.resource {
            "validatingadmissionpolicies" => {
                let rules = seen.list("/spec/matchConstraints/resourceRules");
                let is_strict = seen.text("/spec/failurePolicy") != Some("Ignore");
                let counts = is_strict && rules.iter().any(matches_roles);
                (&mut self.about_roles, Some(seen.name).filter(|_| counts))
            }
            "validatingadmissionpolicybindings" => {
                let actions = seen.list("/spec/validationActions");
                let denies = actions.iter().any(|action| action == "Deny");
                (
                    &mut self.that_deny,
                    seen.text("/spec/policyName").filter(|_| denies),
                )
            }
            _ => return,
        };
        if names.len() < MAX_POLICIES {
            names.extend(name.map(truncate_name));
        }
    }

    pub(crate) fn findings(&self, out: &mut Vec<UpgradeFinding>) {
        let policies = self.about_roles.intersection(&self.that_deny);
        out.extend(policies.map(|name| UpgradeFinding {
            check: ADMISSION_POLICIES.into(),
            subject: format!("validatingadmissionpolicy/{name}"),
            blocks: false,
            breaks: FailurePhase::During,
            certainty: Certainty::Possible,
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
        }));
    }
}
