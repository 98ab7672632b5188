//! The namespace where the operator works.
//!
//! Commands run in pods there and believe them, so it must be the operator's. On OpenShift there are two that it can be: `openshift-etcd`,
//! where only administrators create anything, and `etcd-lifeboat`, which may also be the project of anyone. That one counts only if an
//! administrator gave its operator rights in the cluster.

use crate::names::{OPERATOR_ACCOUNT, OPERATOR_APP, OWN_NAMESPACE, default_namespace};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::Client;
use kube::api::Api;
use kube::core::PartialObjectMeta;

/// The operators of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Home {
    /// The namespace of the one that works.
    pub(crate) namespace: &'static str,
    /// The namespace of another one, which waits.
    pub(crate) waiting: Option<&'static str>,
}

/// Of two operators, the one that was installed first works, until it is uninstalled.
pub(crate) async fn read(client: &Client, openshift: bool) -> Result<Home, kube::Error> {
    let alone = |namespace| Home {
        namespace,
        waiting: None,
    };
    let (own, openshifts) = (default_namespace(false), default_namespace(true));
    if !openshift {
        return Ok(alone(own));
    }
    let bindings: Api<ClusterRoleBinding> = Api::all(client.clone());
    let name = format!("{OPERATOR_ACCOUNT}{OWN_NAMESPACE}");
    if none_if_hidden(bindings.get_metadata_opt(&name).await)?.is_none() {
        return Ok(alone(openshifts));
    }
    let installed = async |namespace| {
        let all: Api<Deployment> = Api::namespaced(client.clone(), namespace);
        let found = none_if_hidden(all.get_metadata_opt(OPERATOR_APP).await)?;
        Ok::<_, kube::Error>(found.and_then(installed_at))
    };
    Ok(choose(installed(openshifts).await?, installed(own).await?))
}

fn installed_at(deployment: PartialObjectMeta<Deployment>) -> Option<Timestamp> {
    Some(deployment.metadata.creation_timestamp?.0)
}

/// `None` if it does not exist, or if the user is not allowed to read it.
fn none_if_hidden<T>(read: Result<Option<T>, kube::Error>) -> Result<Option<T>, kube::Error> {
    match read {
        Err(kube::Error::Api(status)) if status.code == 403 => Ok(None),
        read => read,
    }
}

fn choose(in_openshifts: Option<Timestamp>, in_own: Option<Timestamp>) -> Home {
    let (own, openshifts) = (default_namespace(false), default_namespace(true));
    let is_earlier = match (in_openshifts, in_own) {
        (Some(one), Some(other)) => one <= other,
        (one, _) => one.is_some(),
    };
    let (namespace, other) = if is_earlier {
        (openshifts, own)
    } else {
        (own, openshifts)
    };
    let both = in_openshifts.is_some() && in_own.is_some();
    Home {
        namespace,
        waiting: both.then_some(other),
    }
}

/// Whether the operator in namespace `own` is not the one that works. One that runs outside of a pod has no namespace.
pub fn must_wait(own: &str, working: &str) -> bool {
    own != working && [default_namespace(false), default_namespace(true)].contains(&own)
}

/// What an operator logs while it waits, and what `status` shows.
pub fn second_operator(working: &str, waiting: &str) -> String {
    format!(
        "the operator is installed in two namespaces, {working} and {waiting}. The instance in \
         {waiting} will remain on standby until the active instance in {working} is uninstalled"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_operators_the_earlier_one_works_and_the_other_one_waits() {
        let at = |second| Timestamp::from_second(second).ok();
        for (in_openshifts, in_own, namespace, waiting) in [
            (at(1), at(2), "openshift-etcd", Some("etcd-lifeboat")),
            (at(2), at(1), "etcd-lifeboat", Some("openshift-etcd")),
            (at(1), at(1), "openshift-etcd", Some("etcd-lifeboat")),
            (at(1), None, "openshift-etcd", None),
            (None, at(1), "etcd-lifeboat", None),
            (None, None, "etcd-lifeboat", None),
        ] {
            let home = Home { namespace, waiting };
            assert_eq!(choose(in_openshifts, in_own), home);
        }
    }
}
