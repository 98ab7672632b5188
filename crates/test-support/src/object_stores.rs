//! Runs an S3-compatible object store on loopback.

use crate::http_server::{HttpServer, ReceivedRequest, http_response};
use crate::reserved_port::ReservedPort;
use crate::store_programs::{self, REGION};
pub use crate::store_programs::{ADMINISTRATOR, USER};
use ring::digest::{SHA256, digest};
use ring::hmac;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A bucket with versioning and object lock.
pub const BUCKET: &str = "backups";
/// An unversioned bucket.
pub const PLAIN_BUCKET: &str = "plain";

/// A running S3 server, killed on drop.
pub struct TestS3Server {
    process: Child,
    /// Such as `127.0.0.1:40181`.
    pub address: String,
    /// Stands in for STS and the metadata service, so that no test contacts the real ones.
    others: HttpServer,
    dir: PathBuf,
}

impl TestS3Server {
    /// Starts the store under `dir`. Skips the test and returns `None` if it is not installed.
    #[must_use]
    pub fn start(dir: &Path) -> Option<TestS3Server> {
        // The test may keep its own files in `dir`.
        let dir = dir.join("object-store");
        std::fs::create_dir(&dir).unwrap();
        let port = ReservedPort::new();
        let address = format!("127.0.0.1:{}", port.number());
        let mut command = store_programs::server(&dir, &port)?;
        let log = std::fs::File::create(dir.join("store.log")).unwrap();
        let process = command
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let server = TestS3Server {
            process,
            address,
            others: HttpServer::start(|_| http_response(404, "")),
            dir: dir.clone(),
        };
        let start = Instant::now();
        while !server.is_ready() {
            let log = std::fs::read_to_string(dir.join("store.log"));
            assert!(start.elapsed() < Duration::from_secs(60), "{log:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
        store_programs::add_user(&dir, &server.address);
        let lock = ("x-amz-bucket-object-lock-enabled", "true");
        server.admin_request(&format!("PUT /{BUCKET}"), &[lock], "");
        server.admin_request(&format!("PUT /{PLAIN_BUCKET}"), &[], "");
        Some(server)
    }

    /// Returns the directory that holds the buckets.
    #[must_use]
    pub fn files(&self) -> PathBuf {
        self.dir.join("files")
    }

    /// Returns whether the store can list buckets. Some stores listen before they can.
    fn is_ready(&self) -> bool {
        let is_there = TcpStream::connect(&self.address).is_ok();
        is_there && {
            let answer = ask_as_administrator(&self.address, "GET /", &BTreeMap::new(), b"");
            answer.starts_with(b"HTTP/1.1 200")
        }
    }

    /// Sends a request as the administrator, asserts success, and returns the raw response.
    pub fn admin_request(&self, what: &str, headers: &[(&str, &str)], body: &str) -> String {
        let headers = headers.iter().map(|(n, v)| (n.to_string(), v.to_string()));
        let headers = headers.collect();
        let answer = ask_as_administrator(&self.address, what, &headers, body.as_bytes());
        let answer = String::from_utf8_lossy(&answer).into_owned();
        assert!(answer.starts_with("HTTP/1.1 2"), "{what}: {answer}");
        answer
    }

    /// Runs the `mc` commands that etcd-lifeboat prints to grant permissions. MinIO only.
    pub fn run_with_mc(&self, commands: &[String]) {
        store_programs::run_with_mc(&self.dir, commands);
    }

    /// Returns the key and version ID of every object version in a bucket.
    #[must_use]
    pub fn versions(&self, bucket: &str) -> Vec<(String, String)> {
        let listed = self.admin_request(&format!("GET /{bucket}?versions"), &[], "");
        let part = |text: &str, name: &str| {
            let (_, rest) = text.split_once(&format!("<{name}>"))?;
            Some(rest.split_once("</")?.0.to_string())
        };
        let listed = listed.replace("<DeleteMarker>", "<Version>");
        let versions = listed.split("<Version>").skip(1);
        let versions = versions.map(|one| part(one, "Key").zip(part(one, "VersionId")));
        versions.map(Option::unwrap).collect()
    }

    /// Tries to delete every object version with governance bypass. Returns how many deletions the
    /// store refused.
    #[must_use]
    pub fn try_delete_all_versions(&self) -> usize {
        let bypass = ("x-amz-bypass-governance-retention", "true");
        let bypass = BTreeMap::from([(bypass.0.to_string(), bypass.1.to_string())]);
        let versions = self.versions(BUCKET).into_iter();
        let refused = versions.filter(|(key, id)| {
            let what = format!("DELETE /{BUCKET}/{key}?versionId={id}");
            let answer = ask_as_administrator(&self.address, &what, &bypass, b"");
            !answer.starts_with(b"HTTP/1.1 2")
        });
        refused.count()
    }

    /// Returns the environment variables for a client. They confine it to loopback servers.
    #[must_use]
    pub fn client_env(&self) -> Vec<(&'static str, String)> {
        self.client_env_for(ADMINISTRATOR)
    }

    #[must_use]
    pub fn client_env_for(&self, (user, password): (&str, &str)) -> Vec<(&'static str, String)> {
        let mut settings = addresses(&self.address, &self.others.address);
        settings.push(("AWS_ACCESS_KEY_ID", user.into()));
        settings.push(("AWS_SECRET_ACCESS_KEY", password.into()));
        settings
    }
}

impl Drop for TestS3Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the region and endpoint variables for an S3 client, all on loopback.
#[must_use]
pub fn addresses(store: &str, others: &str) -> Vec<(&'static str, String)> {
    let others = format!("http://{others}");
    vec![
        ("AWS_REGION", REGION.into()),
        ("AWS_ENDPOINT_URL", format!("http://{store}")),
        ("AWS_ENDPOINT_URL_STS", others.clone()),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", others),
    ]
}

/// Forwards a request to a store with `what` as its request line, signed as the administrator.
#[must_use]
pub fn forward_as_administrator(
    address: &str,
    request: &mut ReceivedRequest,
    what: &str,
) -> Vec<u8> {
    let body = request.body();
    ask_as_administrator(address, what, &request.headers, &body)
}

/// Headers that are replaced when a request is signed again.
const OWN: [&str; 6] = [
    "authorization",
    "connection",
    "content-length",
    "host",
    "x-amz-content-sha256",
    "x-amz-date",
];

/// <https://docs.aws.amazon.com/AmazonS3/latest/API/sig-v4-header-based-auth.html>
fn ask_as_administrator(
    address: &str,
    what: &str,
    headers: &BTreeMap<String, String>,
    body: &[u8],
) -> Vec<u8> {
    let date = Command::new("date")
        .args(["-u", "+%Y%m%dT%H%M%SZ"])
        .output();
    let date = String::from_utf8(date.unwrap().stdout).unwrap();
    let date = date.trim();
    let hash = hex(digest(&SHA256, body).as_ref());
    let mut all = headers.clone();
    all.retain(|name, _| !OWN.contains(&name.as_str()));
    for (name, value) in [
        ("host", address),
        ("x-amz-content-sha256", &hash),
        ("x-amz-date", date),
    ] {
        all.insert(name.into(), value.into());
    }
    let is_signed = |name: &str| name == "host" || name.starts_with("x-amz-");
    let signed = all.iter().filter(|(name, _)| is_signed(name));
    let (names, lines): (Vec<_>, Vec<_>) = signed
        .map(|(name, value)| (name.as_str(), format!("{name}:{value}\n")))
        .unzip();
    let (names, lines) = (names.join(";"), lines.concat());
    let (method, url) = what.split_once(' ').unwrap();
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let query = query.split('&').filter(|part| !part.is_empty());
    let query = query.map(|part| {
        if part.contains('=') {
            part.to_string()
        } else {
            format!("{part}=")
        }
    });
    let mut query: Vec<_> = query.collect();
    query.sort_unstable();
    let canonical = format!(
        "{method}\n{path}\n{}\n{lines}\n{names}\n{hash}",
        query.join("&")
    );
    let scope = format!("{}/{REGION}/s3/aws4_request", &date[..8]);
    let canonical = hex(digest(&SHA256, canonical.as_bytes()).as_ref());
    let text = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{canonical}");
    let sign = |key: &[u8], text: &str| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key);
        hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
    };
    let (user, password) = ADMINISTRATOR;
    let key = format!("AWS4{password}").into_bytes();
    let key = scope.split('/').fold(key, |key, part| sign(&key, part));
    let signature = hex(&sign(&key, &text));
    let lines: String = all.iter().map(|(n, v)| format!("{n}: {v}\r\n")).collect();
    let length = body.len();
    let head = format!(
        "{what} HTTP/1.1\r\n{lines}Content-Length: {length}\r\nConnection: close\r\n\
         Authorization: AWS4-HMAC-SHA256 Credential={user}/{scope},SignedHeaders={names},Signature={signature}\r\n\r\n"
    );
    let mut stream = TcpStream::connect(address).unwrap();
    let mut answer = Vec::new();
    // A store can reject a request before reading all of it.
    let _ = stream.write_all(head.as_bytes());
    let _ = stream.write_all(body);
    let _ = stream.read_to_end(&mut answer);
    let _ = stream.shutdown(Shutdown::Both);
    answer
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
