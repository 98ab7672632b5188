//! Creates or overwrites one object, optionally as a server-side dry run.

use super::dynamic_client::{DynamicClient, FIELD_MANAGER, WriteMode, http_status};
use crate::plan::{
    FieldRevertResult, OverwritePolicy, PlanItem, array_at, drop_conflicting_allocation,
    reassign_applied_fields,
};
use cluster_client::api_error_message;
use serde_json::{Value, json};

/// The limit on attempts when a write conflicts with a controller's.
pub(super) const MAX_ATTEMPTS: usize = 12;

pub(super) struct WrittenObject {
    /// The object as the API server returned it.
    pub(super) object: Value,
    pub(super) before: Option<Value>,
    /// Notes on how the result differs from the plan.
    pub(super) notes: Vec<String>,
}

fn rejected_fields(error: &kube::Error) -> Vec<String> {
    let kube::Error::Api(status) = error else {
        return Vec::new();
    };
    let causes = status.details.iter().flat_map(|details| &details.causes);
    let mut fields: Vec<_> = causes.map(|cause| cause.field.clone()).collect();
    // This error names the field only in its message.
    if status.message.contains("HealthCheck NodePort") {
        fields.push("spec.healthCheckNodePort".into());
    }
    fields
}

fn unknown_fields(error: &kube::Error) -> Option<String> {
    let kube::Error::Api(status) = error else {
        return None;
    };
    let (_, fields) = status.message.split_once("strict decoding error: ")?;
    Some(fields.replace("unknown field ", "").replace('"', ""))
}

/// Creates or replaces an object. If a Service's IPs or ports are taken, retries without them so
/// that new ones are allocated.
pub(super) async fn write(
    api: &mut DynamicClient,
    object: &Value,
    live: Option<&Value>,
    dry_run: bool,
) -> Result<WrittenObject, kube::Error> {
    let mut object = object.clone();
    let mut notes = Vec::new();
    let mut mode = if dry_run {
        WriteMode::StrictDryRun
    } else {
        WriteMode::Write
    };
    loop {
        let error = match api.write(&object, live.is_some(), mode).await {
            Ok(object) => {
                return Ok(WrittenObject {
                    object,
                    before: live.cloned(),
                    notes,
                });
            }
            Err(error) => error,
        };
        if let Some(fields) = unknown_fields(&error).filter(|_| mode == WriteMode::StrictDryRun) {
            mode = WriteMode::DryRun;
            notes.push(format!(
                "warning: fields not in the current schema will be dropped: {fields}. To \
                 keep them, first install a version of the CRD that defines them"
            ));
            continue;
        }
        let Some((adjusted, note)) =
            drop_conflicting_allocation(&object, &rejected_fields(&error), live)
        else {
            return Err(error);
        };
        object = adjusted;
        notes.push(note);
    }
}

pub(super) async fn overwrite(
    api: &mut DynamicClient,
    policy: &OverwritePolicy,
    item: &PlanItem,
    live: &Value,
    dry_run: bool,
) -> Result<(WrittenObject, FieldRevertResult), kube::Error> {
    let merged = policy.revert_object(&item.object, &item.managed_fields, live);
    let mut written = write(api, &merged.object, Some(live), dry_run).await?;
    if !dry_run {
        restore_field_ownership(api, &item.managed_fields, &mut written).await;
    }
    Ok((written, merged))
}

/// Returns field ownership to the previous managers. The content is already restored, so a failure
/// only adds a note.
pub(super) async fn restore_field_ownership(
    api: &mut DynamicClient,
    old_fields: &[Value],
    written: &mut WrittenObject,
) {
    for _ in 0..MAX_ATTEMPTS {
        let current = array_at(&written.object, "/metadata/managedFields");
        let Some(fields) = reassign_applied_fields(old_fields, current, FIELD_MANAGER) else {
            return;
        };
        match set_managed_fields(api, &written.object, &fields).await {
            Ok(object) => {
                written.object = object;
                return;
            }
            Err(error) if http_status(&error) == 409 => match api.get(&written.object).await {
                Ok(Some(object)) => written.object = object,
                _ => return,
            },
            Err(error) => {
                written.notes.push(format!(
                    "cannot restore managedFields: {}. The object itself was restored, but \
                     server-side apply may report conflicts with field manager etcd-lifeboat",
                    api_error_message(&error)
                ));
                return;
            }
        }
    }
}

/// Replaces the `managedFields` of an object, unless it has changed since it was read.
pub(super) async fn set_managed_fields(
    api: &mut DynamicClient,
    object: &Value,
    fields: &[Value],
) -> Result<Value, kube::Error> {
    let version = object.pointer("/metadata/resourceVersion");
    let patch = json!({"metadata": {"managedFields": fields, "resourceVersion": version}});
    api.patch(object, &patch).await
}
