//! Defines the result of etcd detection and its errors.

use crate::additional_etcds::AdditionalEtcd;
use crate::api_server_files::{ApiServerConfig, ReferencedFile};
use crate::etcd_settings::FlagSettings;
use crate::node_files::{NodeFiles, normalize_path, parent, strip_dir};
use crate::static_pod::StaticPod;
use kubernetes_objects::encryption_config::{self, EncryptedResources};
use serde::{Deserialize, Serialize};
use std::io;
use text::shell::ShellCommand;

/// etcd's default endpoint, used if no file sets another one.
pub(super) const DEFAULT_CLIENT_URL: &str = "http://127.0.0.1:2379";

/// The distribution or installer that runs etcd on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Platform {
    /// A static pod managed by OpenShift's etcd operator.
    OpenShift,
    Kubeadm,
    Rke2,
    K3s,
    MicroShift,
    /// A systemd service with kubespray's environment file.
    Kubespray,
    Kops,
    K0s,
    Talos,
    /// Any other systemd service.
    Systemd,
    /// No known platform: an etcd at the default endpoint is assumed.
    #[serde(other)]
    Plain,
}

impl Platform {
    /// Returns the name stored in backup metadata.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Platform::OpenShift => "openshift",
            Platform::Kubeadm => "kubeadm",
            Platform::Rke2 => "rke2",
            Platform::K3s => "k3s",
            Platform::MicroShift => "microshift",
            Platform::Kubespray => "kubespray",
            Platform::Kops => "kops",
            Platform::K0s => "k0s",
            Platform::Talos => "talos",
            Platform::Systemd => "systemd",
            Platform::Plain => "plain",
        }
    }
}

/// The endpoint, certificates and files of a node's etcd member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LocatedEtcd {
    pub platform: Platform,
    /// The files that the settings were read from. Empty for `Plain`.
    pub found_in: Vec<String>,
    /// The client URL of the local member.
    pub endpoint: String,
    /// The configured metrics URLs. Empty if metrics are served at `endpoint`.
    #[serde(skip)]
    pub metrics_urls: Vec<String>,
    /// The path of the CA certificate. `None` without TLS.
    pub cacert: Option<String>,
    /// The path of the client certificate. `None` without TLS, or if none is configured.
    pub cert: Option<String>,
    /// The path of the private key for `cert`.
    pub key: Option<String>,
    pub data_dir: Option<String>,
    /// The files and directories to archive.
    pub resources: Vec<String>,
    /// The directory that paths in the archive are relative to.
    pub archive_root: String,
    /// The files that should be archived but do not exist.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// Warnings about files that a restore on a new machine needs but this process cannot see.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_archived: Vec<String>,
    /// The API server's encryption-at-rest configuration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub encryption: Vec<EncryptedResources>,
    /// The API server's version, if its static pod manifest shows it.
    #[serde(skip)]
    pub kubernetes: Option<String>,
    /// Additional etcd clusters that store some resources, such as events.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<AdditionalEtcd>,
}

impl LocatedEtcd {
    /// Creates a `Plain` etcd for which only the endpoint is known.
    #[must_use]
    pub fn from_endpoint(endpoint: String, found_in: Vec<String>) -> Self {
        LocatedEtcd {
            platform: Platform::Plain,
            found_in,
            endpoint,
            metrics_urls: Vec::new(),
            cacert: None,
            cert: None,
            key: None,
            data_dir: None,
            resources: Vec::new(),
            archive_root: "/".into(),
            missing: Vec::new(),
            not_archived: Vec::new(),
            encryption: Vec::new(),
            kubernetes: None,
            others: Vec::new(),
        }
    }

    /// Loads the key names from the encryption configuration at `path`.
    pub(super) fn read_encryption(&mut self, path: &str, files: &dyn NodeFiles) {
        let text = match files.read(path) {
            Ok(Some(text)) => text,
            Ok(None) => return,
            Err(error) => return self.missing.push(format!("{path}: {error}")),
        };
        match encryption_config::parse(&text) {
            Ok(encryption) => self.encryption = encryption,
            Err(problem) => self.missing.push(format!(
                "cannot read the encryption key names: {path}: {problem}"
            )),
        }
    }

    fn add_api_server(&mut self, server: ApiServerConfig, files: &dyn NodeFiles) {
        self.missing.extend(server.problems);
        self.kubernetes = server.version;
        for file in server.files {
            let ReferencedFile { path, flag } = &file;
            let Some(resolved) = files.resolve_file(path) else {
                let problem = format!(
                    "cannot archive {path} (referenced by kube-apiserver's --{flag} flag): \
                     it does not exist, is not a regular file, or is not visible to this \
                     process"
                );
                if file.is_system_file() {
                    self.missing.push(problem)
                } else {
                    self.not_archived.push(problem)
                }
                continue;
            };
            let is_inside = |dir: &String| strip_dir(&resolved, dir).is_some();
            if !self.resources.iter().any(is_inside) {
                self.resources.push(resolved.clone());
            }
            if resolved != normalize_path(path) {
                let note = format!(
                    "{path}: resolves to {resolved} through a symlink; archiving the target instead"
                );
                self.missing.push(note);
            }
        }
        if let Some(path) = server.encryption {
            self.read_encryption(&path, files);
        }
        // Keep the first entry for each name: it comes from that etcd's own service and is more
        // complete.
        for etcd in server.etcds {
            if !self.others.iter().any(|known| known.name == etcd.name) {
                self.others.push(etcd);
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum PlatformError {
    #[error("cannot read {path}: {source}")]
    Read { path: String, source: io::Error },
    #[error(
        "{path}: {problem}. To bypass auto-detection, specify the etcd member with \
         --endpoints, --cacert, --cert and --key, and the files to archive with --config-dir"
    )]
    Incomplete { path: String, problem: String },
    #[error("this node has no etcd to back up: {0}")]
    NoEtcd(String),
    /// Unlike `Incomplete`, this cannot be bypassed with flags.
    #[error("{path}: {problem}")]
    CannotJoin { path: String, problem: String },
}

impl PlatformError {
    pub(super) fn incomplete(path: &str, problem: impl ToString) -> Self {
        PlatformError::Incomplete {
            path: path.into(),
            problem: problem.to_string(),
        }
    }
}

pub(super) fn read_node_file(
    files: &dyn NodeFiles,
    path: &str,
) -> Result<Option<String>, PlatformError> {
    files.read(path).map_err(|source| PlatformError::Read {
        path: path.into(),
        source,
    })
}

/// Reads the container called `name` from a static pod manifest, if the file exists.
pub(super) fn read_static_pod(
    files: &dyn NodeFiles,
    path: &str,
    name: &str,
) -> Result<Option<StaticPod>, PlatformError> {
    let pod = read_node_file(files, path)?.map(|text| StaticPod::parse(&text, name));
    pod.transpose()
        .map_err(|error| PlatformError::incomplete(path, error))
}

/// Reads the settings in etcd's configuration file, if it exists.
pub(super) fn read_etcd_config(
    files: &dyn NodeFiles,
    path: &str,
) -> Result<Option<FlagSettings>, PlatformError> {
    let settings = read_node_file(files, path)?.map(|text| FlagSettings::from_config_file(&text));
    settings
        .transpose()
        .map_err(|error| PlatformError::incomplete(path, error))
}

/// Returns the paths of the certificate and the key that share `stem`.
pub(super) fn key_pair(stem: &str) -> (String, String) {
    (format!("{stem}.crt"), format!("{stem}.key"))
}

/// Builds the error message for a directory that pods mount only with `--node-directory`.
pub(super) fn not_visible_message(subject: &str, dir: &str) -> String {
    let flag = ShellCommand::fragment().option("--node-directory=", dir);
    format!(
        "{subject} does not exist or is not visible to this process. To mount it into the backup \
         pods, reinstall the operator with {flag}"
    )
}

/// A detected member whose certificate files have not been checked yet.
pub(super) struct MemberCandidate {
    pub(super) platform: Platform,
    pub(super) found_in: Vec<String>,
    pub(super) endpoint: String,
    /// The path of the CA certificate, which may not exist.
    pub(super) ca: Option<String>,
    /// Possible paths of a client certificate and its key. The first pair that exists is used.
    pub(super) clients: Vec<(String, String)>,
    pub(super) data_dir: Option<String>,
    /// The files and directories to archive, if they exist.
    pub(super) resources: Vec<String>,
    pub(super) api_server: ApiServerConfig,
}

impl MemberCandidate {
    fn missing_ca_message(&self, ca: &str, files: &dyn NodeFiles) -> String {
        let subject = format!("the CA certificate {ca}");
        let ca_dir = parent(ca);
        if ca_dir.is_empty() || files.exists(ca_dir) {
            return format!("{subject} does not exist");
        }
        // The client certificate's directory often contains the CA's, so one mount covers both.
        let clients = self.clients.first().map(|(cert, _)| parent(cert));
        let common_dir =
            clients.filter(|dir| !dir.is_empty() && ca_dir.starts_with(&format!("{dir}/")));
        not_visible_message(&subject, common_dir.unwrap_or(ca_dir))
    }

    /// Checks that the certificates exist and collects the files to archive.
    pub(super) fn resolve(self, files: &dyn NodeFiles) -> Result<LocatedEtcd, PlatformError> {
        let source = self.found_in.last().cloned().unwrap_or_default();
        let incomplete = |problem: String| PlatformError::incomplete(&source, problem);
        let (mut cacert, mut client) = (None, None);
        if self.endpoint.starts_with("https://") {
            let ca = self.ca.clone().ok_or_else(|| {
                incomplete(
                    "no etcd CA certificate is configured (etcd's --trusted-ca-file or \
                     kube-apiserver's --etcd-cafile flag)"
                        .into(),
                )
            })?;
            if !files.exists(&ca) {
                return Err(incomplete(self.missing_ca_message(&ca, files)));
            }
            let exist = |(cert, key): &&(String, String)| files.exists(cert) && files.exists(key);
            let found = self.clients.iter().find(exist);
            if found.is_none() && !self.clients.is_empty() {
                let names: Vec<_> = self.clients.iter().map(|(cert, _)| cert.as_str()).collect();
                return Err(incomplete(format!(
                    "cannot find a client certificate and its key; tried {}",
                    names.join(" and ")
                )));
            }
            cacert = Some(ca);
            client = found.cloned();
        }
        let (cert, key) = client.unzip();
        let mut resources = self.resources;
        resources.retain(|path| files.exists(path));
        let mut found = LocatedEtcd {
            platform: self.platform,
            cacert,
            cert,
            key,
            data_dir: self.data_dir,
            resources,
            ..LocatedEtcd::from_endpoint(self.endpoint, self.found_in)
        };
        found.add_api_server(self.api_server, files);
        Ok(found)
    }
}
