//! Opens TCP connections that are read through a buffer.
//!
//! rustls reads about one TLS record at a time (`prepare_read` in `msgs/deframer/buffers.rs`). A
//! snapshot of 21 MiB took 1,566 reads from the socket that way, and 203 with this buffer.

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tonic::codegen::http::Uri;
use tonic::codegen::{BoxFuture, Service, StdError};

const BUFFER_BYTES: usize = 128 << 10;

pub(super) struct BufferedConnector(HttpConnector);

impl BufferedConnector {
    pub(super) fn new(timeout: Duration) -> Self {
        let mut tcp = HttpConnector::new();
        // tonic adds TLS to the connection.
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        // The timeout is divided among the addresses of a host name.
        tcp.set_connect_timeout(Some(timeout));
        BufferedConnector(tcp)
    }
}

impl Service<Uri> for BufferedConnector {
    type Response = TokioIo<BufReader<TcpStream>>;
    type Error = StdError;
    type Future = BoxFuture<Self::Response, StdError>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.0.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.0.call(uri);
        Box::pin(async move {
            let socket = connecting.await?.into_inner();
            Ok(TokioIo::new(BufReader::with_capacity(BUFFER_BYTES, socket)))
        })
    }
}
