//! Loads the credentials, endpoint and limits of a store.

use super::url::{BucketProtocol, DestinationConfigError};
use crate::store::env_validation::{InvalidVariable, check};
use disk::regular_file::read_small;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// Large enough for a certificate bundle.
const MAX_VALUE_BYTES: u64 = 1 << 20;
/// Credential variables are replaced as a group, because a mix of two identities never works.
const CREDENTIAL_VARIABLES: [&str; 20] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT",
    "AZURE_STORAGE_CONNECTION_STRING",
    "AZURE_STORAGE_KEY",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_STORAGE_SAS_TOKEN",
    "AZURE_CLIENT_ID",
    "AZURE_TENANT_ID",
    "AZURE_CLIENT_SECRET",
    "AZURE_FEDERATED_TOKEN_FILE",
    "AZURE_AUTHORITY_HOST",
    "IDENTITY_ENDPOINT",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GCE_METADATA_HOST",
];

/// The default reads all settings from the environment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreSettings {
    /// A directory with one file per environment variable, such as a mounted Secret. It overrides
    /// the environment.
    pub credentials: Option<PathBuf>,
    pub lock: ObjectLockMode,
    pub max_bytes_per_s: Option<u64>,
}

/// The S3 Object Lock mode, which prevents deleting a backup before it expires.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ObjectLockMode {
    #[default]
    None,
    /// Users with a special permission can bypass the lock.
    Governance,
    /// Nobody can bypass the lock, whatever the storage costs.
    Compliance,
}

impl ObjectLockMode {
    pub const ALL: [ObjectLockMode; 3] = [
        ObjectLockMode::None,
        ObjectLockMode::Governance,
        ObjectLockMode::Compliance,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ObjectLockMode::None => "none",
            ObjectLockMode::Governance => "governance",
            ObjectLockMode::Compliance => "compliance",
        }
    }
}

impl fmt::Display for ObjectLockMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid lock mode {0:?}: expected none, governance or compliance")]
pub struct ParseObjectLockModeError(String);

impl FromStr for ObjectLockMode {
    type Err = ParseObjectLockModeError;

    fn from_str(text: &str) -> Result<Self, ParseObjectLockModeError> {
        let found = ObjectLockMode::ALL
            .into_iter()
            .find(|lock| lock.name() == text);
        found.ok_or_else(|| ParseObjectLockModeError(text.chars().take(100).collect()))
    }
}

/// Settings by environment variable name. Does not implement `Debug`, because it holds secrets.
#[derive(Clone, Default)]
pub(super) struct StoreVariables(BTreeMap<String, String>);

impl StoreVariables {
    /// Reads the environment, overridden by the files in `dir`.
    pub(super) fn read(dir: Option<&Path>) -> Result<Self, DestinationConfigError> {
        let all = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let all = all.collect();
        StoreVariables(all).with_overrides(dir)
    }

    fn with_overrides(mut self, dir: Option<&Path>) -> Result<Self, DestinationConfigError> {
        let Some(dir) = dir else {
            return Ok(self);
        };
        let files = files(dir).map_err(|source| DestinationConfigError::Credentials {
            dir: dir.into(),
            problem: source.to_string(),
        })?;
        let is_credential = |name: &String| CREDENTIAL_VARIABLES.contains(&name.as_str());
        if files.keys().any(is_credential) {
            self.0.retain(|name, _| !is_credential(name));
        }
        self.0.extend(files);
        Ok(self)
    }

    #[cfg(test)]
    pub(super) fn from_pairs(all: &[(&str, &str)]) -> Self {
        let all = all.iter();
        StoreVariables(all.map(|(n, v)| (n.to_string(), v.to_string())).collect())
    }

    /// Returns a value without surrounding whitespace or a byte-order mark. Empty counts as unset.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name).map(|value| trimmed(value));
        value.filter(|value| !value.is_empty())
    }

    /// Validates all settings that apply to a protocol.
    pub(super) fn check(&self, protocol: BucketProtocol) -> Result<(), InvalidVariable> {
        let mut all = self.0.iter();
        all.try_for_each(|(name, value)| check(protocol, name, trimmed(value)))
    }
}

fn trimmed(value: &str) -> &str {
    value.trim_start_matches('\u{feff}').trim()
}

fn files(dir: &Path) -> std::io::Result<BTreeMap<String, String>> {
    // Kubernetes swaps this link to update all files atomically, so resolve it once.
    let dir = dir.join("..data").canonicalize().unwrap_or(dir.into());
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(&dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        let is_variable = |char: char| char.is_ascii_uppercase() || "_0123456789".contains(char);
        let Some(name) = name.filter(|name| name.chars().all(is_variable)) else {
            continue;
        };
        let value = read_small(&path, MAX_VALUE_BYTES)?;
        let value = String::from_utf8(value)
            .map_err(|_| std::io::Error::other(format!("{name} is not valid UTF-8")))?;
        files.insert(name.into(), value);
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_overrides_environment_without_mixing_credentials() {
        let environment = StoreVariables::from_pairs(&[
            ("AWS_ACCESS_KEY_ID", "other"),
            ("AWS_SESSION_TOKEN", "other"),
            ("AWS_REGION", "eu-west-1"),
            ("AWS_ENDPOINT_URL", "https://a"),
        ]);
        let dir = tempfile::tempdir().unwrap();
        // As Kubernetes mounts a Secret.
        std::fs::create_dir(dir.path().join("..1")).unwrap();
        std::os::unix::fs::symlink("..1", dir.path().join("..data")).unwrap();
        for (name, value) in [
            ("AWS_ACCESS_KEY_ID", "node\n"),
            ("AWS_ENDPOINT_URL", "https://b"),
            ("readme.txt", "x"),
        ] {
            std::fs::write(dir.path().join("..1").join(name), value).unwrap();
            let link = dir.path().join(name);
            std::os::unix::fs::symlink(format!("..data/{name}"), link).unwrap();
        }
        let read = environment.with_overrides(Some(dir.path())).unwrap();
        let expected = StoreVariables::from_pairs(&[
            ("AWS_ACCESS_KEY_ID", "node"),
            ("AWS_ENDPOINT_URL", "https://b"),
            ("AWS_REGION", "eu-west-1"),
        ]);
        for name in expected.0.keys() {
            assert_eq!(read.get(name), expected.get(name));
        }
        assert_eq!(read.0.len(), expected.0.len());
    }

    #[test]
    fn error_names_missing_directory() {
        let error = StoreVariables::from_pairs(&[])
            .with_overrides(Some(Path::new("/nowhere")))
            .err();
        let error = error.unwrap().to_string();
        assert!(error.contains("/nowhere"), "{error}");
    }
}
