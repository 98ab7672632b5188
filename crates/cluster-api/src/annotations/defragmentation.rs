//! When servers may defragment etcd by themselves, by an annotation of `Backup/default`.

use super::InvalidSetting;
use policy::schedule::defrag_window::Window;
use std::collections::BTreeMap;

/// Annotation: a part of the day, such as `02:00-05:00`, in the time zone of the `Backup`.
pub const DEFRAGMENT_BETWEEN: &str = "lifeboat.etcd.io/defragment-between";

/// The part of the day. `None` if nobody wants it.
///
/// # Errors
/// The annotation has a value that cannot be used, and what to write instead.
pub fn defragment_between(
    annotations: &BTreeMap<String, String>,
) -> Result<Option<Window>, InvalidSetting> {
    let text = annotations.get(DEFRAGMENT_BETWEEN);
    let window = text.map(|text| text.parse()).transpose();
    window.map_err(|problem| {
        InvalidSetting(format!(
            "invalid annotation {DEFRAGMENT_BETWEEN}: {problem}"
        ))
    })
}
