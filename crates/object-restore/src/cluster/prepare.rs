//! Turns a restore request into a validated plan and its warnings, for the plugin and the web UI.

use super::add_related_objects::add_custom_resource_data;
use super::dynamic_client::DynamicClient;
use super::error::ObjectRestoreError;
use super::event::RestoreEventSink;
use super::live_objects::{argo_applications, has_namespace};
use super::plan_restore::{RestorePlanRequest, ValidatedRestorePlan, plan_restore};
use super::plan_warnings::{check_earlier_deletion, check_etcd_capacity};
use super::retain_volumes::retain_namespace_volumes;
use super::selection::{split_by_name, with_dependencies};
use super::server_history::{FetchedObjects, ServerHistory};
use super::undo::find_irreversible;
use crate::plan::{ObjectId, ObjectRestoreOptions, gitops_warnings};
use crate::requested_objects::{is_partial_selection, missing_names, selected_namespace};
use jiff::Timestamp;
use queries::PointInTime;
use queries::remote::command;
use queries::{GetQuery, ObjectSelector};
use text::display::with_causes;
use text::escape::one_line;

/// The objects that the user wants to restore, and how.
pub struct RestoreRequest {
    pub objects: ObjectSelector,
    /// The namespace of the kubeconfig context.
    pub default_namespace: String,
    pub at: PointInTime,
    pub options: ObjectRestoreOptions,
    /// See [`RestorePlanRequest::retain_volumes`].
    pub retain_volumes: bool,
    pub keep_originals: bool,
}

/// A plan that is ready to be shown or applied.
pub struct PreparedRestore {
    pub validated: ValidatedRestorePlan,
    /// The time that the objects are from.
    pub at: Option<Timestamp>,
    /// The named objects that did not exist at that time.
    pub missing: Vec<String>,
    /// The reasons why the plan is incomplete.
    pub problems: Vec<String>,
    history_warnings: Vec<String>,
    request: RestoreRequest,
}

/// Reads the requested objects from the backup servers and plans their restore.
pub async fn prepare_restore(
    api: &mut DynamicClient,
    history: &ServerHistory,
    request: RestoreRequest,
    sink: RestoreEventSink<'_>,
) -> Result<PreparedRestore, ObjectRestoreError> {
    let resources = &request.objects.resources;
    let namespace = with_dependencies(&request.objects)?.namespace;
    let namespace = namespace.unwrap_or_else(|| request.default_namespace.clone());
    if !is_partial_selection(resources) {
        // The query can take minutes, and a deleted namespace's volumes would be gone by then.
        retain_namespace_volumes(api, &namespace, request.retain_volumes, sink).await?;
    }
    let mut past = match read_past_objects(&request.objects, history, request.at).await {
        // A mistyped namespace has no history.
        Err(problem) if !has_namespace(api, &namespace).await => {
            let problem = with_causes(&problem);
            return Err(ObjectRestoreError::UnknownNamespace { namespace, problem });
        }
        read => read?,
    };
    // Exporting manifests only reads, so the closest earlier state will do.
    if let (Some(requested), Some(nearest), false) =
        (request.at.time(), past.at, request.keep_originals)
    {
        // Older servers report a time beyond the end of their log only as outdated.
        let is_behind = past.is_outdated && requested.duration_since(nearest).as_secs() > 0;
        let behind = is_behind.then_some("no change log covers that time yet");
        if let Some(reason) = past.unrecorded.as_deref().or(behind) {
            return Err(ObjectRestoreError::Unrecorded {
                reason: one_line(reason),
                nearest,
            });
        }
    }
    let missing = missing_names(resources, &past.objects);
    if !missing.is_empty() && past.problems.is_empty() {
        let missing = missing.join(", ");
        past.problems
            .push(format!("{missing} did not exist at the requested time"));
    }
    let whole_namespace = selected_namespace(resources);
    let options = RestorePlanRequest {
        restore: request.options.clone(),
        at: past.at,
        namespace: whole_namespace.as_deref(),
        retain_volumes: request.retain_volumes,
        keep_originals: request.keep_originals,
    };
    let mut validated = plan_restore(api, history, past.objects, &options, sink).await?;
    past.problems.append(&mut validated.forbidden);
    Ok(PreparedRestore {
        validated,
        at: past.at,
        missing,
        problems: past.problems,
        history_warnings: Vec::from_iter(past.warnings),
        request,
    })
}

async fn read_past_objects(
    objects: &ObjectSelector,
    history: &ServerHistory,
    at: PointInTime,
) -> Result<FetchedObjects, ObjectRestoreError> {
    // Each object has its own deletion time.
    let selectors = if matches!(at, PointInTime::BeforeDeletion) {
        split_by_name(objects)
    } else {
        vec![objects.clone()]
    };
    let (mut responses, mut errors) = (Vec::new(), Vec::new());
    for selector in &selectors {
        let command = command::get(&GetQuery {
            objects: with_dependencies(selector)?,
            at,
        });
        match history.servers.ask(&command).await {
            Ok(lines) => {
                let mut response = FetchedObjects::from_lines(lines);
                // Read the claims as of this response, because they may have been deleted later.
                if is_partial_selection(&selector.resources) {
                    add_custom_resource_data(
                        history,
                        &mut response.objects,
                        response.revision,
                        response.at,
                    )
                    .await?;
                }
                responses.push(response);
            }
            Err(problem) if selectors.len() > 1 => errors.push(problem.to_string()),
            Err(problem) => return Err(ObjectRestoreError::History(problem.into())),
        }
    }
    let mut past = FetchedObjects::merge(responses);
    // The API server also stores internal entries that are not named objects.
    past.objects
        .retain(|object| !ObjectId::from_object(object).name.is_empty());
    past.problems.extend(errors);
    Ok(past)
}

impl PreparedRestore {
    /// Returns the problems, and anything else that limits what the plan achieves.
    pub async fn plan_warnings(
        &self,
        api: &mut DynamicClient,
        history: &ServerHistory,
        sink: RestoreEventSink<'_>,
    ) -> Vec<String> {
        let (resources, unvalidated) =
            (&self.request.objects.resources, self.validated.unvalidated);
        let mut warnings = Vec::new();
        if unvalidated > 0 {
            warnings.push(format!(
                "skipped server-side validation for {unvalidated} of these objects: the namespace \
                 or resource type does not exist yet"
            ));
        }
        warnings.extend(self.history_warnings.iter().chain(&self.problems).cloned());
        if let Some((namespace, at)) = selected_namespace(resources).zip(self.at) {
            let earlier = check_earlier_deletion(history, &namespace, at).await;
            warnings.extend(earlier.iter().map(ToString::to_string));
        }
        warnings.extend(self.validated.emptied.iter().map(ToString::to_string));
        if self.request.options.overwrite && !is_partial_selection(resources) {
            warnings.push("objects created after the recovery point will not be deleted".into());
        }
        let applications = argo_applications(api, sink).await;
        for managed in gitops_warnings(&self.validated.plan.items, &applications) {
            warnings.push(format!(
                "{} manages {} of these objects and may revert or delete them. {}",
                one_line(&managed.manager),
                managed.objects,
                managed.advice
            ));
        }
        warnings
    }

    /// Returns the risks of applying the plan.
    pub async fn apply_warnings(
        &self,
        history: &ServerHistory,
        sink: RestoreEventSink<'_>,
    ) -> Vec<String> {
        let ValidatedRestorePlan { plan, live, .. } = &self.validated;
        let describe = |id: ObjectId| {
            format!(
                "warning: you will not be able to undo the restore of {} because the change log \
                 has no record of the object's current state",
                id.qualified_name()
            )
        };
        let mut warnings = match find_irreversible(history, plan, live, sink).await {
            Ok(all) => all.into_iter().map(describe).collect(),
            // Older backup servers do not support this query.
            Err(problem) => vec![format!(
                "cannot verify that this restore can be undone: {}",
                with_causes(&problem)
            )],
        };
        warnings.extend(
            check_etcd_capacity(history, plan)
                .await
                .iter()
                .map(ToString::to_string),
        );
        warnings
    }
}
