//! Checks whether a backup is compatible with the node on which it will be restored.

use kubernetes_objects::encryption_config::EncryptedResources;
use policy::quota::{DEFAULT_QUOTA_BYTES, is_nearly_full};
use text::shell::ShellCommand;

/// A certificate or key file that identifies a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ClusterIdentityFile {
    /// The cluster has no such file.
    #[default]
    NotUsed,
    /// The file at this path should exist, but is missing or unreadable.
    Missing(String),
    Present(Vec<u8>),
}

/// The properties of a node or backup that identify its cluster and software versions.
#[derive(Debug, Clone, Default)]
pub struct ClusterFingerprint {
    /// The cluster's CA certificate, as PEM.
    pub ca: ClusterIdentityFile,
    /// etcd's CA certificate, as PEM.
    pub etcd_ca: ClusterIdentityFile,
    /// The public key for service account tokens, as PEM.
    pub service_account_key: ClusterIdentityFile,
    pub has_api_server: bool,
    /// The tag of the API server's image, such as `v1.37.2`.
    pub api_server_tag: Option<String>,
    /// The version file of a single-process distribution (MicroShift).
    pub version_file: Option<&'static str>,
    /// The UID of the kube-system namespace, which is unique to the cluster.
    pub cluster_uid: Option<String>,
    /// The revision of the data, if known.
    pub revision: Option<i64>,
    /// The API server's encryption-at-rest configuration.
    pub encryption: Vec<EncryptedResources>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CompatibilityIssues {
    /// Problems that prevent the restore.
    pub refusals: Vec<String>,
    pub warnings: Vec<String>,
}

#[must_use]
pub fn check_compatibility(
    node: &ClusterFingerprint,
    backup: &ClusterFingerprint,
) -> CompatibilityIssues {
    let mut issues = CompatibilityIssues::default();
    for (ca_name, of_node, of_backup) in [
        ("cluster", &node.ca, &backup.ca),
        ("etcd", &node.etcd_ca, &backup.etcd_ca),
    ] {
        match (of_node, of_backup) {
            (ClusterIdentityFile::Present(on_node), ClusterIdentityFile::Present(in_backup))
                if on_node.trim_ascii() != in_backup.trim_ascii() =>
            {
                issues.refusals.push(format!(
                    "this node's {ca_name} CA certificate differs from the one in the backup. \
                     Either the backup is from a different cluster, or this node's \
                     certificates were regenerated. If they were regenerated, extract the \
                     original certificates from the backup first"
                ));
            }
            (ClusterIdentityFile::Present(_), ClusterIdentityFile::Present(_))
            | (ClusterIdentityFile::NotUsed, _) => {}
            (ClusterIdentityFile::Missing(path), _) => issues.refusals.push(format!(
                "the {ca_name} CA certificate {path} is missing or unreadable on this node; \
                 extract the backup's control-plane archive first"
            )),
            (ClusterIdentityFile::Present(_), _) => issues.warnings.push(format!(
                "cannot verify that the backup belongs to this cluster: the backup does not \
                 include the {ca_name} CA certificate"
            )),
        }
    }
    if let (ClusterIdentityFile::Present(on_node), ClusterIdentityFile::Present(in_backup)) =
        (&node.service_account_key, &backup.service_account_key)
        && on_node.trim_ascii() != in_backup.trim_ascii()
    {
        issues.warnings.push(
            "this node's service account key (sa.pub) differs from the one in the backup. \
             Pods with tokens signed by the original key will fail to authenticate to the \
             API server"
                .into(),
        );
    }
    match (
        kubernetes_minor_version(node),
        kubernetes_minor_version(backup),
    ) {
        (Some(on_node), Some(in_backup)) if on_node != in_backup => {
            issues.refusals.push(match node.version_file {
                Some(file) => format!(
                    "this node's data was written by MicroShift {on_node}, but the backup was taken \
                     on MicroShift {in_backup}. Install MicroShift {in_backup}, extract {file} from the \
                     backup's control-plane archive, and try again"
                ),
                None => format!(
                    "this node runs Kubernetes {on_node}, but the backup was taken on \
                     Kubernetes {in_backup}. Reinstall Kubernetes {in_backup} first. The original \
                     manifests are in the backup's control-plane archive"
                ),
            })
        }
        (Some(_), Some(_)) => {}
        _ if !node.has_api_server => {}
        _ => issues.warnings.push(
            "cannot determine whether this node runs the same Kubernetes minor version as the \
             backed-up cluster; check this before you continue"
                .into(),
        ),
    }
    compare_uid(node, backup, &mut issues);
    compare_encryption(node, backup, &mut issues);
    issues
}

/// Compares the cluster UIDs, because several clusters can share the same CAs.
fn compare_uid(
    node: &ClusterFingerprint,
    backup: &ClusterFingerprint,
    issues: &mut CompatibilityIssues,
) {
    let (Some(on_node), Some(in_backup)) = (&node.cluster_uid, &backup.cluster_uid) else {
        return;
    };
    if on_node == in_backup {
        return;
    }
    let differs = format!(
        "the kube-system namespace has UID {in_backup} in the backup but {on_node} on this node"
    );
    // The API server recreates kube-system with a new UID after etcd is reset.
    let was_reset = node.revision < backup.revision;
    if was_reset {
        issues.warnings.push(format!(
            "{differs}. Either this node's etcd was wiped (most likely), or the backup is \
             from a different cluster"
        ));
    } else {
        issues.refusals.push(format!(
            "the backup appears to be from a different cluster: {differs}. The UIDs can \
             also differ if etcd on this node was wiped or restored from the wrong backup. \
             In that case, fence the node with --stand-down. Then move its previous data \
             out of the etcd data directory and try again"
        ));
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QuotaFit {
    Fits,
    /// Little space would remain. Holds a warning.
    NearlyFull(String),
    /// etcd would reject all writes. Holds the reason for refusing the restore.
    Exceeded(String),
}

/// Parses the value of `--quota-backend-bytes`. Returns `None` if the quota is disabled.
#[must_use]
fn quota_bytes(flag: Option<&str>) -> Option<u64> {
    match flag.and_then(|flag| flag.parse::<i64>().ok()) {
        Some(..0) => None,
        None | Some(0) => Some(DEFAULT_QUOTA_BYTES),
        Some(quota) => Some(quota.unsigned_abs()),
    }
}

/// Compares a database size with the value of `--quota-backend-bytes`.
#[must_use]
pub fn check_quota_fit(db_bytes: u64, flag: Option<&str>) -> QuotaFit {
    let Some(quota) = quota_bytes(flag) else {
        return QuotaFit::Fits;
    };
    let sizes = format!("the database is {db_bytes} bytes and this node's quota is {quota} bytes");
    if db_bytes >= quota {
        return QuotaFit::Exceeded(format!(
            "etcd would reject all writes after the restore: {sizes}. Increase etcd's \
             --quota-backend-bytes first"
        ));
    }
    if is_nearly_full(db_bytes, quota) {
        QuotaFit::NearlyFull(format!(
            "etcd will be close to its quota and may soon reject writes: {sizes}. Increase \
             etcd's --quota-backend-bytes, or defragment etcd soon after the restore"
        ))
    } else {
        QuotaFit::Fits
    }
}

/// Returns a warning if the default quota may be too small, for use when the actual quota is
/// unknown. `had_no_space` tells whether the source cluster had a NOSPACE alarm.
#[must_use]
pub fn default_quota_warning(db_bytes: u64, had_no_space: bool) -> Option<String> {
    let reason = if db_bytes >= DEFAULT_QUOTA_BYTES / 10 * 9 {
        "the default quota is 2 GiB".to_string()
    } else if had_no_space {
        "the source cluster had reached its quota (NOSPACE alarm)".into()
    } else {
        return None;
    };
    Some(format!(
        "the database is {db_bytes} bytes, and {reason}. etcd rejects all writes once the \
         database exceeds the quota. Start etcd with a larger quota (for example, {}), then \
         run `etcdctl defrag` to reclaim space",
        ShellCommand::fragment().option(
            "--quota-backend-bytes=",
            db_bytes.saturating_mul(2).max(4 * DEFAULT_QUOTA_BYTES)
        )
    ))
}

/// Returns `1.37` for the tag `v1.37.2`.
fn kubernetes_minor_version(fingerprint: &ClusterFingerprint) -> Option<String> {
    let tag = fingerprint.api_server_tag.as_deref()?.strip_prefix('v')?;
    let mut parts = tag.split('.').map(str::parse::<u32>);
    match (parts.next()?, parts.next()?) {
        (Ok(major), Ok(minor)) => Some(format!("{major}.{minor}")),
        _ => None,
    }
}

fn compare_encryption(
    node: &ClusterFingerprint,
    backup: &ClusterFingerprint,
    issues: &mut CompatibilityIssues,
) {
    let mut node_keys = Vec::new();
    for provider in node.encryption.iter().flat_map(|entry| &entry.providers) {
        let names = provider.keys.iter().chain(&provider.plugin);
        node_keys.extend(names.map(|name| (provider.provider.as_str(), name.as_str())));
    }
    for encrypted in &backup.encryption {
        for (position, provider) in encrypted.providers.iter().enumerate() {
            for (number, name) in provider.keys.iter().chain(&provider.plugin).enumerate() {
                if node_keys.contains(&(provider.provider.as_str(), name.as_str())) {
                    continue;
                }
                let missing = format!(
                    "the {} encryption key {name:?} for {} is missing from this node's \
                     EncryptionConfiguration",
                    provider.provider,
                    encrypted.resources.join(", ")
                );
                // The first key of the first provider encrypts all new writes.
                match (position, number) {
                    (0, 0) => issues.refusals.push(format!(
                        "{missing}, so the API server would be unable to decrypt those \
                         resources. Restore the original EncryptionConfiguration from the \
                         backup's control-plane archive"
                    )),
                    _ => issues.warnings.push(format!(
                        "{missing}, so the API server will be unable to read any objects \
                         encrypted with that key"
                    )),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubernetes_objects::encryption_config::EncryptionProvider;

    #[test]
    fn refuses_other_cluster_with_same_cas() {
        let with_uid = |uid: &str, revision| ClusterFingerprint {
            version_file: None,
            cluster_uid: Some(uid.into()),
            revision: Some(revision),
            ..sample_fingerprint()
        };
        let found = check_compatibility(&with_uid("a", 100), &with_uid("b", 90));
        assert!(
            found.refusals.concat().contains("UID b in the backup"),
            "{found:?}"
        );
        let was_reset = check_compatibility(&with_uid("a", 10), &with_uid("b", 90));
        assert!(was_reset.refusals.is_empty(), "{was_reset:?}");
        assert!(
            was_reset
                .warnings
                .concat()
                .contains("this node's etcd was wiped")
        );
        assert_eq!(
            check_compatibility(&with_uid("a", 100), &with_uid("a", 90)),
            CompatibilityIssues::default()
        );
    }

    #[test]
    fn refuses_database_above_quota() {
        let gib = 1 << 30;
        assert_eq!(check_quota_fit(gib, None), QuotaFit::Fits);
        assert!(matches!(
            check_quota_fit(2 * gib, None),
            QuotaFit::Exceeded(_)
        ));
        assert!(matches!(
            check_quota_fit(2 * gib, Some("0")),
            QuotaFit::Exceeded(_)
        ));
        assert_eq!(check_quota_fit(2 * gib, Some("8589934592")), QuotaFit::Fits);
        assert_eq!(check_quota_fit(20 * gib, Some("-1")), QuotaFit::Fits);
        assert_eq!(default_quota_warning(gib, false), None);
        let warning = default_quota_warning(3 * gib, false).unwrap();
        assert!(
            warning.contains("--quota-backend-bytes=8589934592"),
            "{warning}"
        );
        let warning = default_quota_warning(8 << 20, true).unwrap();
        assert!(warning.contains("NOSPACE alarm"), "{warning}");
        let full = check_quota_fit(95 << 20, Some("104857600"));
        assert!(matches!(full, QuotaFit::NearlyFull(_)), "{full:?}");
    }

    fn sample_fingerprint() -> ClusterFingerprint {
        ClusterFingerprint {
            ca: ClusterIdentityFile::Present(b"ca\n".to_vec()),
            etcd_ca: ClusterIdentityFile::Present(b"etcd ca".to_vec()),
            service_account_key: ClusterIdentityFile::Present(b"key".to_vec()),
            has_api_server: true,
            version_file: None,
            cluster_uid: Some("1-2".into()),
            revision: Some(100),
            api_server_tag: Some("v1.37.2".into()),
            encryption: Vec::new(),
        }
    }

    fn encrypted(keys: &[&str]) -> Vec<EncryptedResources> {
        vec![EncryptedResources {
            resources: vec!["secrets".into()],
            providers: vec![EncryptionProvider {
                provider: "aescbc".into(),
                keys: keys.iter().map(ToString::to_string).collect(),
                plugin: None,
            }],
        }]
    }

    #[test]
    fn requires_same_cluster_version_and_keys() {
        let node = sample_fingerprint();
        let mut same = sample_fingerprint();
        same.ca = ClusterIdentityFile::Present(b"ca".to_vec());
        same.api_server_tag = Some("v1.37.0".into());
        assert_eq!(
            check_compatibility(&node, &same),
            CompatibilityIssues::default()
        );
        let refused = |change: &dyn Fn(&mut ClusterFingerprint), text: &str| {
            let mut backup = sample_fingerprint();
            change(&mut backup);
            let found = check_compatibility(&node, &backup);
            assert!(found.refusals.concat().contains(text), "{text}: {found:?}");
        };
        refused(
            &|backup| backup.ca = ClusterIdentityFile::Present(b"other".to_vec()),
            "cluster CA certificate differs",
        );
        refused(
            &|backup| backup.etcd_ca = ClusterIdentityFile::Present(b"other".to_vec()),
            "a different cluster",
        );
        refused(
            &|backup| backup.api_server_tag = Some("v1.36.9".into()),
            "runs Kubernetes 1.37, but the backup was taken on Kubernetes 1.36",
        );
        refused(
            &|backup| backup.encryption = encrypted(&["new"]),
            "aescbc encryption key \"new\" for secrets",
        );
        let node = ClusterFingerprint {
            encryption: encrypted(&["new"]),
            ..sample_fingerprint()
        };
        let backup = ClusterFingerprint {
            encryption: encrypted(&["new", "old"]),
            service_account_key: ClusterIdentityFile::Present(b"other".to_vec()),
            api_server_tag: Some("latest".into()),
            ca: ClusterIdentityFile::Missing("/ca.crt".into()),
            ..sample_fingerprint()
        };
        let found = check_compatibility(&node, &backup);
        assert!(found.refusals.is_empty(), "{found:?}");
        for text in [
            "\"old\"",
            "sa.pub",
            "cannot determine whether this node runs the same Kubernetes minor version",
            "does not include the cluster CA certificate",
        ] {
            assert!(found.warnings.concat().contains(text), "{text}: {found:?}");
        }
        let new_machine = ClusterFingerprint {
            ca: ClusterIdentityFile::Missing("/ca.crt".into()),
            etcd_ca: ClusterIdentityFile::Missing("/ca.crt".into()),
            ..ClusterFingerprint::default()
        };
        let found = check_compatibility(&new_machine, &sample_fingerprint());
        assert_eq!(found.refusals.len(), 2, "{found:?}");
        let without_tls = check_compatibility(
            &ClusterFingerprint::default(),
            &ClusterFingerprint::default(),
        );
        assert_eq!(without_tls, CompatibilityIssues::default());
    }
}
