//! Verifies server certificates by the rules of `etcdctl` and Go (golang/go: `Certificate.Verify`
//! in `src/crypto/x509/verify.go`).
//!
//! rustls alone is stricter in two ways. It rejects a trusted CA certificate that is used as the
//! server certificate, as `openssl req -x509` and `etcd --auto-tls` produce. It also lacks the
//! P-521 curve, which `--auto-tls` uses (etcd-io/etcd: `SelfCert` in
//! `client/pkg/transport/listener.go`).

use ::ring::digest::{self, digest};
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{DerSignature, Signature, VerifyingKey};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName,
    SignatureVerificationAlgorithm, UnixTime, alg_id,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::sync::{Arc, LazyLock};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

static ALGORITHMS: LazyLock<Vec<Algorithm>> = LazyLock::new(|| {
    let known = ring::default_provider()
        .signature_verification_algorithms
        .all;
    [known, &[P521_SHA512, P521_SHA384, P521_SHA256]].concat()
});

static SCHEMES: LazyLock<Vec<(SignatureScheme, &'static [Algorithm])>> = LazyLock::new(|| {
    let known = ring::default_provider()
        .signature_verification_algorithms
        .mapping;
    let p521: (_, &'static [Algorithm]) = (SignatureScheme::ECDSA_NISTP521_SHA512, &[P521_SHA512]);
    [known, &[p521]].concat()
});

/// Accepts a server certificate that is signed by a trusted CA or is itself trusted.
#[derive(Debug)]
pub struct GoCompatibleCertVerifier {
    trusted: Vec<CertificateDer<'static>>,
    webpki_verifier: Arc<WebPkiServerVerifier>,
}

impl GoCompatibleCertVerifier {
    /// Trusts only `given`. Fails if none of the certificates is usable.
    pub fn new(trusted: Vec<CertificateDer<'static>>) -> Result<Self, VerifierBuilderError> {
        Self::with_roots(RootCertStore::empty(), trusted)
    }

    /// Trusts `given` in addition to `roots`. Fails if there is no usable certificate.
    pub fn with_roots(
        mut roots: RootCertStore,
        trusted: Vec<CertificateDer<'static>>,
    ) -> Result<Self, VerifierBuilderError> {
        let provider = CryptoProvider {
            signature_verification_algorithms: WebPkiSupportedAlgorithms {
                all: &ALGORITHMS,
                mapping: &SCHEMES,
            },
            ..ring::default_provider()
        };
        roots.add_parsable_certificates(trusted.iter().cloned());
        let webpki_verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::new(provider));
        let webpki_verifier = webpki_verifier.build()?;
        Ok(GoCompatibleCertVerifier {
            trusted,
            webpki_verifier,
        })
    }
}

impl ServerCertVerifier for GoCompatibleCertVerifier {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified =
            self.webpki_verifier
                .verify_server_cert(cert, intermediates, name, ocsp_response, now);
        match verified {
            Err(error) if is_issuer_error(&error) => {
                if !self.trusted.contains(cert) {
                    return Err(CertificateError::UnknownIssuer.into());
                }
                verify_server_name(&ParsedCertificate::try_from(cert)?, name)?;
                if allows_server_auth(cert) {
                    Ok(ServerCertVerified::assertion())
                } else {
                    Err(CertificateError::InvalidPurpose.into())
                }
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki_verifier
            .verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki_verifier
            .verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki_verifier.supported_verify_schemes()
    }
}

/// Returns true if a certificate was rejected only because of its issuer. By then webpki has
/// checked the validity period, but not always the extended key usage.
fn is_issuer_error(error: &Error) -> bool {
    match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => true,
        Error::InvalidCertificate(CertificateError::Other(other)) => matches!(
            other.0.downcast_ref(),
            Some(webpki::Error::CaUsedAsEndEntity)
        ),
        _ => false,
    }
}

/// Returns true if the extended key usage is absent or includes `serverAuth` or
/// `anyExtendedKeyUsage`. A byte search is safe, because the certificate is explicitly trusted and
/// not attacker-controlled.
fn allows_server_auth(certificate: &CertificateDer<'_>) -> bool {
    const PURPOSES: &[u8] = &[6, 3, 0x55, 0x1d, 0x25];
    const SERVERS: &[u8] = &[6, 8, 0x2b, 6, 1, 5, 5, 7, 3, 1];
    const EVERY: &[u8] = &[6, 4, 0x55, 0x1d, 0x25, 0];
    let has = |id: &[u8]| certificate.windows(id.len()).any(|bytes| bytes == id);
    !has(PURPOSES) || has(SERVERS) || has(EVERY)
}

const P521_SHA256: &dyn SignatureVerificationAlgorithm = &P521 {
    hash: &digest::SHA256,
    signature: alg_id::ECDSA_SHA256,
};
const P521_SHA384: &dyn SignatureVerificationAlgorithm = &P521 {
    hash: &digest::SHA384,
    signature: alg_id::ECDSA_SHA384,
};
/// The combination that TLS handshakes use.
const P521_SHA512: &dyn SignatureVerificationAlgorithm = &P521 {
    hash: &digest::SHA512,
    signature: alg_id::ECDSA_SHA512,
};

/// Verifies ECDSA signatures on the P-521 curve, which ring does not support.
#[derive(Debug)]
struct P521 {
    hash: &'static digest::Algorithm,
    signature: AlgorithmIdentifier,
}

impl SignatureVerificationAlgorithm for P521 {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let verified = || {
            let key = VerifyingKey::from_sec1_bytes(public_key).ok()?;
            let signature = Signature::try_from(DerSignature::try_from(signature).ok()?).ok()?;
            let hash = digest(self.hash, message);
            key.verify_prehash(hash.as_ref(), &signature).ok()
        };
        verified().ok_or(InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::pem::PemObject;
    use std::time::Duration;
    use test_support::pki::{ExtendedKeyUsagePurpose, self_signed};

    const NOW: u64 = 1_800_000_000;

    fn der(pem: &str) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
    }

    fn verify(trusted: &str, cert: &str, host: &str) -> Result<(), Error> {
        let trust = GoCompatibleCertVerifier::new(vec![der(trusted)]).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
        let host = ServerName::try_from(host).unwrap();
        trust
            .verify_server_cert(&der(cert), &[], &host, &[], now)
            .map(|_| ())
    }

    #[test]
    fn self_signed_certificate_is_accepted_only_if_trusted() {
        let certificate = |until, usage| self_signed(until, usage).0;
        let servers = || ExtendedKeyUsagePurpose::ServerAuth;
        let good = certificate(2100, servers());
        assert_eq!(verify(&good, &good, "127.0.0.1"), Ok(()));
        let refused = |trusted: &str, cert: &str, host: &str| {
            assert!(matches!(
                verify(trusted, cert, host),
                Err(Error::InvalidCertificate(_))
            ));
        };
        // Same subject, different key.
        refused(&good, &certificate(2100, servers()), "127.0.0.1");
        refused(&good, &good, "10.0.0.1");
        let expired = certificate(2001, servers());
        refused(&expired, &expired, "127.0.0.1");
        let of_client = certificate(2100, ExtendedKeyUsagePurpose::ClientAuth);
        refused(&of_client, &of_client, "127.0.0.1");
    }
}
