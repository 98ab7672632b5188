//! Finds the additional etcd clusters in which the API server stores some resources
//! (`--etcd-servers-overrides`), as kOps and kubespray configure for events.
//!
//! All of them are backed up, because missing one is worse than an unnecessary backup.

use crate::etcd_settings::http_urls;
use serde::Serialize;

/// An etcd cluster other than the API server's main one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AdditionalEtcd {
    /// Derived from the stored resource, such as `events`. Only letters, digits and dashes.
    pub name: String,
    /// The endpoints of all members, including this node's if it has one.
    pub endpoints: Vec<String>,
    /// The members' CA certificate, or `None` without TLS.
    pub cacert: Option<String>,
    /// A client certificate, if the node's files name one.
    pub cert: Option<String>,
    pub key: Option<String>,
    /// The file that configures this cluster.
    pub found_in: String,
}

/// Parses `--etcd-servers-overrides` (`GROUP/RESOURCE#SERVER;SERVER,…`) into clusters and problems.
/// Resources with the same servers form one cluster, named after the first.
pub(super) fn parse_overrides(
    value: &str,
    main: &[String],
) -> (Vec<(String, Vec<String>)>, Vec<String>) {
    /// Far more than any handwritten list has.
    const MAX_OVERRIDES: usize = 64;
    let mut etcds: Vec<(String, Vec<String>)> = Vec::new();
    let mut problems = Vec::new();
    let mut parts = value
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty());
    for part in parts.by_ref().take(MAX_OVERRIDES) {
        let name = part.split_once('#').and_then(|(resource, servers)| {
            let name = name_for_resource(resource)?;
            Some((name, parse_servers(servers, ';')))
        });
        match name {
            Some((name, servers)) if !servers.is_empty() => {
                let is_main = same_servers(&servers, main);
                if !is_main && !etcds.iter().any(|(_, known)| same_servers(known, &servers)) {
                    etcds.push((name, servers));
                }
            }
            _ => problems.push(format!(
                "cannot parse {part:?} in --etcd-servers-overrides (expected \
                 GROUP/RESOURCE#SERVER); the etcd cluster it refers to is not backed up"
            )),
        }
    }
    if parts.next().is_some() {
        problems.push(format!(
            "--etcd-servers-overrides has more than {MAX_OVERRIDES} entries; etcd clusters beyond \
             that limit are not backed up"
        ));
    }
    (etcds, problems)
}

pub(super) fn parse_servers(list: &str, separator: char) -> Vec<String> {
    http_urls(list, separator)
        .map(|server| server.trim_end_matches('/').to_string())
        .collect()
}

fn same_servers(left: &[String], right: &[String]) -> bool {
    let sorted = |list: &[String]| {
        let mut list = list.to_vec();
        list.sort();
        list
    };
    sorted(left) == sorted(right)
}

/// Converts a resource to a directory name: `/events` becomes `events`, and `apps/deployments`
/// becomes `apps-deployments`.
fn name_for_resource(resource: &str) -> Option<String> {
    const MAX_CHARS: usize = 63;
    let name = resource.trim_start_matches('/').replace(['/', '.'], "-");
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let is_valid = !name.is_empty() && name.len() <= MAX_CHARS && !name.starts_with('-');
    (is_valid && name.chars().all(is_plain)).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_distinct_server_set_is_a_cluster() {
        let main = parse_servers("https://127.0.0.1:2379", ',');
        let (etcds, problems) = parse_overrides(
            "/events#https://10.0.0.1:2383;https://127.0.0.1:2383/,coordination.k8s.io/leases#http://127.0.0.1:9,\
             events.k8s.io/events#https://127.0.0.1:2383;https://10.0.0.1:2383,/pods#https://127.0.0.1:2379",
            &main,
        );
        assert_eq!(problems, [""; 0]);
        let events = ["https://10.0.0.1:2383", "https://127.0.0.1:2383"].map(String::from);
        assert_eq!(
            etcds,
            [
                ("events".to_string(), events.to_vec()),
                (
                    "coordination-k8s-io-leases".into(),
                    vec!["http://127.0.0.1:9".into()]
                ),
            ]
        );
    }

    #[test]
    fn invalid_overrides_are_reported() {
        for value in [
            "events",
            "/events#",
            "#https://a:1",
            "/..#https://a:1",
            "/Events#https://a:1",
            "/a b#https://a:1",
            "/events#ftp://a:1",
        ] {
            let (etcds, problems) = parse_overrides(value, &[]);
            assert_eq!(etcds, [], "{value}");
            assert_eq!(problems.len(), 1, "{value}: {problems:?}");
        }
        let (etcds, problems) = parse_overrides(&"/e#https://a:1,".repeat(100), &[]);
        assert_eq!((etcds.len(), problems.len()), (1, 1));
    }
}
