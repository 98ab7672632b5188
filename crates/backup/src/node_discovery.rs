//! Discovers the etcd instances on this node and derives the settings for backing them up.

use crate::settings::BackupRunSettings;
use etcd_client::ConnectionConfig;
use host::host_root::HostRoot;
use host::local_address::is_local_endpoint;
use platform::{LocatedEtcd, Platform, PlatformError};
use policy::failure_reason::FailureReason;
use policy::metadata::Trigger;
use policy::source_selection::SourceSetting;
use std::path::PathBuf;
use text::shell::ShellCommand;

/// The backup settings for each etcd instance on a node.
pub struct NodeBackupSettings {
    /// The primary etcd instance of the Kubernetes cluster.
    pub main: BackupRunSettings,
    /// Additional instances, each of which stores a subset of the objects.
    pub others: Vec<BackupRunSettings>,
    /// Whether the default endpoint is used because no flag or file specifies one.
    pub is_guessed: bool,
}

/// Describes the node and its etcd. Unset values are discovered from the node's files.
#[derive(Debug, Clone)]
pub struct NodeDiscoveryOptions {
    /// Comma-separated endpoints, of which the local one is used.
    pub endpoints: Option<String>,
    /// The credentials for etcd. Its endpoint is ignored.
    pub connection: ConnectionConfig,
    /// The path at which the node's root filesystem is mounted.
    pub host_root: PathBuf,
    /// The directory of control-plane files to archive.
    pub config_dir: Option<PathBuf>,
    /// Defaults to the hostname.
    pub node_name: Option<String>,
    pub source: SourceSetting,
    pub data_dir: Option<PathBuf>,
    /// The read rate limit for verification.
    pub max_bytes_per_s: Option<u64>,
    /// The free space to leave on the disk.
    pub reserve_bytes: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct NodeDiscoveryError {
    text: String,
    /// The message to use where the context already says that the node has no etcd.
    pub short: String,
    /// Distinguishes a node without etcd from a failure.
    pub reason: FailureReason,
}

impl From<String> for NodeDiscoveryError {
    fn from(text: String) -> Self {
        NodeDiscoveryError {
            short: text.clone(),
            text,
            reason: FailureReason::Node,
        }
    }
}

impl From<PlatformError> for NodeDiscoveryError {
    fn from(error: PlatformError) -> Self {
        let text = error.to_string();
        match error {
            PlatformError::NoEtcd(why) => NodeDiscoveryError {
                text,
                short: why,
                reason: FailureReason::NoEtcd,
            },
            _ => text.into(),
        }
    }
}

impl NodeDiscoveryOptions {
    pub fn find_member(&self) -> Result<LocatedEtcd, NodeDiscoveryError> {
        match &self.endpoints {
            Some(endpoints) => Ok(LocatedEtcd::from_endpoint(
                select_local_endpoint(endpoints)?,
                vec!["--endpoints".into()],
            )),
            None => Ok(platform::locate_member(
                &HostRoot(&self.host_root),
                &is_local_endpoint,
            )?),
        }
    }

    /// Returns the platform that runs etcd. It is detected even if the endpoint is explicit,
    /// because an etcdctl environment variable may point at the platform's own member.
    pub fn platform(&self) -> Result<Platform, NodeDiscoveryError> {
        let requested = self.find_member()?;
        Ok(self
            .configured_member(&requested)
            .unwrap_or(requested)
            .platform)
    }

    /// Returns the node's configuration for the member that `--endpoints` specifies.
    fn configured_member(&self, requested: &LocatedEtcd) -> Option<LocatedEtcd> {
        self.endpoints.as_ref()?;
        let port = |url: &str| {
            let port = url.trim_end_matches('/').rsplit(':').next();
            port.map(str::to_string)
        };
        let located = platform::locate_etcd(&HostRoot(&self.host_root)).ok()?;
        (port(&located.endpoint) == port(&requested.endpoint)).then_some(located)
    }

    pub fn backup_settings(
        &self,
        origin: &str,
        trigger: Trigger,
    ) -> Result<NodeBackupSettings, NodeDiscoveryError> {
        let located = self.find_member()?;
        let host_root = HostRoot(&self.host_root);
        let mut connection = ConnectionConfig {
            endpoint: located.endpoint.clone(),
            ..self.connection.clone()
        };
        let metrics_urls = match self.configured_member(&located) {
            Some(configured) if is_local_endpoint(&located.endpoint) => configured.metrics_urls,
            _ => located.metrics_urls.clone(),
        };
        let resolve = |path: Option<String>| path.map(|path| host_root.resolve(&path));
        connection.ca_file = connection.ca_file.or(resolve(located.cacert));
        if connection.cert_file.is_none() {
            connection.cert_file = resolve(located.cert);
            connection.key_file = resolve(located.key);
        }
        let mut main = BackupRunSettings {
            connection,
            metrics_urls,
            origin: origin.into(),
            trigger,
            node: self.node_name(),
            platform: located.platform.name().into(),
            etcd: None,
            not_backed_up: Vec::new(),
            resources: None,
            warnings: Vec::new(),
            archive_missing: Vec::new(),
            encryption: Vec::new(),
            kubernetes: located.kubernetes,
            source: self.source,
            data_dir: self.data_dir.clone().or_else(|| resolve(located.data_dir)),
            max_bytes_per_s: self.max_bytes_per_s,
            reserve_bytes: self.reserve_bytes,
        };
        let mut others = Vec::new();
        let mut not_backed_up = Vec::new();
        for etcd in located.others {
            // Remote instances are backed up on the nodes that run their members.
            let Some(endpoint) = etcd
                .endpoints
                .iter()
                .find(|endpoint| is_local_endpoint(endpoint))
            else {
                not_backed_up.push(format!(
                    "etcd instance {} is not backed up on this node because none of its members \
                     runs here (endpoints in {}: {})",
                    etcd.name,
                    etcd.found_in,
                    etcd.endpoints.join(", ")
                ));
                continue;
            };
            let connection = ConnectionConfig {
                endpoint: endpoint.clone(),
                ca_file: resolve(etcd.cacert),
                cert_file: resolve(etcd.cert),
                key_file: resolve(etcd.key),
                ..self.connection.clone()
            };
            others.push(BackupRunSettings {
                connection,
                metrics_urls: Vec::new(),
                etcd: Some(etcd.name),
                // This instance does not share the primary's data directory.
                data_dir: None,
                source: SourceSetting::Auto,
                ..main.clone()
            });
        }
        main.not_backed_up = not_backed_up;
        main.resources = self.archive_paths(&host_root, &located.archive_root, &located.resources);
        main.warnings = located.missing;
        main.archive_missing = match self.config_dir {
            // The user chose what to archive.
            Some(_) => Vec::new(),
            None => located.not_archived,
        };
        let replaced = located
            .found_in
            .iter()
            .filter(|path| host_root.is_replaced(path));
        main.archive_missing.extend(replaced.map(|path| {
            format!(
                "{path}: the file was replaced after this pod started, so the archive contains \
                 the old version. Restart the pod to pick up the new one"
            )
        }));
        main.encryption = located.encryption;
        Ok(NodeBackupSettings {
            main,
            others,
            is_guessed: located.found_in.is_empty(),
        })
    }

    /// Returns the archive's root directory and the paths to include.
    fn archive_paths(
        &self,
        host_root: &HostRoot<'_>,
        archive_root: &str,
        discovered: &[String],
    ) -> Option<(PathBuf, Vec<PathBuf>)> {
        let (root, mut paths) = match &self.config_dir {
            Some(dir) => (self.host_root.clone(), vec![dir.clone()]),
            None => (
                host_root.path(archive_root),
                discovered.iter().map(|path| host_root.path(path)).collect(),
            ),
        };
        // Also archive the targets of symbolic links.
        let linked: Vec<_> = paths
            .iter()
            .filter(|path| path.is_symlink())
            .map(|path| host_root.resolve_mapped(path))
            .filter(|path| path.starts_with(&root) && !paths.contains(path))
            .collect();
        paths.extend(linked);
        (!paths.is_empty()).then_some((root, paths))
    }

    pub fn node_name(&self) -> String {
        self.node_name
            .clone()
            .unwrap_or_else(os::process::host_name)
    }
}

/// Selects the local endpoint, because a node backs up only its own member.
fn select_local_endpoint(endpoints: &str) -> Result<String, NodeDiscoveryError> {
    let all: Vec<_> = endpoints
        .split(',')
        .map(str::trim)
        .filter(|endpoint| !endpoint.is_empty())
        .collect();
    let problem = match all.as_slice() {
        [] => "--endpoints is empty; specify the local etcd member's endpoint".into(),
        [only] => return Ok((*only).into()),
        several => match several.iter().find(|endpoint| is_local_endpoint(endpoint)) {
            Some(local) => return Ok((*local).into()),
            None => format!(
                "none of the endpoints in {} is on this node; specify only the local member's \
                 endpoint",
                ShellCommand::fragment().option("--endpoints", endpoints)
            ),
        },
    };
    Err(problem.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_the_local_endpoint() {
        let three = "https://203.0.113.1:2379,https://127.0.0.1:2379,https://203.0.113.3:2379";
        assert_eq!(
            select_local_endpoint(three).unwrap(),
            "https://127.0.0.1:2379"
        );
        assert_eq!(
            select_local_endpoint("203.0.113.1:1").unwrap(),
            "203.0.113.1:1"
        );
        assert_eq!(
            select_local_endpoint("203.0.113.1:1,[::1]:2")
                .ok()
                .as_deref(),
            is_local_endpoint("[::1]:2").then_some("[::1]:2")
        );
        let error = select_local_endpoint("203.0.113.1:1,203.0.113.2:1")
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("specify only the local member's endpoint"),
            "{error}"
        );
        assert!(select_local_endpoint(" , ").is_err());
    }
}
