//! Detects whether the original cluster still answers at one of its addresses.
//!
//! A cloud hands old addresses to other machines, and a load balancer accepts connections without
//! any backend, so only the certificate counts. The TLS handshake is aborted as soon as the server
//! has sent it.

use crate::error::{Result, bail};
use crate::journal::new_machine::NewMachineRecord;
use etcd_client::parse_url_host;
use host::pki::Certificate;
use platform::NodeFiles;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme};
use std::net::{IpAddr, TcpStream, ToSocketAddrs};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A server that has accepted the connection may be overloaded.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Ordered from harmless to alarming.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    Absent,
    Unknown(&'static str),
    Alive,
}

/// Fails if the original cluster answers, and returns warnings about addresses that could not be
/// checked. `is_started` means that some of them may already lead to the restored cluster.
pub(crate) fn check_is_gone(
    machine: &NewMachineRecord,
    files: &dyn NodeFiles,
    is_started: bool,
) -> Result<Vec<String>> {
    let texts = machine
        .ca_files
        .iter()
        .filter_map(|path| files.read(path).ok()?);
    let cas: Vec<_> = texts
        .flat_map(|text| Certificate::parse_all(&text))
        .collect();
    let own = is_started.then_some(machine.address);
    let (mut alive, mut warnings) = (Vec::new(), Vec::new());
    std::thread::scope(|scope| {
        let urls = machine.old_urls.iter();
        let probes: Vec<_> = urls
            .map(|url| (url, scope.spawn(|| probe(url, &cas, own))))
            .collect();
        for (url, probe) in probes {
            match probe.join().unwrap_or(Answer::Alive) {
                Answer::Absent => {}
                Answer::Unknown(reason) => warnings.push(format!(
                    "cannot tell whether the original cluster is behind {url}: {reason}"
                )),
                Answer::Alive => alive.push(url.as_str()),
            }
        }
    });
    if alive.is_empty() {
        return Ok(warnings);
    }
    bail!(
        "the original cluster is still running: it responds at {}. A restore would create a second \
         cluster with the same credentials. Run `etcd-lifeboat cluster-restore` on a surviving \
         control-plane node instead, or use `etcd-lifeboat drill` to test the backup",
        alive.join(", ")
    )
}

fn probe(url: &str, cas: &[Certificate], own: Option<IpAddr>) -> Answer {
    let (scheme, authority) = url.split_once("://").unwrap_or_default();
    let Ok(addresses) = authority.to_socket_addrs() else {
        return Answer::Unknown("the name does not resolve on this machine");
    };
    let addresses = addresses
        .filter(|address| own.is_none_or(|own| own != address.ip() && !address.ip().is_loopback()));
    let sockets =
        addresses.filter_map(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).ok());
    let answers = sockets.map(|socket| {
        // Without a CA, a stranger cannot be told from a member.
        if scheme == "http" || cas.is_empty() {
            return Answer::Alive;
        }
        let Some(chain) = server_chain(socket, parse_url_host(url)) else {
            return Answer::Unknown(
                "it accepts connections but sends no certificate, as a hung server or a load \
                 balancer without backends does",
            );
        };
        let is_reissued = own
            .zip(chain.first())
            .is_some_and(|(own, leaf)| leaf.names_host(&own.to_string()));
        let is_related =
            |found: &Certificate| cas.iter().any(|ca| found == ca || found.is_issued_by(ca));
        if !is_reissued && chain.iter().any(is_related) {
            Answer::Alive
        } else {
            Answer::Absent
        }
    });
    answers.max().unwrap_or(Answer::Absent)
}

fn server_chain(mut socket: TcpStream, host: &str) -> Option<Vec<Certificate>> {
    socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT)).ok()?;
    let recorder = Arc::new(ChainRecorder::default());
    let config = ClientConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()
        .ok()?
        .dangerous()
        .with_custom_certificate_verifier(recorder.clone())
        .with_no_client_auth();
    let name = ServerName::try_from(host.to_string()).ok()?;
    let _aborted = ClientConnection::new(config.into(), name)
        .ok()?
        .complete_io(&mut socket);
    Some(
        recorder
            .0
            .get()?
            .iter()
            .filter_map(|der| Certificate::from_der(der))
            .collect(),
    )
}

/// Records the server's certificates and rejects them.
#[derive(Debug, Default)]
struct ChainRecorder(OnceLock<Vec<Vec<u8>>>);

impl ServerCertVerifier for ChainRecorder {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = std::iter::once(leaf).chain(intermediates);
        self.0
            .get_or_init(|| chain.map(|der| der.to_vec()).collect());
        Err(Error::HandshakeNotComplete)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::HandshakeNotComplete)
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::HandshakeNotComplete)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        default_provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
