//! Runs Azurite, Microsoft's Azure Blob Storage emulator, on loopback.

use crate::http_server::ReceivedRequest;
use crate::requirement::skip;
use ring::hmac;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

pub const ACCOUNT: &str = "lifeboat";
/// The account key, before Base64 encoding.
const KEY: &[u8] = b"geheim-geheim-geheim-geheim-gehe";
pub const CONTAINER: &str = "backups";
const VERSION: &str = "2021-06-08";

/// A running emulator, killed on drop.
pub struct Azurite {
    process: Child,
    /// Such as `127.0.0.1:40181`.
    pub address: String,
}

impl Azurite {
    /// Starts Azurite with its log in `dir`. Skips the test and returns `None` if it is not
    /// installed.
    #[must_use]
    pub fn start(dir: &Path) -> Option<Azurite> {
        let path = dir.join("azurite.log");
        let log = std::fs::File::create(&path).unwrap();
        // The kernel chooses the port.
        let started = Command::new("azurite-blob")
            .args(["--blobHost", "127.0.0.1", "--blobPort", "0"])
            .args(["--disableTelemetry", "--skipApiVersionCheck"])
            .arg("--inMemoryPersistence")
            .env("AZURITE_ACCOUNTS", format!("{ACCOUNT}:{}", base64(KEY)))
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn();
        let Ok(process) = started else {
            skip("no azurite-blob: install the npm package `azurite`");
            return None;
        };
        let start = Instant::now();
        let address = loop {
            let log = std::fs::read_to_string(&path).unwrap();
            let port = log.rsplit_once("successfully listens on http://127.0.0.1:");
            if let Some(port) = port.and_then(|(_, port)| port.split_whitespace().next()) {
                break format!("127.0.0.1:{port}");
            }
            assert!(start.elapsed() < Duration::from_secs(120), "{log}");
            std::thread::sleep(Duration::from_millis(20));
        };
        let server = Azurite { process, address };
        let create = format!(
            "PUT /{ACCOUNT}/{CONTAINER}?restype=container&{}",
            server.sas_token()
        );
        let created = ReceivedRequest::send_raw(
            &server.address,
            &create,
            &format!("x-ms-version: {VERSION}\r\n"),
        );
        assert!(created.contains(" 201 "), "{created}");
        Some(server)
    }

    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("http://{}/{ACCOUNT}", self.address)
    }

    /// Returns a connection string in the format of the Azure portal.
    #[must_use]
    pub fn connection_string(&self) -> String {
        format!(
            "DefaultEndpointsProtocol=http;AccountName={ACCOUNT};AccountKey={};BlobEndpoint={};",
            base64(KEY),
            self.endpoint()
        )
    }

    /// Returns a shared access signature with all permissions, valid for an hour:
    /// <https://learn.microsoft.com/rest/api/storageservices/create-account-sas>
    #[must_use]
    pub fn sas_token(&self) -> String {
        self.sas_token_with("rwdlac")
    }

    /// Returns a signature with the given permissions, such as `lc` for list and create.
    #[must_use]
    pub fn sas_token_with(&self, rights: &str) -> String {
        let (services, types) = ("b", "sco");
        let expires = in_an_hour();
        let text =
            format!("{ACCOUNT}\n{rights}\n{services}\n{types}\n\n{expires}\n\n\n{VERSION}\n\n");
        let key = hmac::Key::new(hmac::HMAC_SHA256, KEY);
        let signature = base64(hmac::sign(&key, text.as_bytes()).as_ref());
        let signature = signature.replace('+', "%2B").replace('/', "%2F");
        let signature = signature.replace('=', "%3D");
        let expires = expires.replace(':', "%3A");
        format!("sv={VERSION}&ss={services}&srt={types}&sp={rights}&se={expires}&sig={signature}")
    }
}

impl Drop for Azurite {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn in_an_hour() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let then = i64::try_from(now.as_secs()).unwrap() + 3600;
    let date = Command::new("date")
        .args(["-u", "-d", &format!("@{then}"), "+%Y-%m-%dT%H:%M:%SZ"])
        .output()
        .unwrap();
    String::from_utf8(date.stdout).unwrap().trim().into()
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let groups = bytes.chunks(3).flat_map(|group| {
        let mut three = [0; 4];
        three[1..=group.len()].copy_from_slice(group);
        let number = u32::from_be_bytes(three);
        let digit = |index: usize| {
            if index <= group.len() {
                char::from(DIGITS[(number >> (18 - 6 * index)) as usize & 63])
            } else {
                '='
            }
        };
        [digit(0), digit(1), digit(2), digit(3)]
    });
    groups.collect()
}
