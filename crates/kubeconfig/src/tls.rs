//! Configures TLS to accept the same certificates as Go.

use crate::error::Error;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, InconsistentKeys, RootCertStore,
    SignatureScheme,
};
use std::sync::Arc;

/// Parses PEM certificates. Fails if there are none.
pub(crate) fn parse_certificates(
    field: &'static str,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, Error> {
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem)
        .map_while(Result::ok)
        .collect();
    if certificates.is_empty() {
        return Err(Error::invalid(field, "no PEM certificate found"));
    }
    Ok(certificates)
}

/// Parses a client certificate and its key from PEM.
pub(crate) fn parse_client_identity(
    certificate: &[u8],
    key: &[u8],
) -> Result<Arc<CertifiedKey>, Error> {
    let invalid = |problem| Error::invalid("client-key", problem);
    let chain = parse_certificates("client-certificate", certificate)?;
    let key = PrivateKeyDer::from_pem_slice(key)
        .map_err(|_| invalid("no unencrypted PEM private key found"))?;
    let key = ring::sign::any_supported_type(&key).map_err(|_| {
        invalid("unsupported key type; use RSA (2048 to 4096 bits), P-256, P-384 or Ed25519")
    })?;
    let identity = CertifiedKey::new(chain, key);
    // Any other error means that rustls cannot parse the certificate, for example one of X.509
    // version 1. Only the server needs to parse it.
    if identity.keys_match() == Err(InconsistentKeys::KeyMismatch.into()) {
        return Err(invalid("the key does not match the client certificate"));
    }
    Ok(Arc::new(identity))
}

pub(crate) fn client_config(
    verifier: Arc<Verifier>,
    identity: Option<Arc<CertifiedKey>>,
) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(verifier.provider.clone())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    Ok(match identity {
        Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
        None => builder.with_no_client_auth(),
    })
}

/// Verifies a server's certificate. Like Go (`crypto/x509/verify.go`), and unlike rustls, it also
/// accepts a certificate that is itself one of the trusted ones, such as a self-signed one.
#[derive(Debug)]
pub(crate) struct Verifier {
    provider: Arc<CryptoProvider>,
    /// The trusted certificates, or `None` for `insecure-skip-tls-verify`.
    trusted: Option<Vec<CertificateDer<'static>>>,
}

impl Verifier {
    /// Trusts `roots`, or the system's CA certificates if it is `None`.
    pub(crate) fn new(roots: Option<Vec<CertificateDer<'static>>>) -> Arc<Self> {
        let roots = roots.unwrap_or_else(|| rustls_native_certs::load_native_certs().certs);
        Arc::new(Verifier {
            provider: Arc::new(ring::default_provider()),
            trusted: Some(roots),
        })
    }

    pub(crate) fn insecure() -> Arc<Self> {
        Arc::new(Verifier {
            provider: Arc::new(ring::default_provider()),
            trusted: None,
        })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(trusted) = &self.trusted else {
            return Ok(ServerCertVerified::assertion());
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let standard =
            WebPkiServerVerifier::builder_with_provider(roots.into(), self.provider.clone());
        let standard = standard
            .build()
            .map_err(|_| CertificateError::UnknownIssuer)?;
        match standard.verify_server_cert(leaf, intermediates, name, ocsp, now) {
            // `Other` is a CA certificate that is used as a leaf. Both errors are found only after
            // the validity period was checked (rustls-webpki: `verify_cert.rs`).
            Err(rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::Other(_),
            )) if trusted.iter().any(|root| root.as_ref() == leaf.as_ref()) => {
                rustls::client::verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            other => other,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.trusted.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        crypto::verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.trusted.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
