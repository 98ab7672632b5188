//! Checks whether the node's API server is ready.
//!
//! The request uses the etcd client's channel type, which avoids a second HTTP client.

use etcd_client::channel::{DIAL_TIMEOUT, format_error_chain, open};
use etcd_client::{ConnectionConfig, MemberError};
use std::future::poll_fn;
use tonic::body::Body;
use tonic::codegen::{Service, http};

/// Queries `/readyz`. Returns `None` if the API server is ready, and otherwise the HTTP status.
pub async fn check_readiness(connection: &ConnectionConfig) -> Result<Option<u16>, MemberError> {
    let probe = async {
        let (url, mut channel) = open(connection).await?;
        let failed = |problem: String| MemberError::Endpoint {
            endpoint: connection.endpoint.clone(),
            problem,
        };
        let request = http::Request::get(format!("{url}/readyz")).body(Body::empty());
        let request = request.map_err(|error| failed(error.to_string()))?;
        poll_fn(|context| channel.poll_ready(context))
            .await
            .map_err(|error| failed(format_error_chain(&error)))?;
        let response = channel.call(request).await;
        let status = response
            .map_err(|error| failed(format_error_chain(&error)))?
            .status();
        Ok((!status.is_success()).then_some(status.as_u16()))
    };
    let response = tokio::time::timeout(DIAL_TIMEOUT, probe).await;
    response.map_err(|_| MemberError::Timeout {
        endpoint: connection.endpoint.clone(),
        request: "the /readyz request",
        within: DIAL_TIMEOUT,
    })?
}
