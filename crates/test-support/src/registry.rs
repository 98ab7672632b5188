//! Runs a private image registry with TLS and optional password authentication.

use crate::pki::{CertificateAuthority, CertificateSubject};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The user name and password.
pub const USER: (&str, &str) = ("reader", "of-the-tests");
/// The credentials as `htpasswd -B` writes them.
const HTPASSWD: &str = "reader:$2a$05$jO2AhdK6gr4iOot60PyyhuYM/jSulPfC.R9x30hNSxEAjr7aRm/pq\n";

/// Who may use a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegistryAccess {
    Everyone,
    /// Only [`USER`].
    WithPassword,
}

/// A running registry, killed on drop.
#[derive(Debug)]
pub struct TestRegistry {
    process: Child,
    /// The host and port, as used in image references.
    pub address: String,
    /// The certificate of the authority that clients must trust.
    pub ca: PathBuf,
    /// The credentials file for `REGISTRY_AUTH_FILE` and `DOCKER_CONFIG`.
    pub login: PathBuf,
}

impl TestRegistry {
    /// Starts a registry on a free port of `ip`, with its files in `dir`. `command` may run it in
    /// another network.
    pub fn start(
        mut command: Command,
        ip: &str,
        dir: &Path,
        users: RegistryAccess,
    ) -> TestRegistry {
        let file = |name: &str, text: &str| {
            let path = dir.join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let authority = CertificateAuthority::new();
        let (cert, key) = authority.issue(CertificateSubject {
            name: "registry",
            organization: None,
            hosts: &[ip],
        });
        let (cert, key) = (file("registry.crt", &cert), file("registry.key", &key));
        let passwords = file("htpasswd", HTPASSWD);
        let auth = match users {
            RegistryAccess::Everyone => String::new(),
            RegistryAccess::WithPassword => format!(
                "auth: {{htpasswd: {{realm: tests, path: {}}}}}\n",
                passwords.display()
            ),
        };
        let config = format!(
            "version: 0.1\nlog: {{level: info}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\n\
             {auth}\
             http: {{addr: '{ip}:0', tls: {{certificate: {}, key: {}}}}}\n",
            dir.join("images").display(),
            cert.display(),
            key.display(),
        );
        let mut process = command
            .arg("serve")
            .arg(file("registry.yaml", &config))
            .stderr(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let mut log = BufReader::new(process.stderr.take().unwrap()).lines();
        // Such as `msg="listening on 127.0.0.1:40181, tls"`.
        let line = log.by_ref().map_while(Result::ok);
        let address = line
            .filter_map(|line| {
                let (_, rest) = line.split_once("listening on ")?;
                Some(rest.split(',').next()?.to_string())
            })
            .next()
            .expect("the registry says where it listens");
        // The registry blocks unless its log is drained.
        std::thread::spawn(move || log.for_each(drop));
        TestRegistry {
            process,
            ca: file("ca.crt", &authority.pem()),
            login: file("config.json", &login(&address)),
            address,
        }
    }
}

/// Returns the credentials in the format of `docker login`.
fn login(address: &str) -> String {
    format!("{{\"auths\": {{\"{address}\": {{\"auth\": \"cmVhZGVyOm9mLXRoZS10ZXN0cw==\"}}}}}}")
}

impl Drop for TestRegistry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
