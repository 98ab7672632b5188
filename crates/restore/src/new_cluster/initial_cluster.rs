//! Parses and validates the members of a new cluster as etcd does (etcd-io/etcd:
//! `client/pkg/types/{urls,urlsmap}.go`, `server/config/config.go`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;

/// An invalid membership flag. Messages use the flag names of `etcdutl`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InitialClusterError {
    #[error("{flag}: the URL {url:?} {problem}")]
    Url {
        flag: &'static str,
        url: String,
        problem: &'static str,
    },
    #[error("--initial-cluster: {part:?} has no URL; expected NAME=URL")]
    NoUrl { part: String },
    #[error("--initial-cluster is empty; expected a comma-separated list of NAME=URL pairs")]
    Empty,
    #[error(
        "--name {name} does not match any member in --initial-cluster ({})", .names.join(", ")
    )]
    NameMissing { name: String, names: Vec<String> },
    #[error("--initial-cluster lists the URL {url} twice; peer URLs must be unique")]
    DuplicateUrl { url: String },
    #[error(
        "--initial-advertise-peer-urls is {}, but --initial-cluster lists {} for {name}; \
         the two must match",
        .advertised.join(","),
        .listed.join(",")
    )]
    Differ {
        name: String,
        /// The member's URLs in `--initial-advertise-peer-urls`.
        advertised: Vec<String>,
        /// The member's URLs in `--initial-cluster`.
        listed: Vec<String>,
    },
}

/// Members and their peer URLs, in bytewise order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialCluster(BTreeMap<String, Vec<String>>);

pub fn parse_peer_urls(flag: &'static str, list: &str) -> Result<Vec<String>, InitialClusterError> {
    let mut urls = Vec::new();
    for text in list.split(',') {
        urls.push(parse_peer_url(flag, text.trim())?);
    }
    urls.sort();
    Ok(urls)
}

/// Normalizes a URL as etcd does, by lowercasing the scheme. Member IDs are derived from the
/// result.
fn parse_peer_url(flag: &'static str, text: &str) -> Result<String, InitialClusterError> {
    let refused = |problem| InitialClusterError::Url {
        flag,
        url: text.into(),
        problem,
    };
    let (scheme, rest) = text
        .split_once("://")
        .ok_or_else(|| refused("has no scheme; expected a URL such as https://10.0.0.1:2380"))?;
    let scheme = scheme.to_ascii_lowercase();
    // etcd would escape other characters and derive member IDs from the escaped text.
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/[]@?#%+=,".contains(&byte);
    if !rest.bytes().all(is_plain) {
        return Err(refused("contains an invalid character"));
    }
    match scheme.as_str() {
        "http" | "https" => {
            let (host, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
            if !path.is_empty() {
                return Err(refused(
                    "must not contain a path; expected only a host and port",
                ));
            }
            if !is_host_and_port(host) {
                return Err(refused("is not in host:port format"));
            }
        }
        "unix" | "unixs" if !rest.is_empty() => {}
        "unix" | "unixs" => return Err(refused("has no address")),
        _ => return Err(refused("must use the http, https, unix or unixs scheme")),
    }
    Ok(format!("{scheme}://{rest}"))
}

fn is_host_and_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let is_host = match host.strip_prefix('[') {
        Some(rest) => rest
            .strip_suffix(']')
            .is_some_and(|host| host.parse::<Ipv6Addr>().is_ok()),
        None => !host.contains([':', '[', ']', '@', '%', '+', '=', ',']),
    };
    let is_port = port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse::<u16>().is_ok();
    is_host && is_port
}

impl InitialCluster {
    /// Parses `--initial-cluster`: `NAME=URL,NAME=URL`. A name is repeated for each of its URLs.
    pub fn parse(text: &str) -> Result<Self, InitialClusterError> {
        const FLAG: &str = "--initial-cluster";
        let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut seen = BTreeSet::new();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let Some((name, url)) = part.split_once('=') else {
                return Err(InitialClusterError::NoUrl { part: part.into() });
            };
            let url = parse_peer_url(FLAG, url.trim())?;
            if !seen.insert(url.clone()) {
                return Err(InitialClusterError::DuplicateUrl { url });
            }
            members.entry(name.into()).or_default().push(url);
        }
        if members.is_empty() {
            return Err(InitialClusterError::Empty);
        }
        members.values_mut().for_each(|urls| urls.sort());
        Ok(InitialCluster(members))
    }

    pub fn members(&self) -> &BTreeMap<String, Vec<String>> {
        &self.0
    }

    /// Checks that the member is listed with the URLs that it advertises. `are_same` compares URLs
    /// that differ textually, such as a hostname and its address.
    pub fn check(
        &self,
        name: &str,
        advertised: &[String],
        are_same: &dyn Fn(&[String], &[String]) -> bool,
    ) -> Result<(), InitialClusterError> {
        let Some(listed) = self.0.get(name) else {
            return Err(InitialClusterError::NameMissing {
                name: name.into(),
                names: self.0.keys().cloned().collect(),
            });
        };
        if listed == advertised || are_same(listed, advertised) {
            return Ok(());
        }
        Err(InitialClusterError::Differ {
            name: name.into(),
            advertised: advertised.to_vec(),
            listed: listed.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_urls_like_etcd() {
        let read = |list| parse_peer_urls("--flag", list);
        assert_eq!(
            read("HTTPS://b:2380, http://[::1]:2380").unwrap(),
            ["http://[::1]:2380", "https://b:2380"]
        );
        assert_eq!(read("unix://a:1").unwrap(), ["unix://a:1"]);
        for (list, problem) in [
            ("", "has no scheme"),
            ("localhost:2380", "has no scheme"),
            ("http://localhost", "host:port"),
            ("http://::1:2380", "host:port"),
            ("http://[::1:2380", "host:port"),
            ("http://a:b", "host:port"),
            ("http://a:2380/", "must not contain a path"),
            ("http://[zz]:2380", "host:port"),
            ("http://a:+2380", "host:port"),
            ("unix://a<b:1", "an invalid character"),
            ("http://a:2380?x", "must not contain a path"),
            ("ftp://a:2380", "must use the http"),
            ("http://a\u{7}:2380", "an invalid character"),
            ("unix://", "no address"),
        ] {
            let error = read(list).unwrap_err().to_string();
            assert!(error.contains(problem), "{list}: {error}");
        }
    }

    #[test]
    fn parses_and_checks_initial_cluster() {
        let cluster = InitialCluster::parse("m2=http://b:1,m1=http://z:1,,m1=http://a:1").unwrap();
        assert_eq!(cluster.members()["m1"], ["http://a:1", "http://z:1"]);
        let same = |_: &[String], _: &[String]| false;
        let urls = |list| parse_peer_urls("--flag", list).unwrap();
        assert_eq!(
            cluster.check("m1", &urls("http://z:1,http://a:1"), &same),
            Ok(())
        );
        assert_eq!(
            cluster.check("m2", &urls("http://c:1"), &|_, _| true),
            Ok(())
        );
        let error = cluster.check("m3", &urls("http://b:1"), &same).unwrap_err();
        assert!(
            error.to_string().contains("--initial-cluster (m1, m2)"),
            "{error}"
        );
        let error = cluster.check("m2", &urls("http://c:1"), &same).unwrap_err();
        assert!(error.to_string().contains("the two must match"), "{error}");
        for (text, problem) in [
            ("", "--initial-cluster is empty"),
            ("m1", "has no URL"),
            ("m1=http://a:1,m2=http://a:1", "twice"),
        ] {
            let error = InitialCluster::parse(text).unwrap_err().to_string();
            assert!(error.contains(problem), "{text}: {error}");
        }
    }
}
