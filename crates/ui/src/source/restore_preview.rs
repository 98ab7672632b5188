//! Computes a restore plan exactly as `kubectl lifeboat restore` does without `--yes`.

use crate::error::{Result, UiError};
use object_restore::cluster::{
    DynamicClient, ObjectRestoreEvent, PreparedRestore, RestoreRequest, ServerHistory,
    is_namespace_terminating, prepare_restore, retain_namespace_volumes,
};
use object_restore::plan::ObjectRestoreOptions;
use object_restore::requested_objects::named_volumes;
use queries::browse::ObjectRef;
use queries::remote::BackupServerClient;
use queries::{ObjectSelector, PointInTime, QueryWarning};
use std::sync::{Arc, mpsc};
use text::display::with_causes;

/// The restore that a page proposes.
pub(crate) struct ProposedRestore<'o> {
    pub(crate) object: &'o ObjectRef,
    pub(crate) at: PointInTime,
    /// The same point to within a second, for a cluster whose revisions may be unrelated.
    pub(crate) time: Option<jiff::Timestamp>,
    pub(crate) overwrite: bool,
}

pub(crate) struct RestorePreview {
    pub(crate) plan: Result<PreparedRestore>,
    /// These matter even if planning fails, for example if a volume is about to be deleted.
    pub(crate) warnings: Vec<String>,
}

impl ProposedRestore<'_> {
    pub(crate) async fn preview(
        &self,
        client: kube::Client,
        node: Option<String>,
    ) -> RestorePreview {
        let (sender, reported) = mpsc::channel();
        let events = sender.clone();
        let sink = &|event: ObjectRestoreEvent<'_>| drop(events.send(event.to_string()));
        let warn = Arc::new(move |warning: QueryWarning| {
            if !matches!(warning, QueryWarning::Progress { .. }) {
                let _ = sender.send(warning.to_string());
            }
        });
        let api = &mut DynamicClient::new(client.clone());
        let history = &ServerHistory {
            servers: BackupServerClient { client, node, warn },
        };
        let resources = vec![format!("{}/{}", self.object.resource, self.object.name)];
        let namespace = match self.object.namespace.as_str() {
            "" => "default",
            namespace => namespace,
        };
        let scope = if self.object.is_namespace() {
            &self.object.name
        } else {
            namespace
        };
        // Planning would wait for the deletion to finish, by which time the volumes are gone.
        if is_namespace_terminating(api, scope).await {
            let failure = retain_namespace_volumes(api, scope, false, sink)
                .await
                .err();
            return RestorePreview {
                plan: Err(UiError::Query(format!(
                    "namespace {scope} is still terminating"
                ))),
                warnings: reported
                    .try_iter()
                    .chain(failure.map(|error| with_causes(&error)))
                    .collect(),
            };
        }
        let request = RestoreRequest {
            options: ObjectRestoreOptions {
                overwrite: self.overwrite,
                volumes: named_volumes(&resources),
                ..ObjectRestoreOptions::default()
            },
            objects: ObjectSelector {
                resources,
                namespace: Some(namespace.into()),
                selector: None,
            },
            default_namespace: namespace.into(),
            at: self.at,
            retain_volumes: false,
            keep_originals: false,
        };
        let plan = prepare_restore(api, history, request, sink).await;
        let mut warnings = Vec::new();
        if let Ok(plan) = &plan {
            warnings.extend(plan.plan_warnings(api, history, sink).await);
            warnings.extend(plan.apply_warnings(history, sink).await);
        }
        for warning in reported.try_iter() {
            if !warnings.contains(&warning) {
                warnings.insert(0, warning);
            }
        }
        RestorePreview {
            plan: plan.map_err(|error| UiError::Query(with_causes(&error))),
            warnings,
        }
    }
}
