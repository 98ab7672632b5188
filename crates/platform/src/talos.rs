//! Detects the etcd of Talos, whose paths are fixed (siderolabs/talos:
//! `pkg/machinery/constants/constants.go`, `controllers/etcd/pki.go`).
//!
//! Nothing is archived, because the rest of the control plane derives from the machine
//! configuration, which `talosctl` manages.

use crate::api_server_files::ApiServerConfig;
use crate::located_etcd::{LocatedEtcd, MemberCandidate, Platform, PlatformError, key_pair};
use crate::node_files::NodeFiles;

const SECRETS: &str = "/system/secrets/etcd";
const DATA_DIR: &str = "/var/lib/etcd";
const ENDPOINT: &str = "https://127.0.0.1:2379";

pub(super) fn find(files: &dyn NodeFiles) -> Result<Option<LocatedEtcd>, PlatformError> {
    if !files.exists(SECRETS) {
        return Ok(None);
    }
    let member = MemberCandidate {
        platform: Platform::Talos,
        found_in: vec![SECRETS.into()],
        endpoint: ENDPOINT.into(),
        ca: Some(format!("{SECRETS}/ca.crt")),
        clients: vec![key_pair(&format!("{SECRETS}/admin"))],
        data_dir: Some(DATA_DIR.into()),
        resources: Vec::new(),
        api_server: ApiServerConfig::default(),
    };
    member.resolve(files).map(Some)
}
