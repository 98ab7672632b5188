//! Simulates a slow connection to the API server that breaks a given number of times during large
//! transfers.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

pub(crate) struct UnreliableLink {
    pub(crate) kubeconfig: PathBuf,
}

impl UnreliableLink {
    pub(crate) fn to(kubeconfig: &Path, dir: &Path, cuts: usize) -> UnreliableLink {
        let text = std::fs::read_to_string(kubeconfig).unwrap();
        let server = text.split("https://").nth(1).unwrap();
        let server: String = server
            .chars()
            .take_while(|char| char.is_ascii_digit() || matches!(char, '.' | ':'))
            .collect();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let own = listener.local_addr().unwrap().to_string();
        let path = dir.join(format!("bad-way-{cuts}"));
        std::fs::write(&path, text.replace(&server, &own)).unwrap();
        let cuts_left = Arc::new(AtomicUsize::new(cuts));
        // Ends with the test.
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let server = TcpStream::connect(&server).unwrap();
                let cuts_left = cuts_left.clone();
                let (mut up, mut down) = (
                    (client.try_clone().unwrap(), server.try_clone().unwrap()),
                    (server, client),
                );
                std::thread::spawn(move || std::io::copy(&mut up.0, &mut up.1));
                std::thread::spawn(move || slowly(&mut down.0, &mut down.1, &cuts_left));
            }
        });
        UnreliableLink { kubeconfig: path }
    }
}

fn slowly(from: &mut TcpStream, to: &mut TcpStream, cuts_left: &AtomicUsize) {
    const CUT_AFTER_BYTES: usize = 5 << 20;
    let mut passed = 0;
    let mut chunk = vec![0; 10_000];
    loop {
        let count = from.read(&mut chunk).unwrap_or(0);
        if count == 0 || to.write_all(&chunk[..count]).is_err() {
            break;
        }
        passed += count;
        if passed > CUT_AFTER_BYTES {
            let left = cuts_left.load(Ordering::Relaxed);
            if left > 0 {
                cuts_left.store(left - 1, Ordering::Relaxed);
                break;
            }
        }
        std::thread::sleep(Duration::from_micros(300));
    }
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
