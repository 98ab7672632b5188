//! Encodes the operator's metrics, which `docs/reference/metrics.md` documents.

use crate::http::listener::Endpoints;
use crate::http::openmetrics::{self, MetricsWriter, flag, number, seconds};
use operator::metrics_state::{OperatorMetricsState, SharedMetricsState};
use operator::options::EnabledControllers;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Serves metrics and readiness from the controllers' latest state.
pub(crate) struct OperatorMetrics(pub(crate) Arc<SharedMetricsState>);

impl Endpoints for OperatorMetrics {
    fn metrics(&self) -> Result<String, fmt::Error> {
        openmetrics::encode_text(OperatorCollector(self.0.snapshot()))
    }

    // A replica that is waiting for the lease is ready.
    fn not_ready_reason(&self) -> Option<String> {
        let state = self.0.snapshot();
        let not_evaluated = state.leader && state.evaluates && state.evaluated_at.is_none();
        not_evaluated.then(|| {
            "the operator has not completed its first backup freshness check; see the operator log".into()
        })
    }
}

#[derive(Debug)]
struct OperatorCollector(OperatorMetricsState);

fn gauge(value: bool) -> ConstGauge<u64> {
    ConstGauge::new(u64::from(value))
}

/// Pairs each value with a label set that has its key as `label`.
fn labeled<'m, V>(
    label: &'m str,
    map: &'m BTreeMap<String, V>,
) -> impl Iterator<Item = ([(&'m str, &'m str); 1], &'m V)> {
    map.iter()
        .map(move |(key, value)| ([(label, &**key)], value))
}

impl Collector for OperatorCollector {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        let state = &self.0;
        let mut out = MetricsWriter(encoder);
        out.gauge(
            "operator_leader",
            "Whether this replica is the active operator",
            flag(state.leader),
        )?;
        // Only the active replica evaluates backups.
        if !state.leader {
            return Ok(());
        }
        out.gauge(
            "operator_opted_out",
            "Whether Backup/default was deleted by a user and will not be recreated by the operator",
            flag(state.opted_out),
        )?;
        out.family(
            "operator_errors",
            "Total number of API server requests that were rejected or received no \
             response, by controller",
            EnabledControllers::NAMES.map(|name| {
                let count = state.errors.get(name).copied().unwrap_or_default();
                ([("controller", name)], ConstCounter::new(count))
            }),
        )?;
        out.time(
            "operator_last_evaluation_timestamp_seconds",
            "Time when the operator last evaluated backup freshness",
            state.evaluated_at,
        )?;
        out.gauge(
            "operator_unsupported_crds",
            "Number of externally managed CRDs that are missing fields required by the \
             operator; see the operator log for details",
            number(state.api_problems as u64),
        )?;
        out.gauge(
            "operator_unreadable_objects",
            "Number of objects ignored by the operator because they cannot be parsed; see \
             the operator log for details",
            number(state.unreadable.len() as u64),
        )?;
        let backups = || labeled("backup", &state.backups);
        out.family(
            "operator_backup_reconciled",
            "Whether the operator successfully reconciled the Backup resource",
            backups().map(|(labels, backup)| (labels, gauge(backup.reconciled))),
        )?;
        out.family(
            "operator_backup_fresh",
            "Whether the backups configured by the Backup resource are up to date",
            backups().filter_map(|(labels, backup)| Some((labels, gauge(backup.fresh?)))),
        )?;
        let nodes = || labeled("node", &state.nodes);
        out.family(
            "operator_node_applicable",
            "Whether the control-plane node has an etcd member to back up",
            nodes().map(|(labels, node)| (labels, gauge(node.applicable))),
        )?;
        out.family(
            "operator_node_fresh",
            "Whether the control-plane node's most recent verified backup is up to date",
            nodes()
                .filter(|(_, node)| node.applicable)
                .map(|(labels, node)| (labels, gauge(node.fresh))),
        )?;
        out.family(
            "operator_node_last_new_backup_timestamp_seconds",
            "Time when the operator first observed the node's most recent verified backup, by \
             the operator's clock",
            nodes().filter_map(|(labels, node)| {
                Some((labels, ConstGauge::new(seconds(node.advanced_at?))))
            }),
        )?;
        out.family(
            "operator_volume_copied",
            "Whether the node's backup volume is healthy (0 if backups cannot be copied to it)",
            labeled("node", &state.volumes).map(|(labels, copied)| (labels, gauge(*copied))),
        )?;
        out.family(
            "operator_requests",
            "Number of EtcdBackup resources, by condition",
            state
                .requests
                .iter()
                .map(|(outcome, count)| ([("condition", *outcome)], ConstGauge::new(*count))),
        )
    }
}
