//! Determines which cluster a node or a backup belongs to.

use crate::backup_compatibility::{ClusterFingerprint, ClusterIdentityFile};
use crate::data_history;
use crate::diagnosis::LocalMemberState;
use crate::journal::plan::History;
use crate::local_node::LocalNode;
use disk::regular_file::read_small;
use etcd_client::MemberClient;
use kubernetes_objects::{cluster_namespace_key, cluster_namespace_keys, object_uid};
use platform::Platform;
use platform::control_plane::{ComponentLauncher, ControlPlaneComponent, MANIFESTS_DIR, image_tag};
use platform::microshift::{VERSION_FILE, version_tag};
use policy::metadata::{BackupMetadata, RecordedClusterMember};
use restore::{RestoreError, RestoreSource, StoppedMemberState, read_stored_value};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;

const MAX_FILE_BYTES: u64 = 1 << 20;

struct IdentityFilePaths {
    ca: Option<String>,
    etcd_ca: Option<String>,
    service_account_key: Option<String>,
}

impl IdentityFilePaths {
    fn for_node(node: &LocalNode) -> Self {
        let member = &node.control_plane.member;
        let api_server = node.control_plane.api_server.as_ref();
        let certificate = member.certificate.as_ref();
        let certificate = certificate.or(member.peer_certificate.as_ref());
        IdentityFilePaths {
            ca: api_server.and_then(|server| server.ca_file.clone()),
            etcd_ca: certificate
                .map(|certificate| certificate.ca_file.clone())
                .or_else(|| node.located.cacert.clone()),
            service_account_key: api_server
                .and_then(|server| server.service_account_key_file.clone()),
        }
    }
}

/// Returns the version file of a single-process distribution.
fn version_file(node: &LocalNode) -> Option<&'static str> {
    (node.located.platform == Platform::MicroShift).then_some(VERSION_FILE)
}

fn namespace_key(node: &LocalNode) -> Option<String> {
    let server = node.control_plane.api_server.as_ref()?;
    Some(cluster_namespace_key(&server.etcd_prefix))
}

/// Returns the keys at which `kube-system` may be stored. A dedicated etcd node does not know the
/// API server's prefix.
pub(crate) fn namespace_keys(node: &LocalNode) -> Vec<String> {
    namespace_key(node).map_or_else(|| cluster_namespace_keys().into(), |key| vec![key])
}

pub(crate) fn backup_history(
    node: &LocalNode,
    backup: &Path,
    record: Option<&BackupMetadata>,
) -> History {
    // Without an API server, most databases have no namespace, and looking for one reads them whole.
    data_history::of_backup(backup, record, namespace_key(node).as_slice())
}

/// Fingerprints each of etcd's CA certificates. The result is comparable only within one build.
pub(crate) fn etcd_ca_fingerprints(node: &LocalNode) -> Vec<u64> {
    let path = IdentityFilePaths::for_node(node).etcd_ca;
    let pem = path.and_then(|path| read_small(Path::new(&path), MAX_FILE_BYTES).ok());
    let pem = pem.unwrap_or_default();
    let certificates = CertificateDer::pem_slice_iter(&pem).flatten();
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    certificates.map(|der| hasher.hash_one(&*der)).collect()
}

/// Reads the node's cluster identity, using the running member or else the stopped one.
pub(crate) async fn node_fingerprint(
    node: &LocalNode,
    member: &LocalMemberState,
    old: Option<&StoppedMemberState>,
) -> ClusterFingerprint {
    let files = IdentityFilePaths::for_node(node);
    let read_file = |path: Option<String>| match path {
        None => ClusterIdentityFile::NotUsed,
        Some(path) => read_small(Path::new(&path), MAX_FILE_BYTES).map_or(
            ClusterIdentityFile::Missing(path),
            ClusterIdentityFile::Present,
        ),
    };
    let api_server = node.api_server_component();
    let version = version_file(node).map(|path| {
        let text = read_small(Path::new(path), MAX_FILE_BYTES).ok()?;
        version_tag(&String::from_utf8_lossy(&text))
    });
    ClusterFingerprint {
        ca: read_file(files.ca),
        etcd_ca: read_file(files.etcd_ca),
        service_account_key: read_file(files.service_account_key),
        has_api_server: api_server.is_some() || version.is_some(),
        api_server_tag: match version {
            Some(version) => version,
            None => api_server.and_then(|component| component.image_tag.clone()),
        },
        version_file: version_file(node),
        cluster_uid: local_cluster_uid(node, old.is_some()).await,
        revision: match member {
            LocalMemberState::Quorum { revision, .. } | LocalMemberState::NoQuorum { revision } => {
                Some(*revision)
            }
            _ => old.map(|old| old.revision),
        },
        encryption: node.located.encryption.clone(),
    }
}

/// Reads the cluster UID from a backup or a stopped member.
pub(super) fn read_cluster_uid(node: &LocalNode, data: &Path) -> Option<String> {
    object_uid(&read_stored_value(data, &namespace_key(node)?)?)
}

async fn local_cluster_uid(node: &LocalNode, is_stopped: bool) -> Option<String> {
    if is_stopped {
        return read_cluster_uid(node, &node.old_data_dirs().0);
    }
    let key = namespace_key(node)?;
    let member = MemberClient::connect(&node.local_connection()).await.ok()?;
    object_uid(&member.get_serializable(&key).await.ok()??)
}

/// Reads a backup's cluster identity from its archive, which uses the same paths as the node. If
/// `with_uid` is set, also reads the cluster UID from its database.
pub(crate) fn backup_fingerprint(
    node: &LocalNode,
    source: &RestoreSource,
    with_uid: bool,
) -> Result<ClusterFingerprint, RestoreError> {
    let files = IdentityFilePaths::for_node(node);
    let component = node.api_server_component();
    let manifest = component.and_then(|component| match &component.started_by {
        ComponentLauncher::Manifest(file) => Some(format!("{MANIFESTS_DIR}/{file}")),
        ComponentLauncher::Unit(_) => None,
    });
    let version = version_file(node).map(String::from);
    let paths = [
        files.ca,
        files.etcd_ca,
        files.service_account_key,
        manifest,
        version,
    ]
    .map(|path| path.map(|path| path.trim_start_matches('/').to_string()));
    let names: Vec<_> = paths.iter().flatten().map(String::as_str).collect();
    let archived = source.read_archived_files(&|name| names.contains(&name))?;
    let [ca, etcd_ca, service_account_key, manifest, version] =
        paths.map(|path| archived.get(&path?).cloned());
    let identity = |content: Option<Vec<u8>>| {
        content.map_or(ClusterIdentityFile::NotUsed, ClusterIdentityFile::Present)
    };
    let manifest = manifest.and_then(|text| String::from_utf8(text).ok());
    let version = version.and_then(|text| version_tag(&String::from_utf8_lossy(&text)));
    let tag_of = |text: String| image_tag(&text, ControlPlaneComponent::KubeApiserver);
    let record = source.record.as_ref();
    Ok(ClusterFingerprint {
        ca: identity(ca),
        etcd_ca: identity(etcd_ca),
        service_account_key: identity(service_account_key),
        has_api_server: component.is_some() || version.is_some(),
        api_server_tag: version.or_else(|| manifest.and_then(tag_of)),
        version_file: version_file(node),
        cluster_uid: with_uid
            .then(|| read_cluster_uid(node, &source.path))
            .flatten(),
        revision: record.map(|record| record.snapshot.revision),
        encryption: record.map_or_else(Vec::new, |record| record.encryption.clone()),
    })
}

/// Returns whether this node is among a downloaded backup's members, since the user may have
/// downloaded another cluster's backup. A replacement machine may match only by name.
fn has_member(members: &[RecordedClusterMember], name: &str, urls: &[String]) -> bool {
    /// etcd's default member name, which identifies nothing.
    const DEFAULT_MEMBER_NAME: &str = "default";
    members.is_empty()
        || members.iter().any(|member| {
            member.peer_urls.iter().any(|url| urls.contains(url))
                || member.name == name && name != DEFAULT_MEMBER_NAME
        })
}

/// Returns whether a backup may belong to this node's cluster. A backup that is unreadable or has
/// no certificates gets the benefit of the doubt.
pub(crate) fn may_belong_to_cluster(node: &LocalNode, backup: &Path) -> bool {
    let Ok(source) = RestoreSource::open(backup) else {
        return true;
    };
    let record = source.record.as_ref().filter(|record| record.is_brought);
    let mut urls = node.peer_urls();
    urls.extend(
        node.new_machine()
            .iter()
            .flat_map(|machine| machine.old_urls.clone()),
    );
    if record.is_some_and(|record| !has_member(&record.members, node.name(), &urls)) {
        return false;
    }
    let Ok(of_backup) = backup_fingerprint(node, &source, false) else {
        return true;
    };
    let files = IdentityFilePaths::for_node(node);
    let pairs = [(files.ca, of_backup.ca), (files.etcd_ca, of_backup.etcd_ca)];
    pairs.into_iter().all(|(path, of_backup)| {
        let local = path.and_then(|path| read_small(Path::new(&path), MAX_FILE_BYTES).ok());
        match (local, of_backup) {
            (Some(local), ClusterIdentityFile::Present(other)) => {
                local.trim_ascii() == other.trim_ascii()
            }
            _ => true,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_matches_by_address_or_name() {
        let member = |name: &str, url: &str| RecordedClusterMember {
            id: "1".into(),
            name: name.into(),
            peer_urls: vec![url.into()],
            learner: false,
        };
        let (own, other) = ("https://10.0.0.1:2380", "https://10.0.0.9:2380");
        let is_own = |name: &str, members: &[RecordedClusterMember]| {
            has_member(members, name, &[own.into()])
        };
        assert!(is_own(
            "node1",
            &[member("node2", other), member("node1", own)]
        ));
        // The machine was replaced.
        assert!(is_own("node1", &[member("node1", other)]));
        assert!(is_own("default", &[member("default", own)]));
        assert!(!is_own("default", &[member("default", other)]));
        assert!(!is_own("node1", &[member("prod1", other)]));
        assert!(is_own("node1", &[]));
    }
}
