//! Parses the `Backup/default` annotation that lets backup servers defragment etcd.

use super::InvalidSetting;
use policy::schedule::defrag_window::DefragWindow;
use std::collections::BTreeMap;

/// Annotation: a daily window, such as `02:00-05:00`, in the time zone of the `Backup`.
pub const DEFRAGMENT_BETWEEN: &str = "lifeboat.etcd.io/defragment-between";

/// Returns the window, or `None` if automatic defragmentation is off.
pub fn parse_defrag_window(
    annotations: &BTreeMap<String, String>,
) -> Result<Option<DefragWindow>, InvalidSetting> {
    let text = annotations.get(DEFRAGMENT_BETWEEN);
    let window = text.map(|text| text.parse()).transpose();
    window.map_err(|problem| {
        InvalidSetting(format!(
            "invalid annotation {DEFRAGMENT_BETWEEN}: {problem}"
        ))
    })
}
