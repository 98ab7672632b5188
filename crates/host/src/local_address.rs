//! Determines whether an address belongs to this node.

use etcd_client::parse_url_host;
use std::net::{IpAddr, UdpSocket};

pub fn is_local_endpoint(endpoint: &str) -> bool {
    let host = parse_url_host(endpoint);
    match host.parse::<IpAddr>() {
        Ok(address) => is_local_address(address),
        Err(_) => host == "localhost",
    }
}

/// Returns the source address of the default route. Connecting a UDP socket sends nothing, and the
/// destinations are reserved for documentation.
pub fn default_address() -> Option<IpAddr> {
    let routes = [
        ("0.0.0.0:0", "203.0.113.1:9"),
        ("[::]:0", "[2001:db8::1]:9"),
    ];
    routes.into_iter().find_map(|(local, remote)| {
        let socket = UdpSocket::bind(local).ok()?;
        socket.connect(remote).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}

/// Tests the address by binding to it. If the kernel allows binding to any address
/// (`ip_nonlocal_bind`, as used with keepalived), consults its routing table instead.
pub fn is_local_address(address: IpAddr) -> bool {
    let (family, table) = match address {
        IpAddr::V4(_) => ("ipv4", "/proc/net/fib_trie"),
        IpAddr::V6(_) => ("ipv6", "/proc/net/if_inet6"),
    };
    let nonlocal_bind = std::fs::read_to_string(format!("/proc/sys/net/{family}/ip_nonlocal_bind"))
        .is_ok_and(|value| value.trim() != "0");
    if nonlocal_bind && let Ok(table) = std::fs::read_to_string(table) {
        return is_in_table(address, &table);
    }
    UdpSocket::bind((address, 0)).is_ok()
}

fn is_in_table(address: IpAddr, table: &str) -> bool {
    match address {
        // An address and, in the next line, its type: `|-- 10.0.0.1` and `/32 host LOCAL`.
        IpAddr::V4(address) => {
            let entry = format!("|-- {address}");
            let lines: Vec<_> = table.lines().map(str::trim).collect();
            address.is_loopback()
                || lines.windows(2).any(|pair| {
                    matches!(pair, [name, kind] if *name == entry && kind.ends_with("host LOCAL"))
                })
        }
        // The address in 32 hex digits is the first word of a line.
        IpAddr::V6(address) => {
            let entry = format!("{:032x}", u128::from(address));
            table
                .lines()
                .any(|line| line.split(' ').next() == Some(&entry))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_local_addresses_in_kernel_tables() {
        let v4 = "Local:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 10.0.0.0\n        /24 link UNICAST\n     |-- 10.0.0.7\n        /32 host LOCAL\n     |-- 10.0.0.255\n        /32 link BROADCAST\n";
        for (address, is_local) in [
            ("10.0.0.7", true),
            ("127.0.0.1", true),
            ("10.0.0.8", false),
            ("10.0.0.0", false),
            ("10.0.0.255", false),
        ] {
            assert_eq!(
                is_in_table(address.parse().unwrap(), v4),
                is_local,
                "{address}"
            );
        }
        let v6 = "fd000000000000000000000000000001 02 40 00 80     eth0\n";
        assert!(is_in_table("fd00::1".parse().unwrap(), v6));
        assert!(!is_in_table("fd00::2".parse().unwrap(), v6));
        // Check that the real kernel table has this format.
        let table = std::fs::read_to_string("/proc/net/fib_trie").unwrap();
        assert!(table.contains("|-- 127.0.0.1") && table.contains("/32 host LOCAL"));
    }
}
