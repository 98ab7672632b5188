//! Finds the namespace of the active operator.
//!
//! Commands run in pods there and trust their output, so it must really be the operator's.
//! OpenShift has two candidates: `openshift-etcd`, where only administrators can create objects,
//! and `etcd-lifeboat`, which could be any user's project. The latter only counts if an
//! administrator has granted its operator cluster-wide permissions.

use crate::error::none_if_forbidden;
use crate::object_names::{
    OPERATOR_ACCOUNT, OPERATOR_APP, OWN_NAMESPACE_SUFFIX, default_namespace,
};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::api::Api;
use kube::{Client, ResourceExt};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OperatorNamespaces {
    /// The namespace of the active operator.
    pub(crate) namespace: &'static str,
    /// The namespace of a second, standby operator.
    pub(crate) waiting: Option<&'static str>,
}

/// Finds the installed operators. If there are two, the older is active until it is uninstalled.
pub(crate) async fn read(
    client: &Client,
    openshift: bool,
) -> Result<OperatorNamespaces, kube::Error> {
    let only = |namespace| OperatorNamespaces {
        namespace,
        waiting: None,
    };
    let (own, openshift_etcd) = (default_namespace(false), default_namespace(true));
    if !openshift {
        return Ok(only(own));
    }
    let bindings: Api<ClusterRoleBinding> = Api::all(client.clone());
    let name = format!("{OPERATOR_ACCOUNT}{OWN_NAMESPACE_SUFFIX}");
    let binding = none_if_forbidden(bindings.get_metadata_opt(&name).await)?;
    if binding.flatten().is_none() {
        return Ok(only(openshift_etcd));
    }
    let installed = async |namespace| {
        let api: Api<Deployment> = Api::namespaced(client.clone(), namespace);
        let found = none_if_forbidden(api.get_metadata_opt(OPERATOR_APP).await)?;
        let created = found.flatten().and_then(|found| found.creation_timestamp());
        Ok::<_, kube::Error>(created.map(|time| time.0))
    };
    Ok(choose_active(
        installed(openshift_etcd).await?,
        installed(own).await?,
    ))
}

fn choose_active(
    in_openshift_etcd: Option<Timestamp>,
    in_own: Option<Timestamp>,
) -> OperatorNamespaces {
    let (own, openshift_etcd) = (default_namespace(false), default_namespace(true));
    let is_earlier = match (in_openshift_etcd, in_own) {
        (Some(first), Some(other)) => first <= other,
        (first, _) => first.is_some(),
    };
    let (namespace, other) = if is_earlier {
        (openshift_etcd, own)
    } else {
        (own, openshift_etcd)
    };
    let both = in_openshift_etcd.is_some() && in_own.is_some();
    OperatorNamespaces {
        namespace,
        waiting: both.then_some(other),
    }
}

/// Returns whether the operator in namespace `own` must stand by. One that runs outside a pod has
/// no namespace and never does.
pub fn must_wait(own: &str, active: &str) -> bool {
    own != active && [default_namespace(false), default_namespace(true)].contains(&own)
}

/// Returns the message for two installations, which the standby operator logs and `status` prints.
pub fn second_operator_message(active: &str, waiting: &str) -> String {
    format!(
        "the operator is installed in two namespaces, {active} and {waiting}. The instance in \
         {waiting} will remain on standby until the active instance in {active} is uninstalled"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_installation_is_active() {
        let at = |second| Timestamp::from_second(second).ok();
        for (in_openshift_etcd, in_own, namespace, waiting) in [
            (at(1), at(2), "openshift-etcd", Some("etcd-lifeboat")),
            (at(2), at(1), "etcd-lifeboat", Some("openshift-etcd")),
            (at(1), at(1), "openshift-etcd", Some("etcd-lifeboat")),
            (at(1), None, "openshift-etcd", None),
            (None, at(1), "etcd-lifeboat", None),
            (None, None, "etcd-lifeboat", None),
        ] {
            let home = OperatorNamespaces { namespace, waiting };
            assert_eq!(choose_active(in_openshift_etcd, in_own), home);
        }
    }
}
