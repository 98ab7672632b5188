//! Runs proxies and a load balancer in front of a test's API server.

use base64::Engine;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use test_support::kubernetes::cluster::TestCluster;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

pub(crate) const USER: &str = "corp\\alice";
pub(crate) const PASSWORD: &str = "hunter2@:/";
/// The user and password, percent-encoded for a URL.
pub(crate) const USERINFO: &str = "corp%5Calice:hunter2%40%3A%2F";

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Http,
    Https,
    Socks5,
    /// Forwards TCP, and closes a connection that is idle for this long.
    LoadBalancer(Duration),
}

/// Ends with the cluster. The proxies require [`USER`] and [`PASSWORD`], and connect only to their
/// one backend, if the client asks for that backend's port.
pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    connections: Arc<AtomicUsize>,
}

impl Proxy {
    pub(crate) fn start(
        cluster: &TestCluster,
        kind: Kind,
        host: &str,
        backend: SocketAddr,
    ) -> Proxy {
        let tls = acceptor(&cluster.dir().join("pki"));
        let connections = Arc::new(AtomicUsize::new(0));
        let counter = connections.clone();
        let listener = cluster.block_on(TcpListener::bind((host, 0))).unwrap();
        let address = listener.local_addr().unwrap();
        let accept = async move {
            while let Ok((client, _)) = listener.accept().await {
                counter.fetch_add(1, Ordering::SeqCst);
                let tls = tls.clone();
                tokio::spawn(async move {
                    match kind {
                        Kind::Http => connect(client, backend).await,
                        Kind::Https => connect(tls.accept(client).await?, backend).await,
                        Kind::Socks5 => socks5(client, backend).await,
                        Kind::LoadBalancer(idle) => forward(client, backend, idle).await,
                    }
                });
            }
        };
        cluster.block_on(async { drop(tokio::spawn(accept)) });
        Proxy {
            address,
            connections,
        }
    }

    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }
}

/// kubectl verifies a proxy with the cluster's CA, so the proxy uses the API server's certificate.
fn acceptor(pki: &Path) -> TlsAcceptor {
    let certificate = CertificateDer::from_pem_file(pki.join("apiserver.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(pki.join("apiserver.key")).unwrap();
    let config = rustls::ServerConfig::builder().with_no_client_auth();
    Arc::new(config.with_single_cert(vec![certificate], key).unwrap()).into()
}

trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

async fn connect(mut client: impl Stream, backend: SocketAddr) -> io::Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(client.read_u8().await?.into());
    }
    let basic = base64::engine::general_purpose::STANDARD.encode(format!("{USER}:{PASSWORD}"));
    if !head.contains(&format!("Proxy-Authorization: Basic {basic}\r\n")) {
        return client.write_all(b"HTTP/1.1 407 Denied\r\n\r\n").await;
    }
    if !head.starts_with("CONNECT ") || !head.contains(&format!(":{} HTTP/1.1", backend.port())) {
        return client.write_all(b"HTTP/1.1 403 Denied\r\n\r\n").await;
    }
    client.write_all(b"HTTP/1.1 200 Connected\r\n\r\n").await?;
    client.flush().await?;
    forward(client, backend, Duration::MAX).await
}

/// RFC 1928 and RFC 1929.
async fn socks5(mut client: TcpStream, backend: SocketAddr) -> io::Result<()> {
    async fn field(client: &mut TcpStream) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; client.read_u8().await?.into()];
        client.read_exact(&mut bytes).await?;
        Ok(bytes)
    }
    let (_version, _methods) = (client.read_u8().await?, field(&mut client).await?);
    client.write_all(&[5, 2]).await?;
    let _version = client.read_u8().await?;
    let (user, password) = (field(&mut client).await?, field(&mut client).await?);
    if user != USER.as_bytes() || password != PASSWORD.as_bytes() {
        return client.write_all(&[1, 1]).await;
    }
    client.write_all(&[1, 0]).await?;
    // A request to connect to a name: Go leaves resolving it to the proxy.
    let (request, _name) = (client.read_u32().await?, field(&mut client).await?);
    if request != 0x0501_0003 || client.read_u16().await? != backend.port() {
        return Ok(());
    }
    client.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await?;
    forward(client, backend, Duration::MAX).await
}

async fn forward(mut client: impl Stream, backend: SocketAddr, idle: Duration) -> io::Result<()> {
    let mut server = TcpStream::connect(backend).await?;
    let (mut up, mut down) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    loop {
        tokio::select! {
            count = client.read(&mut up) => match count? {
                0 => return Ok(()),
                count => server.write_all(&up[..count]).await?,
            },
            count = server.read(&mut down) => match count? {
                0 => return Ok(()),
                count => {
                    client.write_all(&down[..count]).await?;
                    client.flush().await?;
                }
            },
            () = tokio::time::sleep(idle) => return Ok(()),
        }
    }
}
