//! Parses Kubernetes and etcd versions, as users and distributions write them.

use std::fmt::{Display, Formatter};
use std::str::FromStr;

/// OpenShift 4.N ships Kubernetes 1.(N+13) (docs.redhat.com: release notes of each version).
const OPENSHIFT_MINOR_OFFSET: u32 = 13;

/// A Kubernetes 1.x version. A missing patch number means the latest patch release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KubernetesVersion {
    pub minor: u32,
    pub patch: Option<u32>,
}

impl KubernetesVersion {
    #[must_use]
    pub fn from_minor(minor: u32) -> Self {
        KubernetesVersion { minor, patch: None }
    }
}

impl Display for KubernetesVersion {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        write!(f, "1.{}", self.minor)?;
        match self.patch {
            Some(patch) => write!(f, ".{patch}"),
            None => Ok(()),
        }
    }
}

/// Why a Kubernetes version cannot be the start or the target of an upgrade.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KubernetesVersionError {
    #[error(
        "invalid Kubernetes version {0:?}: expected a version such as 1.38, \
         v1.33.11+rke2r1, or 4.21 for OpenShift"
    )]
    Invalid(String),
    #[error("cannot determine the current Kubernetes version: no Node objects found in the backup")]
    Unknown,
    #[error("the cluster is already running {from}, which is newer than {to}")]
    Downgrade {
        from: KubernetesVersion,
        to: KubernetesVersion,
    },
}

impl FromStr for KubernetesVersion {
    type Err = KubernetesVersionError;

    /// Parses `1.38`, `v1.33.11+rke2r1`, or an OpenShift version such as `4.21`.
    fn from_str(text: &str) -> Result<Self, KubernetesVersionError> {
        let invalid = || KubernetesVersionError::Invalid(text.chars().take(64).collect());
        match numbers(text).as_slice() {
            [1, minor] => Ok(KubernetesVersion::from_minor(*minor)),
            [1, minor, patch] => Ok(KubernetesVersion {
                minor: *minor,
                patch: Some(*patch),
            }),
            [4, minor] | [4, minor, _] => {
                let minor = minor.checked_add(OPENSHIFT_MINOR_OFFSET);
                minor.map(KubernetesVersion::from_minor).ok_or_else(invalid)
            }
            _ => Err(invalid()),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EtcdVersion(pub(crate) [u32; 3]);

impl EtcdVersion {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        <[u32; 3]>::try_from(numbers(text)).ok().map(EtcdVersion)
    }

    /// Returns the major and minor numbers.
    pub(crate) fn minor(self) -> (u32, u32) {
        let EtcdVersion([major, minor, _]) = self;
        (major, minor)
    }
}

impl Display for EtcdVersion {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        let EtcdVersion([major, minor, patch]) = self;
        write!(f, "{major}.{minor}.{patch}")
    }
}

/// Returns the numbers of a version without any suffix, or nothing if it is malformed.
fn numbers(text: &str) -> Vec<u32> {
    let text = text.trim();
    let text = text.strip_prefix('v').unwrap_or(text);
    let text = text.split(['+', '-']).next().unwrap_or_default();
    let numbers = text.split('.').take(4).map(str::parse);
    numbers.collect::<Result<_, _>>().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_distribution_versions() {
        for (text, version) in [
            ("1.38", "1.38"),
            ("v1.33.11+rke2r1", "1.33.11"),
            ("1.36.2+k3s1", "1.36.2"),
            ("v1.38.0-rc.0", "1.38.0"),
            ("4.21", "1.34"),
            ("4.21.3", "1.34"),
        ] {
            assert_eq!(
                text.parse::<KubernetesVersion>().unwrap().to_string(),
                version
            );
        }
        for text in [
            "",
            "1",
            "1.",
            "2.1",
            "1.2.3.4",
            "x",
            "1.x",
            "4.4294967295",
            "1.-2",
        ] {
            let problem = text.parse::<KubernetesVersion>().unwrap_err().to_string();
            assert!(
                problem.contains("expected a version such as 1.38"),
                "{text}: {problem}"
            );
        }
        assert_eq!(
            EtcdVersion::parse("v3.5.26-k3s1").unwrap().to_string(),
            "3.5.26"
        );
        assert_eq!(EtcdVersion::parse("3.6"), None);
    }
}
