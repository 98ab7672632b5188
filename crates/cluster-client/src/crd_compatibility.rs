//! Checks that the cluster's CRDs have the fields that the operator writes.
//!
//! OpenShift is developing a different `EtcdBackup` schema in the same group and version, and the
//! API server silently drops unknown fields. The operator restarts and checks again when a CRD
//! changes.

use crate::error::none_if_forbidden;
use crate::legacy_crd_ownership::{CrdOwnership, crd_names};
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::crds;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSONSchemaProps,
};
use kube::api::Api;
use kube::{Client, ResourceExt};

// The fields that we write, by CRD. Only CRDs in OpenShift's groups can be foreign.
const BACKUP_FIELDS: &[&str] = &[
    "spec.etcd.schedule",
    "spec.etcd.timeZone",
    "spec.etcd.retentionPolicy.retentionType",
    "spec.etcd.retentionPolicy.retentionNumber.maxNumberOfBackups",
];
const REQUEST_FIELDS: &[&str] = &["spec.pvcName", "status.conditions", "status.backupJob.name"];

/// Returns whether the API server serves a resource. Discovery needs no permissions.
pub(crate) async fn is_served(
    client: &Client,
    version: &str,
    resource: &str,
) -> Result<bool, kube::Error> {
    match client.list_api_group_resources(version).await {
        Ok(served) => Ok(served
            .resources
            .iter()
            .any(|served| served.name == resource)),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(false),
        Err(error) => Err(error),
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LegacyCrdState {
    /// Also assumed if the user is not allowed to read the CRD.
    Usable,
    /// The CRD does not exist or is being deleted.
    Missing,
    /// The CRD lacks a version or field that we write.
    Incompatible(String),
}

/// Reads the legacy CRDs of `Backup` and `EtcdBackup`.
pub(crate) async fn read_legacy_crds(client: &Client) -> Result<[LegacyCrdState; 2], kube::Error> {
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    let mut states = [LegacyCrdState::Usable, LegacyCrdState::Usable];
    let names = crd_names(ApiGroup::OpenShift).into_iter();
    for ((name, fields), state) in names.zip([BACKUP_FIELDS, REQUEST_FIELDS]).zip(&mut states) {
        let Some(found) = none_if_forbidden(api.get_opt(&name).await)? else {
            continue;
        };
        *state = match found.filter(|crd| crd.metadata.deletion_timestamp.is_none()) {
            None => LegacyCrdState::Missing,
            // Every version of our own CRD has the fields.
            Some(crd) if CrdOwnership::from_metadata(&crd.metadata) == CrdOwnership::Ours => {
                LegacyCrdState::Usable
            }
            Some(crd) => find_incompatibility(&crd, fields)
                .map_or(LegacyCrdState::Usable, LegacyCrdState::Incompatible),
        };
    }
    Ok(states)
}

/// Returns whether a `Backup` CRD, in either group, has the fields that we read.
pub fn has_backup_fields(crd: &CustomResourceDefinition) -> bool {
    find_incompatibility(crd, BACKUP_FIELDS).is_none()
}

/// Returns why a CRD cannot store these fields, if it cannot.
fn find_incompatibility(crd: &CustomResourceDefinition, fields: &[&str]) -> Option<String> {
    let name = crd.name_any();
    let own = crds(ApiGroup::OpenShift)
        .into_iter()
        .find(|own| own.name_any() == name)?;
    let version = own.spec.versions.first()?.name.clone();
    let Some(served) = schema(crd, &version) else {
        return Some(format!("the CRD {name} does not serve version {version}"));
    };
    let own = schema(&own, &version)?;
    let bad_field = fields.iter().find(|field| {
        let expected = field_schema(own, field).map(|schema| &schema.type_);
        let actual = field_schema(served, field);
        actual.is_none_or(|actual| {
            !preserves_unknown_fields(actual) && Some(&actual.type_) != expected
        })
    });
    bad_field.map(|field| {
        format!(
            "the CRD {name} is managed by another component, and its {field} field is \
             missing or incompatible"
        )
    })
}

fn schema<'d>(crd: &'d CustomResourceDefinition, version: &str) -> Option<&'d JSONSchemaProps> {
    let mut versions = crd.spec.versions.iter();
    let version = versions.find(|candidate| candidate.name == version && candidate.served)?;
    version.schema.as_ref()?.open_api_v3_schema.as_ref()
}

fn field_schema<'s>(schema: &'s JSONSchemaProps, path: &str) -> Option<&'s JSONSchemaProps> {
    path.split('.').try_fold(schema, |schema, name| {
        if preserves_unknown_fields(schema) {
            return Some(schema);
        }
        schema.properties.as_ref()?.get(name)
    })
}

fn preserves_unknown_fields(schema: &JSONSchemaProps) -> bool {
    schema.x_kubernetes_preserve_unknown_fields == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incompatibility_names_the_missing_field() {
        for own in crds(ApiGroup::OpenShift) {
            let names = crd_names(ApiGroup::OpenShift).into_iter();
            for (name, fields) in names.zip([BACKUP_FIELDS, REQUEST_FIELDS]) {
                if own.name_any() != name {
                    continue;
                }
                assert_eq!(find_incompatibility(&own, fields), None);
                for field in fields {
                    let mut changed = own.clone();
                    let (parent, last) = field.rsplit_once('.').unwrap();
                    let version = &mut changed.spec.versions[0];
                    let mut schema = version
                        .schema
                        .as_mut()
                        .and_then(|schema| schema.open_api_v3_schema.as_mut())
                        .unwrap();
                    for name in parent.split('.') {
                        schema = schema.properties.as_mut().unwrap().get_mut(name).unwrap();
                    }
                    schema.properties.as_mut().unwrap().remove(last);
                    let problem = find_incompatibility(&changed, fields).unwrap();
                    assert!(problem.contains(field), "{problem}");
                    // A schema that preserves unknown fields is compatible.
                    let mut open = changed;
                    let schema = open.spec.versions[0].schema.as_mut().unwrap();
                    let schema = schema.open_api_v3_schema.as_mut().unwrap();
                    schema.x_kubernetes_preserve_unknown_fields = Some(true);
                    assert_eq!(find_incompatibility(&open, fields), None);
                }
                let mut renamed = own.clone();
                renamed.spec.versions[0].name = "v2".into();
                let problem = find_incompatibility(&renamed, fields).unwrap();
                assert!(
                    problem.contains("does not serve version v1alpha1"),
                    "{problem}"
                );
            }
        }
    }
}
