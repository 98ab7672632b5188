//! Provides the TLS certificate of the metrics endpoint, either user-supplied or self-signed.
//!
//! A self-signed certificate provides encryption but no authentication. It is also the default in
//! kube-rbac-proxy and controller-runtime.

use crate::supervisor::locked;
use disk::regular_file::read_small;
use disk::{DiskHangError, DiskWatchdog};
use rcgen::{CertifiedKey, generate_simple_self_signed};
use rustls::ServerConfig;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Matches kube-rbac-proxy (`--tls-reload-interval`). Certificates are renewed long before they
/// expire.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
const MAX_BYTES: u64 = 1 << 20;
const SELF_SIGNED_NAME: &str = "etcd-lifeboat";

/// Paths to a PEM-encoded certificate and its private key.
#[derive(Debug, Clone)]
pub struct MetricsCertFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CertificateError {
    #[error("{0}: {1}")]
    Read(PathBuf, std::io::Error),
    #[error("invalid PEM certificate: {0}")]
    InvalidCertificate(pem::Error),
    #[error("invalid PEM private key: {0}")]
    InvalidKey(pem::Error),
    #[error(transparent)]
    DiskHang(#[from] DiskHangError),
    #[error(transparent)]
    Generate(#[from] rcgen::Error),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

/// The TLS configuration for new connections.
pub(super) struct ReloadableCertificate(Mutex<Arc<ServerConfig>>);

impl ReloadableCertificate {
    pub(super) fn self_signed() -> Result<ReloadableCertificate, CertificateError> {
        let CertifiedKey { cert, signing_key } =
            generate_simple_self_signed([SELF_SIGNED_NAME.to_string()])?;
        let key = PrivatePkcs8KeyDer::from(signing_key.serialize_der());
        let config = config(vec![cert.der().clone()], key.into())?;
        Ok(ReloadableCertificate(Mutex::new(config)))
    }

    pub(super) fn current(&self) -> Arc<ServerConfig> {
        locked(&self.0).clone()
    }

    /// Loads the certificate from `files` and reloads it whenever it changes. Keeps the current
    /// certificate while the files are missing or invalid.
    pub(super) async fn watch_files(&self, files: MetricsCertFiles) {
        let disk = DiskWatchdog::default();
        let (mut current, mut reported) = (None, String::new());
        loop {
            let paths = files.clone();
            let read = disk.run("reading the metrics certificate", move || read(&paths));
            let read = read.await.unwrap_or_else(|error| Err(error.into()));
            let installed = self.install_if_changed(read, &mut current);
            let problem = installed.map_or_else(|error| error.to_string(), |()| String::new());
            if !problem.is_empty() && problem != reported {
                tracing::warn!(
                    "cannot load the metrics certificate from {}: {problem}; keeping the \
                     current certificate and retrying every minute",
                    files.certificate.display()
                );
            }
            reported = problem;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Installs the certificate in `read` if it differs from `current`, the one last installed.
    fn install_if_changed(
        &self,
        read: Result<Option<PemPair>, CertificateError>,
        current: &mut Option<PemPair>,
    ) -> Result<(), CertificateError> {
        let Some(new) = read? else {
            return Ok(());
        };
        if current.as_ref() != Some(&new) {
            *locked(&self.0) = new.config()?;
            *current = Some(new);
            tracing::info!("loaded a new metrics certificate");
        }
        Ok(())
    }
}

#[derive(PartialEq, Eq)]
struct PemPair {
    certificate: Vec<u8>,
    key: Vec<u8>,
}

/// Returns `None` if the certificate does not exist. Its Secret is optional and may appear later.
fn read(files: &MetricsCertFiles) -> Result<Option<PemPair>, CertificateError> {
    let read = |path: &Path| {
        read_small(path, MAX_BYTES).map_err(|error| CertificateError::Read(path.into(), error))
    };
    if !files.certificate.exists() {
        return Ok(None);
    }
    Ok(Some(PemPair {
        certificate: read(&files.certificate)?,
        key: read(&files.key)?,
    }))
}

impl PemPair {
    fn config(&self) -> Result<Arc<ServerConfig>, CertificateError> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.certificate).collect();
        let chain = chain.map_err(CertificateError::InvalidCertificate)?;
        let key = PrivateKeyDer::from_pem_slice(&self.key).map_err(CertificateError::InvalidKey)?;
        config(chain, key)
    }
}

fn config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<ServerConfig>, CertificateError> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        // Also checks that the key matches the certificate.
        .with_single_cert(chain, key)?;
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::ServerName;
    use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConnection};

    fn pem() -> PemPair {
        let made = generate_simple_self_signed(["metrics".to_string()]).unwrap();
        let block = |name: &str, der: &[u8]| {
            let text = k8s_openapi::ByteString(der.to_vec());
            let text = serde_json::to_value(text).unwrap();
            let text = text.as_str().unwrap();
            format!("-----BEGIN {name}-----\n{text}\n-----END {name}-----\n").into_bytes()
        };
        PemPair {
            certificate: block("CERTIFICATE", made.cert.der()),
            key: block("PRIVATE KEY", &made.signing_key.serialize_der()),
        }
    }

    /// Returns whether a client that trusts only `pem` can connect.
    fn is_served(by: &ReloadableCertificate, pem: &PemPair) -> bool {
        let mut roots = RootCertStore::empty();
        let trusted = CertificateDer::from_pem_slice(&pem.certificate).unwrap();
        roots.add(trusted).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from("metrics").unwrap();
        let mut client = ClientConnection::new(Arc::new(config), name).unwrap();
        let mut server = ServerConnection::new(by.current()).unwrap();
        while client.is_handshaking() {
            let mut bytes = Vec::new();
            client.write_tls(&mut bytes).unwrap();
            server.read_tls(&mut bytes.as_slice()).unwrap();
            server.process_new_packets().unwrap();
            let mut bytes = Vec::new();
            server.write_tls(&mut bytes).unwrap();
            client.read_tls(&mut bytes.as_slice()).unwrap();
            if client.process_new_packets().is_err() {
                return false;
            }
        }
        true
    }

    #[test]
    fn reloads_valid_certificates_and_rejects_invalid_ones() {
        let certificate = ReloadableCertificate::self_signed().unwrap();
        let (first, second, mut current) = (pem(), pem(), None);
        assert!(!is_served(&certificate, &first));
        certificate
            .install_if_changed(Ok(None), &mut current)
            .unwrap();
        for new in [&first, &second] {
            let read = PemPair {
                certificate: new.certificate.clone(),
                key: new.key.clone(),
            };
            certificate
                .install_if_changed(Ok(Some(read)), &mut current)
                .unwrap();
            assert!(is_served(&certificate, new));
        }
        assert!(!is_served(&certificate, &first));
        // A partially updated pair, and a file that is not a certificate.
        for (certificate_of, key_of) in
            [(&first.certificate, &second.key), (&first.key, &first.key)]
        {
            let wrong = PemPair {
                certificate: certificate_of.clone(),
                key: key_of.clone(),
            };
            assert!(
                certificate
                    .install_if_changed(Ok(Some(wrong)), &mut current)
                    .is_err()
            );
        }
        assert!(is_served(&certificate, &second));
    }
}
