//! Reads and merges kubeconfig files (client-go: `tools/clientcmd/loader.go`).
//!
//! As in Go, every field is optional, and `null` or an empty string means that it is not set. The
//! types do not implement `Debug`, because they hold secrets.

use crate::error::Error;
use base64::Engine;
use serde::{Deserialize, Deserializer};
use serde_saphyr::options::DuplicateKeyPolicy;
use std::collections::{BTreeMap, HashMap};
use std::io::{self, Read};
use std::path::{MAIN_SEPARATOR, Path, PathBuf};

/// Keeps a wrong path, such as that of a snapshot, from exhausting memory.
const MAX_FILE_BYTES: u64 = 64 << 20;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Kubeconfig {
    #[serde(deserialize_with = "non_empty")]
    pub(crate) current_context: Option<String>,
    #[serde(deserialize_with = "or_default")]
    contexts: Vec<Entry>,
    #[serde(deserialize_with = "or_default")]
    clusters: Vec<Entry>,
    #[serde(deserialize_with = "or_default")]
    users: Vec<Entry>,
}

/// An item of `contexts`, `clusters` or `users`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    #[serde(deserialize_with = "or_default")]
    name: String,
    #[serde(deserialize_with = "or_default")]
    context: Context,
    #[serde(deserialize_with = "or_default")]
    cluster: Cluster,
    #[serde(deserialize_with = "or_default")]
    user: User,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Context {
    #[serde(deserialize_with = "or_default")]
    pub(crate) cluster: String,
    #[serde(deserialize_with = "or_default")]
    pub(crate) user: String,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) namespace: Option<String>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Cluster {
    #[serde(deserialize_with = "non_empty")]
    pub(crate) server: Option<String>,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) tls_server_name: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(crate) insecure_skip_tls_verify: bool,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) certificate_authority: Option<PathBuf>,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) certificate_authority_data: Option<String>,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) proxy_url: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(crate) disable_compression: bool,
    #[serde(deserialize_with = "or_default")]
    pub(crate) extensions: Vec<Extension>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Extension {
    #[serde(deserialize_with = "or_default")]
    pub(crate) name: String,
    pub(crate) extension: serde_json::Value,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct User {
    #[serde(deserialize_with = "non_empty")]
    pub(crate) client_certificate: Option<PathBuf>,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) client_certificate_data: Option<String>,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) client_key: Option<PathBuf>,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) client_key_data: Option<String>,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) token: Option<String>,
    #[serde(rename = "tokenFile", deserialize_with = "non_empty")]
    pub(crate) token_file: Option<PathBuf>,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) username: Option<String>,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) password: Option<String>,
    #[serde(rename = "as", deserialize_with = "non_empty")]
    pub(crate) as_user: Option<String>,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) as_uid: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(crate) as_groups: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub(crate) as_user_extra: HashMap<String, Vec<String>>,
    pub(crate) auth_provider: Option<AuthProvider>,
    pub(crate) exec: Option<Exec>,
    /// The kubeconfig that defines this user, and the user's name in it.
    #[serde(skip)]
    pub(crate) origin: (PathBuf, String),
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AuthProvider {
    #[serde(deserialize_with = "or_default")]
    pub(crate) name: String,
    #[serde(deserialize_with = "or_default")]
    config: BTreeMap<String, Option<String>>,
}

impl AuthProvider {
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        let value = self.config.get(key)?.as_deref();
        value.filter(|value| !value.is_empty())
    }
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Exec {
    #[serde(deserialize_with = "or_default")]
    pub(crate) api_version: String,
    #[serde(deserialize_with = "or_default")]
    pub(crate) command: PathBuf,
    #[serde(deserialize_with = "or_default")]
    pub(crate) args: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub(crate) env: Vec<Variable>,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) install_hint: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(crate) provide_cluster_info: bool,
    #[serde(deserialize_with = "non_empty")]
    pub(crate) interactive_mode: Option<String>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Variable {
    #[serde(deserialize_with = "or_default")]
    pub(crate) name: String,
    #[serde(deserialize_with = "or_default")]
    pub(crate) value: String,
}

fn or_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

pub(crate) fn non_empty<'de, D: Deserializer<'de>, T: From<String>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let text: Option<String> = Option::deserialize(deserializer)?;
    Ok(text.filter(|text| !text.is_empty()).map(T::from))
}

impl Kubeconfig {
    pub(crate) fn from_file(path: &Path) -> Result<Self, Error> {
        Self::from_bytes(path, &read("the kubeconfig", path)?)
    }

    /// Merges the files that exist. The first file that sets a value or defines a name wins.
    /// Returns `None` if none exists.
    pub(crate) fn from_files(paths: &[PathBuf]) -> Result<Option<Self>, Error> {
        let mut merged: Option<Self> = None;
        for path in paths {
            let next = match Self::from_file(path) {
                Err(Error::Read { error, .. }) if error.kind() == io::ErrorKind::NotFound => {
                    continue;
                }
                other => other?,
            };
            let all = merged.get_or_insert_default();
            all.current_context = all.current_context.take().or(next.current_context);
            all.contexts.extend(next.contexts);
            all.clusters.extend(next.clusters);
            all.users.extend(next.users);
        }
        Ok(merged)
    }

    /// Parses the first YAML document, and resolves relative paths against the file's directory.
    pub(crate) fn from_bytes(path: &Path, mut bytes: &[u8]) -> Result<Self, Error> {
        let options = serde_saphyr::options! { duplicate_keys: DuplicateKeyPolicy::LastWins };
        // The parser's message quotes the file, which may be a private key.
        let first = serde_saphyr::read_with_options(&mut bytes, options).next();
        let first: Option<Self> = first.transpose().map_err(|error| Error::Syntax {
            path: path.into(),
            line: error.location().map(|location| location.line()),
        })?;
        let mut config = first.unwrap_or_default();
        let dir = path.parent().unwrap_or(path);
        let resolve = |file: &mut Option<PathBuf>| *file = file.take().map(|file| dir.join(file));
        for entry in &mut config.clusters {
            resolve(&mut entry.cluster.certificate_authority);
        }
        for Entry { name, user, .. } in &mut config.users {
            user.origin = (path.into(), name.clone());
            resolve(&mut user.client_certificate);
            resolve(&mut user.client_key);
            resolve(&mut user.token_file);
            // A command without the system's separator is not a file reference
            // (`GetAuthInfoFileReferences`).
            if let Some(exec) = &mut user.exec
                && exec.command.to_string_lossy().contains(MAIN_SEPARATOR)
            {
                exec.command = dir.join(&exec.command);
            }
        }
        Ok(config)
    }

    pub(crate) fn context(&self, name: &str) -> Option<Context> {
        find(&self.contexts, name).map(|entry| entry.context.clone())
    }

    pub(crate) fn cluster(&self, name: &str) -> Option<Cluster> {
        find(&self.clusters, name).map(|entry| entry.cluster.clone())
    }

    pub(crate) fn user(&self, name: &str) -> Option<User> {
        find(&self.users, name).map(|entry| entry.user.clone())
    }
}

fn find<'a>(entries: &'a [Entry], name: &str) -> Option<&'a Entry> {
    entries.iter().find(|entry| entry.name == name)
}

/// Reads a file, which may be a pipe.
pub(crate) fn read(subject: &'static str, path: &Path) -> Result<Vec<u8>, Error> {
    let read = || {
        let mut bytes = Vec::new();
        let mut file = std::fs::File::open(path)?.take(MAX_FILE_BYTES);
        file.read_to_end(&mut bytes)?;
        if file.limit() == 0 {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        Ok(bytes)
    };
    read().map_err(|error| Error::Read {
        subject,
        path: path.into(),
        error,
    })
}

/// Reads a field such as `client-key`, which is given either as base64 or as a path.
pub(crate) fn data_or_file(
    field: &'static str,
    data: Option<&str>,
    path: Option<&Path>,
) -> Result<Option<Vec<u8>>, Error> {
    let Some(data) = data else {
        return path.map(|path| read(field, path)).transpose();
    };
    // The output of `base64` has line breaks, which Go ignores.
    let data: String = data.split_whitespace().collect();
    let decoded = base64::engine::general_purpose::STANDARD.decode(data);
    let decoded = decoded.map_err(|_| Error::invalid(field, "the data is not valid base64"))?;
    Ok(Some(decoded))
}
