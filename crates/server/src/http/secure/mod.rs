//! Serves only `/metrics` over TLS, to clients that the API server authorizes.
//!
//! Anyone who can reach the port could try to overload this process, and the API server through it.
//! Connections are therefore limited in number, duration and rate (ten per second), and each serves
//! a single request.

mod auth_cache;
mod certificate;

use crate::http::listener::{self, Endpoints, metrics, text_response};
use crate::supervisor::locked;
use auth_cache::AuthCache;
pub use certificate::MetricsCertFiles;
use certificate::ReloadableCertificate;
use cluster_client::api_error_message;
use cluster_client::metrics_access::{METRICS_PATH, MetricsAuthDecision, review_access};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::AUTHORIZATION;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use kube::Client;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

const MAX_CONNECTIONS: usize = 16;
/// Applies to the entire connection. Matches Prometheus's default scrape timeout.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Each connection costs a signature, and each new token costs two API server requests.
const ACCEPT_INTERVAL: Duration = Duration::from_millis(100);
/// Shorter than the scrape timeout, so that Prometheus shows the cause of a failure.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(5);
/// Large enough for the headers with any token. hyper's default is 400 KiB per connection.
const BUFFER_BYTES: usize = 32 << 10;

/// The address and certificate of the HTTPS metrics endpoint.
#[derive(Clone)]
pub struct MetricsTlsConfig {
    pub address: SocketAddr,
    /// `None` selects a self-signed certificate.
    pub files: Option<MetricsCertFiles>,
}

/// Serves requests until the process exits.
pub(crate) async fn serve(
    secure: MetricsTlsConfig,
    client: Client,
    endpoints: Arc<impl Endpoints>,
) {
    let certificate = match ReloadableCertificate::self_signed() {
        Ok(certificate) => Arc::new(certificate),
        Err(problem) => {
            tracing::error!(
                "cannot generate a self-signed certificate: {problem}; continuing without \
                 the HTTPS metrics endpoint"
            );
            return;
        }
    };
    if let Some(files) = secure.files {
        let certificate = certificate.clone();
        tokio::spawn(async move { certificate.watch_files(files).await });
    }
    let listener = listener::bind(secure.address, "--secure-listen-address").await;
    let bound = listener.local_addr().unwrap_or(secure.address);
    tracing::info!("serving metrics on https://{bound}{METRICS_PATH}");
    let authorizer = Arc::new(Authorizer {
        client,
        cache: Mutex::default(),
        is_failing: AtomicBool::new(false),
    });
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(permit) = connections.clone().acquire_owned().await else {
            return;
        };
        if let Ok((stream, _)) = listener.accept().await {
            let (certificate, authorizer) = (certificate.clone(), authorizer.clone());
            let endpoints = endpoints.clone();
            tokio::spawn(async move {
                let serving = serve_one(stream, &certificate, &authorizer, &*endpoints);
                // An error affects only this client.
                let _ = tokio::time::timeout(CONNECTION_TIMEOUT, serving).await;
                drop(permit);
            });
        }
        tokio::time::sleep(ACCEPT_INTERVAL).await;
    }
}

async fn serve_one(
    stream: TcpStream,
    certificate: &ReloadableCertificate,
    authorizer: &Authorizer,
    endpoints: &impl Endpoints,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let stream = TlsAcceptor::from(certificate.current())
        .accept(stream)
        .await?;
    let service = service_fn(async |request| {
        Ok::<_, Infallible>(handle_request(&request, authorizer, endpoints).await)
    });
    http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(false)
        .max_buf_size(BUFFER_BYTES)
        .serve_connection(TokioIo::new(stream), service)
        .await?;
    Ok(())
}

async fn handle_request(
    request: &Request<Incoming>,
    authorizer: &Authorizer,
    endpoints: &impl Endpoints,
) -> Response<Full<Bytes>> {
    if request.uri().path() != METRICS_PATH {
        return text_response(StatusCode::NOT_FOUND, "not found: use /metrics\n".into());
    }
    if request.method() != Method::GET {
        let message = "only GET is allowed\n";
        return text_response(StatusCode::METHOD_NOT_ALLOWED, message.into());
    }
    let access = match bearer_token(request) {
        Some(token) => authorizer.authorize(token).await,
        None => Some(MetricsAuthDecision::Unauthorized),
    };
    match access {
        Some(MetricsAuthDecision::Allowed) => metrics(endpoints),
        Some(MetricsAuthDecision::Forbidden) => text_response(
            StatusCode::FORBIDDEN,
            "forbidden: this user needs a ClusterRole that grants get on the nonResourceURL \
             /metrics\n"
                .into(),
        ),
        Some(MetricsAuthDecision::Unauthorized) => text_response(
            StatusCode::UNAUTHORIZED,
            "unauthorized: send a valid bearer token\n".into(),
        ),
        None => text_response(
            StatusCode::INTERNAL_SERVER_ERROR,
            "cannot check the client's permissions with the API server; see the etcd-lifeboat \
             log for details\n"
                .into(),
        ),
    }
}

fn bearer_token(request: &Request<Incoming>) -> Option<&str> {
    let header = request.headers().get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = header.trim().split_once(' ')?;
    let token = token.trim();
    (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then_some(token)
}

/// Authorizes bearer tokens with the API server and caches the results.
struct Authorizer {
    client: Client,
    cache: Mutex<AuthCache>,
    /// Whether the last review failed. Only the first of consecutive failures is logged, because a
    /// client can trigger any number of them.
    is_failing: AtomicBool,
}

impl Authorizer {
    /// Returns `None` if the review fails.
    async fn authorize(&self, token: &str) -> Option<MetricsAuthDecision> {
        if let Some(access) = locked(&self.cache).get(token, Instant::now()) {
            return Some(access);
        }
        let reviewing = review_access(&self.client, token);
        let problem = match tokio::time::timeout(REVIEW_TIMEOUT, reviewing).await {
            Ok(Ok(access)) => {
                locked(&self.cache).insert(token, access, Instant::now());
                self.is_failing.store(false, Ordering::Relaxed);
                return Some(access);
            }
            Ok(Err(error)) => api_error_message(&error),
            Err(_) => "request timed out".into(),
        };
        if !self.is_failing.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "cannot authorize metrics requests: {problem}; scrapes will fail until this is \
                 resolved (backups are not affected)"
            );
        }
        None
    }
}
