//! Implements the HTTP client for `object_store` with hyper, which etcd-lifeboat already uses, and
//! defines the options and errors that the client builders of all providers share.

use super::env_validation::InvalidVariable;
use super::interface::{LifecycleExpiration, RULE_NAME_PREFIX};
use super::proxy::{Proxies, ProxyConnector};
use super::settings::{StoreSettings, StoreVariables};
use crate::store::listing_sanitizer::sanitize_listing;
use ::object_store::RetryConfig;
use ::object_store::client::{
    ClientOptions, HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest,
    HttpRequestBody, HttpResponse, HttpResponseBody, HttpService,
};
use async_trait::async_trait;
use bytes::Bytes;
use disk::regular_file::read_small;
use etcd_client::GoCompatibleCertVerifier;
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector as Tcp;
use hyper_util::rt::TokioExecutor;
use jiff::Timestamp;
use jiff::fmt::rfc2822;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::collections::BTreeSet;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// How long a request is retried if the store is busy or does not respond.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The slowest link on which an upload finishes before its timeout.
const SLOWEST_BYTES_PER_S: u64 = 32 << 10;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const PEM: &str = "-----BEGIN CERTIFICATE-----";
const MAX_BUNDLE_BYTES: u64 = 4 << 20;
/// The limit for version IDs, also applied to the `Server` header:
/// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/versioning-workflows.html>
const MAX_HEADER_BYTES: usize = 1024;
const MAX_CATCH_UP: Duration = Duration::from_millis(50);

/// The metadata of the store's last response.
#[derive(Debug, Clone, Default)]
pub(super) struct ResponseMetadata {
    /// The store's time, and the local time at which it was received.
    pub(super) clock: Option<(Timestamp, Timestamp)>,
    pub(super) is_locked: bool,
    /// The object's version ID, if the bucket is versioned.
    pub(super) version: Option<String>,
    /// When a lifecycle rule deletes the object.
    pub(super) expiration: Option<LifecycleExpiration>,
    /// The `Server` header.
    pub(super) software: Option<String>,
    /// The bucket's region, if the request went to another one.
    pub(super) other_region: Option<String>,
    /// The listed objects that are in archive storage.
    pub(super) archived: BTreeSet<String>,
    /// Whether the store rejected a conditional write as not implemented.
    pub(super) is_unconditional: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct LastResponse(Arc<Mutex<ResponseMetadata>>);

impl LastResponse {
    fn lock(&self) -> MutexGuard<'_, ResponseMetadata> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn get(&self) -> ResponseMetadata {
        self.lock().clone()
    }

    /// Records a response. `signature` is the request's signature, which contains its region.
    fn record_response(&self, response: &HttpResponse, signature: &str) {
        let header = |name: &str| response.headers().get(name)?.to_str().ok();
        let date = header("date");
        let time = date.and_then(|date| rfc2822::DateTimeParser::new().parse_timestamp(date).ok());
        let mut metadata = self.lock();
        if let Some(time) = time {
            metadata.clock = Some((time, Timestamp::now()));
        }
        metadata.archived.clear();
        metadata.is_unconditional = false;
        let short = |text: &&str| text.len() <= MAX_HEADER_BYTES;
        metadata.is_locked = header("x-amz-object-lock-mode").is_some();
        // The ID is `null` for objects written without versioning:
        // https://docs.aws.amazon.com/AmazonS3/latest/userguide/AddingObjectstoVersionSuspendedBuckets.html
        let version = header("x-amz-version-id").filter(|version| *version != "null");
        metadata.version = version.filter(short).map(String::from);
        metadata.software = header("server").filter(short).map(String::from);
        // For a versioned object, Ceph reports the rule for noncurrent versions (`rgw_lc.cc`,
        // `s3_expiration_header`), and not every Ceph release identifies itself.
        let software = metadata.software.as_deref().unwrap_or_default();
        let is_exact = version.is_none() || software == "AmazonS3" || software.starts_with("MinIO");
        let rule = header("x-amz-expiration").filter(|_| is_exact);
        metadata.expiration = rule.and_then(parse_expiration);
        // For the wrong region, Amazon S3 redirects the request or rejects its signature.
        let region = header("x-amz-bucket-region");
        let is_other = |region: &&str| {
            let mut chars = region.chars();
            !response.status().is_success()
                && region.len() < 64
                && chars.all(|char| char.is_ascii_alphanumeric() || char == '-')
                && !signature.contains(&format!("/{region}/"))
        };
        let region = region.filter(is_other);
        metadata.other_region = region.map(String::from);
    }

    /// Returns whether an object of the last listing is in archive storage.
    pub(super) fn is_archived(&self, name: &str) -> bool {
        self.lock().archived.contains(name)
    }
}

/// <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObject.html>
fn parse_expiration(header: &str) -> Option<LifecycleExpiration> {
    let value = |name: &str| {
        let (_, rest) = header.split_once(&format!("{name}=\""))?;
        Some(rest.split_once('"')?.0)
    };
    let at = rfc2822::DateTimeParser::new().parse_timestamp(value("expiry-date")?);
    Some(LifecycleExpiration {
        at: at.ok()?,
        is_printed: value("rule-id").is_some_and(|id| id.starts_with(RULE_NAME_PREFIX)),
    })
}

pub(super) fn retry_config() -> RetryConfig {
    RetryConfig {
        retry_timeout: RETRY_TIMEOUT,
        ..RetryConfig::default()
    }
}

#[derive(Debug, Clone)]
pub(super) struct StoreConnector {
    tls: Arc<rustls::ClientConfig>,
    proxies: Proxies,
    last_response: LastResponse,
    max_bytes_per_s: Option<u64>,
    is_corrupting: bool,
}

impl StoreConnector {
    pub(super) fn new(
        variables: &StoreVariables,
        settings: &StoreSettings,
        last_response: &LastResponse,
    ) -> Result<Self, InvalidVariable> {
        Ok(StoreConnector {
            tls: Arc::new(build_tls_config(variables.get("AWS_CA_BUNDLE"))?),
            proxies: Proxies::new(variables),
            last_response: last_response.clone(),
            max_bytes_per_s: settings.max_bytes_per_s,
            is_corrupting: false,
        })
    }

    /// Returns a connector that corrupts request bodies, to test the store's checksums.
    pub(super) fn corrupting(&self) -> Self {
        StoreConnector {
            is_corrupting: true,
            ..self.clone()
        }
    }
}

impl HttpConnector for StoreConnector {
    fn connect(&self, _: &ClientOptions) -> ::object_store::Result<HttpClient> {
        let mut tcp = Tcp::new();
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.enforce_http(false);
        let https = HttpsConnectorBuilder::new()
            .with_tls_config((*self.tls).clone())
            .https_or_http()
            .enable_http1()
            .wrap_connector(ProxyConnector {
                tcp,
                proxies: self.proxies.clone(),
            });
        Ok(HttpClient::new(StoreHttpService {
            // Do not pool: minutes can pass between requests, and stores close idle connections.
            client: Client::builder(TokioExecutor::new())
                .pool_max_idle_per_host(0)
                .build(https),
            settings: self.clone(),
        }))
    }
}

#[derive(Debug)]
struct StoreHttpService {
    client: Client<HttpsConnector<ProxyConnector>, ThrottledBody>,
    settings: StoreConnector,
}

#[async_trait]
impl HttpService for StoreHttpService {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length() as u64;
        let timeout = RESPONSE_TIMEOUT + Duration::from_secs(bytes / SLOWEST_BYTES_PER_S);
        let mut request = request.map(|body| ThrottledBody::new(body, &self.settings));
        let proxies = &self.settings.proxies;
        // `object_store` does not retry errors of this kind.
        let unusable = |error| HttpError::new(HttpErrorKind::Unknown, error);
        proxies.for_uri(request.uri()).map_err(unusable)?;
        if let Some(value) = proxies.authorization(request.uri()) {
            let name = http::header::PROXY_AUTHORIZATION;
            request.headers_mut().insert(name, value);
        }
        let signature = request.headers().get(http::header::AUTHORIZATION);
        let signature = signature.and_then(|value| value.to_str().ok());
        let signature = signature.unwrap_or_default().to_string();
        let is_list = is_list(&request);
        let must_create = request.headers().contains_key(http::header::IF_NONE_MATCH);
        let response = tokio::time::timeout(timeout, self.client.request(request));
        let response = response.await.map_err(|_| timeout_error(timeout))?;
        // After a lost response, the object may exist. `Interrupted` keeps `object_store` from
        // blindly retrying a write.
        let response = response.map_err(|error| {
            let kind = if error.is_connect() {
                HttpErrorKind::Connect
            } else {
                HttpErrorKind::Interrupted
            };
            HttpError::new(kind, error)
        })?;
        let response = response.map(|body| {
            HttpResponseBody::new(IdleTimeoutBody {
                body: body.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error)),
                timer: Box::pin(sleep_until(Instant::now() + RESPONSE_TIMEOUT)),
            })
        });
        self.settings
            .last_response
            .record_response(&response, &signature);
        let (mut head, body) = response.into_parts();
        if must_create && head.status == StatusCode::NOT_IMPLEMENTED {
            self.settings.last_response.lock().is_unconditional = true;
            // `object_store` would retry a 501 for a minute.
            head.status = StatusCode::BAD_REQUEST;
        }
        if !is_list || !head.status.is_success() {
            return Ok(HttpResponse::from_parts(head, body));
        }
        let list = sanitize_listing(&String::from_utf8_lossy(&body.bytes().await?));
        self.settings.last_response.lock().archived = list.archived;
        Ok(HttpResponse::from_parts(head, list.text.into()))
    }
}

/// Returns whether this is a list request to S3, Google or Azure.
fn is_list<B>(request: &http::Request<B>) -> bool {
    let query = request.uri().query().unwrap_or_default();
    let mut parts = query.split('&');
    request.method() == http::Method::GET
        && parts.any(|part| part == "list-type=2" || part == "comp=list")
}

fn timeout_error(timeout: Duration) -> HttpError {
    let problem = format!("no response within {}s", timeout.as_secs());
    HttpError::new(HttpErrorKind::Timeout, std::io::Error::other(problem))
}

/// A response body with an idle timeout, after which `object_store` requests the rest again.
struct IdleTimeoutBody<B> {
    body: B,
    timer: Pin<Box<Sleep>>,
}

impl<B: Body<Data = Bytes, Error = HttpError> + Unpin> Body for IdleTimeoutBody<B> {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            let next = Instant::now() + RESPONSE_TIMEOUT;
            self.timer.as_mut().reset(next);
            return Poll::Ready(frame);
        }
        ready!(self.timer.as_mut().poll(context));
        Poll::Ready(Some(Err(timeout_error(RESPONSE_TIMEOUT))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A rate-limited request body. It is sent in small parts, so that other traffic can interleave.
struct ThrottledBody {
    body: HttpRequestBody,
    part: Bytes,
    max_bytes_per_s: Option<u64>,
    is_corrupting: bool,
    next: Option<Pin<Box<Sleep>>>,
}

impl ThrottledBody {
    const PART_BYTES: usize = 16 << 10;

    fn new(body: HttpRequestBody, settings: &StoreConnector) -> Self {
        ThrottledBody {
            body,
            part: Bytes::new(),
            // At a lower rate, the upload would time out.
            max_bytes_per_s: settings
                .max_bytes_per_s
                .map(|limit| limit.max(2 * SLOWEST_BYTES_PER_S)),
            is_corrupting: settings.is_corrupting,
            next: None,
        }
    }
}

impl Body for ThrottledBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        if std::mem::take(&mut self.is_corrupting) {
            let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
            let frame = frame.map(|frame| frame.map(|frame| frame.map_data(flip_first_bit)));
            return Poll::Ready(frame);
        }
        let Some(limit) = self.max_bytes_per_s else {
            return Pin::new(&mut self.body).poll_frame(context);
        };
        if let Some(next) = &mut self.next {
            ready!(next.as_mut().poll(context));
        }
        if self.part.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => self.part = frame.into_data().unwrap_or_default(),
                other => return Poll::Ready(other),
            }
        }
        let length = self.part.len().min(Self::PART_BYTES);
        let part = self.part.split_to(length);
        let duration = Duration::from_secs_f64(length as f64 / limit as f64);
        // Allow a short burst to catch up after a delay.
        let now = Instant::now();
        let next = self.next.as_ref().map_or(now, |next| next.deadline());
        let next = next.max(now.checked_sub(MAX_CATCH_UP).unwrap_or(now));
        self.next = Some(Box::pin(sleep_until(next + duration)));
        Poll::Ready(Some(Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.part.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.part.len() as u64 + self.body.size_hint().lower())
    }
}

fn flip_first_bit(bytes: Bytes) -> Bytes {
    let mut bytes = bytes.to_vec();
    if let Some(first) = bytes.first_mut() {
        *first ^= 1;
    }
    bytes.into()
}

/// Builds a TLS configuration that trusts the system's CAs and the bundled web roots, because a
/// scratch image has none. `extra_ca` is an additional PEM bundle, or its path.
fn build_tls_config(extra_ca: Option<&str>) -> Result<rustls::ClientConfig, InvalidVariable> {
    let mut roots = rustls::RootCertStore::empty();
    roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    // This honors SSL_CERT_FILE and SSL_CERT_DIR.
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let mut custom = Vec::new();
    if let Some(extra_ca) = extra_ca {
        let bundle = if extra_ca.contains(PEM) {
            extra_ca.as_bytes().to_vec()
        } else {
            read_small(Path::new(extra_ca), MAX_BUNDLE_BYTES)
                .map_err(|error| InvalidVariable(format!("cannot read {extra_ca}: {error}")))?
        };
        custom.extend(CertificateDer::pem_slice_iter(&bundle).filter_map(Result::ok));
        let mut usable = rustls::RootCertStore::empty();
        if usable.add_parsable_certificates(custom.iter().cloned()).0 == 0 {
            return Err(InvalidVariable(
                "no valid certificate found in AWS_CA_BUNDLE".into(),
            ));
        }
    }
    // Self-hosted stores often use self-signed certificates.
    let verifier = GoCompatibleCertVerifier::with_roots(roots, custom)
        .map_err(|error| InvalidVariable(error.to_string()))?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| InvalidVariable(error.to_string()))?;
    let config = config.dangerous();
    let config = config.with_custom_certificate_verifier(Arc::new(verifier));
    Ok(config.with_no_client_auth())
}

pub(super) struct BucketClientOptions<'o> {
    pub(super) bucket: &'o str,
    pub(super) variables: &'o StoreVariables,
    pub(super) settings: &'o StoreSettings,
    pub(super) connector: StoreConnector,
}

pub(super) enum BucketClientError {
    NoCredentials,
    Setting(String),
}

impl From<::object_store::Error> for BucketClientError {
    fn from(error: ::object_store::Error) -> Self {
        BucketClientError::Setting(error.to_string())
    }
}
