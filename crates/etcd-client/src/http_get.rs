//! Fetches the HTTP (non-gRPC) endpoints of a member, such as the member list on its peer URLs.

use super::channel::{ConnectionConfig, DIAL_TIMEOUT, format_error_chain, open};
use super::error::{MemberError, with_timeout};
use etcd_file::membership::StoredMember;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Bytes};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use std::error::Error;
use std::future::poll_fn;
use tokio::net::TcpStream;
use tonic::codegen::{Service, StdError, http};

/// etcd's metrics take a few hundred KiB.
const MAX_BYTES: usize = 16 << 20;

/// Fetches `path` from the connection's endpoint.
pub(super) async fn get(connection: &ConnectionConfig, path: &str) -> Result<Bytes, MemberError> {
    let (endpoint, pending) = (&connection.endpoint, fetch(connection, path));
    with_timeout(endpoint, "an HTTP request", DIAL_TIMEOUT, pending).await?
}

async fn fetch(connection: &ConnectionConfig, path: &str) -> Result<Bytes, MemberError> {
    let (url, mut channel) = open(connection).await?;
    let failed = |error: &dyn Error| {
        connection.error(format!("cannot read {path}: {}", format_error_chain(error)))
    };
    let text = if let Some(address) = url.strip_prefix("http://") {
        // Without TLS, etcd accepts HTTP/2 only for gRPC (`server/embed/serve.go`).
        fetch_http1(address.trim_end_matches('/'), path).await
    } else {
        let request = http::Request::get(format!("{}{path}", url.trim_end_matches('/')));
        let request = request.body(tonic::body::Body::empty());
        let request = request.map_err(|error| failed(&error))?;
        poll_fn(|context| channel.poll_ready(context))
            .await
            .map_err(|error| failed(&error))?;
        let response = channel.call(request).await;
        read_body(response.map_err(|error| failed(&error))?).await
    };
    text.map_err(|error| failed(&*error))
}

async fn fetch_http1(address: &str, path: &str) -> Result<Bytes, StdError> {
    let stream = TcpStream::connect(address).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let request = http::Request::get(path).header(http::header::HOST, address);
    let request = request.body(http_body_util::Empty::<Bytes>::new())?;
    let exchange = async { read_body(sender.send_request(request).await?).await };
    tokio::select! {
        text = exchange => text,
        closed = connection => Err(closed.err().map_or("the connection was closed".into(), Into::into)),
    }
}

async fn read_body<B: Body>(response: http::Response<B>) -> Result<Bytes, StdError>
where
    B::Error: Into<StdError>,
{
    let status = response.status();
    if !status.is_success() {
        return Err(format!("unexpected HTTP status {status}").into());
    }
    let body = Limited::new(response.into_body(), MAX_BYTES);
    Ok(body.collect().await?.to_bytes())
}

/// Asks the member at `peer_url` for its client URLs. Returns nothing on failure (etcd-io/etcd:
/// `server/etcdserver/api/etcdhttp/peer.go`).
///
/// TLS URLs are skipped, because the member may accept only peer certificates and would log each
/// rejected attempt.
pub async fn fetch_peer_client_urls(peer_url: &str) -> Vec<String> {
    if !peer_url.starts_with("http://") {
        return Vec::new();
    }
    let connection = ConnectionConfig {
        endpoint: peer_url.into(),
        ..ConnectionConfig::default()
    };
    let body = get(&connection, "/members").await.unwrap_or_default();
    let members: Vec<StoredMember> = serde_json::from_slice(&body).unwrap_or_default();
    let mut members = members.into_iter();
    let peer = members.find(|member| member.peer_urls.iter().any(|url| url == peer_url));
    peer.map_or_else(Vec::new, |peer| peer.client_urls)
}
