//! Names objects, and tells meaningful changes from noise.

use crate::browse::{NoiseClass, ObjectRef};
use crate::local::last_deletion_time::ROUTINELY_DELETED;
use kubernetes_objects::object_selection::VOLUMES;
use kubernetes_objects::{ObjectIdentity, built_in_resources, kind_label, kubectl_name};
use serde_json::Value;
use std::collections::HashMap;
use std::sync::LazyLock;

const REPORT_GROUPS: [&str; 4] = [
    "aquasecurity.github.io/",
    "openreports.io/",
    "reports.kyverno.io/",
    "wgpolicyk8s.io/",
];

/// Returns the class of a resource whose changes are all noise.
pub(super) fn noise_class(object: &ObjectIdentity) -> Option<NoiseClass> {
    match object.resource.as_str() {
        "events" => Some(NoiseClass::Events),
        "leases" | "masterleases" | "peerserverleases" => Some(NoiseClass::Leases),
        // The API server's record of allocated ports and addresses.
        "ranges" => Some(NoiseClass::Status),
        resource => REPORT_GROUPS
            .iter()
            .any(|group| resource.starts_with(group))
            .then_some(NoiseClass::Reports),
    }
}

pub(super) fn object_ref(key: &[u8], object: &ObjectIdentity, value: &[u8]) -> ObjectRef {
    static KINDS: LazyLock<HashMap<String, String>> = LazyLock::new(|| {
        built_in_resources()
            .map(|resource| (resource.stored_as, resource.kind))
            .collect()
    });
    let resource = kubectl_name(&object.resource);
    let kind = KINDS
        .get(&object.resource)
        .map(String::as_str)
        .or_else(|| kind_label(value));
    ObjectRef {
        key: String::from_utf8_lossy(key).into(),
        kind: kind
            .filter(|kind| !kind.is_empty())
            .unwrap_or(&resource)
            .into(),
        resource,
        namespace: object.namespace.clone().unwrap_or_default(),
        name: object.name.clone(),
    }
}

/// See [`crate::browse::RecordedChange::is_routine`]. Volumes and claims hold data, so their loss
/// matters even if a controller owns them.
pub(super) fn is_routine(object: &ObjectIdentity, content: Option<&Value>) -> bool {
    let has = |pointer| content.is_some_and(|content| content.pointer(pointer).is_some());
    match object.resource.as_str() {
        VOLUMES | "persistentvolumeclaims" | "namespaces" => false,
        "ipaddresses" | "certificatesigningrequests" | "volumeattachments" => true,
        resource => {
            ROUTINELY_DELETED.contains(&resource)
                || object.name.starts_with("sh.helm.release.v1.")
                || has("/metadata/ownerReferences/0")
                || has("/metadata/annotations/helm.sh~1hook")
        }
    }
}
