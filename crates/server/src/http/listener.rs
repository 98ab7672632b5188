//! Serves `/metrics`, `/healthz` and `/readyz` over plain HTTP.
//!
//! Uses hyper directly, because three paths do not need a router.

use crate::http::openmetrics;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use socket2::{Domain, Socket, Type};
use std::convert::Infallible;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

/// Provides the content of the metrics and readiness endpoints.
pub(crate) trait Endpoints: Send + Sync + 'static {
    fn metrics(&self) -> Result<String, fmt::Error>;
    /// Returns why the process is not ready, or `None` if it is ready.
    fn not_ready_reason(&self) -> Option<String>;
}

/// Keeps clients from using up the file descriptors that backups need.
const MAX_CONNECTIONS: usize = 16;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);
const BIND_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Serves requests until the process exits.
pub(crate) async fn serve(address: SocketAddr, endpoints: Arc<impl Endpoints>) {
    let listener = bind(address, "--listen").await;
    let bound = listener.local_addr().unwrap_or(address);
    tracing::info!("serving metrics on http://{bound}/metrics");
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(permit) = connections.clone().acquire_owned().await else {
            return;
        };
        let Ok((stream, _)) = listener.accept().await else {
            // For example, too many open files. If that persists, backups fail and report it.
            tokio::time::sleep(Duration::from_secs(1)).await;
            continue;
        };
        let endpoints = endpoints.clone();
        tokio::spawn(async move {
            let service = service_fn(|request| {
                let response = handle_request(&request, &*endpoints);
                async { Ok::<_, Infallible>(response) }
            });
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(stream), service);
            // An error affects only this client.
            let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
            drop(permit);
        });
    }
}

/// Binds to `address`, retrying until it succeeds. `flag` is the flag to suggest in the error log.
pub(crate) async fn bind(address: SocketAddr, flag: &str) -> TcpListener {
    loop {
        match listen(address).await {
            Ok(listener) => return listener,
            Err(error) => tracing::error!(
                "cannot listen on {address}: {error}. This metrics endpoint is unavailable; \
                 retrying every minute. Use {flag} to choose a different address"
            ),
        }
        tokio::time::sleep(BIND_RETRY_DELAY).await;
    }
}

/// Treats `0.0.0.0` as all IPv4 and IPv6 addresses, as Kubernetes components do. In an IPv6-only
/// cluster, the kubelet sends its probes to the pod's IPv6 address.
async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip() == Ipv4Addr::UNSPECIFIED
        && let Ok(listener) = listen_dual_stack(address.port())
    {
        return Ok(listener);
    }
    TcpListener::bind(address).await
}

/// Listens on all IPv4 and IPv6 addresses. Fails if the kernel does not support IPv6.
fn listen_dual_stack(port: u16) -> io::Result<TcpListener> {
    /// Matches tokio's default.
    const BACKLOG: i32 = 1024;
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
    socket.set_only_v6(false)?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

fn handle_request(
    request: &Request<Incoming>,
    endpoints: &impl Endpoints,
) -> Response<Full<Bytes>> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return text_response(
            StatusCode::METHOD_NOT_ALLOWED,
            "only GET and HEAD are allowed\n".into(),
        );
    }
    match request.uri().path() {
        "/healthz" => text_response(StatusCode::OK, "ok\n".into()),
        "/readyz" => match endpoints.not_ready_reason() {
            None => text_response(StatusCode::OK, "ok\n".into()),
            Some(reason) => text_response(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        },
        "/metrics" => metrics(endpoints),
        _ => text_response(
            StatusCode::NOT_FOUND,
            "not found: use /metrics, /healthz or /readyz\n".into(),
        ),
    }
}

pub(crate) fn metrics(endpoints: &impl Endpoints) -> Response<Full<Bytes>> {
    match endpoints.metrics() {
        Ok(metrics) => response(StatusCode::OK, openmetrics::MEDIA_TYPE, metrics),
        Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

pub(crate) fn text_response(status: StatusCode, body: String) -> Response<Full<Bytes>> {
    response(status, "text/plain; charset=utf-8", body)
}

fn response(status: StatusCode, media_type: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    let media_type = HeaderValue::from_static(media_type);
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{IpAddr, TcpStream};

    #[test]
    fn unspecified_address_includes_ipv6() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let any = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
            let listener = listen(any).await.unwrap();
            let port = listener.local_addr().unwrap().port();
            for address in [
                IpAddr::from(Ipv4Addr::LOCALHOST),
                Ipv6Addr::LOCALHOST.into(),
            ] {
                // The machine may not support IPv6.
                if std::net::TcpListener::bind((address, 0)).is_ok() {
                    TcpStream::connect((address, port)).unwrap();
                }
            }
        });
    }
}
