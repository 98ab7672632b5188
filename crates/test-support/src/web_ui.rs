//! Starts the web UI, and requests its pages as a signed-in browser would.

use crate::requirement::{scaled_timeout, skip};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A running UI, which is killed when this is dropped.
pub struct RunningUi {
    pub child: Child,
    address: String,
    cookie: String,
}

impl RunningUi {
    /// Runs a `ui` command and signs in.
    pub fn start(command: &mut Command) -> Self {
        Self::try_start(command).expect("a sign-in URL")
    }

    /// Like `start`, but returns `None` if the command exits without serving the UI.
    pub fn try_start(command: &mut Command) -> Option<Self> {
        let child = command
            .arg("--no-browser")
            .stdout(Stdio::piped())
            .spawn()
            .expect("start the UI");
        let mut ui = RunningUi {
            child,
            address: String::new(),
            cookie: String::new(),
        };
        let mut url = String::new();
        BufReader::new(ui.child.stdout.as_mut().expect("stdout"))
            .read_line(&mut url)
            .expect("read the URL");
        let (address, query) = url.trim().trim_start_matches("http://").split_once('/')?;
        ui.address = address.into();
        let response = ui.get(&format!("/{query}"));
        let cookie = response
            .lines()
            .find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
        ui.cookie = cookie.expect("a cookie").into();
        Some(ui)
    }

    /// Returns the response, including its status line and headers.
    pub fn get(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(&self.address).expect("connect to the UI");
        let request = format!(
            "GET {path} HTTP/1.0\r\nHost: localhost\r\nCookie: {}\r\n\r\n",
            self.cookie
        );
        stream
            .write_all(request.as_bytes())
            .expect("send a request");
        let mut response = String::new();
        stream
            .read_to_string(&mut response)
            .expect("read the response");
        response
    }

    /// Waits until a page is fully indexed and contains `text`.
    pub fn wait_for(&self, path: &str, text: &str) -> String {
        let deadline = Instant::now() + scaled_timeout(Duration::from_secs(300));
        loop {
            let start = Instant::now();
            let page = self.get(path);
            if page.contains(text) && !page.contains("data-partial") {
                return page;
            }
            assert!(
                Instant::now() < deadline,
                "{path} does not show {text:?}: {page}"
            );
            // Leave the CPU to the indexer.
            std::thread::sleep(Duration::from_millis(200).max(start.elapsed() * 4));
        }
    }
}

impl Drop for RunningUi {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the path of the browser test. Skips the current test if Chromium or Playwright is missing.
pub fn require_browser_test() -> Option<PathBuf> {
    let ui = Path::new(env!("CARGO_MANIFEST_DIR")).join("../ui");
    if Command::new("chromium").arg("--version").output().is_err()
        || !ui.join("node_modules").exists()
    {
        skip("install chromium, and run `npm ci` in crates/ui");
        return None;
    }
    Some(ui.join("tests/browser.js"))
}
