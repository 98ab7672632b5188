//! Runs a small HTTP server on loopback that sends scripted responses or forwards requests.

use crate::pki::Pki;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

/// A plain or TLS connection.
trait Duplex: Read + Write + Send {}

impl<L: Read + Write + Send> Duplex for L {}

/// A request whose body is read only on demand.
pub struct ReceivedRequest {
    /// Such as `GET /path?query`.
    pub what: String,
    /// Headers by lowercase name.
    pub headers: BTreeMap<String, String>,
    head: Vec<u8>,
    stream: BufReader<Box<dyn Duplex>>,
    socket: TcpStream,
}

/// A running server, stopped on drop.
#[derive(Debug)]
pub struct HttpServer {
    /// Such as `127.0.0.1:40181`.
    pub address: String,
    asked: Arc<Mutex<Vec<String>>>,
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl HttpServer {
    /// Starts a server that sends each response verbatim and then closes the connection.
    pub fn start(
        answer: impl Fn(&mut ReceivedRequest) -> Vec<u8> + Send + Sync + 'static,
    ) -> HttpServer {
        Self::start_with(None, answer)
    }

    /// Like `start`, but with TLS.
    pub fn start_tls(
        pki: &Pki,
        answer: impl Fn(&mut ReceivedRequest) -> Vec<u8> + Send + Sync + 'static,
    ) -> HttpServer {
        let certificate = CertificateDer::from_pem_file(&pki.server_cert).unwrap();
        let key = PrivateKeyDer::from_pem_file(&pki.server_key).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)
            .unwrap();
        Self::start_with(Some(Arc::new(config)), answer)
    }

    fn start_with(
        tls: Option<Arc<ServerConfig>>,
        answer: impl Fn(&mut ReceivedRequest) -> Vec<u8> + Send + Sync + 'static,
    ) -> HttpServer {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let asked = Arc::new(Mutex::new(Vec::new()));
        let is_over = Arc::new(AtomicBool::new(false));
        let (noted, over, answer) = (asked.clone(), is_over.clone(), Arc::new(answer));
        let thread = std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                if over.load(Ordering::Relaxed) {
                    return;
                }
                let (noted, answer, tls) = (noted.clone(), answer.clone(), tls.clone());
                std::thread::spawn(move || {
                    // A client that disconnects does not fail the test.
                    let Ok(mut request) = ReceivedRequest::read(stream, tls) else {
                        return;
                    };
                    let mut asked = noted.lock().unwrap_or_else(PoisonError::into_inner);
                    asked.push(request.what.clone());
                    drop(asked);
                    let answer = answer(&mut request);
                    let _ = request.stream.get_mut().write_all(&answer);
                    let _ = request.stream.get_mut().flush();
                    let _ = request.socket.shutdown(Shutdown::Both);
                });
            }
        });
        HttpServer {
            address,
            asked,
            is_over,
            thread: Some(thread),
        }
    }

    /// Returns the request lines received so far.
    #[must_use]
    pub fn requests(&self) -> Vec<String> {
        let asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        asked.clone()
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        // Wakes the accept loop.
        let _ = TcpStream::connect(&self.address);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl ReceivedRequest {
    fn read(socket: TcpStream, tls: Option<Arc<ServerConfig>>) -> io::Result<ReceivedRequest> {
        let line: Box<dyn Duplex> = match tls {
            Some(config) => {
                let connection = ServerConnection::new(config).map_err(io::Error::other)?;
                Box::new(StreamOwned::new(connection, socket.try_clone()?))
            }
            None => Box::new(socket.try_clone()?),
        };
        let mut stream = BufReader::new(line);
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if stream.read_until(b'\n', &mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let text = String::from_utf8_lossy(&head).into_owned();
        let mut lines = text.lines();
        let what = lines.next().unwrap_or_default();
        let what = what.trim_end_matches(" HTTP/1.1").to_string();
        let headers = lines.filter_map(|line| {
            let (name, value) = line.split_once(':')?;
            Some((name.to_ascii_lowercase(), value.trim().to_string()))
        });
        Ok(ReceivedRequest {
            what,
            headers: headers.collect(),
            head,
            stream,
            socket,
        })
    }

    /// Sends a request without a body and returns the raw response.
    #[must_use]
    pub fn send_raw(address: &str, what: &str, headers: &str) -> String {
        let mut stream = TcpStream::connect(address).unwrap();
        let head =
            format!("Host: {address}\r\nContent-Length: 0\r\nConnection: close\r\n{headers}");
        write!(stream, "{what} HTTP/1.1\r\n{head}\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }

    pub fn body(&mut self) -> Vec<u8> {
        let length = self.headers.get("content-length");
        let length = length.and_then(|length| length.parse().ok());
        let mut body = Vec::new();
        let mut content = (&mut self.stream).take(length.unwrap_or(0));
        let _ = content.read_to_end(&mut body);
        body
    }

    /// Tunnels the client to another server, as for `CONNECT`, until either side closes.
    pub fn connect_to(&self, address: &str) -> io::Result<()> {
        let server = TcpStream::connect(address)?;
        let mut client = self.socket.try_clone()?;
        client.write_all(b"HTTP/1.1 200 Connected\r\n\r\n")?;
        let (mut to, mut from) = (server.try_clone()?, client.try_clone()?);
        let sends = std::thread::spawn(move || {
            let _ = io::copy(&mut from, &mut to);
            to.shutdown(Shutdown::Write)
        });
        let copied = io::copy(&mut &server, &mut client);
        let _ = client.shutdown(Shutdown::Both);
        let _ = sends.join();
        copied.map(drop)
    }

    /// Replaces a header line before the request is forwarded.
    pub fn replace_header(&mut self, name: &str, line: &str) {
        self.head = self.head_with(name, line);
    }

    fn head_with(&self, name: &str, line: &str) -> Vec<u8> {
        let head = String::from_utf8_lossy(&self.head).into_owned();
        let is_other = |line: &&str| {
            let found = line.split_once(':');
            !found.is_some_and(|(found, _)| found.eq_ignore_ascii_case(name))
        };
        let lines = head.trim_end().split("\r\n").filter(is_other);
        let lines: Vec<_> = lines.chain([line]).collect();
        format!("{}\r\n\r\n", lines.join("\r\n")).into_bytes()
    }

    /// Like `forward`, for a proxy request with an absolute URL.
    pub fn forward_as_proxy(&mut self, address: &str, body: &[u8]) -> Vec<u8> {
        let head = String::from_utf8_lossy(&self.head).into_owned();
        self.head = head
            .replacen(&format!("http://{address}"), "", 1)
            .into_bytes();
        self.forward(address, body)
    }

    /// Forwards the request with this body and returns the raw response, which is empty if the
    /// server closes the connection.
    pub fn forward(&self, address: &str, body: &[u8]) -> Vec<u8> {
        let mut answer = Vec::new();
        if let Ok(mut server) = TcpStream::connect(address) {
            let _ = server.write_all(&self.head_with("Connection", "Connection: close"));
            let _ = server.write_all(body);
            let length = self.headers.get("content-length");
            let length = length.and_then(|length| length.parse().ok());
            // Half-close so that the server notices the truncated body. After a complete body, some
            // servers would treat this as a disconnect.
            if length.is_some_and(|length: usize| body.len() < length) {
                let _ = server.shutdown(Shutdown::Write);
            }
            let _ = server.read_to_end(&mut answer);
        }
        answer
    }
}

#[must_use]
pub fn http_response(status: u16, content: &str) -> Vec<u8> {
    let length = content.len();
    format!("HTTP/1.1 {status} -\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{content}")
        .into_bytes()
}
