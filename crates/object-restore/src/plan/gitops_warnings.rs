//! Detects objects that Argo CD or Flux would revert after a restore, and explains how to pause
//! syncing.

use super::item::{ObjectAction, PlanItem};
use super::json_fields::{array_items, str_at};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use text::shell::{ShellCommand, quote};

/// A GitOps application that manages some of the restored objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GitOpsWarning {
    /// Such as `Argo CD application shop`.
    pub manager: String,
    pub objects: usize,
    /// What the user should do before restoring.
    pub advice: String,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum GitOpsOwner {
    /// `namespace` is empty if the object does not record it.
    Argo { namespace: String, name: String },
    Flux {
        /// Qualified with its API group.
        resource: String,
        kind: &'static str,
        namespace: String,
        name: String,
    },
}

const GENERAL_ADVICE: &str =
    "Pause syncing before you restore, and update the source repository to match";

const FLUX_KINDS: [(&str, &str, &str); 2] = [
    (
        "kustomize.toolkit.fluxcd.io",
        "kustomizations",
        "Kustomization",
    ),
    ("helm.toolkit.fluxcd.io", "helmreleases", "HelmRelease"),
];

/// Returns the GitOps application that manages an object, given the Argo CD `applications`.
fn find_gitops_owner(object: &Value, applications: &[Value]) -> Option<GitOpsOwner> {
    let value = |section: &str, name: &str| {
        let map = object.pointer(&format!("/metadata/{section}"))?;
        map.get(name)?.as_str()
    };
    if let Some(id) = value("annotations", "argocd.argoproj.io/tracking-id") {
        let application = id.split(':').next().unwrap_or_default();
        // Applications outside Argo CD's namespace are prefixed with their own (argo-cd:
        // docs/operator-manual/app-any-namespace.md).
        let (namespace, name) = application.split_once('_').unwrap_or(("", application));
        return Some(GitOpsOwner::Argo {
            namespace: namespace.into(),
            name: name.into(),
        });
    }
    for (group, resource, kind) in FLUX_KINDS {
        if let Some(name) = value("labels", &format!("{group}/name")) {
            let namespace = value("labels", &format!("{group}/namespace"));
            return Some(GitOpsOwner::Flux {
                resource: format!("{resource}.{group}"),
                kind,
                namespace: namespace.unwrap_or_default().into(),
                name: name.into(),
            });
        }
    }
    // Argo CD's tracking labels. Other tools also set the second one.
    let instance = value("labels", "argocd.argoproj.io/instance")
        .or_else(|| value("labels", "app.kubernetes.io/instance"))?;
    let is_helm = value("annotations", "meta.helm.sh/release-name").is_some();
    let application = applications.iter().find(|application| {
        let destination = str_at(application, "/spec/destination/namespace");
        let namespace = str_at(object, "/metadata/namespace");
        str_at(application, "/metadata/name") == instance
            && (destination.is_empty() || destination == namespace)
    });
    application
        .filter(|_| !is_helm)
        .map(|application| GitOpsOwner::Argo {
            namespace: str_at(application, "/metadata/namespace").into(),
            name: instance.into(),
        })
}

impl GitOpsOwner {
    fn name(&self) -> String {
        match self {
            GitOpsOwner::Argo { name, .. } => format!("Argo CD application {}", quote(name)),
            GitOpsOwner::Flux { kind, name, .. } => format!("Flux {kind} {}", quote(name)),
        }
    }

    fn advice(&self, applications: &[Value]) -> String {
        match self {
            GitOpsOwner::Argo { namespace, name } => argo_advice(namespace, name, applications),
            GitOpsOwner::Flux {
                resource,
                namespace,
                name,
                ..
            } if !name.is_empty() && !namespace.is_empty() => {
                // Flux reverts other managers' changes to an object that is itself in Git (Flux
                // FAQ: "Why are kubectl edits rolled back by Flux?").
                let suspend = |suspended: bool| {
                    ShellCommand::new("kubectl patch")
                        .arg(resource)
                        .arg(name)
                        .option("-n", namespace)
                        .flag("--field-manager=flux-client-side-apply --type=merge")
                        .option("-p", json!({"spec": {"suspend": suspended}}))
                };
                pause_advice(&suspend(true), &suspend(false))
            }
            GitOpsOwner::Flux { .. } => GENERAL_ADVICE.into(),
        }
    }
}

fn pause_advice(pause: &ShellCommand, resume: &ShellCommand) -> String {
    format!(
        "Pause syncing before you restore: {pause}\nAfter updating the source repository, \
     resume syncing: {resume}"
    )
}

/// Returns advice for an Argo CD application. Automated sync reverts changes and prunes objects
/// that are not in the source.
fn argo_advice(namespace: &str, name: &str, applications: &[Value]) -> String {
    let application = applications.iter().find(|application| {
        let app_namespace = str_at(application, "/metadata/namespace");
        str_at(application, "/metadata/name") == name
            && (namespace.is_empty() || app_namespace == namespace)
    });
    let Some(application) = application else {
        return GENERAL_ADVICE.into();
    };
    let automated = application.pointer("/spec/syncPolicy/automated");
    let Some(automated) = automated.and_then(Value::as_object) else {
        return "Automated sync is off, but the next manual sync may undo the restore unless you \
            update the source repository first"
            .into();
    };
    let mut owners = array_items(application, "/metadata/ownerReferences");
    if let Some(set) = owners.find(|owner| str_at(owner, "/kind") == "ApplicationSet") {
        return format!(
            "Before you restore, pause syncing in ApplicationSet {}; pausing only the \
             application has no effect",
            quote(str_at(set, "/name"))
        );
    }
    // A parent application re-enables syncing on its children.
    let parent = find_gitops_owner(application, applications)
        .filter(|parent| parent.name() != format!("Argo CD application {}", quote(name)));
    if let Some(parent) = parent {
        return format!(
            "Before you restore, pause syncing in the parent {}; pausing only the child \
             application has no effect",
            parent.name()
        );
    }
    let namespace = str_at(application, "/metadata/namespace");
    let policy = |automated: Value| {
        let patch = json!({"spec": {"syncPolicy": {"automated": automated}}});
        ShellCommand::new("kubectl patch")
            .literal("applications.argoproj.io")
            .arg(name)
            .option("-n", namespace)
            .flag("--type=merge")
            .option("-p", patch)
    };
    let switches = automated.iter().filter(|(_, value)| value.is_boolean());
    let switches: Map<_, _> = switches
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    pause_advice(&policy(Value::Null), &policy(switches.into()))
}

/// Returns the GitOps applications that manage objects in a plan. `applications` are the Argo CD
/// Applications that the user can read.
#[must_use]
pub fn gitops_warnings(items: &[PlanItem], applications: &[Value]) -> Vec<GitOpsWarning> {
    let written = items
        .iter()
        .filter(|item| !matches!(item.action, ObjectAction::Skip(_)));
    let mut counts: BTreeMap<GitOpsOwner, usize> = BTreeMap::new();
    for manager in written.filter_map(|item| find_gitops_owner(&item.object, applications)) {
        *counts.entry(manager).or_default() += 1;
    }
    let managed = counts.into_iter().map(|(manager, objects)| GitOpsWarning {
        manager: manager.name(),
        objects,
        advice: manager.advice(applications),
    });
    managed.collect()
}

#[cfg(test)]
mod tests {
    use super::super::item::new_plan_item;
    use super::*;
    use crate::plan::object_id::ObjectId;

    fn item(metadata: Value) -> PlanItem {
        let mut object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
        object["metadata"]["namespace"] = "shop".into();
        new_plan_item(ObjectId::from_object(&object), ObjectAction::Create, object)
    }

    fn application(sync: Value) -> Value {
        json!({
            "metadata": {"name": "shop", "namespace": "argocd"},
            "spec": {"destination": {"namespace": "shop"}, "syncPolicy": sync},
        })
    }

    #[test]
    fn reports_owner_with_pause_command() {
        let tracked = item(
            json!({"annotations": {"argocd.argoproj.io/tracking-id": "shop:/ConfigMap:shop/a"}}),
        );
        let labelled = item(json!({"labels": {"app.kubernetes.io/instance": "shop"}}));
        let automated = [application(json!({"automated": {"prune": true}}))];
        let found = gitops_warnings(std::slice::from_ref(&tracked), &automated);
        assert_eq!(found[0].manager, "Argo CD application shop");
        let advice = &found[0].advice;
        assert!(
            advice.contains(
                r#"shop -n argocd --type=merge -p '{"spec":{"syncPolicy":{"automated":null}}}'"#
            ),
            "{advice}"
        );
        assert!(
            advice.contains(r#"{"automated":{"prune":true}}"#),
            "{advice}"
        );
        assert_eq!(
            gitops_warnings(std::slice::from_ref(&labelled), &automated).len(),
            1
        );
        // The label alone does not prove that Argo CD manages the object.
        assert!(gitops_warnings(&[labelled], &[]).is_empty());
        let by_hand = gitops_warnings(std::slice::from_ref(&tracked), &[application(json!({}))]);
        assert!(by_hand[0].advice.contains("Automated sync is off"));
        assert!(
            !gitops_warnings(&[tracked], &[])[0]
                .advice
                .contains("kubectl")
        );
    }

    #[test]
    fn label_values_are_quoted_in_commands() {
        let flux = |name: &str| {
            let labels = json!({"kustomize.toolkit.fluxcd.io/name": name, "kustomize.toolkit.fluxcd.io/namespace": "flux-system"});
            gitops_warnings(&[item(json!({"labels": labels}))], &[])
                .remove(0)
                .advice
        };
        let advice = flux("apps");
        assert!(
            advice.contains("kustomizations.kustomize.toolkit.fluxcd.io apps -n flux-system"),
            "{advice}"
        );
        assert!(flux("a; reboot").contains("fluxcd.io 'a; reboot' -n flux-system"));
        let advice = flux("--all");
        assert!(
            advice.ends_with("' -- kustomizations.kustomize.toolkit.fluxcd.io --all"),
            "{advice}"
        );
    }
}
