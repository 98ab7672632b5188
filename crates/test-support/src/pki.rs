//! Issues certificates for test servers on loopback.

pub use rcgen::ExtendedKeyUsagePurpose;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair,
    KeyUsagePurpose,
};
use std::path::{Path, PathBuf};

/// The PEM files of a CA and of the server and client certificates that it signed.
#[derive(Debug, Clone)]
pub struct Pki {
    pub ca: PathBuf,
    /// The server's certificate, for loopback and localhost.
    pub server_cert: PathBuf,
    pub server_key: PathBuf,
    pub client_cert: PathBuf,
    pub client_key: PathBuf,
}

/// The authority that signs the certificates of a test.
pub struct CertificateAuthority(CertifiedIssuer<'static, KeyPair>);

#[derive(Debug, Clone, Copy)]
pub struct CertificateSubject<'s> {
    /// Common name, which is the user name for etcd and Kubernetes.
    pub name: &'s str,
    /// Organization, which is the group for Kubernetes.
    pub organization: Option<&'s str>,
    /// Addresses and host names of a server. Empty for a client.
    pub hosts: &'s [&'s str],
}

impl CertificateAuthority {
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    pub fn key_pem(&self) -> String {
        self.0.key().serialize_pem()
    }

    /// Returns a new certificate and its key as PEM.
    pub fn issue(&self, subject: CertificateSubject<'_>) -> (String, String) {
        let hosts: Vec<_> = subject.hosts.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let mut name = DistinguishedName::new();
        name.push(DnType::CommonName, subject.name);
        if let Some(organization) = subject.organization {
            name.push(DnType::OrganizationName, organization);
        }
        params.distinguished_name = name;
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.0).unwrap();
        (cert.pem(), key.serialize_pem())
    }

    /// Creates an authority with a self-signed certificate.
    #[allow(clippy::new_without_default)]
    pub fn new() -> Self {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate().unwrap();
        CertificateAuthority(CertifiedIssuer::self_signed(params, key).unwrap())
    }
}

/// Returns a self-signed CA certificate for loopback, like that of `openssl req -x509`, and its key
/// as PEM. It expires at the start of `until_year`.
pub fn self_signed(until_year: i32, usage: ExtendedKeyUsagePurpose) -> (String, String) {
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_string()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.extended_key_usages = vec![usage];
    params.not_before = rcgen::date_time_ymd(2000, 1, 1);
    params.not_after = rcgen::date_time_ymd(until_year, 1, 1);
    let key = KeyPair::generate().unwrap();
    let cert = params.self_signed(&key).unwrap();
    (cert.pem(), key.serialize_pem())
}

impl Pki {
    /// Writes all files to `dir`, signed by a new CA.
    pub fn create(dir: &Path) -> Pki {
        Pki::signed_by(&CertificateAuthority::new(), dir)
    }

    /// Writes all files to `dir`, signed by `ca`.
    pub fn signed_by(ca: &CertificateAuthority, dir: &Path) -> Pki {
        let ca = &ca.0;
        let file = |name: &str, text: String| {
            let path = dir.join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let issue = |name: &str, usages: Vec<ExtendedKeyUsagePurpose>| {
            let names = ["127.0.0.1", "::1", "localhost"].map(String::from).to_vec();
            let mut params = CertificateParams::new(names).unwrap();
            params.extended_key_usages = usages;
            let key = KeyPair::generate().unwrap();
            let cert = params.signed_by(&key, ca).unwrap();
            (
                file(&format!("{name}.crt"), cert.pem()),
                file(&format!("{name}.key"), key.serialize_pem()),
            )
        };
        let (server_cert, server_key) = issue(
            "server",
            vec![
                ExtendedKeyUsagePurpose::ServerAuth,
                ExtendedKeyUsagePurpose::ClientAuth,
            ],
        );
        let (client_cert, client_key) = issue("client", vec![ExtendedKeyUsagePurpose::ClientAuth]);
        Pki {
            ca: file("ca.crt", ca.pem()),
            server_cert,
            server_key,
            client_cert,
            client_key,
        }
    }
}
