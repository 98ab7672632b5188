//! Determines which cluster a node or a backup belongs to.

use crate::compatibility::{ClusterFingerprint, IdentityFile};
use crate::diagnosis::MemberState;
use crate::node::LocalNode;
use disk::regular_file::read_small;
use etcd_client::MemberClient;
use kubernetes_objects::{cluster_namespace_key, object_uid};
use platform::Platform;
use platform::control_plane::{
    Component, ComponentLauncher, ControlPlane, MANIFESTS_DIR, image_tag,
};
use platform::microshift::{VERSION_FILE, version_tag};
use policy::metadata::ClusterMember;
use restore::{RestoreError, RestoreSource, StoppedMember, read_stored_value};
use std::path::Path;

const MAX_FILE_BYTES: u64 = 1 << 20;

struct IdentityFilePaths {
    ca: Option<String>,
    etcd_ca: Option<String>,
    service_account_key: Option<String>,
}

impl IdentityFilePaths {
    fn for_node(node: &LocalNode) -> Self {
        let ControlPlane {
            member, api_server, ..
        } = &node.control_plane;
        let api_server = api_server.as_ref();
        let certificate = member.certificate.as_ref();
        let certificate = certificate.or(member.peer_certificate.as_ref());
        IdentityFilePaths {
            ca: api_server.and_then(|server| server.ca_file.clone()),
            etcd_ca: certificate
                .map(|certificate| certificate.ca_file.clone())
                .or_else(|| node.discovered_etcd().cacert.clone()),
            service_account_key: api_server
                .and_then(|server| server.service_account_key_file.clone()),
        }
    }
}

/// Returns the version file of a single-process distribution.
fn version_file(node: &LocalNode) -> Option<&'static str> {
    (node.discovered_etcd().platform == Platform::MicroShift).then_some(VERSION_FILE)
}

fn namespace_key(node: &LocalNode) -> Option<String> {
    let server = node.control_plane.api_server.as_ref()?;
    Some(cluster_namespace_key(&server.etcd_prefix))
}

/// Reads the node's cluster identity, using the running member or else the stopped one.
pub(crate) async fn node_fingerprint(
    node: &LocalNode,
    member: &MemberState,
    old: Option<&StoppedMember>,
) -> ClusterFingerprint {
    let files = IdentityFilePaths::for_node(node);
    let own = |path: Option<String>| match path {
        None => IdentityFile::NotUsed,
        Some(path) => read_small(Path::new(&path), MAX_FILE_BYTES)
            .map_or(IdentityFile::Missing(path), IdentityFile::Is),
    };
    let api_server = node.control_plane.part(Component::KubeApiserver);
    let version = version_file(node).map(|path| {
        let text = read_small(Path::new(path), MAX_FILE_BYTES).ok()?;
        version_tag(&String::from_utf8_lossy(&text))
    });
    ClusterFingerprint {
        ca: own(files.ca),
        etcd_ca: own(files.etcd_ca),
        service_account_key: own(files.service_account_key),
        has_api_server: api_server.is_some() || version.is_some(),
        api_server_tag: match version {
            Some(version) => version,
            None => api_server.and_then(|part| part.image_tag.clone()),
        },
        version_file: version_file(node),
        cluster_uid: local_cluster_uid(node, old.is_some()).await,
        revision: match (member, old) {
            (MemberState::Quorum { revision, .. } | MemberState::NoQuorum { revision }, _) => {
                Some(*revision)
            }
            (_, Some(old)) => Some(old.revision),
            _ => None,
        },
        encryption: node.discovered_etcd().encryption.clone(),
    }
}

/// Reads the cluster UID from a backup or a stopped member.
pub(super) fn read_cluster_uid(node: &LocalNode, data: &Path) -> Option<String> {
    object_uid(&read_stored_value(data, &namespace_key(node)?)?)
}

pub(super) async fn local_cluster_uid(node: &LocalNode, is_stopped: bool) -> Option<String> {
    if is_stopped {
        return read_cluster_uid(node, &node.old_data_dirs().0);
    }
    let key = namespace_key(node)?;
    let member = MemberClient::connect(&node.local_connection()).await.ok()?;
    object_uid(&member.get_serializable(&key).await.ok()??)
}

/// Reads a backup's cluster identity from its archive, which uses the same paths as the node. If
/// `of_data` is set, also reads the cluster UID from its database.
pub(crate) fn backup_fingerprint(
    node: &LocalNode,
    source: &RestoreSource,
    of_data: bool,
) -> Result<ClusterFingerprint, RestoreError> {
    let files = IdentityFilePaths::for_node(node);
    let part = node.control_plane.part(Component::KubeApiserver);
    let manifest = part.and_then(|part| match &part.started_by {
        ComponentLauncher::Manifest(file) => Some(format!("{MANIFESTS_DIR}/{file}")),
        ComponentLauncher::Unit(_) => None,
    });
    let version = version_file(node).map(String::from);
    let wanted = [
        files.ca,
        files.etcd_ca,
        files.service_account_key,
        manifest,
        version,
    ]
    .map(|path| path.map(|path| path.trim_start_matches('/').to_string()));
    let names: Vec<_> = wanted.iter().flatten().map(String::as_str).collect();
    let found = source.read_archived_files(&|name| names.contains(&name))?;
    let [ca, etcd_ca, service_account_key, manifest, version] =
        wanted.map(|path| found.get(&path?).cloned());
    let sign = |content: Option<Vec<u8>>| content.map_or(IdentityFile::NotUsed, IdentityFile::Is);
    let manifest = manifest.and_then(|text| String::from_utf8(text).ok());
    let version = version.and_then(|text| version_tag(&String::from_utf8_lossy(&text)));
    let tag_of = |text: String| image_tag(&text, Component::KubeApiserver);
    let record = source.record.as_ref();
    Ok(ClusterFingerprint {
        ca: sign(ca),
        etcd_ca: sign(etcd_ca),
        service_account_key: sign(service_account_key),
        has_api_server: part.is_some() || version.is_some(),
        api_server_tag: version.or_else(|| manifest.and_then(tag_of)),
        version_file: version_file(node),
        cluster_uid: of_data
            .then(|| read_cluster_uid(node, &source.path))
            .flatten(),
        revision: record.map(|record| record.snapshot.revision),
        encryption: record.map_or_else(Vec::new, |record| record.encryption.clone()),
    })
}

/// Returns whether this node is among a downloaded backup's members, since the user may have
/// downloaded another cluster's backup. A replacement machine may match only by name.
fn has_member(members: &[ClusterMember], name: &str, urls: &[String]) -> bool {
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
    if record.is_some_and(|record| !has_member(&record.members, node.name(), &node.peer_urls())) {
        return false;
    }
    let Ok(of_backup) = backup_fingerprint(node, &source, false) else {
        return true;
    };
    let files = IdentityFilePaths::for_node(node);
    let pairs = [(files.ca, of_backup.ca), (files.etcd_ca, of_backup.etcd_ca)];
    pairs.into_iter().all(|(path, of_backup)| {
        let own = path.and_then(|path| read_small(Path::new(&path), MAX_FILE_BYTES).ok());
        match (own, of_backup) {
            (Some(own), IdentityFile::Is(other)) => own.trim_ascii() == other.trim_ascii(),
            _ => true,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_matches_by_address_or_name() {
        let member = |name: &str, url: &str| ClusterMember {
            id: "1".into(),
            name: name.into(),
            peer_urls: vec![url.into()],
            learner: false,
        };
        let (own, other) = ("https://10.0.0.1:2380", "https://10.0.0.9:2380");
        let is_own =
            |name: &str, members: &[ClusterMember]| has_member(members, name, &[own.into()]);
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
