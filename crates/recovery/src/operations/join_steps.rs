//! Implements the steps that add an empty member to a cluster that has quorum.

use super::step_runner::{OperationRunner, POLL_INTERVAL};
use crate::data_history::name_or_id;
use crate::error::{RecoveryError, Result, bail, problem};
use etcd_client::MemberClient;
use std::time::{Duration, Instant};

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long to wait for all members to be connected to each other.
const CLUSTER_HEALTH_TIMEOUT: Duration = Duration::from_secs(60);

impl OperationRunner<'_> {
    /// Adds the member, retrying until etcd allows it. All members must have been connected for a
    /// few seconds.
    pub(super) async fn add_member(&mut self) -> Result<()> {
        let started = Instant::now();
        let mut is_reported = false;
        loop {
            match self.try_add_member().await {
                Err(RecoveryError::Member(error))
                    if started.elapsed() < CLUSTER_HEALTH_TIMEOUT
                        && error.is_unhealthy_cluster() =>
                {
                    if !is_reported {
                        self.console.report(
                            "waiting for the cluster to accept new members (etcd requires \
                             existing members to have been connected for a few seconds)",
                        );
                        is_reported = true;
                    }
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    /// Replaces this node's old member with a learner. etcd's manifest is first updated to list all
    /// members: with kubeadm's initial manifest, an empty member would start its own cluster.
    async fn try_add_member(&mut self) -> Result<()> {
        let endpoint = self.journal.endpoint.clone().unwrap_or_default();
        let cluster = MemberClient::connect(&self.node.connection_to(&endpoint)).await?;
        let cluster_id = format!("{:x}", cluster.status().await?.cluster_id);
        if self.journal.cluster_id.as_ref() != Some(&cluster_id) {
            bail!(
                "cannot finish joining: the cluster ID at {endpoint} has changed (expected {}, \
                 found {cluster_id}). The cluster was probably restored in the meantime. Run \
                 `etcd-lifeboat cluster-restore --rollback`, then retry with --join",
                self.journal.cluster_id.as_deref().unwrap_or_default()
            );
        }
        let own_urls = self.node.peer_urls();
        let name = self.node.name();
        let mut members = cluster.linearizable_members().await?;
        let is_own = |peer: &etcd_client::MemberListEntry| {
            peer.name == name || peer.peer_urls.iter().any(|url| own_urls.contains(url))
        };
        let mut initial_cluster = Vec::new();
        for peer in members.iter().filter(|peer| !is_own(peer)) {
            let name = name_or_id(peer.name.clone(), peer.id);
            initial_cluster.extend(peer.peer_urls.iter().map(|url| format!("{name}={url}")));
        }
        initial_cluster.extend(own_urls.iter().map(|url| format!("{name}={url}")));
        self.node
            .configure_join(&initial_cluster.join(","), false)?;
        members.retain(is_own);
        // A member without a name has never started. This operation or the user added it.
        let (unused, old): (Vec<_>, Vec<_>) = members.iter().partition(|peer| peer.name.is_empty());
        for old in old {
            self.console.report(&format!(
                "removing this node's old etcd member ({:x}) from the cluster",
                old.id
            ));
            cluster.remove_member(old.id).await?;
        }
        // Reuse it. A member re-added within a second gets the same ID, which etcd then rejects.
        if let Some(unused) = unused.first() {
            self.journal.learner_id = Some(format!("{:x}", unused.id));
            return Ok(self.node.journal_file.write(&self.journal)?);
        }
        let id = cluster.add_learner(own_urls.clone()).await?;
        self.console
            .report(&format!("added this node to the cluster as learner {id:x}"));
        self.journal.learner_id = Some(format!("{id:x}"));
        Ok(self.node.journal_file.write(&self.journal)?)
    }

    pub(super) async fn promote(&self) -> Result<()> {
        self.console
            .report("waiting for the learner to catch up with the cluster");
        let endpoint = self.journal.endpoint.clone().unwrap_or_default();
        let id = self.journal.learner_id.as_deref().unwrap_or_default();
        let id = u64::from_str_radix(id, 16).map_err(|error| {
            problem!("invalid learner ID in the cluster-restore journal: {error}")
        })?;
        let started = Instant::now();
        let mut last_problem = String::from("still catching up with the leader");
        loop {
            match self.try_promote(&endpoint, id).await {
                Ok(Some(true)) => break,
                Ok(Some(false)) => {}
                Ok(None) => bail!(
                    "cannot promote learner {id:x}: it has been removed from the cluster. Run \
                     `etcd-lifeboat cluster-restore --rollback`, then retry with --join"
                ),
                Err(error) => last_problem = format!("{error}"),
            }
            if started.elapsed() > CATCH_UP_TIMEOUT {
                bail!(
                    "learner {id:x} was not promoted within {}s: {last_problem}\nTo keep waiting, \
                     run `etcd-lifeboat cluster-restore --resume`. If {endpoint} is no \
                     longer available, use --endpoint to specify another member",
                    CATCH_UP_TIMEOUT.as_secs()
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.console
            .report("promoted the learner to a voting member");
        Ok(())
    }

    /// Promotes the learner if it is ready, and returns whether it serves as a voting member.
    /// Returns `None` if the cluster has no such member.
    async fn try_promote(&self, endpoint: &str, id: u64) -> Result<Option<bool>> {
        let cluster = MemberClient::connect(&self.node.connection_to(endpoint)).await?;
        let members = cluster.linearizable_members().await?;
        let own = members.iter().find(|peer| peer.id == id);
        let Some(own) = own else { return Ok(None) };
        if own.learner && !cluster.promote(id).await? {
            return Ok(Some(false));
        }
        let own = MemberClient::connect(&self.node.local_connection()).await?;
        Ok(Some(own.linearizable_revision().await?.is_some()))
    }
}
