//! Chooses the proxy for a server as Go does (`golang.org/x/net/http/httpproxy`, as vendored in
//! Go 1.26). Go's rules for `NO_PROXY` differ from those of curl, which hyper-util implements.

use crate::error::Error;
use http::Uri;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use std::net::IpAddr;
use url::Url;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// `CONNECT`, with or without TLS to the proxy.
    Http,
    Socks5,
}

#[derive(Clone)]
pub(crate) struct Proxy {
    pub(crate) protocol: Protocol,
    /// The scheme, host and port. It has no credentials, so it may be printed.
    pub(crate) address: Uri,
    pub(crate) credentials: Option<(String, String)>,
}

impl Proxy {
    /// Parses a proxy URL. Errors name the setting, `origin`, but never show its value.
    pub(crate) fn from_url(origin: &'static str, text: &str) -> Result<Self, Error> {
        let invalid = || {
            let problem = "expected [SCHEME://][USER:PASSWORD@]HOST[:PORT], where SCHEME is http, \
                https or socks5; special characters in the password must be percent-encoded";
            Error::invalid(origin, problem)
        };
        let scheme = if text.contains("://") { "" } else { "http://" };
        let url = Url::parse(&format!("{scheme}{}", text.trim())).map_err(|_| invalid())?;
        // A `/`, `?` or `#` in the password would turn its first part into the port.
        if url[url::Position::BeforePath..].contains('@') {
            return Err(invalid());
        }
        let (protocol, default_port) = match url.scheme() {
            "http" => (Protocol::Http, 80),
            "https" => (Protocol::Http, 443),
            "socks5" | "socks5h" => (Protocol::Socks5, 1080),
            _ => return Err(invalid()),
        };
        let host = url.host_str().ok_or_else(invalid)?;
        let port = url.port().unwrap_or(default_port);
        let address = format!("{}://{host}:{port}", url.scheme()).parse();
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let (user, password) = (url.username(), url.password().unwrap_or_default());
        let has_credentials = !user.is_empty() || !password.is_empty();
        Ok(Proxy {
            protocol,
            address: address.map_err(|_| invalid())?,
            credentials: has_credentials.then(|| (decode(user), decode(password))),
        })
    }

    pub(crate) fn from_environment(server: &Uri) -> Result<Option<Self>, Error> {
        Self::from_variables(server, |name| std::env::var(name).ok())
    }

    fn from_variables(
        server: &Uri,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, Error> {
        let first = |names: [&'static str; 2]| {
            let mut values = names
                .into_iter()
                .filter_map(|name| Some((name, variable(name)?)));
            values.find(|(_, value)| !value.trim().is_empty())
        };
        let proxy = if server.scheme_str() == Some("https") {
            first(["HTTPS_PROXY", "https_proxy"])
        } else {
            first(["HTTP_PROXY", "http_proxy"])
        };
        let (_, no_proxy) = first(["NO_PROXY", "no_proxy"]).unwrap_or_default();
        let proxy = proxy.filter(|_| !is_direct(server, &no_proxy));
        proxy
            .map(|(name, url)| Self::from_url(name, &url))
            .transpose()
    }
}

/// Returns the port of a URL, or the default for its scheme.
pub(crate) fn port_or_default(url: &Uri) -> u16 {
    let is_https = url.scheme_str() == Some("https");
    url.port_u16().unwrap_or(if is_https { 443 } else { 80 })
}

fn is_direct(server: &Uri, no_proxy: &str) -> bool {
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
    let ip = host.parse().ok().map(|ip: IpAddr| ip.to_canonical());
    if host == "localhost" || ip.is_some_and(|ip| ip.is_loopback()) {
        return true;
    }
    let (host, port) = (host.to_lowercase(), port_or_default(server).to_string());
    let no_proxy = no_proxy.to_lowercase();
    no_proxy.split(',').map(str::trim).any(|entry| {
        if entry == "*" {
            return true;
        }
        if let Ok(network) = entry.parse::<IpNet>() {
            return ip.is_some_and(|ip| network.contains(&ip));
        }
        let (name, only_port) = split_port(entry);
        let name_matches = match (name.parse::<IpAddr>(), ip) {
            (Ok(listed), ip) => Some(listed.to_canonical()) == ip,
            (Err(_), Some(_)) => false,
            (Err(_), None) => is_in_domain(&host, name),
        };
        name_matches && (only_port.is_empty() || only_port == port)
    })
}

/// Splits `host:port` and `[address]:port`. Any other entry has no port.
fn split_port(entry: &str) -> (&str, &str) {
    let bracketed = entry
        .strip_prefix('[')
        .and_then(|rest| rest.split_once("]:"));
    let plain = || {
        entry
            .split_once(':')
            .filter(|(_, port)| !port.contains(':'))
    };
    bracketed.or_else(plain).unwrap_or((entry, ""))
}

/// `example.com` matches that name and its subdomains; `.example.com` and `*.example.com` match
/// only the subdomains.
fn is_in_domain(host: &str, domain: &str) -> bool {
    match domain.strip_prefix("*.").or(domain.strip_prefix('.')) {
        Some(parent) => host.ends_with(&format!(".{parent}")),
        None => !domain.is_empty() && (host == domain || host.ends_with(&format!(".{domain}"))),
    }
}
