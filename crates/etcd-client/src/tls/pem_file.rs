//! Reads certificates and keys from PEM files, and diagnoses common mistakes.

use disk::regular_file::{decode_text, read_small};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::io;
use std::path::Path;

const MAX_BYTES: u64 = 1 << 20;

/// Reads all certificates in a PEM file. Fails if there are none.
pub fn read_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    parse_certificates(&read_pem(path)?)
}

/// Validates a client certificate file and returns its PEM text.
pub(crate) fn read_client_certificate(path: &Path) -> io::Result<String> {
    let text = read_pem(path)?;
    parse_certificates(&text).map(|_| text)
}

/// Checks that a private key matches `certificate` and returns the key's PEM text.
pub(crate) fn read_client_key(path: &Path, certificate: &str) -> io::Result<String> {
    let text = read_pem(path)?;
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes())
        .map_err(|_| invalid_data(describe_unexpected_content(&text, "a private key")))?;
    let pair = CertifiedKey::from_der(
        parse_certificates(certificate)?,
        key,
        &ring::default_provider(),
    );
    match pair {
        Ok(_) => Ok(text),
        Err(rustls::Error::InconsistentKeys(_)) => Err(invalid_data(
            "the private key does not match the client certificate".into(),
        )),
        Err(error) => Err(invalid_data(format!("unusable private key: {error}"))),
    }
}

fn parse_certificates(text: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let certs = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    match certs {
        Ok(certs) if !certs.is_empty() => Ok(certs),
        Ok(_) => Err(invalid_data(describe_unexpected_content(
            text,
            "a certificate",
        ))),
        Err(error) => Err(invalid_data(format!("invalid PEM data: {error}"))),
    }
}

/// Reads a file and strips the byte order mark that Windows editors add, which hides the first line
/// from PEM parsers.
fn read_pem(path: &Path) -> io::Result<String> {
    let text = decode_text(read_small(path, MAX_BYTES)?);
    Ok(text.trim_start_matches('\u{feff}').into())
}

fn invalid_data(problem: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

fn describe_unexpected_content(text: &str, expected: &str) -> String {
    let has = |label: &str| text.contains(&format!("{label}-----"));
    let found = if has("ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        "the file contains a password-protected key, which etcd clients do not support; remove \
         the password with `openssl pkey -in FILE -out NEWFILE`"
    } else if text.trim().is_empty() {
        "the file is empty"
    } else if has("CERTIFICATE REQUEST") {
        "the file contains a certificate signing request"
    } else if has("PRIVATE KEY") {
        "the file contains a private key"
    } else if has("PUBLIC KEY") {
        "the file contains a public key"
    } else if has("CERTIFICATE") {
        "the file contains a certificate"
    } else if text.starts_with('0') {
        // DER starts with 0x30, which is ASCII '0'.
        "the file appears to be in binary DER format; convert it with `openssl`"
    } else {
        "the file has no -----BEGIN line"
    };
    format!("expected {expected} in PEM format, but {found}")
}
