//! Reads the provider and key names, never the keys, from an `EncryptionConfiguration`. A restored
//! cluster cannot read its objects without these keys, so a backup's metadata names them.
//!
//! See `staging/src/k8s.io/apiserver/pkg/apis/apiserver/v1/types_encryption.go` in
//! kubernetes/kubernetes.

use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;

/// Far more resources, providers and keys than any real configuration has.
const MAX_NAMES: usize = 1000;
const MAX_NAME_BYTES: usize = 253;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedResources {
    /// The resources, such as `secrets`.
    pub resources: Vec<String>,
    /// The first provider encrypts writes. Reads try all of them.
    pub providers: Vec<EncryptionProvider>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptionProvider {
    /// Such as `aescbc`, `kms`, or `identity` for no encryption.
    pub provider: String,
    /// Key names only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// The name of a KMS plugin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plugin: Option<String>,
}

#[derive(Deserialize)]
struct Configuration {
    resources: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    #[serde(default, deserialize_with = "null_as_default")]
    resources: Vec<String>,
    #[serde(default, deserialize_with = "null_as_default")]
    providers: Vec<BTreeMap<String, Option<Provider>>>,
}

#[derive(Default, Deserialize)]
struct Provider {
    name: Option<String>,
    #[serde(default, deserialize_with = "null_as_default")]
    keys: Vec<Key>,
}

#[derive(Deserialize)]
struct Key {
    name: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidEncryptionConfig(String);

/// Parses an `EncryptionConfiguration`. Errors never quote the text, which contains secrets.
pub fn parse(text: &str) -> Result<Vec<EncryptedResources>, InvalidEncryptionConfig> {
    let configuration: Configuration = serde_saphyr::from_str(text).map_err(|error| {
        InvalidEncryptionConfig(match error.location() {
            Some(location) => format!("invalid or unexpected YAML at line {}", location.line()),
            None => "invalid or unexpected YAML".into(),
        })
    })?;
    let groups: Vec<_> = configuration.resources.into_iter().map(group).collect();
    let names = groups.iter().flat_map(|group| {
        let of_providers = group.providers.iter().flat_map(|provider| {
            let names = provider.keys.iter().chain(&provider.plugin);
            names.chain([&provider.provider])
        });
        group.resources.iter().chain(of_providers)
    });
    if groups.len() > MAX_NAMES {
        return Err(InvalidEncryptionConfig(format!(
            "the resources list has more than {MAX_NAMES} entries"
        )));
    }
    for (name, count) in names.zip(1..) {
        if count > MAX_NAMES {
            return Err(InvalidEncryptionConfig(format!(
                "the file lists more than {MAX_NAMES} resources, providers and keys"
            )));
        }
        if name.len() > MAX_NAME_BYTES {
            return Err(InvalidEncryptionConfig(format!(
                "a resource, provider or key name is longer than {MAX_NAME_BYTES} bytes"
            )));
        }
    }
    Ok(groups)
}

fn group(group: Group) -> EncryptedResources {
    let providers = group.providers.into_iter().flatten();
    let providers = providers.map(|(provider, settings)| {
        let settings = settings.unwrap_or_default();
        EncryptionProvider {
            provider,
            keys: settings.keys.into_iter().map(|key| key.name).collect(),
            plugin: settings.name,
        }
    });
    EncryptedResources {
        resources: group.resources,
        providers: providers.collect(),
    }
}

impl std::fmt::Display for EncryptedResources {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: ", self.resources.join(" "))?;
        for (number, provider) in self.providers.iter().enumerate() {
            let separator = if number == 0 { "" } else { ", then " };
            write!(f, "{separator}{}", provider.provider)?;
            for name in provider.keys.iter().chain(&provider.plugin) {
                write!(f, " {name}")?;
            }
        }
        Ok(())
    }
}

/// Deserializes null, such as a key without a value, as the default, as Kubernetes does.
pub fn null_as_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_names_but_not_secrets() {
        let text = "
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets, configmaps]
  providers:
  - aescbc:
      keys:
      - {name: key2, secret: c2VjcmV0}
      - {name: key1, secret: b2xk}
  - kms: {apiVersion: v2, name: vault, endpoint: 'unix:///var/run/kms.sock'}
  - identity: {}
- resources: ['*.*']
  providers: [{identity: {}}]
";
        let groups = parse(text).unwrap();
        assert_eq!(
            groups[0].to_string(),
            "secrets configmaps: aescbc key2 key1, then kms vault, then identity"
        );
        assert_eq!(groups[1].to_string(), "*.*: identity");
        let json = serde_json::to_string(&groups).unwrap();
        assert!(!json.contains("c2VjcmV0"), "{json}");
        assert_eq!(
            serde_json::from_str::<Vec<EncryptedResources>>(&json).unwrap(),
            groups
        );
    }

    #[test]
    fn errors_do_not_leak_content() {
        for text in [
            "resources: secret-value",
            "\t",
            "resources: [{providers: [secret-value]}]",
        ] {
            let problem = parse(text).unwrap_err().to_string();
            assert!(!problem.contains("secret-value"), "{problem}");
        }
        let many = format!("resources: [{{resources: [{}]}}]", "a,".repeat(1001));
        assert!(
            parse(&many)
                .unwrap_err()
                .to_string()
                .contains("more than 1000")
        );
    }
}
