//! Determines which cluster a node or a backup belongs to.

use crate::compatibility::{ClusterSigns, Sign};
use crate::diagnosis::MemberState;
use crate::node::Node;
use disk::regular_file::read_small;
use etcd_client::MemberClient;
use kubernetes_objects::{cluster_namespace_key, uid_of};
use platform::Platform;
use platform::control_plane::{Component, ControlPlane, MANIFESTS, StartedBy, image_tag};
use platform::microshift::{VERSION_FILE, version_tag};
use policy::metadata::ClusterMember;
use restore::{OldMember, RestoreError, Source, value_in};
use std::path::Path;

const MAX_FILE_BYTES: u64 = 1 << 20;

/// The paths of the files that identify this node's cluster.
struct SignFiles {
    ca: Option<String>,
    etcd_ca: Option<String>,
    service_account_key: Option<String>,
}

impl SignFiles {
    fn of(node: &Node) -> Self {
        let ControlPlane {
            member, api_server, ..
        } = &node.control_plane;
        let api_server = api_server.as_ref();
        let certificate = member.certificate.as_ref();
        let certificate = certificate.or(member.peer_certificate.as_ref());
        SignFiles {
            ca: api_server.and_then(|server| server.ca_file.clone()),
            etcd_ca: certificate
                .map(|certificate| certificate.ca_file.clone())
                .or_else(|| node.found().cacert.clone()),
            service_account_key: api_server
                .and_then(|server| server.service_account_key_file.clone()),
        }
    }
}

/// Returns the version file of a single-process distribution.
fn version_file(node: &Node) -> Option<&'static str> {
    (node.found().platform == Platform::MicroShift).then_some(VERSION_FILE)
}

fn namespace_key(node: &Node) -> Option<String> {
    let server = node.control_plane.api_server.as_ref()?;
    Some(cluster_namespace_key(&server.etcd_prefix))
}

/// Reads the node's cluster identity, using the running member or else the stopped one.
pub(crate) async fn of_node(
    node: &Node,
    member: &MemberState,
    old: Option<&OldMember>,
) -> ClusterSigns {
    let files = SignFiles::of(node);
    let own = |path: Option<String>| match path {
        None => Sign::NotUsed,
        Some(path) => {
            read_small(Path::new(&path), MAX_FILE_BYTES).map_or(Sign::Missing(path), Sign::Is)
        }
    };
    let api_server = node.control_plane.part(Component::KubeApiserver);
    let version = version_file(node).map(|path| {
        let text = read_small(Path::new(path), MAX_FILE_BYTES).ok()?;
        version_tag(&String::from_utf8_lossy(&text))
    });
    ClusterSigns {
        ca: own(files.ca),
        etcd_ca: own(files.etcd_ca),
        service_account_key: own(files.service_account_key),
        has_api_server: api_server.is_some() || version.is_some(),
        api_server_tag: match version {
            Some(version) => version,
            None => api_server.and_then(|part| part.image_tag.clone()),
        },
        version_file: version_file(node),
        cluster_uid: own_uid(node, old.is_some()).await,
        revision: match (member, old) {
            (MemberState::Quorum { revision, .. } | MemberState::NoQuorum { revision }, _) => {
                Some(*revision)
            }
            (_, Some(old)) => Some(old.revision),
            _ => None,
        },
        encryption: node.found().encryption.clone(),
    }
}

/// Reads the cluster UID from a backup or a stopped member.
pub(super) fn uid_in(node: &Node, data: &Path) -> Option<String> {
    uid_of(&value_in(data, &namespace_key(node)?)?)
}

/// Reads the cluster UID from this node's member.
pub(super) async fn own_uid(node: &Node, is_stopped: bool) -> Option<String> {
    if is_stopped {
        return uid_in(node, &node.old_data().0);
    }
    let key = namespace_key(node)?;
    let member = MemberClient::connect(&node.own_member()).await.ok()?;
    uid_of(&member.own_value(&key).await.ok()??)
}

/// Reads a backup's cluster identity from its archive, which uses the same paths as the node. If
/// `of_data` is set, also reads the cluster UID from its database.
pub(crate) fn of_backup(
    node: &Node,
    source: &Source,
    of_data: bool,
) -> Result<ClusterSigns, RestoreError> {
    let files = SignFiles::of(node);
    let part = node.control_plane.part(Component::KubeApiserver);
    let manifest = part.and_then(|part| match &part.started_by {
        StartedBy::Manifest(file) => Some(format!("{MANIFESTS}/{file}")),
        StartedBy::Unit(_) => None,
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
    let found = source.archived(&|name| names.contains(&name))?;
    let [ca, etcd_ca, service_account_key, manifest, version] =
        wanted.map(|path| found.get(&path?).cloned());
    let sign = |content: Option<Vec<u8>>| content.map_or(Sign::NotUsed, Sign::Is);
    let manifest = manifest.and_then(|text| String::from_utf8(text).ok());
    let version = version.and_then(|text| version_tag(&String::from_utf8_lossy(&text)));
    let tag_of = |text: String| image_tag(&text, Component::KubeApiserver);
    let record = source.record.as_ref();
    Ok(ClusterSigns {
        ca: sign(ca),
        etcd_ca: sign(etcd_ca),
        service_account_key: sign(service_account_key),
        has_api_server: part.is_some() || version.is_some(),
        api_server_tag: version.or_else(|| manifest.and_then(tag_of)),
        version_file: version_file(node),
        cluster_uid: of_data.then(|| uid_in(node, &source.path)).flatten(),
        revision: record.map(|record| record.snapshot.revision),
        encryption: record.map_or_else(Vec::new, |record| record.encryption.clone()),
    })
}

/// Returns whether this node is among a downloaded backup's members, since the user may have
/// downloaded another cluster's backup. A replacement machine may match only by name.
fn has_member(members: &[ClusterMember], name: &str, urls: &[String]) -> bool {
    /// etcd's default member name, which identifies nothing.
    const UNNAMED: &str = "default";
    members.is_empty()
        || members.iter().any(|member| {
            member.peer_urls.iter().any(|url| urls.contains(url))
                || member.name == name && name != UNNAMED
        })
}

/// Returns whether a backup may belong to this node's cluster. A backup that is unreadable or has
/// no certificates gets the benefit of the doubt.
pub(crate) fn can_be_of(node: &Node, backup: &Path) -> bool {
    let Ok(source) = Source::open(backup) else {
        return true;
    };
    let record = source.record.as_ref().filter(|record| record.is_brought);
    if record.is_some_and(|record| !has_member(&record.members, node.name(), &node.peer_urls())) {
        return false;
    }
    let Ok(of_backup) = of_backup(node, &source, false) else {
        return true;
    };
    let files = SignFiles::of(node);
    let pairs = [(files.ca, of_backup.ca), (files.etcd_ca, of_backup.etcd_ca)];
    pairs.into_iter().all(|(path, of_backup)| {
        let own = path.and_then(|path| read_small(Path::new(&path), MAX_FILE_BYTES).ok());
        match (own, of_backup) {
            (Some(own), Sign::Is(other)) => own.trim_ascii() == other.trim_ascii(),
            _ => true,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_of_this_node_if_its_cluster_had_a_member_with_its_address_or_its_name() {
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
