//! Tracks whether the Services that the API server calls have ready endpoints.

use crate::observed_object::{ObservedObject, array_at, truncate_name};
use serde_json::Value;
use std::collections::BTreeMap;
use text::shell::ShellCommand;

/// More webhooks than an API server could handle.
const MAX_SERVICES: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackendState {
    Ready,
    NoService,
    NoEndpoint,
}

#[derive(Debug, Default)]
struct Backend {
    exists: bool,
    is_ready: bool,
}

/// The tracked Services, by namespace and name.
#[derive(Debug, Default)]
pub(crate) struct Backends(BTreeMap<(String, String), Backend>);

impl Backends {
    pub(crate) fn track(&mut self, service: &ServiceRef) {
        if self.0.len() < MAX_SERVICES {
            let key = (service.namespace.clone(), service.name.clone());
            self.0.entry(key).or_default();
        }
    }

    /// Returns whether an object may concern a tracked Service.
    pub(crate) fn wants(&self, object: &ObservedObject<'_>) -> bool {
        let Some(namespace) = object.namespace else {
            return false;
        };
        match object.resource {
            "specs" => self.0.contains_key(&(namespace.into(), object.name.into())),
            // Only a label names the Service, so take every slice in its namespace.
            "endpointslices" => {
                let first = (namespace.to_string(), String::new());
                let mut following = self.0.range(first..);
                following
                    .next()
                    .is_some_and(|((other, _), _)| other == namespace)
            }
            _ => false,
        }
    }

    pub(crate) fn observe(&mut self, object: &ObservedObject<'_>) {
        let name = match object.resource {
            "specs" => Some(object.name),
            "endpointslices" => object.text("/metadata/labels/kubernetes.io~1service-name"),
            _ => None,
        };
        let (Some(namespace), Some(name)) = (object.namespace, name) else {
            return;
        };
        let Some(backend) = self.0.get_mut(&(namespace.into(), name.into())) else {
            return;
        };
        if object.resource == "specs" {
            backend.exists = true;
            // An ExternalName Service has no endpoints to check, so assume that it is ready.
            backend.is_ready |= object.text("/spec/type") == Some("ExternalName");
        } else {
            let is_ready = |endpoint: &Value| {
                endpoint.pointer("/conditions/ready") != Some(&Value::Bool(false))
            };
            backend.is_ready |= array_at(object.decoded, "/endpoints").iter().any(is_ready);
        }
    }

    /// Returns whether a tracked Service exists but is not ready.
    pub(crate) fn has_problem(&self) -> bool {
        self.0
            .values()
            .any(|backend| backend.exists && !backend.is_ready)
    }

    pub(crate) fn state(&self, service: &ServiceRef) -> BackendState {
        let key = (service.namespace.clone(), service.name.clone());
        match self.0.get(&key) {
            Some(Backend { exists: false, .. }) => BackendState::NoService,
            Some(Backend {
                is_ready: false, ..
            }) => BackendState::NoEndpoint,
            // An untracked Service is assumed to be ready.
            _ => BackendState::Ready,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServiceRef {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl ServiceRef {
    pub(crate) fn get_pods_command(&self) -> ShellCommand {
        ShellCommand::new("kubectl")
            .option("-n", &self.namespace)
            .literal("get pods")
    }

    pub(crate) fn from_json(value: Option<&Value>) -> Option<Self> {
        let text = |name| Some(truncate_name(value?.get(name)?.as_str()?));
        Some(ServiceRef {
            namespace: text("namespace")?,
            name: text("name")?,
        })
    }
}

impl std::fmt::Display for ServiceRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// Describes a state, completing a sentence that begins with "the Service X".
pub(crate) fn describe_problem(state: BackendState) -> Option<&'static str> {
    match state {
        BackendState::Ready => None,
        BackendState::NoService => Some("does not exist"),
        BackendState::NoEndpoint => Some("has no ready endpoints"),
    }
}
