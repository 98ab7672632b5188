//! Reads etcd's settings from its command line, environment or configuration file.

use crate::node_files::{InvalidComponentConfig, parse_yaml};
use serde::Deserialize;
use std::collections::BTreeMap;

/// Settings, keyed by flag name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FlagSettings(BTreeMap<String, String>);

/// Returns the `--name=value` and `--name value` pairs of a command line, in order.
pub(super) fn parse_flags(words: &[String]) -> Vec<(String, String)> {
    let mut flags = Vec::new();
    let mut words = words.iter().peekable();
    while let Some(word) = words.next() {
        // Go accepts one dash or two.
        let flag = word.strip_prefix("--").or_else(|| word.strip_prefix('-'));
        let Some(flag) = flag else {
            continue;
        };
        let (name, value) = match flag.split_once('=') {
            Some((name, value)) => (name, value.to_string()),
            None => {
                let value = words.next_if(|next| !next.starts_with('-'));
                (flag, value.cloned().unwrap_or_default())
            }
        };
        flags.push((name.to_string(), value));
    }
    flags
}

/// The subset of etcd's `embed.Config` that is needed here.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct ConfigFile {
    name: Option<String>,
    listen_client_urls: Option<String>,
    listen_client_http_urls: Option<String>,
    listen_metrics_urls: Option<String>,
    advertise_client_urls: Option<String>,
    initial_advertise_peer_urls: Option<String>,
    initial_cluster: Option<String>,
    initial_cluster_state: Option<String>,
    data_dir: Option<String>,
    wal_dir: Option<String>,
    quota_backend_bytes: Option<i64>,
    client_transport_security: Option<TransportSecurity>,
    peer_transport_security: Option<TransportSecurity>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct TransportSecurity {
    cert_file: Option<String>,
    key_file: Option<String>,
    client_cert_file: Option<String>,
    client_key_file: Option<String>,
    trusted_ca_file: Option<String>,
}

impl FlagSettings {
    pub(super) fn from_words(words: &[String]) -> Self {
        FlagSettings(parse_flags(words).into_iter().collect()).without_empty()
    }

    /// Maps `ETCD_SOME_NAME` to the flag `--some-name`.
    pub(super) fn from_environment(variables: &[(String, String)]) -> Self {
        let settings = variables.iter().filter_map(|(name, value)| {
            let name = name.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-");
            Some((name, value.clone()))
        });
        FlagSettings(settings.collect()).without_empty()
    }

    pub(super) fn from_config_file(text: &str) -> Result<Self, InvalidComponentConfig> {
        let config: ConfigFile = parse_yaml(text)?;
        let quota = config.quota_backend_bytes.map(|quota| quota.to_string());
        let mut settings = BTreeMap::new();
        let mut set = |name: &str, value: Option<String>| {
            settings.extend(value.map(|value| (name.to_string(), value)));
        };
        set("name", config.name);
        set("listen-client-urls", config.listen_client_urls);
        set("listen-client-http-urls", config.listen_client_http_urls);
        set("listen-metrics-urls", config.listen_metrics_urls);
        set("advertise-client-urls", config.advertise_client_urls);
        set(
            "initial-advertise-peer-urls",
            config.initial_advertise_peer_urls,
        );
        set("initial-cluster", config.initial_cluster);
        set("initial-cluster-state", config.initial_cluster_state);
        set("data-dir", config.data_dir);
        set("wal-dir", config.wal_dir);
        set("quota-backend-bytes", quota);
        for (prefix, security) in [
            ("", config.client_transport_security),
            ("peer-", config.peer_transport_security),
        ] {
            let Some(security) = security else { continue };
            for (name, value) in [
                ("cert-file", security.cert_file),
                ("key-file", security.key_file),
                ("client-cert-file", security.client_cert_file),
                ("client-key-file", security.client_key_file),
                ("trusted-ca-file", security.trusted_ca_file),
            ] {
                set(&format!("{prefix}{name}"), value);
            }
        }
        Ok(FlagSettings(settings).without_empty())
    }

    /// Removes empty values, which count as unset.
    fn without_empty(mut self) -> Self {
        self.0.retain(|_, value| !value.is_empty());
        self
    }

    pub(super) fn without(mut self, names: &[&str]) -> Self {
        self.0.retain(|name, _| !names.contains(&name.as_str()));
        self
    }

    pub(super) fn get(&self, name: &str) -> Option<&String> {
        self.0.get(name)
    }

    pub(super) fn get_or<'s>(&'s self, name: &str, default: &'s str) -> &'s str {
        self.get(name).map_or(default, String::as_str)
    }

    /// Adds the settings of `other` that are not set here.
    pub(super) fn or(mut self, other: FlagSettings) -> Self {
        for (name, value) in other.0 {
            self.0.entry(name).or_insert(value);
        }
        self
    }

    /// Returns the client URL to use from this node.
    pub(super) fn endpoint(&self) -> Option<String> {
        let urls = self
            .get("listen-client-urls")
            .or_else(|| self.get("advertise-client-urls"))?;
        local_url(urls)
    }

    /// Returns the metrics URLs if the client port serves only gRPC, as it does with
    /// `listen-client-http-urls` (etcd-io/etcd: `server/embed/serve.go`).
    pub(super) fn metrics_urls(&self) -> Vec<String> {
        let Some(http) = self.get("listen-client-http-urls") else {
            return Vec::new();
        };
        let urls = self.get("listen-metrics-urls").unwrap_or(http);
        http_urls(urls, ',').map(String::from).collect()
    }
}

pub(super) fn http_urls(list: &str, separator: char) -> impl Iterator<Item = &str> {
    let urls = list.split(separator).map(str::trim);
    urls.filter(|url| url.starts_with("http://") || url.starts_with("https://"))
}

/// Returns the loopback URL, or else the first one.
pub(super) fn local_url(urls: &str) -> Option<String> {
    let urls: Vec<_> = http_urls(urls, ',').collect();
    let loopback = |url: &&&str| {
        ["://127.", "://localhost:", "://[::1]"]
            .iter()
            .any(|host| url.contains(host))
    };
    let chosen = urls.iter().find(loopback).or(urls.first())?;
    // An etcd that listens on all addresses can be reached on loopback.
    Some(
        chosen
            .replace("://0.0.0.0:", "://127.0.0.1:")
            .replace("://[::]:", "://[::1]:"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefers_loopback_url() {
        for (urls, url) in [
            (
                "https://10.0.0.1:2379,https://127.0.0.1:2379",
                "https://127.0.0.1:2379",
            ),
            ("https://10.0.0.1:2379", "https://10.0.0.1:2379"),
            ("http://0.0.0.0:2379", "http://127.0.0.1:2379"),
            ("https://[::]:2379", "https://[::1]:2379"),
            (" https://a:1 , https://localhost:1", "https://localhost:1"),
            (
                "unixs://10.0.0.1:0,https://10.0.0.1:1",
                "https://10.0.0.1:1",
            ),
        ] {
            assert_eq!(local_url(urls).as_deref(), Some(url));
        }
        assert_eq!(local_url(","), None);
    }

    #[test]
    fn a_command_line_is_read_as_go_reads_it() {
        let words = [
            "etcd", "--a=1", "-b", "2", "--flag", "--c", "x=y", "--empty=",
        ]
        .map(String::from);
        let settings = FlagSettings::from_words(&words);
        for (name, value) in [
            ("a", Some("1")),
            ("b", Some("2")),
            ("c", Some("x=y")),
            ("flag", None),
            ("empty", None),
        ] {
            assert_eq!(settings.get(name).map(String::as_str), value, "{name}");
        }
    }

    #[test]
    fn config_file_tolerates_empty_and_unknown_keys() {
        let text = "name: 'n'\nwal-dir:\nlisten-client-urls: https://10.0.0.5:2379,https://127.0.0.1:2379\n\
                    snapshot-count: 10000\nlog-outputs: [stderr]\n\
                    client-transport-security: {cert-file: , trusted-ca-file: /ca, client-cert-auth: true}\n";
        let settings = FlagSettings::from_config_file(text).unwrap();
        assert_eq!(
            settings.endpoint().as_deref(),
            Some("https://127.0.0.1:2379")
        );
        assert_eq!(
            settings.get("trusted-ca-file").map(String::as_str),
            Some("/ca")
        );
        assert_eq!(settings.get("cert-file"), None);
        assert!(FlagSettings::from_config_file("client-transport-security: 7").is_err());
    }
}
