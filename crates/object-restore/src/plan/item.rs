//! Defines the plan entry for a single object, and the hints that are shown next to it.

use super::object_id::ObjectId;
use serde_json::Value;
use std::collections::BTreeSet;
use text::shell::ShellCommand;

#[derive(Debug, Clone, PartialEq)]
pub enum ObjectAction {
    Create,
    /// Reverts an existing object to its old content.
    Overwrite,
    Patch(Value),
    Skip(String),
}

#[derive(Debug, Clone, PartialEq)]
pub struct PlanItem {
    pub id: ObjectId,
    pub action: ObjectAction,
    /// The object as it is sent to the API server.
    pub object: Value,
    pub notes: Vec<String>,
    /// Whether this is a claim that is restored without its data.
    pub is_empty_volume: bool,
    /// The original `managedFields`, set once the object exists.
    pub managed_fields: Vec<Value>,
    /// The original owner references, set once the object exists.
    pub owners: Vec<Value>,
    /// The status to restore on a custom resource, if any.
    pub status: Option<Value>,
}

pub(super) fn new_plan_item(id: ObjectId, action: ObjectAction, object: Value) -> PlanItem {
    PlanItem {
        id,
        action,
        object,
        notes: Vec::new(),
        is_empty_volume: false,
        managed_fields: Vec::new(),
        owners: Vec::new(),
        status: None,
    }
}

/// Explains that restoring a CRD does not restore the custom resources deleted with it.
pub(super) fn crd_contents_hint(item: &PlanItem) -> Option<String> {
    let names = item.object.pointer("/spec/names/plural");
    let is_crd = item
        .id
        .is("apiextensions.k8s.io", "CustomResourceDefinition");
    names.filter(|_| is_crd)?;
    let command = ShellCommand::new("kubectl lifeboat restore")
        .arg(&item.id.name)
        .flag("-A");
    Some(format!(
        "to also restore the custom resources of this type, run: {command}"
    ))
}

/// Warns that a controller issues a new token for a service account token Secret.
pub(super) fn new_token_warning(item: &PlanItem) -> Option<String> {
    let is_token = item.object.get("type")? == "kubernetes.io/service-account-token";
    is_token.then(|| {
        "warning: a new token will be issued; update any clients that use the old one".into()
    })
}

/// Explains how to restore the contents of a namespace that would be restored empty.
pub(super) fn namespace_contents_hint(item: &PlanItem, ids: &BTreeSet<ObjectId>) -> Option<String> {
    let name = &item.id.name;
    let is_empty = item.id.is("", "Namespace") && !ids.iter().any(|id| id.namespace == *name);
    is_empty.then(|| {
        let command = ShellCommand::new("kubectl lifeboat restore").arg(&item.id);
        format!("to also restore the contents of this namespace, run: {command}")
    })
}

/// Returns the command that restores an object that is skipped by default.
pub(super) fn include_command(id: &ObjectId) -> String {
    let namespace = Some(&id.namespace).filter(|namespace| !namespace.is_empty());
    ShellCommand::new("kubectl lifeboat restore")
        .arg(id)
        .options("-n", namespace)
        .option("--include", &id.kind)
        .into()
}

pub(super) fn autoscaling_paused_hint(resume: &str) -> String {
    format!(
        "autoscaling will be paused to keep the workload from starting without its data. Once the \
         data is restored, resume autoscaling with: {resume}"
    )
}
