//! Stores a sidecar's API server credential and the last known `Backup` next to the backups.
//!
//! A static pod cannot have a service account, so an administrator creates a token for each node
//! and the server renews it. The token is bound to the Node and is revoked when the Node is
//! deleted.
//!
//! A client certificate could not be revoked, and each renewal would need manual approval.

use cluster_api::resources::BackupSpec;
use cluster_client::object_names::SIDECAR_ACCOUNT;
use cluster_client::{ConnectError, api_error_message};
use disk::durable_file;
use disk::regular_file::read_small;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{Node, ServiceAccount};
use kube::api::{Api, PostParams};
use kube::config::AuthInfo;
use kube::{Client, Config, ResourceExt};
use repository::directory::{Repository, RepositoryError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::error::Elapsed;

const DIRECTORY: &str = ".sidecar";
const CREDENTIAL_FILE: &str = "credential.json";
const SPEC_FILE: &str = "backup.json";
const RETENTION_TIERS_FILE: &str = "history.json";
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_BYTES: u64 = 1 << 20;
/// The requested token lifetime. A node that is down for longer needs a new token created manually.
const TOKEN_LIFETIME: SignedDuration = SignedDuration::from_hours(30 * 24);
/// A token is renewed after 1/30 of its lifetime, which may be shorter than requested.
const RENEWAL_DIVISOR: i32 = 30;

/// A file in the state directory that cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SidecarFileError {
    #[error("cannot read credential file {0}: {1}")]
    ReadCredential(PathBuf, io::Error),
    #[error("{0} is not a valid etcd-lifeboat credential file")]
    InvalidCredential(PathBuf),
    #[error("cannot read the cached Backup resource from {0}: {1}; waiting for the API server")]
    ReadSpec(PathBuf, io::Error),
    #[error("cannot parse the cached Backup resource in {0}: {1}; waiting for the API server")]
    InvalidSpec(PathBuf, serde_json::Error),
}

/// The state directory of a server in a static pod.
#[derive(Debug, Clone)]
pub(crate) struct SidecarDir(PathBuf);

/// A node-bound token and the details needed to connect to the API server.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SidecarKubeCredential {
    /// The URL of the API server.
    server: String,
    /// The name expected in the API server's certificate, if it differs from the URL's host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tls_server_name: Option<String>,
    /// The API server's CA certificates, in DER.
    certificate_authorities: Vec<ByteString>,
    /// The namespace of the service account.
    namespace: String,
    node: String,
    node_uid: String,
    token: String,
    /// According to this node's clock.
    issued_at: Timestamp,
    expires_at: Timestamp,
}

impl SidecarDir {
    pub(crate) fn new(backups: &Path) -> SidecarDir {
        SidecarDir(backups.join(DIRECTORY))
    }

    pub(crate) fn credential(&self) -> Result<SidecarKubeCredential, SidecarFileError> {
        let path = self.0.join(CREDENTIAL_FILE);
        let bytes = read_small(&path, MAX_BYTES)
            .map_err(|error| SidecarFileError::ReadCredential(path.clone(), error))?;
        // Discard the parser's error, which could quote the token.
        serde_json::from_slice(&bytes).map_err(|_| SidecarFileError::InvalidCredential(path))
    }

    pub(crate) fn store_credential(&self, credential: &SidecarKubeCredential) -> io::Result<()> {
        self.store(CREDENTIAL_FILE, &serde_json::to_vec_pretty(credential)?)
    }

    pub(crate) fn cached_spec(&self) -> Result<Option<BackupSpec>, SidecarFileError> {
        let path = self.0.join(SPEC_FILE);
        let bytes = match read_small(&path, MAX_BYTES) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(SidecarFileError::ReadSpec(path, error)),
        };
        serde_json::from_slice(&bytes).map_err(|error| SidecarFileError::InvalidSpec(path, error))
    }

    /// Caches the spec if it has changed.
    pub(crate) fn store_spec(&self, spec: Option<&BackupSpec>) -> io::Result<()> {
        let json = serde_json::to_vec_pretty(&spec)?;
        let cached = read_small(&self.0.join(SPEC_FILE), MAX_BYTES);
        if cached.is_ok_and(|cached| cached == json) {
            return Ok(());
        }
        self.store(SPEC_FILE, &json)
    }

    /// Returns the cached tiered retention annotations, if any.
    pub(crate) fn cached_retention_tiers(&self) -> BTreeMap<String, String> {
        let read = read_small(&self.0.join(RETENTION_TIERS_FILE), MAX_BYTES);
        let cached = read
            .ok()
            .and_then(|json| serde_json::from_slice(&json).ok());
        cached.unwrap_or_default()
    }

    /// Caches the tiered retention annotations if they have changed.
    pub(crate) fn store_retention_tiers(
        &self,
        annotations: &BTreeMap<String, String>,
    ) -> io::Result<()> {
        if *annotations == self.cached_retention_tiers() {
            return Ok(());
        }
        let json = serde_json::to_vec_pretty(annotations)?;
        self.store(RETENTION_TIERS_FILE, &json)
    }

    fn store(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        if !self.0.is_dir() {
            durable_file::create_dir_all(&self.0)?;
        }
        durable_file::replace(&self.0.join(name), bytes)?;
        durable_file::sync_dir(&self.0)
    }
}

/// Kubernetes 1.29 and 1.30 need this feature gate, off by default, to bind a token to a Node
/// (kubernetes: pkg/features/kube_features.go). The API server's error names the gate
/// (pkg/registry/core/serviceaccount/storage/token.go).
const NODE_BINDING_GATE: &str = "ServiceAccountTokenNodeBinding";

#[derive(Debug, thiserror::Error)]
pub enum SidecarCredentialError {
    #[error("the API server is not responding")]
    Timeout(#[from] Elapsed),
    #[error("{}", api_error_message(.0))]
    Api(Box<kube::Error>),
    #[error("cannot read Node {node}: {}", api_error_message(.error))]
    ReadNode {
        node: String,
        error: Box<kube::Error>,
    },
    #[error("Node {0} not found: specify this node's name as shown by `kubectl get nodes`")]
    NodeNotFound(String),
    #[error(
        "this API server does not issue node-bound tokens, which the sidecar requires. \
         Upgrade to Kubernetes 1.31 or later, or start every API server with \
         --feature-gates={NODE_BINDING_GATE}=true. Alternatively, run the backup server as a \
         DaemonSet, which does not need these tokens"
    )]
    NodeBindingDisabled,
    #[error(
        "cannot create a token for ServiceAccount {SIDECAR_ACCOUNT} in namespace {namespace}: {reason}"
    )]
    TokenRefused { namespace: String, reason: String },
    #[error("the API server's response contains no token")]
    NoToken,
    #[error("invalid API server URL {0:?} in the credential file")]
    InvalidUrl(String),
    #[error("cannot use the credential: {0}")]
    Unusable(Box<ConnectError>),
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
}

fn token_error(namespace: &str, error: &kube::Error) -> SidecarCredentialError {
    let reason = api_error_message(error);
    if reason.contains(NODE_BINDING_GATE) {
        return SidecarCredentialError::NodeBindingDisabled;
    }
    let namespace = namespace.into();
    SidecarCredentialError::TokenRefused { namespace, reason }
}

impl SidecarKubeCredential {
    /// Creates a node's credential with the permissions of `client`.
    pub async fn create(
        config: &Config,
        client: &Client,
        namespace: &str,
        node: &str,
    ) -> Result<SidecarKubeCredential, SidecarCredentialError> {
        let request = Self::request(config, client, namespace, node);
        tokio::time::timeout(CREATE_TIMEOUT, request).await?
    }

    async fn request(
        config: &Config,
        client: &Client,
        namespace: &str,
        node: &str,
    ) -> Result<SidecarKubeCredential, SidecarCredentialError> {
        let nodes: Api<Node> = Api::all(client.clone());
        let object = nodes.get_opt(node).await;
        let object = object.map_err(|error| SidecarCredentialError::ReadNode {
            node: node.into(),
            error: error.into(),
        })?;
        let object = object.ok_or_else(|| SidecarCredentialError::NodeNotFound(node.into()))?;
        let authorities = config.root_cert.iter().flatten();
        let new = SidecarKubeCredential {
            server: config.cluster_url.to_string(),
            tls_server_name: config.tls_server_name.clone(),
            certificate_authorities: authorities.cloned().map(ByteString).collect(),
            namespace: namespace.into(),
            node: node.into(),
            node_uid: object.uid().unwrap_or_default(),
            token: String::new(),
            issued_at: Timestamp::UNIX_EPOCH,
            expires_at: Timestamp::UNIX_EPOCH,
        };
        new.renew(client).await
    }

    /// Checks that the API server is reachable without a proxy, as the backup server requires.
    pub async fn check_connection(&self) -> Result<(), SidecarCredentialError> {
        let version = self.client()?.apiserver_version().await;
        version
            .map(drop)
            .map_err(|error| SidecarCredentialError::Api(error.into()))
    }

    /// Stores the credential in the backup directory, creating it if needed. Returns the file's
    /// path.
    pub fn install(&self, backup_path: &Path) -> Result<PathBuf, SidecarCredentialError> {
        Repository::create(backup_path)?;
        let dir = SidecarDir::new(backup_path);
        let path = dir.0.join(CREDENTIAL_FILE);
        match dir.store_credential(self) {
            Ok(()) => Ok(path),
            Err(source) => Err(SidecarCredentialError::Write { path, source }),
        }
    }

    pub fn expires_at(&self) -> Timestamp {
        self.expires_at
    }

    /// Returns whether renewal is due, or the clock has been set back since the token was issued.
    pub(crate) fn needs_renewal(&self, now: Timestamp) -> bool {
        let lifetime = self.expires_at.duration_since(self.issued_at);
        now < self.issued_at || now.duration_since(self.issued_at) >= lifetime / RENEWAL_DIVISOR
    }

    /// Requests a new token for the same node.
    pub(crate) async fn renew(
        &self,
        client: &Client,
    ) -> Result<SidecarKubeCredential, SidecarCredentialError> {
        let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), &self.namespace);
        let request = TokenRequest {
            spec: TokenRequestSpec {
                audiences: Vec::new(),
                expiration_seconds: Some(TOKEN_LIFETIME.as_secs()),
                bound_object_ref: Some(BoundObjectReference {
                    api_version: Some("v1".into()),
                    kind: Some("Node".into()),
                    name: Some(self.node.clone()),
                    uid: Some(self.node_uid.clone()),
                }),
            },
            ..TokenRequest::default()
        };
        let response = accounts
            .create_token_request(SIDECAR_ACCOUNT, &PostParams::default(), &request)
            .await;
        let response = response.map_err(|error| token_error(&self.namespace, &error))?;
        let status = response.status.ok_or(SidecarCredentialError::NoToken)?;
        Ok(SidecarKubeCredential {
            token: status.token,
            issued_at: Timestamp::now(),
            expires_at: status.expiration_timestamp.0,
            ..self.clone()
        })
    }

    pub(crate) fn client(&self) -> Result<Client, SidecarCredentialError> {
        let url = self
            .server
            .parse()
            .map_err(|_| SidecarCredentialError::InvalidUrl(self.server.clone()))?;
        let mut config = Config::new(url);
        // Without CA certificates, use the system's trust store, as the original kubeconfig did.
        let authorities = self.certificate_authorities.iter();
        let authorities: Vec<_> = authorities.map(|der| der.0.clone()).collect();
        config.root_cert = (!authorities.is_empty()).then_some(authorities);
        config.tls_server_name.clone_from(&self.tls_server_name);
        config.auth_info = AuthInfo {
            token: Some(self.token.clone().into()),
            ..AuthInfo::default()
        };
        cluster_client::connect(config)
            .map_err(|error| SidecarCredentialError::Unusable(error.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disabled_feature_gate_error_suggests_upgrade() {
        let refused = kube::core::Status::failure(
            "cannot bind token to a Node object as the \"ServiceAccountTokenNodeBinding\" feature-gate is disabled",
            "BadRequest",
        );
        let error = kube::Error::Api(refused.with_code(400).boxed());
        let why = token_error("etcd-lifeboat", &error).to_string();
        assert!(why.contains("Upgrade to Kubernetes 1.31"), "{why}");
    }

    #[test]
    fn renewal_scales_with_token_lifetime() {
        let issued_at: Timestamp = "2026-11-27T12:00:00Z".parse().unwrap();
        let of = |hours| SidecarKubeCredential {
            server: String::new(),
            tls_server_name: None,
            certificate_authorities: Vec::new(),
            namespace: String::new(),
            node: String::new(),
            node_uid: String::new(),
            token: String::new(),
            issued_at,
            expires_at: issued_at + SignedDuration::from_hours(hours),
        };
        let needs = |hours, after: SignedDuration| of(hours).needs_renewal(issued_at + after);
        let (hours, minutes) = (SignedDuration::from_hours, SignedDuration::from_mins);
        assert!(!needs(30 * 24, hours(23)) && needs(30 * 24, hours(24)));
        assert!(!needs(24, minutes(47)) && needs(24, minutes(48)));
        // The clock was set back, or was off by more than the token's lifetime.
        assert!(needs(30 * 24, hours(-1)) && needs(-1, hours(0)));
    }
}
