//! Detects the etcd of k0s, whose paths derive from its configurable data directory
//! (k0sproject/k0s: `pkg/component/controller/etcd.go`, `certificates.go`).
//!
//! etcd listens on loopback, and its flags appear only on its command line. The archive matches
//! `k0s backup`, minus etcd's data.

use crate::api_server_files::ApiServerConfig;
use crate::etcd_settings::FlagSettings;
use crate::located_etcd::{LocatedEtcd, MemberCandidate, Platform, PlatformError, key_pair};
use crate::node_files::NodeFiles;
use crate::systemd_unit::{SystemdUnit, expand_command_line};

const DATA_DIR: &str = "/var/lib/k0s";
const ENDPOINT: &str = "https://127.0.0.1:2379";

pub(super) fn find(files: &dyn NodeFiles) -> Result<Option<LocatedEtcd>, PlatformError> {
    // `k0s install controller` writes its flags into the unit.
    let unit = SystemdUnit::read(files, "k0scontroller")?;
    let flags = FlagSettings::from_words(&expand_command_line(&unit.command, &[]));
    let root = flags.get_or("data-dir", DATA_DIR);
    let pki = format!("{root}/pki");
    if !files.exists(&pki) {
        return Ok(None);
    }
    let data_dir = format!("{root}/etcd");
    if !files.exists(&format!("{data_dir}/member")) {
        return Err(PlatformError::NoEtcd(format!(
            "k0s stores its data in a different datastore ({data_dir}/member does not exist)"
        )));
    }
    let member = MemberCandidate {
        platform: Platform::K0s,
        found_in: vec![data_dir.clone()],
        endpoint: ENDPOINT.into(),
        ca: Some(format!("{pki}/etcd/ca.crt")),
        clients: vec![key_pair(&format!("{pki}/apiserver-etcd-client"))],
        data_dir: Some(data_dir),
        resources: vec![pki, format!("{root}/manifests")],
        api_server: ApiServerConfig::default(),
    };
    member.resolve(files).map(Some)
}
