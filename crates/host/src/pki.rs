//! Reissues X.509 certificates, using each old certificate as the template for the new one.
//!
//! This preserves names, groups and key usages that were added by hand, and works the same way for
//! kubeadm's certificates and for those of any other installer.

use disk::random::random_bytes;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use rustls::SignatureScheme;
use rustls::crypto::ring::{default_provider, sign::any_supported_type};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::SigningKey;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use x509_cert::der::asn1::{
    BitString, GeneralizedTime, Ia5String, ObjectIdentifier, OctetString, UtcTime,
};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::pem::{self, LineEnding};
use x509_cert::der::{self, Any, Decode, Encode, Tag, TagNumber};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName, SubjectKeyIdentifier};
use x509_cert::name::Name;
use x509_cert::spki::AlgorithmIdentifierOwned;

/// Tolerates clients whose clocks are behind, as kubeadm's `CertificateBackdate` does.
const BACKDATE: Duration = Duration::from_secs(300);
/// kubeadm's default. Whatever renewed short-lived certificates may not run on a new machine.
const MIN_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);
/// The signature algorithms of RFC 4055, RFC 5758 and RFC 8410.
const ALGORITHMS: [(SignatureScheme, ObjectIdentifier); 4] = [
    (
        SignatureScheme::RSA_PKCS1_SHA256,
        ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.11"),
    ),
    (
        SignatureScheme::ECDSA_NISTP256_SHA256,
        ObjectIdentifier::new_unwrap("1.2.840.10045.4.3.2"),
    ),
    (
        SignatureScheme::ECDSA_NISTP384_SHA384,
        ObjectIdentifier::new_unwrap("1.2.840.10045.4.3.3"),
    ),
    (
        SignatureScheme::ED25519,
        ObjectIdentifier::new_unwrap("1.3.101.112"),
    ),
];

#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    #[error("cannot encode the certificate or key: {0}")]
    Encoding(#[from] der::Error),
    #[error("cannot sign the certificate: {0}")]
    Signing(#[from] rustls::Error),
    #[error("cannot generate random data: {0}")]
    Random(#[from] std::io::Error),
    #[error("the type of the private key is not supported")]
    UnsupportedKey,
}

#[derive(Clone)]
pub struct PrivateKey(Arc<dyn SigningKey>);

impl PrivateKey {
    /// Parses the first private key in PEM text.
    pub fn parse(text: &str) -> Option<Self> {
        let key = PrivateKeyDer::from_pem_slice(without_bom(text)).ok()?;
        any_supported_type(&key).ok().map(PrivateKey)
    }

    /// Generates an ECDSA P-256 key, and returns it along with its PEM encoding.
    pub fn generate() -> Result<(Self, String), PkiError> {
        let key =
            EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &SystemRandom::new());
        let text = to_pem(
            "PRIVATE KEY",
            key.map_err(|_| PkiError::UnsupportedKey)?.as_ref(),
        )?;
        Ok((Self::parse(&text).ok_or(PkiError::UnsupportedKey)?, text))
    }

    pub fn public_pem(&self) -> Result<String, PkiError> {
        to_pem("PUBLIC KEY", &self.public_der()?)
    }

    fn public_der(&self) -> Result<Vec<u8>, PkiError> {
        Ok(self
            .0
            .public_key()
            .ok_or(PkiError::UnsupportedKey)?
            .to_vec())
    }
}

/// How a reissued certificate differs from its template, apart from its validity period.
#[derive(Default)]
pub struct CertificateChanges<'c> {
    /// Additional DNS names and IP addresses.
    pub hosts: &'c [String],
    /// Another subject in RFC 4514 syntax, and its key.
    pub subject: Option<(&'c str, &'c PrivateKey)>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct Certificate(x509_cert::Certificate);

impl Certificate {
    pub fn from_der(der: &[u8]) -> Option<Self> {
        x509_cert::Certificate::from_der(der).ok().map(Certificate)
    }

    /// Parses the certificates in PEM text, and ignores everything else.
    pub fn parse_all(text: &str) -> Vec<Self> {
        let all = CertificateDer::pem_slice_iter(without_bom(text)).map_while(Result::ok);
        all.filter_map(|der| Self::from_der(&der)).collect()
    }

    pub fn is_ca(&self) -> bool {
        let constraints = self.0.tbs_certificate().get_extension::<BasicConstraints>();
        matches!(constraints, Ok(Some((_, constraints))) if constraints.ca)
    }

    /// Returns the Unix time at which the certificate expires.
    pub fn expires_at(&self) -> Duration {
        self.0
            .tbs_certificate()
            .validity()
            .not_after
            .to_unix_duration()
    }

    pub fn matches_key(&self, key: &PrivateKey) -> bool {
        let own = self.0.tbs_certificate().subject_public_key_info().to_der();
        matches!((own, key.public_der()), (Ok(own), Ok(other)) if own == other)
    }

    /// Checks only the signature, so that it also recognizes an expired certificate.
    pub fn is_issued_by(&self, ca: &Certificate) -> bool {
        let (own, ca) = (self.0.tbs_certificate(), ca.0.tbs_certificate());
        let key = ca.subject_public_key_info().subject_public_key.raw_bytes();
        let signature = self.0.signature().raw_bytes();
        let mut algorithms = default_provider()
            .signature_verification_algorithms
            .all
            .iter();
        own.issuer() == ca.subject()
            && own.to_der().is_ok_and(|signed| {
                algorithms
                    .any(|algorithm| algorithm.verify_signature(key, &signed, signature).is_ok())
            })
    }

    pub fn names_host(&self, host: &str) -> bool {
        host_name(host).is_ok_and(|name| self.alternative_names().contains(&name))
    }

    fn alternative_names(&self) -> Vec<GeneralName> {
        let names = self.0.tbs_certificate().get_extension::<SubjectAltName>();
        names
            .ok()
            .flatten()
            .map_or_else(Vec::new, |(_, names)| names.0)
    }

    /// Returns a PEM certificate that is valid at least as long, starting at the Unix time `now`.
    pub fn reissue(
        &self,
        ca_key: &PrivateKey,
        changes: &CertificateChanges<'_>,
        now: Duration,
    ) -> Result<String, PkiError> {
        let old = self.0.tbs_certificate();
        let usable = |(scheme, oid): &(_, _)| Some((ca_key.0.choose_scheme(&[*scheme])?, *oid));
        let (signer, oid) = ALGORITHMS
            .iter()
            .find_map(usable)
            .ok_or(PkiError::UnsupportedKey)?;
        let parameters = (signer.scheme() == SignatureScheme::RSA_PKCS1_SHA256).then(Any::null);
        let algorithm = AlgorithmIdentifierOwned { oid, parameters }.to_der()?;
        let lifetime = self
            .expires_at()
            .saturating_sub(old.validity().not_before.to_unix_duration());
        let start = now.saturating_sub(BACKDATE);
        let (subject, public_key) = match changes.subject {
            Some((name, key)) => (name.parse::<Name>()?.to_der()?, key.public_der()?),
            None => (
                old.subject().to_der()?,
                old.subject_public_key_info().to_der()?,
            ),
        };
        // The fields of a TBSCertificate (RFC 5280, section 4.1).
        let signed = sequence(&[
            explicit(0, x509_cert::Version::V3.to_der()?)?,
            u128::from_be_bytes(random_bytes()?).to_der()?,
            algorithm.clone(),
            old.issuer().to_der()?,
            sequence(&[
                time(start)?,
                time(start + lifetime.max(MIN_LIFETIME)).or_else(|_| time(self.expires_at()))?,
            ])?,
            subject,
            public_key,
            self.extensions(changes)?,
        ])?;
        let signature = BitString::from_bytes(&signer.sign(&signed)?)?.to_der()?;
        to_pem("CERTIFICATE", &sequence(&[signed, algorithm, signature])?)
    }

    fn extensions(&self, changes: &CertificateChanges<'_>) -> der::Result<Vec<u8>> {
        let mut names = self.alternative_names();
        for host in changes.hosts.iter().filter(|host| !self.names_host(host)) {
            names.push(host_name(host)?);
        }
        let names = OctetString::new(SubjectAltName(names).to_der()?)?;
        let mut all: Vec<Extension> = self
            .0
            .tbs_certificate()
            .extensions()
            .cloned()
            .unwrap_or_default();
        all.retain(|old| changes.subject.is_none() || old.extn_id != SubjectKeyIdentifier::OID);
        if let Some(old) = all
            .iter_mut()
            .find(|old| old.extn_id == SubjectAltName::OID)
        {
            old.extn_value = names;
        }
        if all.is_empty() {
            Ok(Vec::new())
        } else {
            explicit(3, all.to_der()?)
        }
    }
}

fn without_bom(text: &str) -> &[u8] {
    text.trim_start_matches('\u{feff}').as_bytes()
}

fn host_name(host: &str) -> der::Result<GeneralName> {
    Ok(match host.parse() {
        Ok(IpAddr::V4(ip)) => GeneralName::IpAddress(OctetString::new(ip.octets().to_vec())?),
        Ok(IpAddr::V6(ip)) => GeneralName::IpAddress(OctetString::new(ip.octets().to_vec())?),
        Err(_) => GeneralName::DnsName(Ia5String::new(host)?),
    })
}

/// RFC 5280 requires `UTCTime` for as long as it can represent the year.
fn time(unix: Duration) -> der::Result<Vec<u8>> {
    match UtcTime::from_unix_duration(unix) {
        Ok(time) => time.to_der(),
        Err(_) => GeneralizedTime::from_unix_duration(unix)?.to_der(),
    }
}

fn sequence(fields: &[Vec<u8>]) -> der::Result<Vec<u8>> {
    Any::new(Tag::Sequence, fields.concat())?.to_der()
}

fn explicit(number: u32, value: Vec<u8>) -> der::Result<Vec<u8>> {
    Any::new(TagNumber(number).context_specific(true), value)?.to_der()
}

fn to_pem(label: &str, der: &[u8]) -> Result<String, PkiError> {
    Ok(pem::encode_string(label, LineEnding::LF, der).map_err(der::Error::from)?)
}
