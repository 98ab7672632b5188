//! A pod that has the volume of a node: that of the node itself, or, if the node is lost, one that is created to read it.

use anyhow::{Context, anyhow, bail};
use cluster_client::api_error_message;
use cluster_client::cluster_info::read_namespace;
use cluster_client::pods::servers;
use cluster_client::pods::servers::ServerPod;
use kube::Client;
use operator::volume_reader;
use std::time::Duration;

const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// A pod that has the volume of a node.
pub(crate) struct VolumePod {
    client: Client,
    pod: ServerPod,
    /// Whether it was created here, and must be deleted.
    is_own: bool,
}

impl VolumePod {
    /// Finds it, or creates one if the node is lost.
    pub(crate) async fn of(
        client: &Client,
        node: &str,
        report: &(dyn Fn(&str) + Sync),
    ) -> anyhow::Result<VolumePod> {
        let failed = |error: kube::Error| anyhow!("{}", api_error_message(&error));
        let looking = async {
            let namespace = read_namespace(client).await?;
            let pod = servers::of_volume(client, namespace, node).await?;
            Ok((namespace, pod))
        };
        let (namespace, found) = tokio::time::timeout(ANSWER_WITHIN, looking)
            .await
            .context("the API server is not responding")?
            .map_err(failed)?;
        if let Some(pod) = found {
            return Ok(VolumePod {
                client: client.clone(),
                pod,
                is_own: false,
            });
        }
        let Some(pvc) = volume_reader::volume_of(client, namespace, node)
            .await
            .map_err(failed)?
        else {
            bail!(
                "node {node} has no backup volume; omit --from-volume to read from the \
                 node's local disk"
            )
        };
        if let Some(why) = volume_reader::not_fenced(client, node)
            .await
            .map_err(failed)?
        {
            bail!(
                "cannot safely mount the backup volume: the volume pod is not running, but {why}. \
                 The volume may still be mounted there, and mounting it on a second node could \
                 corrupt it. If {node} has failed, make sure it is powered off. Then either \
                 delete its Node object or taint it with node.kubernetes.io/out-of-service, and \
                 try again"
            );
        }
        report(&format!(
            "node {node} is unavailable; creating a pod to read its backup volume (PVC {pvc})"
        ));
        let pod = volume_reader::create(client, namespace, &pvc, node)
            .await
            .map_err(anyhow::Error::msg)?;
        Ok(VolumePod {
            client: client.clone(),
            pod,
            is_own: true,
        })
    }

    pub(crate) fn pod(&self) -> &ServerPod {
        &self.pod
    }

    pub(crate) async fn wait_until_it_runs(&self) -> anyhow::Result<()> {
        let waited = volume_reader::wait_until_it_runs(&self.client, &self.pod).await;
        waited.map_err(anyhow::Error::msg)
    }

    /// Deletes the pod, if it was created here.
    pub(crate) async fn end(self) {
        if self.is_own {
            volume_reader::delete(&self.client, &self.pod).await;
        }
    }
}
