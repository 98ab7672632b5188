//! Collects the facts for the overview. The API server supplies those that need no `pods/exec`.

use super::node::{NodePool, Probe};
use crate::error::{Result, UiError};
use crate::verdict::{MemberHealth, NodeFacts};
use cluster_api::resources::NodeMember;
use cluster_client::api_error_message;
use cluster_client::status::member_readiness::{self, MemberReadiness};
use cluster_client::status::overview::{ClusterOverview, NodeOverview, read_overview};
use futures::future::join_all;
use jiff::Timestamp;
use queries::browse::{NodeSummary, SyncResult};
use std::time::Duration;
use tokio::time::timeout;

const API_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct ClusterHealth {
    pub(crate) at: Timestamp,
    pub(crate) status: ClusterOverview,
    pub(crate) nodes: Vec<NodeHealth>,
}

pub(crate) struct NodeHealth {
    pub(crate) status: NodeOverview,
    pub(crate) probe: Probe,
    pub(crate) readiness: MemberReadiness,
}

impl ClusterHealth {
    pub(crate) fn read(pool: &NodePool, client: &kube::Client) -> Result<Self> {
        let at = Timestamp::now();
        let writes = {
            let client = client.clone();
            pool.runtime.spawn(async move {
                cluster_client::status::etcd_write_check::observe(&client).await
            })
        };
        let read = async {
            let mut status = read_overview(client, at).await?;
            status.nodes.retain(|node| {
                node.state != "not-applicable" || node.member == NodeMember::Learner
            });
            let readiness = join_all(
                status
                    .nodes
                    .iter()
                    .map(|node| member_readiness::read(client, &node.node)),
            )
            .await;
            Ok((status, readiness))
        };
        let (mut status, readiness) = pool
            .runtime
            .block_on(async { timeout(API_TIMEOUT, read).await })
            .map_err(|_| UiError::Unreachable("the API server is not responding".into()))?
            .map_err(|error| UiError::Unreachable(api_error_message(&error)))?;
        let names: Vec<_> = status.nodes.iter().map(|node| node.node.clone()).collect();
        let nodes = status
            .nodes
            .drain(..)
            .zip(pool.probe_all(&names))
            .zip(readiness);
        let nodes = nodes
            .map(|((status, probe), readiness)| NodeHealth {
                status,
                probe,
                readiness,
            })
            .collect();
        if let Ok(writes) = pool.runtime.block_on(writes) {
            status = status.with_writes(writes);
        }
        Ok(ClusterHealth { at, status, nodes })
    }
}

impl NodeHealth {
    pub(crate) fn summary(&self) -> Option<&NodeSummary> {
        self.probe.as_ref().ok().map(|(_, summary)| summary)
    }

    pub(crate) fn facts(&self) -> NodeFacts<'_> {
        let responds = match &self.probe {
            Err(UiError::Forbidden(_) | UiError::Query(_)) => None,
            probe => Some(matches!(probe, Ok((SyncResult::Current(_), _)))),
        };
        NodeFacts {
            is_learner: self.status.member == NodeMember::Learner,
            member: self
                .status
                .etcd
                .as_ref()
                .and_then(|etcd| Some((etcd.member_id.as_str(), etcd.voters.try_into().ok()?))),
            cluster_id: self
                .status
                .last_verified
                .as_ref()
                .map(|last| last.cluster_id.as_str()),
            health: MemberHealth::new(responds, self.readiness),
            has_current_backup: self.status.state == "fresh",
        }
    }
}
