//! Parses the URLs of etcd members.

/// Returns the host of a URL, without IPv6 brackets.
#[must_use]
pub fn parse_url_host(url: &str) -> &str {
    let address = url.split_once("://").map_or(url, |(_, rest)| rest);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}
