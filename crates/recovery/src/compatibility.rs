//! Whether a backup fits the node on which it is to be restored.

use kubernetes_objects::encryption::EncryptedResources;
use text::shell::ShellCommand;

/// The quota that etcd has if no flag sets another one (etcd-io/etcd: `DefaultQuotaBytes` in `server/storage/quota.go`).
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// A file by which a cluster is known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Sign {
    /// The cluster has no such file.
    #[default]
    NotUsed,
    /// This file should exist, but does not, or cannot be read.
    Missing(String),
    /// Its content.
    Is(Vec<u8>),
}

/// What shows which cluster something is of, and which programs can work with it.
#[derive(Debug, Clone, Default)]
pub struct ClusterSigns {
    /// The certificate authority of the cluster, as PEM.
    pub ca: Sign,
    /// The certificate authority of etcd, as PEM.
    pub etcd_ca: Sign,
    /// The public key for the tokens of service accounts, as PEM.
    pub service_account_key: Sign,
    /// Whether the node has an API server.
    pub has_api_server: bool,
    /// The tag of the API server's image, such as `v1.37.2`.
    pub api_server_tag: Option<String>,
    /// The file with the version of everything, where one process runs it.
    pub version_file: Option<&'static str>,
    /// The uid of the namespace kube-system, which no other cluster has.
    pub cluster_uid: Option<String>,
    /// The revision of the node's own data, if it is known.
    pub revision: Option<i64>,
    /// How the API server encrypts what it stores.
    pub encryption: Vec<EncryptedResources>,
}

/// What does not fit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Misfits {
    /// Why the backup must not be restored here.
    pub refusals: Vec<String>,
    /// What a person should know.
    pub warnings: Vec<String>,
}

/// Compares a backup with the node.
#[must_use]
pub fn compare(node: &ClusterSigns, backup: &ClusterSigns) -> Misfits {
    let mut misfits = Misfits::default();
    for (what, of_node, of_backup) in [
        ("cluster", &node.ca, &backup.ca),
        ("etcd", &node.etcd_ca, &backup.etcd_ca),
    ] {
        match (of_node, of_backup) {
            (Sign::Is(one), Sign::Is(other)) if one.trim_ascii() != other.trim_ascii() => {
                misfits.refusals.push(format!(
                    "this node's {what} CA certificate differs from the one in the backup. \
                     Either the backup is from a different cluster, or this node's \
                     certificates were regenerated. If they were regenerated, extract the \
                     original certificates from the backup first"
                ));
            }
            (Sign::Is(_), Sign::Is(_)) | (Sign::NotUsed, _) => {}
            (Sign::Missing(path), _) => misfits.refusals.push(format!(
                "the {what} CA certificate {path} is missing or unreadable on this node; \
                 extract the backup's control-plane archive first"
            )),
            (Sign::Is(_), _) => misfits.warnings.push(format!(
                "cannot verify that the backup belongs to this cluster: the backup does not \
                 include the {what} CA certificate"
            )),
        }
    }
    if let (Sign::Is(one), Sign::Is(other)) =
        (&node.service_account_key, &backup.service_account_key)
        && one.trim_ascii() != other.trim_ascii()
    {
        misfits.warnings.push(
            "this node's service account key (sa.pub) differs from the one in the backup. \
             Pods with tokens signed by the original key will fail to authenticate to the \
             API server"
                .into(),
        );
    }
    match (minor(node), minor(backup)) {
        (Some(one), Some(other)) if one != other => {
            misfits.refusals.push(match node.version_file {
                Some(file) => format!(
                    "this node's data was written by MicroShift {one}, but the backup was taken \
                     on MicroShift {other}. Install MicroShift {other}, extract {file} from the \
                     backup's control-plane archive, and try again"
                ),
                None => format!(
                    "this node runs Kubernetes {one}, but the backup was taken on \
                     Kubernetes {other}. Reinstall Kubernetes {other} first. The original \
                     manifests are in the backup's control-plane archive"
                ),
            })
        }
        (Some(_), Some(_)) => {}
        _ if !node.has_api_server => {}
        _ => misfits.warnings.push(
            "cannot determine whether this node runs the same Kubernetes minor version as the \
             backed-up cluster; check this before you continue"
                .into(),
        ),
    }
    compare_uid(node, backup, &mut misfits);
    compare_encryption(node, backup, &mut misfits);
    misfits
}

/// Several clusters can have the same authorities.
fn compare_uid(node: &ClusterSigns, backup: &ClusterSigns, misfits: &mut Misfits) {
    let (Some(one), Some(other)) = (&node.cluster_uid, &backup.cluster_uid) else {
        return;
    };
    if one == other {
        return;
    }
    let differs =
        format!("the kube-system namespace has UID {other} in the backup but {one} on this node");
    // The API server makes a new one when etcd begins again with nothing.
    let began_again = node.revision < backup.revision;
    match began_again {
        true => misfits.warnings.push(format!(
            "{differs}. Either this node's etcd was wiped (most likely), or the backup is \
             from a different cluster"
        )),
        false => misfits.refusals.push(format!(
            "the backup appears to be from a different cluster: {differs}. The UIDs can \
             also differ if etcd on this node was wiped or restored from the wrong backup. \
             In that case, fence the node with --stand-down. Then move its previous data \
             out of the etcd data directory and try again"
        )),
    }
}

/// Whether a database fits into the quota of etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Quota {
    /// There is space.
    Fits,
    /// There is little space. What a person should know.
    NearlyFull(String),
    /// etcd would refuse every write. Why the backup must not be restored here.
    Above(String),
}

/// The quota of a database, by the flag of etcd. `None` if it has no limit.
#[must_use]
fn quota_bytes(flag: Option<&str>) -> Option<u64> {
    match flag.and_then(|flag| flag.parse::<i64>().ok()) {
        Some(..0) => None,
        None | Some(0) => Some(DEFAULT_QUOTA_BYTES),
        Some(quota) => Some(quota.unsigned_abs()),
    }
}

/// Compares the size of a database with the quota, as the flag of etcd has it.
#[must_use]
pub fn above_quota(db_bytes: u64, flag: Option<&str>) -> Quota {
    let Some(quota) = quota_bytes(flag) else {
        return Quota::Fits;
    };
    let sizes = format!("the database is {db_bytes} bytes and this node's quota is {quota} bytes");
    if db_bytes >= quota {
        return Quota::Above(format!(
            "etcd would reject all writes after the restore: {sizes}. Increase etcd's \
             --quota-backend-bytes first"
        ));
    }
    if policy::quota::thresholds::is_nearly_full(db_bytes, quota) {
        Quota::NearlyFull(format!(
            "etcd will be close to its quota and may soon reject writes: {sizes}. Increase \
             etcd's --quota-backend-bytes, or defragment etcd soon after the restore"
        ))
    } else {
        Quota::Fits
    }
}

/// What a person must know before etcd starts from this database with a quota that is not known here. `had_no_space` is whether the old cluster
/// refused writes for lack of space. `None` if the default quota leaves enough.
#[must_use]
pub fn quota_to_set(db_bytes: u64, had_no_space: bool) -> Option<String> {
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

/// `1.37` of `v1.37.2`.
fn minor(signs: &ClusterSigns) -> Option<String> {
    let tag = signs.api_server_tag.as_deref()?.strip_prefix('v')?;
    let mut parts = tag.split('.').map(str::parse::<u32>);
    match (parts.next()?, parts.next()?) {
        (Ok(major), Ok(minor)) => Some(format!("{major}.{minor}")),
        _ => None,
    }
}

fn compare_encryption(node: &ClusterSigns, backup: &ClusterSigns, misfits: &mut Misfits) {
    let mut own = Vec::new();
    for provider in node.encryption.iter().flat_map(|all| &all.providers) {
        let names = provider.keys.iter().chain(&provider.plugin);
        own.extend(names.map(|name| (provider.provider.as_str(), name.as_str())));
    }
    for encrypted in &backup.encryption {
        for (place, provider) in encrypted.providers.iter().enumerate() {
            for (number, name) in provider.keys.iter().chain(&provider.plugin).enumerate() {
                if own.contains(&(provider.provider.as_str(), name.as_str())) {
                    continue;
                }
                let missing = format!(
                    "the {} encryption key {name:?} for {} is missing from this node's \
                     EncryptionConfiguration",
                    provider.provider,
                    encrypted.resources.join(", ")
                );
                // The first one encrypted what was written last.
                match (place, number) {
                    (0, 0) => misfits.refusals.push(format!(
                        "{missing}, so the API server would be unable to decrypt those \
                         resources. Restore the original EncryptionConfiguration from the \
                         backup's control-plane archive"
                    )),
                    _ => misfits.warnings.push(format!(
                        "{missing}, so the API server cannot read any objects encrypted \
                         with that key"
                    )),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubernetes_objects::encryption::EncryptionProvider;

    #[test]
    fn a_backup_of_another_cluster_with_the_same_authorities_is_refused() {
        let with_uid = |uid: &str, revision| ClusterSigns {
            version_file: None,
            cluster_uid: Some(uid.into()),
            revision: Some(revision),
            ..signs()
        };
        let found = compare(&with_uid("a", 100), &with_uid("b", 90));
        assert!(
            found.refusals.concat().contains("UID b in the backup"),
            "{found:?}"
        );
        let began_again = compare(&with_uid("a", 10), &with_uid("b", 90));
        assert!(began_again.refusals.is_empty(), "{began_again:?}");
        assert!(
            began_again
                .warnings
                .concat()
                .contains("this node's etcd was wiped")
        );
        assert_eq!(
            compare(&with_uid("a", 100), &with_uid("a", 90)),
            Misfits::default()
        );
    }

    #[test]
    fn a_database_above_the_quota_of_etcd_is_refused() {
        let gib = 1 << 30;
        assert_eq!(above_quota(gib, None), Quota::Fits);
        assert!(matches!(above_quota(2 * gib, None), Quota::Above(_)));
        assert!(matches!(above_quota(2 * gib, Some("0")), Quota::Above(_)));
        assert_eq!(above_quota(2 * gib, Some("8589934592")), Quota::Fits);
        assert_eq!(above_quota(20 * gib, Some("-1")), Quota::Fits);
        assert_eq!(quota_to_set(gib, false), None);
        let warning = quota_to_set(3 * gib, false).unwrap();
        assert!(
            warning.contains("--quota-backend-bytes=8589934592"),
            "{warning}"
        );
        let warning = quota_to_set(8 << 20, true).unwrap();
        assert!(warning.contains("NOSPACE alarm"), "{warning}");
        let full = above_quota(95 << 20, Some("104857600"));
        assert!(matches!(full, Quota::NearlyFull(_)), "{full:?}");
    }

    fn signs() -> ClusterSigns {
        ClusterSigns {
            ca: Sign::Is(b"ca\n".to_vec()),
            etcd_ca: Sign::Is(b"etcd ca".to_vec()),
            service_account_key: Sign::Is(b"key".to_vec()),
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
    fn only_a_backup_of_this_cluster_and_version_with_known_keys_fits() {
        let node = signs();
        let mut same = signs();
        same.ca = Sign::Is(b"ca".to_vec());
        same.api_server_tag = Some("v1.37.0".into());
        assert_eq!(compare(&node, &same), Misfits::default());
        let refused = |change: &dyn Fn(&mut ClusterSigns), text: &str| {
            let mut backup = signs();
            change(&mut backup);
            let found = compare(&node, &backup);
            assert!(found.refusals.concat().contains(text), "{text}: {found:?}");
        };
        refused(
            &|backup| backup.ca = Sign::Is(b"other".to_vec()),
            "cluster CA certificate differs",
        );
        refused(
            &|backup| backup.etcd_ca = Sign::Is(b"other".to_vec()),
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
        let node = ClusterSigns {
            encryption: encrypted(&["new"]),
            ..signs()
        };
        let backup = ClusterSigns {
            encryption: encrypted(&["new", "old"]),
            service_account_key: Sign::Is(b"other".to_vec()),
            api_server_tag: Some("latest".into()),
            ca: Sign::Missing("/ca.crt".into()),
            ..signs()
        };
        let found = compare(&node, &backup);
        assert!(found.refusals.is_empty(), "{found:?}");
        for text in [
            "\"old\"",
            "sa.pub",
            "cannot determine whether this node runs the same Kubernetes minor version",
            "does not include the cluster CA certificate",
        ] {
            assert!(found.warnings.concat().contains(text), "{text}: {found:?}");
        }
        let new_machine = ClusterSigns {
            ca: Sign::Missing("/ca.crt".into()),
            etcd_ca: Sign::Missing("/ca.crt".into()),
            ..ClusterSigns::default()
        };
        let found = compare(&new_machine, &signs());
        assert_eq!(found.refusals.len(), 2, "{found:?}");
        let without_tls = compare(&ClusterSigns::default(), &ClusterSigns::default());
        assert_eq!(without_tls, Misfits::default());
    }
}
