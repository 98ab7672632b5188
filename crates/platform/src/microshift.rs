//! Detects the etcd of MicroShift, whose paths are fixed (openshift/microshift:
//! `pkg/config/files.go`, `pkg/util/cryptomaterial/certinfo.go`, `pkg/controllers/etcd.go`).
//!
//! The archive matches MicroShift's own backup, minus etcd's data, plus the configuration.

use crate::api_server_files::ApiServerConfig;
use crate::located_etcd::{
    LocatedEtcd, MemberCandidate, Platform, PlatformError, key_pair, read_node_file,
};
use crate::node_files::NodeFiles;
use serde::Deserialize;

const CONFIG_DIR: &str = "/etc/microshift";
const DATA_DIR: &str = "/var/lib/microshift";
const ENDPOINT: &str = "https://localhost:2379";

pub(super) fn find(files: &dyn NodeFiles) -> Result<Option<LocatedEtcd>, PlatformError> {
    let data_dir = format!("{DATA_DIR}/etcd");
    if !files.exists(&data_dir) {
        // Falling back to a plain etcd would hide that MicroShift has to be started.
        return if files.exists(&format!("{CONFIG_DIR}/config.yaml.default")) {
            Err(PlatformError::NoEtcd(format!(
                "MicroShift is installed but does not appear to have been started ({data_dir} is \
                 missing)"
            )))
        } else {
            Ok(None)
        };
    }
    let signer = format!("{DATA_DIR}/certs/etcd-signer");
    let data_paths = [
        "certs",
        "resources",
        "kubelet-plugins",
        "version",
        ".nodename",
    ];
    let resources = std::iter::once(CONFIG_DIR.to_string())
        .chain(data_paths.map(|path| format!("{DATA_DIR}/{path}")));
    let member = MemberCandidate {
        platform: Platform::MicroShift,
        found_in: vec![data_dir.clone()],
        endpoint: ENDPOINT.into(),
        ca: Some(format!("{signer}/ca.crt")),
        clients: vec![key_pair(&format!("{signer}/apiserver-etcd-client/client"))],
        resources: resources.collect(),
        data_dir: Some(data_dir),
        api_server: ApiServerConfig::default(),
    };
    member.resolve(files).map(Some)
}

/// The service name, without `.service`. The service starts etcd in `microshift-etcd.scope`, which
/// stops with it.
pub(super) const UNIT: &str = "microshift";
pub(super) const PEER_URL: &str = "https://localhost:2380";

pub(super) fn member_name_and_data_dir(
    files: &dyn NodeFiles,
) -> Result<Option<(String, String)>, PlatformError> {
    let data_dir = format!("{DATA_DIR}/etcd");
    if !files.exists(&data_dir) {
        return Ok(None);
    }
    let name = read_node_file(files, &format!("{DATA_DIR}/.nodename"))?.unwrap_or_default();
    let name = Some(name.trim()).filter(|name| !name.is_empty());
    Ok(Some((name.unwrap_or("microshift").into(), data_dir)))
}

/// The MicroShift version that wrote the data (openshift/microshift:
/// `pkg/admin/prerun/version.go`).
#[derive(Deserialize)]
struct DataVersion {
    version: String,
}

pub const VERSION_FILE: &str = "/var/lib/microshift/version";

/// Parses [`VERSION_FILE`] into an image tag. Old files hold a bare version instead of JSON.
#[must_use]
pub fn version_tag(text: &str) -> Option<String> {
    let version = match serde_json::from_str::<DataVersion>(text) {
        Ok(parsed) => parsed.version,
        Err(_) => text.trim().to_string(),
    };
    let is_version = version.starts_with(|c: char| c.is_ascii_digit());
    is_version.then(|| format!("v{version}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_tag_parses_json_and_bare_versions() {
        let new = r#"{"version":"4.18.3","deployment_id":"","boot_id":"f0"}"#;
        assert_eq!(version_tag(new).as_deref(), Some("v4.18.3"));
        assert_eq!(version_tag("4.13.0\n").as_deref(), Some("v4.13.0"));
        assert_eq!(version_tag("{}"), None);
        assert_eq!(version_tag(""), None);
    }
}
