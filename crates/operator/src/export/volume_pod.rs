//! Finds the pod that mounts a node's backup volume, or creates one if the node is lost.

use super::error::{ExportError, ExportEvent};
use crate::volume_reader_pod;
use cluster_client::cluster_info::read_namespace;
use cluster_client::pods::exec::RESPONSE_TIMEOUT;
use cluster_client::pods::server_lookup;
use cluster_client::pods::server_lookup::ServerPod;
use kube::Client;

pub(super) struct VolumePod {
    client: Client,
    pod: ServerPod,
    /// Whether this export created the pod and must delete it.
    is_temporary: bool,
}

impl VolumePod {
    pub(super) async fn find_or_create(
        client: &Client,
        node: &str,
        notify: &dyn Fn(ExportEvent<'_>),
    ) -> Result<VolumePod, ExportError> {
        let failed = |error: kube::Error| ExportError::Api(Box::new(error));
        let lookup = async {
            let namespace = read_namespace(client).await?;
            let pod = server_lookup::find_volume_pod(client, namespace, node).await?;
            Ok((namespace, pod))
        };
        let (namespace, found) = tokio::time::timeout(RESPONSE_TIMEOUT, lookup)
            .await
            .map_err(ExportError::ApiServerTimeout)?
            .map_err(failed)?;
        let volume_pod = |pod, is_temporary| VolumePod {
            client: client.clone(),
            pod,
            is_temporary,
        };
        if let Some(pod) = found {
            return Ok(volume_pod(pod, false));
        }
        let Some(pvc) = volume_reader_pod::find_claim(client, namespace, node)
            .await
            .map_err(failed)?
        else {
            return Err(ExportError::NoVolume(node.into()));
        };
        if let Some(reason) = volume_reader_pod::unfenced_reason(client, node)
            .await
            .map_err(failed)?
        {
            return Err(ExportError::NotFenced {
                node: node.into(),
                reason,
            });
        }
        notify(ExportEvent::CreatingPod { node, pvc: &pvc });
        let pod = volume_reader_pod::create(client, namespace, &pvc, node)
            .await
            .map_err(ExportError::VolumePod)?;
        Ok(volume_pod(pod, true))
    }

    pub(super) fn pod(&self) -> &ServerPod {
        &self.pod
    }

    pub(super) async fn wait_until_running(&self) -> Result<(), ExportError> {
        let waited = volume_reader_pod::wait_until_running(&self.client, &self.pod).await;
        waited.map_err(ExportError::VolumePod)
    }

    /// Deletes the pod if this export created it.
    pub(super) async fn clean_up(self) {
        if self.is_temporary {
            volume_reader_pod::delete(&self.client, &self.pod).await;
        }
    }
}
