//! Deserializes YAML as leniently as Kubernetes does.

use serde::{Deserialize, Deserializer};

/// Deserializes null, such as a key without a value, as the default.
pub fn null_as_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}
