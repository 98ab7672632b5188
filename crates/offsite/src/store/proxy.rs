//! Connects through the proxy that `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY` select,
//! as curl does.

use super::settings::StoreVariables;
use http::{HeaderValue, Uri};
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::net::TcpStream;
use tower_service::Service;

const GOOGLE_METADATA: &str = "metadata.google.internal";

#[derive(Debug, Clone)]
pub(super) struct Proxies(Arc<Matcher>);

impl Proxies {
    pub(super) fn new(variables: &StoreVariables) -> Self {
        let get = |name: &str| {
            let found = variables.get(name);
            let found = found.or_else(|| variables.get(&name.to_ascii_lowercase()));
            found.unwrap_or_default().to_string()
        };
        let matcher = Matcher::builder()
            .all(get("ALL_PROXY"))
            .http(get("HTTP_PROXY"))
            .https(get("HTTPS_PROXY"))
            .no(get("NO_PROXY"));
        Proxies(Arc::new(matcher.build()))
    }

    /// Returns the proxy for a URI, if any. Fails unless it is an `http://` proxy.
    pub(super) fn for_uri(&self, uri: &Uri) -> Result<Option<Intercept>, io::Error> {
        // Metadata services are not reachable through a proxy.
        let host = uri.host().unwrap_or_default();
        let is_link_local = match host.trim_matches(['[', ']']).parse() {
            Ok(IpAddr::V4(address)) => address.is_link_local(),
            Ok(IpAddr::V6(address)) => address.is_unicast_link_local() || address.is_unique_local(),
            Err(_) => host == GOOGLE_METADATA,
        };
        let found = self.0.intercept(uri).filter(|_| !is_link_local);
        match found {
            Some(proxy) if proxy.uri().scheme_str() != Some("http") => {
                let problem = format!(
                    "cannot use proxy {}: only http:// proxies are supported",
                    proxy.uri()
                );
                Err(io::Error::other(problem))
            }
            found => Ok(found),
        }
    }

    /// Returns the `Proxy-Authorization` value for a plain HTTP request. A tunnel authenticates
    /// when it is opened.
    pub(super) fn authorization(&self, uri: &Uri) -> Option<HeaderValue> {
        if uri.scheme_str() != Some("http") {
            return None;
        }
        self.for_uri(uri).ok()??.basic_auth().cloned()
    }
}

/// Connects to a store directly or through a proxy.
#[derive(Debug, Clone)]
pub(super) struct ProxyConnector {
    pub(super) tcp: HttpConnector,
    pub(super) proxies: Proxies,
}

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

pub(super) fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

impl ProxyConnector {
    async fn connect(mut self, uri: Uri) -> Result<ProxyStream, BoxError> {
        let Some(proxy) = self.proxies.for_uri(&uri)? else {
            let stream = self.tcp.call(uri).await?;
            return Ok(ProxyStream::new(stream, false));
        };
        let name = proxy.uri().clone();
        let failed =
            |error: BoxError| io::Error::other(format!("proxy {name}: {}", root_cause(&*error)));
        // Plain HTTP is forwarded by the proxy; everything else is tunneled.
        if uri.scheme_str() == Some("http") {
            let stream = self.tcp.call(name.clone()).await;
            let stream = stream.map_err(|error| failed(error.into()))?;
            return Ok(ProxyStream::new(stream, true));
        }
        let mut tunnel = Tunnel::new(name.clone(), self.tcp);
        if let Some(authorization) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(authorization.clone());
        }
        let stream = tunnel.call(uri).await;
        let stream = stream.map_err(|error| failed(error.into()))?;
        Ok(ProxyStream::new(stream, false))
    }
}

impl Service<Uri> for ProxyConnector {
    type Response = ProxyStream;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<ProxyStream, BoxError>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

/// A connection that knows whether a proxy reads its requests.
#[derive(Debug)]
pub(super) struct ProxyStream {
    stream: TokioIo<TcpStream>,
    is_read_by_proxy: bool,
}

impl ProxyStream {
    fn new(stream: TokioIo<TcpStream>, is_read_by_proxy: bool) -> Self {
        ProxyStream {
            stream,
            is_read_by_proxy,
        }
    }
}

impl Connection for ProxyStream {
    fn connected(&self) -> Connected {
        self.stream.connected().proxy(self.is_read_by_proxy)
    }
}

impl Read for ProxyStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl Write for ProxyStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy(uri: &str) -> Result<Option<String>, String> {
        let proxies = Proxies::new(&StoreVariables::from_pairs(&[
            ("HTTPS_PROXY", "http://user:geheim@proxy.example:3128"),
            ("all_proxy", "socks5://socks.example"),
            ("NO_PROXY", "near.example,10.0.0.0/8"),
        ]));
        let found = proxies.for_uri(&uri.parse().unwrap());
        let found = found.map(|proxy| proxy.map(|proxy| proxy.uri().to_string()));
        found.map_err(|error| error.to_string())
    }

    #[test]
    fn proxy_is_selected_by_destination() {
        let standard = Ok(Some("http://proxy.example:3128/".to_string()));
        assert_eq!(proxy("https://far.example/a"), standard);
        for direct in [
            "https://store.near.example/a",
            "https://10.1.2.3:9000/a",
            // Metadata services.
            "http://169.254.169.254/latest",
            "http://[fd00:ec2::254]/latest",
            "http://metadata.google.internal/computeMetadata",
        ] {
            assert_eq!(proxy(direct), Ok(None), "{direct}");
        }
        let problem = proxy("http://far.example").unwrap_err();
        assert!(problem.contains("only http:// proxies"), "{problem}");
    }
}
