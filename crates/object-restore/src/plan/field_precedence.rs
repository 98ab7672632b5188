//! Lists the fields that always take the old or the live value, regardless of their manager.

use crate::plan::object_id::ObjectId;

pub(super) enum MergeSide {
    Old,
    Live,
}

/// Returns the side that always wins for `path`, if any.
///
/// `is_present` is whether the live object has the field, and `is_token` whether the object is a
/// ServiceAccount token Secret.
pub(super) fn forced_side(
    path: &str,
    id: &ObjectId,
    is_present: bool,
    is_token: bool,
) -> Option<MergeSide> {
    let is = |group: &str, kind: &str| id.is(group, kind);
    // A Deployment numbers its rollouts with this annotation.
    if path == "metadata.annotations[deployment.kubernetes.io/revision]" {
        return Some(MergeSide::Live);
    }
    // Reverting a restart annotation would only restart the pods.
    let is_restart = path.ends_with("annotations[kubectl.kubernetes.io/restartedAt]")
        || path.ends_with("annotations[cattle.io/timestamp]");
    if is_restart && path.contains("template") {
        return Some(MergeSide::Live);
    }
    // Each pod has its own token volume.
    let is_account = path.starts_with("spec.volumes[kube-api-access-")
        || path.contains(".volumeMounts[/var/run/secrets/kubernetes.io/serviceaccount]");
    if is_account && is("", "Pod") {
        return Some(MergeSide::Live);
    }
    let is_binding = path.starts_with("metadata.annotations[pv.kubernetes.io/")
        || path.starts_with("metadata.annotations[volume.kubernetes.io/")
        || path.starts_with("metadata.annotations[volume.beta.kubernetes.io/");
    let is_live = match path {
        // A claim becomes `Lost` if it names the volume of a deleted predecessor.
        "spec.volumeName" => is("", "PersistentVolumeClaim"),
        "spec.claimRef" => is("", "PersistentVolume"),
        "spec.finalizers" => is("", "Namespace"),
        "spec.clusterIP" | "spec.clusterIPs" | "spec.healthCheckNodePort" => {
            is("", "Service") && is_present
        }
        // Reverting this would rerun a finished sync.
        "operation" => is("argoproj.io", "Application"),
        "data" | "metadata.annotations[kubernetes.io/service-account.uid]" => is_token,
        _ => is_binding && (is("", "PersistentVolumeClaim") || is("", "PersistentVolume")),
    };
    if is_live {
        return Some(MergeSide::Live);
    }
    // The API server allocated these, but firewalls and load balancers may refer to them.
    let is_address = path == "spec.clusterIP"
        || path == "spec.clusterIPs"
        || path.starts_with("spec.ports[") && path.ends_with("].nodePort");
    (is("", "Service") && is_address).then_some(MergeSide::Old)
}
