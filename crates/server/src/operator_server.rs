//! Runs the operator together with its health and metrics endpoints.

use crate::http::listener;
use crate::http::secure::{self, MetricsTlsConfig};
use crate::operator_metrics::OperatorMetrics;
use backup::stop_signal::StopSignal;
use kube::Client;
use operator::metrics_state::SharedMetricsState;
use operator::options::OperatorOptions;
use operator::run::OperatorError;
use std::net::SocketAddr;
use std::sync::Arc;

/// Runs until `stop` is signaled, a controller ends or the lease is lost.
pub async fn run(
    client: Client,
    options: OperatorOptions,
    listen: SocketAddr,
    secure_listener: Option<MetricsTlsConfig>,
    stop: &StopSignal,
) -> Result<(), OperatorError> {
    let state = Arc::new(SharedMetricsState::default());
    let metrics = Arc::new(OperatorMetrics(state.clone()));
    tokio::spawn(listener::serve(listen, metrics.clone()));
    if let Some(listener) = secure_listener {
        tokio::spawn(secure::serve(listener, client.clone(), metrics));
    }
    operator::run::run(client, options, state, stop.wait()).await
}
