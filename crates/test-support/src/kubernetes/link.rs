//! Provides a transparent TCP proxy whose connections can be cut.

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// A proxy on its own IPv4 port, and on IPv6 where available.
pub(super) struct CuttableProxy {
    port: u16,
    open: Arc<watch::Sender<bool>>,
}

impl CuttableProxy {
    /// Starts a proxy to a loopback port. It lives as long as the runtime.
    pub(super) async fn to(port: u16) -> CuttableProxy {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let own_port = listener.local_addr().unwrap().port();
        let open = Arc::new(watch::Sender::new(true));
        tokio::spawn(serve(listener, port, open.clone()));
        if let Ok(listener) = TcpListener::bind((Ipv6Addr::LOCALHOST, own_port)).await {
            tokio::spawn(serve(listener, port, open.clone()));
        }
        CuttableProxy {
            port: own_port,
            open,
        }
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn cut(&self) {
        self.open.send_replace(false);
    }

    pub(super) fn heal(&self) {
        self.open.send_replace(true);
    }

    pub(super) fn is_open(&self) -> bool {
        *self.open.borrow()
    }
}

async fn serve(listener: TcpListener, port: u16, state: Arc<watch::Sender<bool>>) {
    loop {
        let Ok((client, _)) = listener.accept().await else {
            continue;
        };
        let mut state = state.subscribe();
        tokio::spawn(async move {
            // While the link is cut, new connections get no answer, and open connections break.
            if state.wait_for(|open| *open).await.is_err() {
                return;
            }
            tokio::select! {
                () = pass(client, port) => {}
                _ = state.wait_for(|open| !open) => {}
            }
        });
    }
}

async fn pass(mut client: TcpStream, port: u16) {
    let server = SocketAddr::from(([127, 0, 0, 1], port));
    if let Ok(mut server) = TcpStream::connect(server).await {
        let _ = client.set_nodelay(true);
        let _ = server.set_nodelay(true);
        let _ = copy_bidirectional(&mut client, &mut server).await;
    }
}
