//! Parses etcd keys into Kubernetes object names and roots. A root is the prefix of all keys of one
//! API server.

use crate::resource_types::is_built_in_namespaced;
use etcd_file::ReadAt;
use etcd_file::bolt::BoltFile;
use etcd_file::mvcc::bucket_names::KEY_BUCKET;
use etcd_file::mvcc::{KeyValue, RevisionKey};
use serde::Serialize;
use std::collections::BTreeSet;

const KUBERNETES: &str = "/registry/";
const OPENSHIFT: &str = "/kubernetes.io/";

/// The default roots, sorted: two for OpenShift and one for all other API servers.
pub const DEFAULT_KEY_ROOTS: [&str; 3] = [OPENSHIFT, "/openshift.io/", KUBERNETES];

/// Limits on the number of path segments and bytes in a root.
const MAX_PARTS: usize = 8;
const MAX_ROOT_BYTES: usize = 512;
/// Far more API servers than can share one etcd.
const MAX_ROOTS: usize = 10_000;
/// An API server's oldest records include the objects that it created on its first start.
const OLDEST_RECORDS_TO_SCAN: usize = 1000;

/// Normalizes an API server's `--etcd-prefix` to a root, which starts and ends with a slash
/// (kubernetes/apiserver: `pkg/storage/etcd3/store.go`).
#[must_use]
pub fn root_from_etcd_prefix(prefix: &str) -> String {
    let mut parts = Vec::new();
    for part in prefix.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let parts = parts.into_iter().map(|part| format!("{part}/"));
    format!("/{}", parts.collect::<String>())
}

/// Returns the key of the `kube-system` namespace, whose UID identifies the cluster.
#[must_use]
pub fn cluster_namespace_key(prefix: &str) -> String {
    format!("{}namespaces/kube-system", root_from_etcd_prefix(prefix))
}

/// Returns the possible `kube-system` keys of a cluster whose prefix is unknown.
#[must_use]
pub fn cluster_namespace_keys() -> [String; 2] {
    [KUBERNETES, OPENSHIFT].map(cluster_namespace_key)
}

/// The identity of a Kubernetes object, parsed from its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ObjectIdentity {
    /// Such as `ConfigMap`. `None` if the value is encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// Such as `configmaps`, or `example.com/widgets`.
    pub resource: String,
    /// `None` for a cluster-scoped object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    pub name: String,
}

/// Parses a key of the form `/registry/[group/]resource/[namespace/]name`. A group contains a dot,
/// and `services` holds two resources.
#[must_use]
pub fn parse_object_key(key: &[u8], kind: &str) -> Option<ObjectIdentity> {
    let path = match infer_root(key) {
        Some(root) => key.get(root.len()..)?,
        // For an unknown resource, assume a root of one segment.
        None => {
            let path = key.strip_prefix(b"/")?;
            let end = path.iter().position(|byte| *byte == b'/')?;
            path.get(end + 1..)?
        }
    };
    parse_object_path(path, kind)
}

/// Like [`parse_object_key`], for the part of a key after its root.
pub(crate) fn parse_object_path(path: &[u8], kind: &str) -> Option<ObjectIdentity> {
    let path = KeyPath::parse(std::str::from_utf8(path).ok()?)?;
    Some(ObjectIdentity {
        kind: (!kind.is_empty()).then(|| kind.into()),
        resource: path.resource.into(),
        namespace: path.namespace.map(str::to_string),
        name: path.name.into(),
    })
}

/// The part of a key after its root.
struct KeyPath<'k> {
    resource: &'k str,
    namespace: Option<&'k str>,
    name: &'k str,
}

impl<'k> KeyPath<'k> {
    fn parse(path: &'k str) -> Option<Self> {
        let (first, rest) = path.split_once('/')?;
        let (resource, rest) = if first.contains('.') || first == "services" {
            let (second, rest) = rest.split_once('/')?;
            match first {
                "services" => (second, rest),
                group => (path.get(..group.len() + 1 + second.len())?, rest),
            }
        } else {
            (first, rest)
        };
        let (namespace, name) = match rest.split_once('/') {
            Some((namespace, name)) => (Some(namespace), name),
            None => (None, rest),
        };
        Some(KeyPath {
            resource,
            namespace,
            name,
        })
    }

    /// Returns whether this is a well-formed path of a built-in resource.
    fn is_built_in(&self) -> bool {
        let is_valid_name = !self.name.is_empty() && !self.name.contains('/');
        is_valid_name && is_built_in_namespaced(self.resource) == Some(self.namespace.is_some())
    }

    fn is_custom(&self) -> bool {
        self.resource.contains('.') && !self.name.contains('/')
    }
}

/// Returns the shortest prefix of `key` whose remainder satisfies `is_object`.
fn find_root(key: &[u8], is_object: impl Fn(&str, &KeyPath<'_>) -> bool) -> Option<&str> {
    let key = std::str::from_utf8(key).ok()?;
    let key = key.starts_with('/').then_some(key)?;
    let parts = key.match_indices('/').take(MAX_PARTS);
    let mut splits = parts.map(|(at, _)| key.split_at(at + 1));
    let found =
        splits.find(|(root, path)| KeyPath::parse(path).is_some_and(|path| is_object(root, &path)));
    found.map(|(root, _)| root)
}

/// Infers the root from an object's key alone.
#[must_use]
pub fn infer_root(key: &[u8]) -> Option<&str> {
    find_root(key, |root, path| {
        path.is_built_in() || (root != "/" && path.is_custom())
    })
}

/// Collects the API server roots that occur in a set of keys.
#[derive(Debug, Default)]
pub struct EtcdPrefixCollector(BTreeSet<String>);

impl EtcdPrefixCollector {
    pub fn observe(&mut self, key: &[u8]) {
        // Custom resources and programs such as Calico reuse built-in resource names under their
        // group, but never `namespaces`.
        let is_unambiguous = |root: &str, path: &KeyPath<'_>| {
            path.is_built_in() && (!ends_with_group(root) || path.resource == "namespaces")
        };
        let root = find_root(key, is_unambiguous);
        if let Some(root) = root.filter(|root| root.len() <= MAX_ROOT_BYTES)
            && self.0.len() < MAX_ROOTS
            && !self.0.contains(root)
        {
            self.0.insert(root.into());
        }
    }

    #[must_use]
    pub fn into_sorted(self) -> Vec<String> {
        self.0.into_iter().collect()
    }
}

/// Returns whether a root has several segments and the last one could be an API group.
fn ends_with_group(root: &str) -> bool {
    let parts = root.trim_end_matches('/').rsplit_once('/');
    parts.is_some_and(|(before, last)| !before.is_empty() && last.contains('.'))
}

/// Returns whether the oldest records of a database have a default root. Takes constant time. Read
/// errors yield false, and are reported later when the objects are read.
#[must_use]
pub fn starts_with_default_root(database: &dyn ReadAt) -> bool {
    let scan = || {
        let bolt = BoltFile::open(database).ok()?;
        let mut records = bolt.cursor(KEY_BUCKET).ok()??;
        for _ in 0..OLDEST_RECORDS_TO_SCAN {
            let mut item = records.next().ok()??;
            let is_deletion = RevisionKey::parse(item.key).ok()?.tombstone;
            let range = KeyValue::decode(&mut item.value).ok()?.key;
            let bytes = range.end.saturating_sub(range.start);
            let root = infer_root(item.value.chunk(range.start, bytes).ok()?);
            if !is_deletion && root.is_some_and(|root| DEFAULT_KEY_ROOTS.contains(&root)) {
                return Some(());
            }
        }
        None
    };
    scan().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_resource_namespace_and_name() {
        for (key, wanted) in [
            ("/registry/pods/default/a", "pods default a"),
            ("/registry/minions/node1", "minions - node1"),
            ("/registry/services/specs/default/a", "specs default a"),
            (
                "/registry/clusterroles/system:node",
                "clusterroles - system:node",
            ),
            (
                "/registry/example.com/widgets/ns/a",
                "example.com/widgets ns a",
            ),
            (
                "/registry/apiregistration.k8s.io/apiservices/v1.apps",
                "apiregistration.k8s.io/apiservices - v1.apps",
            ),
            ("/kubernetes.io/pods/default/a", "pods default a"),
        ] {
            let object = parse_object_key(key.as_bytes(), "").unwrap();
            let namespace = object.namespace.as_deref().unwrap_or("-");
            let found = format!("{} {namespace} {}", object.resource, object.name);
            assert_eq!(found, wanted);
        }
        for other in [
            "",
            "a/b/c",
            "/registry",
            "/registry/health",
            "/registry/services/specs",
        ] {
            assert_eq!(parse_object_key(other.as_bytes(), ""), None, "{other}");
        }
    }

    #[test]
    fn normalizes_prefix_like_api_server() {
        for (flag, root) in [
            ("/registry", "/registry/"),
            ("default_tenant-a", "/default_tenant-a/"),
            ("//a/./b/../registry//", "/a/registry/"),
            ("../a", "/a/"),
            ("/", "/"),
            ("", "/"),
        ] {
            assert_eq!(root_from_etcd_prefix(flag), root, "{flag}");
        }
        assert_eq!(
            cluster_namespace_key("registry/"),
            "/registry/namespaces/kube-system"
        );
    }

    #[test]
    fn detects_roots_from_keys() {
        let mut roots = EtcdPrefixCollector::default();
        for key in [
            "/registry/pods/default/a",
            "/registry/crd.projectcalico.org/networkpolicies/shop/a",
            "/registry/example.com/widgets/shop/a",
            "/registry/masterleases/10.0.0.1",
            "/a/registry/apiregistration.k8s.io/apiservices/v1.apps",
            "/clusters/prod.example.com/namespaces/default",
            "/calico/resources/v3/projectcalico.org/networkpolicies/shop/a",
            "/openshift.io/builds/pods/a",
            "/bootstrap/0123",
            "compact_rev_key",
            "/b/pods/a",
            "/b/namespaces/default/a",
            "",
            "/",
        ] {
            roots.observe(key.as_bytes());
        }
        roots.observe(b"/\xff/pods/default/a");
        let expected = ["/a/registry/", "/clusters/prod.example.com/", "/registry/"];
        assert_eq!(roots.into_sorted(), expected);
    }

    #[test]
    fn parses_objects_under_custom_roots() {
        for (key, resource) in [
            ("/default_a/configmaps/shop/web", "configmaps"),
            ("/a/registry/configmaps/shop/web", "configmaps"),
            (
                "/a/registry/example.com/widgets/shop/web",
                "example.com/widgets",
            ),
            ("/a/registry/masterleases/10.0.0.1", "masterleases"),
        ] {
            let object = parse_object_key(key.as_bytes(), "").unwrap();
            assert_eq!(object.resource, resource, "{key}");
        }
    }
}
