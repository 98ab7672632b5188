//! Sends JSON requests to one API server. Unlike a client that is built from a kubeconfig, it never
//! uses a proxy or a load balancer, and it is available without the Kubernetes libraries.

use etcd_client::channel::{format_error_chain, open};
use etcd_client::{ConnectionConfig, MemberError};
use http_body_util::{BodyExt, Full, Limited};
use serde_json::Value;
use std::future::poll_fn;
use std::time::Duration;
use tonic::body::Body;
use tonic::codegen::{Bytes, Service, StdError, http};
use tonic::transport::Channel;

/// Slightly more than the API server's default `--request-timeout`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
const MAX_RESPONSE_BYTES: usize = 256 << 20;

#[derive(Debug, thiserror::Error)]
#[error("{request} failed: {message}")]
pub struct ApiRequestError {
    request: String,
    /// The HTTP status, or `None` if there was no response.
    pub status: Option<u16>,
    pub message: String,
}

pub struct ApiServerClient {
    url: String,
    channel: Channel,
    token: Option<String>,
}

impl ApiServerClient {
    pub async fn connect(
        connection: &ConnectionConfig,
        token: Option<String>,
    ) -> Result<Self, MemberError> {
        let (url, channel) = open(connection).await?;
        Ok(ApiServerClient {
            url,
            channel,
            token,
        })
    }

    /// Returns null if the response is not JSON.
    pub async fn get(&self, path: &str) -> Result<Value, ApiRequestError> {
        self.send("GET", path, None).await
    }

    /// Applies a JSON merge patch.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<Value, ApiRequestError> {
        self.send("PATCH", path, Some(patch)).await
    }

    pub async fn delete(&self, path: &str) -> Result<Value, ApiRequestError> {
        self.send("DELETE", path, None).await
    }

    async fn send(
        &self,
        method: &str,
        path: &str,
        patch: Option<&Value>,
    ) -> Result<Value, ApiRequestError> {
        let exchange = async {
            let mut request = http::Request::builder()
                .method(method)
                .uri(format!("{}{path}", self.url));
            if let Some(token) = &self.token {
                request = request.header("authorization", format!("Bearer {token}"));
            }
            let request = match patch {
                Some(patch) => request
                    .header("content-type", "application/merge-patch+json")
                    .body(Body::new(Full::new(Bytes::from(patch.to_string())))),
                None => request.body(Body::empty()),
            };
            let mut channel = self.channel.clone();
            poll_fn(|context| channel.poll_ready(context)).await?;
            let (head, body) = channel.call(request?).await?.into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?;
            let body: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
            Ok::<_, StdError>((head.status, body))
        };
        let (status, message) = match tokio::time::timeout(REQUEST_TIMEOUT, exchange).await {
            Ok(Ok((status, body))) if status.is_success() => return Ok(body),
            Ok(Ok((status, body))) => {
                let message = body.get("message").and_then(Value::as_str);
                (
                    Some(status.as_u16()),
                    message.map_or_else(|| status.to_string(), String::from),
                )
            }
            Ok(Err(error)) => (None, format_error_chain(&*error)),
            Err(_) => (None, "the request timed out".into()),
        };
        Err(ApiRequestError {
            request: format!("{method} {path}"),
            status,
            message,
        })
    }
}

/// Returns the string at a JSON pointer, or an empty one.
pub fn text_at<'v>(object: &'v Value, pointer: &str) -> &'v str {
    object
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// Returns the array at a JSON pointer, or an empty one.
pub fn items_at<'v>(object: &'v Value, pointer: &str) -> &'v [Value] {
    object
        .pointer(pointer)
        .and_then(Value::as_array)
        .map_or(&[], Vec::as_slice)
}
