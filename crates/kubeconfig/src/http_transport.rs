//! Builds an HTTP client that connects directly or through a proxy.

use crate::error::Error;
use crate::proxy::{Protocol, Proxy, port_or_default};
use base64::Engine;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderValue, Uri};
use hyper_rustls::{
    FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder, MaybeHttpsStream,
};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kube::client::Body;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tower::{BoxError, Service};

/// As in client-go's dialer (`transport/cache.go`).
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

pub(crate) type Transport = Client<HttpsConnector<Dialer>, Body>;

/// As in Go, an `https://` proxy is verified with the TLS settings of the server.
pub(crate) fn build_transport(
    tls: &ClientConfig,
    server_name: Option<&str>,
    proxy: Option<Proxy>,
) -> Result<Transport, Error> {
    let name = server_name.map(|name| ServerName::try_from(name.to_string()));
    let name = name
        .transpose()
        .map_err(|_| Error::invalid("tls-server-name", "expected a host name or an IP address"))?;
    let with_tls = || {
        let builder = HttpsConnectorBuilder::new().with_tls_config(tls.clone());
        let mut builder = builder.https_or_http();
        if let Some(name) = name.clone() {
            builder = builder.with_server_name_resolver(FixedServerNameResolver::new(name));
        }
        builder.enable_http1()
    };
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_keepalive(Some(TCP_KEEPALIVE));
    let dialer = Dialer {
        to_proxy: with_tls().wrap_connector(tcp.clone()),
        tcp,
        proxy,
    };
    Ok(Client::builder(TokioExecutor::new()).build(with_tls().wrap_connector(dialer)))
}

pub(crate) fn basic_auth(user: &str, password: &str) -> Result<HeaderValue, Error> {
    let encoded = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
    authorization("Basic", &encoded)
}

/// Builds an `Authorization` header value, ignoring white space around a pasted token.
pub(crate) fn authorization(scheme: &str, token: &str) -> Result<HeaderValue, Error> {
    let value = format!("{scheme} {}", token.trim());
    let header = HeaderValue::from_str(&value)
        .ok()
        .filter(|_| value.is_ascii());
    let mut header = header.ok_or(Error::invalid(
        "token",
        "the value contains a line break or another invalid character; paste it again as a \
         single line",
    ))?;
    header.set_sensitive(true);
    Ok(header)
}

/// Formats an error followed by its causes.
pub(crate) fn with_causes(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", with_causes(cause)),
        None => error.to_string(),
    }
}

/// Opens a byte stream to a server.
#[derive(Clone)]
pub(crate) struct Dialer {
    tcp: HttpConnector,
    to_proxy: HttpsConnector<HttpConnector>,
    proxy: Option<Proxy>,
}

type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;

impl Dialer {
    async fn connect(mut self, server: Uri) -> Result<Stream, BoxError> {
        let Some(proxy) = self.proxy.take() else {
            return Ok(Stream::Http(self.tcp.call(server).await?));
        };
        let address = proxy.address.to_string();
        let stream = self.connect_through(proxy, &server).await;
        stream.map_err(|error| {
            let address = address.trim_end_matches('/');
            let cause = with_causes(&*error);
            format!("cannot connect through proxy {address}: {cause}").into()
        })
    }

    async fn connect_through(self, proxy: Proxy, server: &Uri) -> Result<Stream, BoxError> {
        // hyper-util assumes port 443 for every scheme.
        let host = server.host().unwrap_or_default();
        let server: Uri = format!("{host}:{}", port_or_default(server)).parse()?;
        if proxy.protocol == Protocol::Socks5 {
            let mut socks = SocksV5::new(proxy.address, self.tcp);
            if let Some((user, password)) = proxy.credentials {
                socks = socks.with_auth(user, password);
            }
            return Ok(Stream::Http(socks.call(server).await?));
        }
        let mut tunnel = Tunnel::new(proxy.address, self.to_proxy);
        if let Some((user, password)) = &proxy.credentials {
            tunnel = tunnel.with_auth(basic_auth(user, password)?);
        }
        Ok(tunnel.call(server).await?)
    }
}

impl Service<Uri> for Dialer {
    type Response = Stream;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Stream, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        self.clone().connect(server).boxed()
    }
}
