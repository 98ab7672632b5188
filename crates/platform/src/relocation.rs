//! Edits the control plane's configuration files for a machine with another name and address.
//!
//! The edits are textual, which preserves comments and manual changes. Addresses are replaced
//! wherever they occur. Names are replaced only in known positions, because a node can have a name
//! such as `etcd` or `control-plane`.

use crate::control_plane::{ControlPlane, ControlPlaneComponent};
use std::net::IpAddr;

/// Settings whose values identify the cluster in tokens, even if they contain an old address.
const IDENTITY_SETTINGS: [&str; 2] = ["issuer", "api-audiences"];
const NAME_PREFIXES: [&str; 4] = ["-name=", "-name ", "ETCD_NAME=", "\nname: "];

/// The replacement of one machine by another.
pub struct Relocation<'r> {
    pub old: &'r ControlPlane,
    /// The IP addresses and DNS names of the old machine.
    pub old_hosts: &'r [String],
    pub name: &'r str,
    pub address: IpAddr,
}

impl Relocation<'_> {
    /// Edits a manifest, unit, environment file or etcd configuration file. The API server will use
    /// only `local_etcd`, which is the URL of the member on the old machine.
    pub fn edit(&self, text: &str, local_etcd: &str) -> String {
        let member = &self.old.member;
        let mut text = format!("\n{}", text.trim_start_matches('\u{feff}'));
        if let Some(cluster) = &member.initial_cluster {
            let urls = member.peer_urls.split(',');
            let alone: Vec<_> = urls.map(|url| format!("{}={url}", self.name)).collect();
            text = replace_word(&text, cluster, &alone.join(","));
        }
        let api_server = self.old.component(ControlPlaneComponent::KubeApiserver);
        if let Some(servers) = api_server.and_then(|server| server.flag("etcd-servers")) {
            text = replace_setting(
                &text,
                &["--etcd-servers=", "--etcd-servers "],
                &servers,
                local_etcd,
            );
        }
        text = replace_setting(&text, &NAME_PREFIXES, &member.name, self.name);
        replace_hosts(
            text.get(1..).unwrap_or_default(),
            self.old_hosts,
            self.address,
        )
    }
}

/// Replaces IP addresses anywhere, and DNS names in URLs.
pub fn replace_hosts(text: &str, hosts: &[String], address: IpAddr) -> String {
    let replace = |line: String, host: &String| match host.parse::<IpAddr>() {
        Ok(_) => replace_word(&line, host, &address.to_string()),
        Err(_) => line.replace(
            &format!("://{host}:"),
            &format!("://{}:", url_host(&address.to_string())),
        ),
    };
    let mut is_value_of_identity = false;
    let lines = text.split_inclusive('\n').map(|line| {
        let is_identity = IDENTITY_SETTINGS.iter().any(|name| line.contains(name));
        // kubeadm's `extraArgs` have the name and the value on separate lines.
        let keep = is_identity || is_value_of_identity;
        is_value_of_identity = is_identity && line.contains("name:");
        if keep {
            line.into()
        } else {
            hosts.iter().fold(line.to_string(), replace)
        }
    });
    lines.collect()
}

/// Encloses an IPv6 address in brackets.
pub fn url_host(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.into()
    }
}

fn replace_setting(text: &str, prefixes: &[&str], old: &str, new: &str) -> String {
    let mut text = text.to_string();
    for prefix in prefixes {
        // Go accepts one dash or two.
        for (dash, quote) in ["", "-"]
            .into_iter()
            .flat_map(|dash| ["", "\"", "'"].map(|quote| (dash, quote)))
        {
            let setting = |value| format!("{dash}{prefix}{quote}{value}");
            text = replace_word(&text, &setting(old), &setting(new));
        }
    }
    text
}

/// Replaces `old` unless it is part of a longer name or address.
fn replace_word(text: &str, old: &str, new: &str) -> String {
    let is_ipv6 = old.parse::<std::net::Ipv6Addr>().is_ok();
    let extends =
        |char: char| char.is_ascii_alphanumeric() || ".-_".contains(char) || is_ipv6 && char == ':';
    let (mut result, mut copied) = (String::new(), 0);
    for (start, _) in text.match_indices(old) {
        let (before, after) = (text.split_at(start).0, text.split_at(start + old.len()).1);
        if (old.starts_with('\n') || !before.ends_with(extends)) && !after.starts_with(extends) {
            result.extend([before.split_at(copied).1, new]);
            copied = start + old.len();
        }
    }
    result + text.split_at(copied).1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_addresses_are_replaced() {
        let hosts = ["10.0.0.1", "cp1.example"].map(String::from);
        let edit = |text| replace_hosts(text, &hosts, "10.9.9.9".parse().unwrap());
        assert_eq!(
            edit("https://10.0.0.1:1,10.0.0.1"),
            "https://10.9.9.9:1,10.9.9.9"
        );
        assert_eq!(edit("https://cp1.example:2380"), "https://10.9.9.9:2380");
        for kept in [
            "10.0.0.10 110.0.0.1 /pki/cp1.example.pem",
            "- --service-account-issuer=https://10.0.0.1:6443",
            "- name: service-account-issuer\n  value: https://10.0.0.1:6443",
        ] {
            assert_eq!(edit(kept), kept);
        }
        let edited = replace_hosts(
            "[fd::1]:1 fd::1:2",
            &["fd::1".into()],
            "fd::9".parse().unwrap(),
        );
        assert_eq!(edited, "[fd::9]:1 fd::1:2");
    }

    #[test]
    fn a_member_named_etcd_is_renamed_only_in_its_setting() {
        let edit = |text| replace_setting(text, &NAME_PREFIXES, "etcd", "new");
        for setting in [
            "- --name=etcd\n",
            "x --name etcd",
            "ETCD_NAME=\"etcd\"",
            "a\nname: 'etcd'\r\n",
        ] {
            assert_eq!(edit(setting), setting.replace("etcd", "new"));
        }
        let kept = "metadata:\n  name: etcd\n--cluster-name=etcd --name=etcd-events";
        assert_eq!(edit(kept), kept);
    }
}
