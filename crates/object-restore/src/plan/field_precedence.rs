//! Fields for which it does not count who wrote them, because only one side can be right.

use crate::plan::object_id::Id;

pub(super) enum Side {
    Old,
    Live,
}

/// `is_there` says whether the field exists now, and `is_token` whether this is a Secret with the token of a ServiceAccount.
pub(super) fn side_of(path: &str, id: &Id, is_there: bool, is_token: bool) -> Option<Side> {
    let is = |group: &str, kind: &str| id.is(group, kind);
    // A Deployment counts its rollouts by it.
    if path == "metadata.annotations[deployment.kubernetes.io/revision]" {
        return Some(Side::Live);
    }
    // To start pods again is no content.
    let is_restart = path.ends_with("annotations[kubectl.kubernetes.io/restartedAt]")
        || path.ends_with("annotations[cattle.io/timestamp]");
    if is_restart && path.contains("template") {
        return Some(Side::Live);
    }
    // Each pod has its own.
    let is_account = path.starts_with("spec.volumes[kube-api-access-")
        || path.contains(".volumeMounts[/var/run/secrets/kubernetes.io/serviceaccount]");
    if is_account && is("", "Pod") {
        return Some(Side::Live);
    }
    let is_binding = path.starts_with("metadata.annotations[pv.kubernetes.io/")
        || path.starts_with("metadata.annotations[volume.kubernetes.io/")
        || path.starts_with("metadata.annotations[volume.beta.kubernetes.io/");
    let is_live = match path {
        // A claim that names a volume of another life is lost.
        "spec.volumeName" => is("", "PersistentVolumeClaim"),
        "spec.claimRef" => is("", "PersistentVolume"),
        "spec.finalizers" => is("", "Namespace"),
        "spec.clusterIP" | "spec.clusterIPs" | "spec.healthCheckNodePort" => {
            is("", "Service") && is_there
        }
        // A sync that ended long ago would begin again.
        "operation" => is("argoproj.io", "Application"),
        "data" | "metadata.annotations[kubernetes.io/service-account.uid]" => is_token,
        _ => is_binding && (is("", "PersistentVolumeClaim") || is("", "PersistentVolume")),
    };
    if is_live {
        return Some(Side::Live);
    }
    // The API server chose them, and people have written them into firewalls and load balancers.
    let is_address = path == "spec.clusterIP"
        || path == "spec.clusterIPs"
        || path.starts_with("spec.ports[") && path.ends_with("].nodePort");
    (is("", "Service") && is_address).then_some(Side::Old)
}
