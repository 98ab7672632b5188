//! Determines who owns the `Backup` and `EtcdBackup` CRDs in OpenShift's API groups.
//!
//! OpenShift's updater replaces the whole spec of a CRD that it ships, but keeps existing labels
//! (openshift/cluster-version-operator: `lib/resourcemerge/apiext.go`, `meta.go`), so our label
//! alone does not prove ownership. A CRD that we created can also block the update, because the API
//! server rejects a spec that lacks a stored version.

use crate::error::none_if_forbidden;
use crate::object_names::{FIELD_MANAGER, MANAGED_BY, MANAGED_BY_VALUE, MOVE_MANAGER};
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::{Backup, EtcdBackup};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ObjectMeta};
use kube::{Client, ResourceExt};

const CVO_FIELD_MANAGER: &str = "cluster-version-operator";
/// Earlier versions of `move-resources` sent no name, which the API server records as `unknown`.
const OUR_MANAGERS: [&str; 3] = [FIELD_MANAGER, MOVE_MANAGER, "unknown"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CrdOwnership {
    /// The CRD has our label, and only we have written its spec.
    Ours,
    /// The CRD has our label, but this field manager owns part of its spec.
    Shared(String),
    /// The CRD does not have our label.
    Foreign,
}

impl CrdOwnership {
    pub fn from_metadata(crd: &ObjectMeta) -> Self {
        let label = crd
            .labels
            .as_ref()
            .and_then(|labels| labels.get(MANAGED_BY));
        if !matches!(
            label.map(String::as_str),
            Some(MANAGED_BY_VALUE | MOVE_MANAGER)
        ) {
            return CrdOwnership::Foreign;
        }
        let entries = crd.managed_fields.iter().flatten();
        let others = entries
            .filter(|entry| {
                let fields = entry.fields_v1.as_ref();
                fields.is_some_and(|fields| fields.0.get("f:spec").is_some())
            })
            .map(|entry| entry.manager.as_deref().unwrap_or_default())
            .filter(|manager| !OUR_MANAGERS.contains(manager));
        // If there are several managers, report OpenShift's updater.
        others
            .max_by_key(|manager| *manager == CVO_FIELD_MANAGER)
            .map_or(CrdOwnership::Ours, |manager| {
                CrdOwnership::Shared(manager.into())
            })
    }

    /// Returns whether we created the CRD and OpenShift has not adopted it since.
    pub fn is_leftover(&self) -> bool {
        match self {
            CrdOwnership::Ours => true,
            CrdOwnership::Shared(manager) => manager != CVO_FIELD_MANAGER,
            CrdOwnership::Foreign => false,
        }
    }
}

pub fn crd_names(group: ApiGroup) -> [String; 2] {
    [group.crd_name::<Backup>(), group.crd_name::<EtcdBackup>()]
}

/// Returns the names of our leftover CRDs in OpenShift's groups, or none if access is forbidden.
pub(crate) async fn leftover_crds(client: &Client) -> Result<Vec<String>, kube::Error> {
    let crds: Api<CustomResourceDefinition> = Api::all(client.clone());
    let mut names = Vec::new();
    for name in crd_names(ApiGroup::OpenShift) {
        let found = none_if_forbidden(crds.get_metadata_opt(&name).await)?.flatten();
        let found = found.filter(|crd| CrdOwnership::from_metadata(&crd.metadata).is_leftover());
        names.extend(found.map(|crd| crd.name_any()));
    }
    Ok(names)
}

/// Returns a warning if one of our CRDs can block an OpenShift upgrade.
pub(crate) async fn upgrade_warning(client: &Client) -> Result<Option<String>, kube::Error> {
    let names = leftover_crds(client).await?;
    Ok((!names.is_empty()).then(|| {
        format!(
            "the following leftover CRDs can block an OpenShift upgrade: {}. Run `kubectl \
             lifeboat move-resources` before upgrading",
            names.join(", ")
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn ownership_requires_label_and_sole_spec_manager() {
        let shared = |manager: &str| CrdOwnership::Shared(manager.into());
        for (label, manager, field, expected, is_leftover) in [
            (
                MANAGED_BY_VALUE,
                "kube-apiserver",
                "f:status",
                CrdOwnership::Ours,
                true,
            ),
            (
                MANAGED_BY_VALUE,
                "kubectl-label",
                "f:metadata",
                CrdOwnership::Ours,
                true,
            ),
            (MOVE_MANAGER, "unknown", "f:spec", CrdOwnership::Ours, true),
            (
                MANAGED_BY_VALUE,
                "kubectl-edit",
                "f:spec",
                shared("kubectl-edit"),
                true,
            ),
            (
                MANAGED_BY_VALUE,
                CVO_FIELD_MANAGER,
                "f:spec",
                shared(CVO_FIELD_MANAGER),
                false,
            ),
            (
                "Helm",
                FIELD_MANAGER,
                "f:spec",
                CrdOwnership::Foreign,
                false,
            ),
        ] {
            let metadata = json!({"labels": {MANAGED_BY: label}, "managedFields": [
                {"manager": FIELD_MANAGER, "fieldsV1": {"f:spec": {}}},
                {"manager": manager, "fieldsV1": {field: {}}},
            ]});
            let found = CrdOwnership::from_metadata(&serde_json::from_value(metadata).unwrap());
            assert_eq!((found.is_leftover(), found), (is_leftover, expected));
        }
    }
}
