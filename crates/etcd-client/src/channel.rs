//! Parses a member's URL and opens a gRPC channel to it, with TLS, keepalives and timeouts.

use crate::error::{MemberError, causes, with_timeout};
use crate::tls::pem_file::{read_certificates, read_client_certificate, read_client_key};
use crate::tls::verifier::GoCompatibleCertVerifier;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tonic::codegen::http::Uri;
use tonic::codegen::{BoxFuture, Service, StdError};
use tonic::transport::{Channel, ClientTlsConfig, Endpoint, Identity};

pub const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The HTTP/2 stream window. With the default of 64 KiB, a member stalls after every second
/// snapshot chunk.
pub const WINDOW_BYTES: u32 = 1 << 20;
/// The maximum HTTP/2 frame size, chosen so that a snapshot chunk fits in one frame. With TLS, etcd
/// serves gRPC through Go's `net/http`, which hands each frame to another goroutine.
const MAX_FRAME_BYTES: u32 = 128 << 10;

/// etcd closes the connection if it is pinged more often than every 5 s
/// (`DefaultGRPCKeepAliveMinTime` in `server/embed/config.go`).
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Together with the ping interval this exceeds `STALL_TIMEOUT`, which gives a better message.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The endpoint and credentials for connecting to a member.
#[derive(Debug, Clone, Default)]
pub struct ConnectionConfig {
    /// `https://host:port`, `http://host:port`, or `host:port`.
    pub endpoint: String,
    /// The CA certificate, in PEM format.
    pub ca_file: Option<PathBuf>,
    /// The client certificate, in PEM format.
    pub cert_file: Option<PathBuf>,
    /// The client's private key, in PEM format.
    pub key_file: Option<PathBuf>,
    pub user: Option<EtcdCredentials>,
}

impl ConnectionConfig {
    pub(crate) fn error(&self, problem: impl Into<String>) -> MemberError {
        MemberError::Endpoint {
            endpoint: self.endpoint.clone(),
            problem: problem.into(),
        }
    }
}

/// Credentials for etcd's password authentication. `Debug` output omits the password.
#[derive(Clone)]
pub struct EtcdCredentials {
    pub name: String,
    pub password: String,
}

impl std::fmt::Debug for EtcdCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Connects to the member. Returns the normalized URL and the channel.
pub async fn open(connection: &ConnectionConfig) -> Result<(String, Channel), MemberError> {
    let url = endpoint_url(connection)?;
    let mut endpoint = Endpoint::from_shared(url.clone())
        .map_err(|error| connection.error(error.to_string()))?
        // Some requests take minutes. Without keepalives, a power loss on the member would go
        // unnoticed until they time out.
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .max_frame_size(MAX_FRAME_BYTES)
        .initial_stream_window_size(WINDOW_BYTES)
        // Leave room for other responses while a stream is not being read.
        .initial_connection_window_size(2 * WINDOW_BYTES);
    if url.starts_with("https://") {
        let (config, verifier) = load_tls_config(connection).await?;
        endpoint = endpoint
            .tls_config_with_verifier(config, Arc::new(verifier))
            .map_err(|error| connection.error(format_error_chain(&error)))?;
    }
    // The timeout covers the TLS handshake, because a frozen member still accepts connections.
    let connecting = endpoint.connect_with_connector(BufferedConnector::new(DIAL_TIMEOUT));
    let channel = with_timeout(&url, "the connection attempt", DIAL_TIMEOUT, connecting)
        .await?
        .map_err(|error| MemberError::Dial {
            endpoint: url.clone(),
            problem: format!(
                "{}{}",
                format_error_chain(&error),
                handshake_hint(&url, &error)
            ),
            refused: has_io_error_kind(&error, &[io::ErrorKind::ConnectionRefused]),
        })?;
    Ok((url, channel))
}

/// Suggests a likely cause for a failed TLS handshake.
fn handshake_hint(url: &str, error: &(dyn std::error::Error + 'static)) -> &'static str {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    let text = format_error_chain(error);
    let is_not_tls = text.contains("InvalidContentType");
    if text.contains("UnknownIssuer") {
        "; the server certificate is not signed by any CA in the --cacert file"
    } else if url.starts_with("https://")
        && (is_not_tls || has_io_error_kind(error, &[UnexpectedEof, ConnectionReset, BrokenPipe]))
    {
        "; if the member does not use TLS, specify an http:// endpoint"
    } else {
        ""
    }
}

fn has_io_error_kind(error: &(dyn std::error::Error + 'static), kinds: &[io::ErrorKind]) -> bool {
    std::iter::successors(Some(error), |error| error.source()).any(|error| {
        let error = error.downcast_ref::<io::Error>();
        error.is_some_and(|error| kinds.contains(&error.kind()))
    })
}

/// Returns the endpoint as a URL. The scheme defaults to https if a certificate is configured.
fn endpoint_url(connection: &ConnectionConfig) -> Result<String, MemberError> {
    let endpoint = connection.endpoint.trim();
    if endpoint.is_empty() {
        return Err(
            connection.error("the endpoint is empty; specify a URL such as https://127.0.0.1:2379")
        );
    }
    if endpoint.contains(',') {
        return Err(connection.error(
            "only one endpoint is allowed, because all requests must go to the same member",
        ));
    }
    match endpoint.split_once("://") {
        Some(("http" | "https", _)) => Ok(endpoint.into()),
        Some(_) => Err(connection.error("the scheme must be http or https")),
        None if connection.ca_file.is_some() || connection.cert_file.is_some() => {
            Ok(format!("https://{endpoint}"))
        }
        None => Ok(format!("http://{endpoint}")),
    }
}

/// Loads the client identity and the server certificate verifier.
async fn load_tls_config(
    connection: &ConnectionConfig,
) -> Result<(ClientTlsConfig, GoCompatibleCertVerifier), MemberError> {
    let ca = connection.ca_file.as_ref().ok_or_else(|| {
        connection.error(
            "https requires a CA certificate; specify one with --cacert. If this machine \
             already trusts the member's CA, use the system bundle, such as \
             /etc/ssl/certs/ca-certificates.crt",
        )
    })?;
    let unusable = |problem| MemberError::File {
        path: ca.clone(),
        source: io::Error::new(io::ErrorKind::InvalidData, problem),
    };
    let verifier = GoCompatibleCertVerifier::new(read_with_timeout(ca, read_certificates).await?)
        .map_err(unusable)?;
    let config = ClientTlsConfig::new();
    let config = match (&connection.cert_file, &connection.key_file) {
        (Some(cert), Some(key)) => {
            let cert = read_with_timeout(cert, read_client_certificate).await?;
            let cert_pem = cert.clone();
            let key = read_with_timeout(key, move |path| read_client_key(path, &cert_pem)).await?;
            config.identity(Identity::from_pem(cert, key))
        }
        (None, None) => config,
        _ => return Err(connection.error("--cert and --key must be used together")),
    };
    Ok((config, verifier))
}

/// Reads a certificate or key on a blocking thread, because the file may be a pipe or on a hung
/// disk.
async fn read_with_timeout<T: Send + 'static>(
    path: &Path,
    load: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, MemberError> {
    let owned_path = path.to_path_buf();
    let reading = tokio::task::spawn_blocking(move || load(&owned_path));
    let result = match tokio::time::timeout(DIAL_TIMEOUT, reading).await {
        Ok(Ok(result)) => result,
        Ok(Err(error)) => Err(io::Error::other(error)),
        Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut)),
    };
    result.map_err(|source| MemberError::File {
        path: path.into(),
        source,
    })
}

/// Formats an error with all its sources, because tonic's own message is just "transport error".
pub fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in causes(error) {
        let message = cause.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
    }
    text
}

const BUFFER_BYTES: usize = 128 << 10;

/// Opens TCP connections that are read through a buffer.
///
/// rustls reads about one TLS record at a time (`prepare_read` in `msgs/deframer/buffers.rs`). A
/// snapshot of 21 MiB took 1,566 reads from the socket that way, and 203 with this buffer.
struct BufferedConnector(HttpConnector);

impl BufferedConnector {
    fn new(timeout: Duration) -> Self {
        let mut tcp = HttpConnector::new();
        // tonic adds TLS to the connection.
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        // The timeout is divided among the addresses of a host name.
        tcp.set_connect_timeout(Some(timeout));
        BufferedConnector(tcp)
    }
}

impl Service<Uri> for BufferedConnector {
    type Response = TokioIo<BufReader<TcpStream>>;
    type Error = StdError;
    type Future = BoxFuture<Self::Response, StdError>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.0.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.0.call(uri);
        Box::pin(async move {
            let socket = connecting.await?.into_inner();
            Ok(TokioIo::new(BufReader::with_capacity(BUFFER_BYTES, socket)))
        })
    }
}

/// Returns the host of a URL, without IPv6 brackets.
#[must_use]
pub fn parse_url_host(url: &str) -> &str {
    let address = url.split_once("://").map_or(url, |(_, rest)| rest);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(endpoint: &str, ca: bool) -> Result<String, String> {
        endpoint_url(&ConnectionConfig {
            endpoint: endpoint.into(),
            ca_file: ca.then(|| "ca.crt".into()),
            ..ConnectionConfig::default()
        })
        .map_err(|error| error.to_string())
    }

    #[test]
    fn bare_address_uses_https_with_certificates() {
        assert_eq!(url("10.0.0.1:2379", false).unwrap(), "http://10.0.0.1:2379");
        assert_eq!(url("10.0.0.1:2379", true).unwrap(), "https://10.0.0.1:2379");
        assert_eq!(url("http://a:1", true).unwrap(), "http://a:1");
    }

    #[test]
    fn invalid_endpoint_error_says_what_is_expected() {
        assert!(
            url("", false)
                .unwrap_err()
                .contains("https://127.0.0.1:2379")
        );
        assert!(
            url("a:1,b:1", false)
                .unwrap_err()
                .contains("only one endpoint is allowed")
        );
        assert!(
            url("unix://x", false)
                .unwrap_err()
                .contains("http or https")
        );
    }

    #[test]
    fn debug_output_omits_password() {
        let user = EtcdCredentials {
            name: "root".into(),
            password: "secret".into(),
        };
        assert!(!format!("{user:?}").contains("secret"));
    }
}
