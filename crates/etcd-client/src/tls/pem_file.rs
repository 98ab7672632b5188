//! Reads certificates and keys from PEM files, and diagnoses common mistakes.

use disk::regular_file::{read_small, text_of};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::io;
use std::path::Path;

const MAX_BYTES: u64 = 1 << 20;

/// Reads all certificates in a PEM file. Fails if there are none.
pub fn read_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    certificates(&read_pem(path)?)
}

/// Validates a client certificate file and returns its PEM text.
pub(crate) fn read_client_certificate(path: &Path) -> io::Result<String> {
    let text = read_pem(path)?;
    certificates(&text).map(|_| text)
}

/// Checks that a private key matches `certificate` and returns the key's PEM text.
pub(crate) fn read_client_key(path: &Path, certificate: &str) -> io::Result<String> {
    let text = read_pem(path)?;
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes())
        .map_err(|_| wrong(instead(&text, "a private key")))?;
    let pair = CertifiedKey::from_der(certificates(certificate)?, key, &ring::default_provider());
    match pair {
        Ok(_) => Ok(text),
        Err(rustls::Error::InconsistentKeys(_)) => Err(wrong(
            "the private key does not match the client certificate".into(),
        )),
        Err(error) => Err(wrong(format!("unusable private key: {error}"))),
    }
}

fn certificates(text: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let found = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(wrong(instead(text, "a certificate"))),
        Err(error) => Err(wrong(format!("invalid PEM data: {error}"))),
    }
}

/// Reads a file and strips the byte order mark that Windows editors add, which hides the first line
/// from PEM parsers.
fn read_pem(path: &Path) -> io::Result<String> {
    let text = text_of(read_small(path, MAX_BYTES)?);
    Ok(text.trim_start_matches('\u{feff}').into())
}

fn wrong(problem: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

fn instead(text: &str, expected: &str) -> String {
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
