//! Runs the operator together with its health and metrics endpoints.

use crate::http::listener;
use crate::http::secure::{self, SecureListenerConfig};
use crate::metrics::operator_metrics::OperatorMetrics;
use backup::stop::Stop;
use kube::Client;
use operator::options::OperatorOptions;
use operator::run::OperatorError;
use operator::state::SharedOperatorState;
use std::net::SocketAddr;
use std::sync::Arc;

/// Runs until `stop` is signaled, a controller ends or the lease is lost.
pub async fn run(
    client: Client,
    options: OperatorOptions,
    listen: SocketAddr,
    secure_listener: Option<SecureListenerConfig>,
    stop: &Stop,
) -> Result<(), OperatorError> {
    let state = Arc::new(SharedOperatorState::default());
    let metrics = Arc::new(OperatorMetrics(state.clone()));
    tokio::spawn(listener::serve(listen, metrics.clone()));
    if let Some(listener) = secure_listener {
        tokio::spawn(secure::serve(listener, client.clone(), metrics));
    }
    operator::run::run(client, options, state, stop.wait()).await
}
