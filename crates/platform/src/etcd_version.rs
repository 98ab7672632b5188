//! Determines which etcd versions can start from a database (etcd-io/etcd:
//! `server/storage/schema/schema.go`, `server/etcdserver/version/downgrade.go`).

use std::fmt;
use std::str::FromStr;

/// A minor version of etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EtcdVersion {
    major: u32,
    minor: u32,
}

/// The oldest version for which a data directory can be created.
const OLDEST: EtcdVersion = EtcdVersion { major: 3, minor: 4 };
/// The last version that reads or writes Raft snapshot files.
const LAST_WITH_SNAPSHOT: EtcdVersion = EtcdVersion { major: 3, minor: 7 };
/// The newest tested version.
const NEWEST: EtcdVersion = EtcdVersion { major: 3, minor: 8 };

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnsupportedEtcdVersion {
    #[error(
        "--etcd-version {found:?} is not supported; expected a version from {OLDEST} to \
     {NEWEST}, such as 3.6"
    )]
    Unknown { found: String },
    #[error(
        "the snapshot is from etcd {found:?}, which this version of etcd-lifeboat does not \
         support; upgrade etcd-lifeboat"
    )]
    UnknownData { found: String },
    #[error(
        "the snapshot is from etcd {found}, but etcd-lifeboat requires {OLDEST} or later; restore \
         it with `etcdctl snapshot restore` from etcd {found}, then upgrade etcd one minor \
         version at a time"
    )]
    OldData { found: EtcdVersion },
    #[error(
        "etcd {requested} cannot start from a snapshot taken with etcd {needed}; use etcd \
         {needed}, or a snapshot taken with etcd {requested}"
    )]
    TooOld {
        requested: EtcdVersion,
        needed: EtcdVersion,
    },
}

impl fmt::Display for EtcdVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.major, self.minor)
    }
}

impl FromStr for EtcdVersion {
    type Err = UnsupportedEtcdVersion;

    /// Parses `3.6`, `3.6.5` or `v3.6.5`.
    fn from_str(text: &str) -> Result<Self, UnsupportedEtcdVersion> {
        let version = Self::parse_any(text).filter(|version| (OLDEST..=NEWEST).contains(version));
        version.ok_or_else(|| UnsupportedEtcdVersion::Unknown { found: text.into() })
    }
}

impl EtcdVersion {
    fn parse_any(text: &str) -> Option<Self> {
        let mut parts = text
            .trim_start_matches('v')
            .split('.')
            .map(str::parse::<u32>);
        match (parts.next(), parts.next(), parts.next(), parts.next()) {
            (Some(Ok(major)), Some(Ok(minor)), None | Some(Ok(_)), None) => {
                Some(EtcdVersion { major, minor })
            }
            _ => None,
        }
    }

    /// Returns whether this version reads or writes Raft snapshot files.
    pub fn has_snapshot_file(self) -> bool {
        self <= LAST_WITH_SNAPSHOT
    }

    /// Returns the oldest version that can start from a database with this storage version (since
    /// etcd 3.6) and cluster version (since 3.5). Fails on unknown versions.
    pub fn minimum_for_data(
        storage_version: Option<&str>,
        cluster_version: Option<&str>,
    ) -> Result<Self, UnsupportedEtcdVersion> {
        // A new cluster has this version until all members have started (etcd:
        // `api/version/version.go`, `MinClusterVersion`).
        let cluster_version = cluster_version.filter(|version| *version != "3.0.0");
        let mut oldest = OLDEST;
        for text in [storage_version, cluster_version].into_iter().flatten() {
            if let Some(found) = Self::parse_any(text).filter(|version| *version < OLDEST) {
                return Err(UnsupportedEtcdVersion::OldData { found });
            }
            let version: EtcdVersion =
                text.parse()
                    .map_err(|_| UnsupportedEtcdVersion::UnknownData {
                        found: text.chars().take(40).collect(),
                    })?;
            oldest = oldest.max(version);
        }
        Ok(oldest)
    }

    /// Returns the version to restore for: `requested`, or else `self`, the oldest that the data
    /// allows. Fails if `requested` is older.
    pub fn resolve_target(
        self,
        requested: Option<EtcdVersion>,
    ) -> Result<EtcdVersion, UnsupportedEtcdVersion> {
        match requested {
            Some(requested) if requested < self => Err(UnsupportedEtcdVersion::TooOld {
                requested,
                needed: self,
            }),
            Some(requested) => Ok(requested),
            None => Ok(self),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_version_is_at_least_data_version() {
        let version = |text: &str| text.parse::<EtcdVersion>().unwrap();
        assert_eq!(
            EtcdVersion::minimum_for_data(None, None),
            Ok(version("3.4"))
        );
        // One member of a new cluster has not started yet.
        assert_eq!(
            EtcdVersion::minimum_for_data(None, Some("3.0.0")),
            Ok(OLDEST)
        );
        let old = EtcdVersion::minimum_for_data(None, Some("3.3.0"));
        assert!(matches!(old, Err(UnsupportedEtcdVersion::OldData { .. })));
        let future = EtcdVersion::minimum_for_data(Some("3.6.0"), Some("3.9.0")).unwrap_err();
        assert!(
            future.to_string().contains("upgrade etcd-lifeboat"),
            "{future}"
        );
        assert_eq!(
            EtcdVersion::minimum_for_data(None, Some("3.5.0")),
            Ok(version("3.5"))
        );
        assert_eq!(
            EtcdVersion::minimum_for_data(Some("3.6.0"), Some("3.6.0")),
            Ok(version("v3.6.9"))
        );
        let data = version("3.6");
        assert_eq!(data.resolve_target(None), Ok(data));
        assert_eq!(
            data.resolve_target(Some(version("3.7"))),
            Ok(version("3.7"))
        );
        let error = data.resolve_target(Some(version("3.5"))).unwrap_err();
        assert!(error.to_string().contains("use etcd 3.6"), "{error}");
        for wrong in ["", "3", "3.3", "4.0", "3.6.x", "3.6.1.1", "3.99"] {
            assert!(wrong.parse::<EtcdVersion>().is_err(), "{wrong}");
        }
        assert!(version("3.7").has_snapshot_file() && !version("3.8").has_snapshot_file());
    }
}
