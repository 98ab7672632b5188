//! Checks the PersistentVolumeClaim that a `Backup` or `EtcdBackup` refers to.

use crate::lenient_decode::MaybeParsed;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::Client;
use kube::api::Api;

pub async fn pvc_exists(client: &Client, namespace: &str, name: &str) -> Result<bool, kube::Error> {
    let api: Api<MaybeParsed<PersistentVolumeClaim>> = Api::namespaced(client.clone(), namespace);
    Ok(api.get_opt(name).await?.is_some())
}

pub fn pvc_missing_message(namespace: &str, field: &str, name: &str) -> String {
    format!(
        "{field}: PersistentVolumeClaim {name:?} not found in namespace {namespace}. Create it, \
         or remove pvcName to store backups on the nodes' local disks"
    )
}
