//! Defines the flags for serving metrics over TLS, named as in kube-rbac-proxy and Kubernetes.

use server::{MetricsCertFiles, MetricsTlsConfig};
use std::net::SocketAddr;
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Metrics over TLS")]
pub(crate) struct SecureMetricsArgs {
    /// Also serve /metrics over TLS on this address (port 0 selects a free port). Clients must
    /// present a bearer token, which is checked against the API server
    #[arg(
        long,
        value_name = "ADDRESS",
        value_parser = parse_listen_address,
        overrides_with = "secure_listen_address"
    )]
    secure_listen_address: Option<SocketAddr>,
    /// TLS certificate (PEM file), reloaded every minute [default: a generated self-signed
    /// certificate]
    #[arg(long, value_name = "FILE", requires_all = ["secure_listen_address", "tls_private_key_file"])]
    tls_cert_file: Option<PathBuf>,
    /// Private key for --tls-cert-file (PEM file)
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    tls_private_key_file: Option<PathBuf>,
}

impl SecureMetricsArgs {
    pub(crate) fn listener(&self) -> Option<MetricsTlsConfig> {
        let files = self
            .tls_cert_file
            .clone()
            .zip(self.tls_private_key_file.clone());
        Some(MetricsTlsConfig {
            address: self.secure_listen_address?,
            files: files.map(|(certificate, key)| MetricsCertFiles { certificate, key }),
        })
    }
}

/// Accepts brackets around IPv4 addresses too, so that `[$(POD_IP)]:9079` works in any cluster.
fn parse_listen_address(text: &str) -> Result<SocketAddr, String> {
    let unbracketed = text.replace(['[', ']'], "");
    text.parse()
        .or_else(|_| unbracketed.parse())
        .map_err(|_| "expected an IP address and a port, such as 0.0.0.0:9079".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_address_accepts_ipv4_and_ipv6() {
        for (given, expected) in [
            ("[10.0.0.1]:9079", "10.0.0.1:9079"),
            ("10.0.0.1:9079", "10.0.0.1:9079"),
            ("[fd00::1]:9079", "[fd00::1]:9079"),
        ] {
            assert_eq!(parse_listen_address(given).unwrap().to_string(), expected);
        }
        for wrong in ["[]:9079", "fd00::1", "9079", "node-1:9079", "[fd00::1]"] {
            assert!(parse_listen_address(wrong).is_err(), "{wrong}");
        }
    }
}
