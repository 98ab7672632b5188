//! What the change log leaves out, by an annotation of `Backup/default`.

use super::InvalidSetting;
use kubernetes_objects::selection::prefixes_of_kinds;
use std::collections::BTreeMap;

/// Annotation: kinds of which the nodes keep no changes, such as `secrets`.
pub const CHANGES_WITHOUT: &str = "lifeboat.etcd.io/changes-without";

/// What the keys of these kinds begin with.
///
/// # Errors
/// The annotation has a value that cannot be used, and what to write instead.
pub fn changes_without(
    annotations: &BTreeMap<String, String>,
) -> Result<Vec<String>, InvalidSetting> {
    let kinds = annotations.get(CHANGES_WITHOUT);
    let prefixes = prefixes_of_kinds(kinds.map_or("", String::as_str));
    prefixes.map_err(|problem| {
        InvalidSetting(format!("invalid annotation {CHANGES_WITHOUT}: {problem}"))
    })
}
