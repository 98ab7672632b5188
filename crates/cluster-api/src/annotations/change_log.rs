//! Parses the `Backup/default` annotation that excludes kinds from the change log.

use super::InvalidSetting;
use kubernetes_objects::selection::key_prefixes_for_kinds;
use std::collections::BTreeMap;

/// Annotation: the kinds to exclude, such as `secrets`.
pub const CHANGES_WITHOUT: &str = "lifeboat.etcd.io/changes-without";

/// Returns the key prefixes of the excluded kinds.
pub fn excluded_key_prefixes(
    annotations: &BTreeMap<String, String>,
) -> Result<Vec<String>, InvalidSetting> {
    let kinds = annotations.get(CHANGES_WITHOUT);
    let prefixes = key_prefixes_for_kinds(kinds.map_or("", String::as_str));
    prefixes.map_err(|problem| {
        InvalidSetting(format!("invalid annotation {CHANGES_WITHOUT}: {problem}"))
    })
}
