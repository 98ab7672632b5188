//! Checks whether clients will accept the certificate of a server on this node.

use etcd_client::GoCompatibleCertVerifier;
use etcd_client::tls::pem_file::read_certificates;
use platform::control_plane::ServerCertPaths;
use rustls::CertificateError;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use std::path::Path;
use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerCertificateProblem {
    /// No client accepts it.
    Refused(String),
    /// It cannot be checked, or clients with other CAs may accept it.
    Unknown(String),
}

/// Checks a server certificate for `host` at a Unix time. Returns `None` if it is valid.
#[must_use]
pub fn check_certificate(
    certificate: &ServerCertPaths,
    host: &str,
    now_seconds: u64,
) -> Option<ServerCertificateProblem> {
    let ServerCertPaths { file, ca_file } = certificate;
    let unknown = |problem: String| Some(ServerCertificateProblem::Unknown(problem));
    let refused = |problem: String| Some(ServerCertificateProblem::Refused(problem));
    let (chain, authorities) = match (read(file), read(ca_file)) {
        (Ok(chain), Ok(authorities)) => (chain, authorities),
        (Err(problem), _) | (_, Err(problem)) => return Some(problem),
    };
    let verifier = match GoCompatibleCertVerifier::new(authorities) {
        Ok(verifier) => verifier,
        Err(error) => return unknown(format!("{ca_file}: {error}")),
    };
    let Some((leaf, intermediates)) = chain.split_first() else {
        return refused(format!("{file} does not contain a certificate"));
    };
    let Ok(name) = ServerName::try_from(host) else {
        return unknown(format!("{host} is not a valid host name for a certificate"));
    };
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now_seconds));
    match verifier.verify_server_cert(leaf, intermediates, &name, &[], now) {
        Ok(_) => None,
        Err(rustls::Error::InvalidCertificate(problem)) => match problem {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => refused(
                format!("certificate {file} or its CA {ca_file} has expired"),
            ),
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                refused(format!(
                    "certificate {file} or its CA {ca_file} is not yet valid; check this \
                     node's clock"
                ))
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                refused(format!("certificate {file} is not valid for {host}"))
            }
            other => unknown(format!(
                "cannot determine whether clients will accept certificate {file}: {other:?}"
            )),
        },
        Err(error) => unknown(format!(
            "cannot determine whether clients will accept certificate {file}: {error}"
        )),
    }
}

/// Returns whether the first certificate in a file is known to have expired.
pub fn has_expired(file: &str, now_seconds: u64) -> bool {
    let expired = || {
        let chain = read(file).ok()?;
        let leaf = chain.first()?;
        // The validity period is checked before the issuer, the usage and the name.
        let verifier = GoCompatibleCertVerifier::new(vec![leaf.clone()]).ok()?;
        let name = ServerName::try_from("localhost").ok()?;
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now_seconds));
        verifier
            .verify_server_cert(leaf, &[], &name, &[], now)
            .err()
    };
    matches!(
        expired(),
        Some(rustls::Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. }
        ))
    )
}

fn read(file: &str) -> Result<Vec<CertificateDer<'static>>, ServerCertificateProblem> {
    read_certificates(Path::new(file)).map_err(|error| {
        ServerCertificateProblem::Refused(format!("cannot read certificate {file}: {error}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_support::pki::{CertificateAuthority, CertificateSubject};

    #[test]
    fn detects_certificates_that_clients_reject() {
        const NOW: u64 = 1_800_000_000;
        let dir = tempfile::TempDir::new().unwrap();
        let write = |name: &str, text: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            path.to_str().unwrap().to_string()
        };
        let authority = CertificateAuthority::new();
        let (cert, key) = authority.issue(CertificateSubject {
            name: "etcd",
            organization: None,
            hosts: &["127.0.0.1", "node1"],
        });
        let good = ServerCertPaths {
            file: write("server.crt", &cert),
            ca_file: write("ca.crt", &authority.pem()),
        };
        assert_eq!(check_certificate(&good, "127.0.0.1", NOW), None);
        assert_eq!(check_certificate(&good, "node1", NOW), None);
        let refused = |certificate: &ServerCertPaths, host, now, text: &str| {
            let found = check_certificate(certificate, host, now);
            assert!(
                matches!(&found, Some(ServerCertificateProblem::Refused(found)) if found.contains(text)),
                "{text}: {found:?}"
            );
        };
        refused(&good, "10.0.0.1", NOW, "not valid for 10.0.0.1");
        // In the year 4100, and in 1970.
        refused(&good, "127.0.0.1", 67_200_000_000, "has expired");
        refused(&good, "127.0.0.1", 0, "not yet valid");
        assert!(has_expired(&good.file, 67_200_000_000) && !has_expired(&good.file, NOW));
        let missing = ServerCertPaths {
            file: "/no/such/file".into(),
            ..good.clone()
        };
        refused(&missing, "127.0.0.1", NOW, "/no/such/file");
        let no_certificate = ServerCertPaths {
            file: write("key", &key),
            ..good.clone()
        };
        refused(&no_certificate, "127.0.0.1", NOW, "expected a certificate");
        let of_another = ServerCertPaths {
            ca_file: write("other.crt", &CertificateAuthority::new().pem()),
            ..good
        };
        let found = check_certificate(&of_another, "127.0.0.1", NOW);
        assert!(
            matches!(found, Some(ServerCertificateProblem::Unknown(_))),
            "{found:?}"
        );
    }
}
