//! Parses the settings of `Backup/default` that are annotations, because the CRD has only the
//! fields of OpenShift's `Backup`.

pub mod placement;
pub mod tiered_retention;

use kubernetes_objects::object_selection::key_prefixes_for_kinds;
use policy::schedule::defrag_window::DefragWindow;
use policy::source_selection::SourceSetting;
use std::collections::BTreeMap;
use std::fmt::Display;

/// Why the value of an annotation or flag cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSetting(String);

/// Annotation: the kinds to exclude from the change log, such as `secrets`.
pub const CHANGES_WITHOUT: &str = "lifeboat.etcd.io/changes-without";

/// Returns the key prefixes of the excluded kinds.
pub fn excluded_key_prefixes(
    annotations: &BTreeMap<String, String>,
) -> Result<Vec<String>, InvalidSetting> {
    let kinds = annotations.get(CHANGES_WITHOUT);
    key_prefixes_for_kinds(kinds.map_or("", String::as_str))
        .map_err(annotation_error(CHANGES_WITHOUT))
}

/// Annotation: a daily window for defragmenting etcd, such as `02:00-05:00`, in the time zone of
/// the `Backup`.
pub const DEFRAGMENT_BETWEEN: &str = "lifeboat.etcd.io/defragment-between";

/// Returns the window, or `None` if automatic defragmentation is off.
pub fn parse_defrag_window(
    annotations: &BTreeMap<String, String>,
) -> Result<Option<DefragWindow>, InvalidSetting> {
    parse_annotation(annotations, DEFRAGMENT_BETWEEN, str::parse)
}

/// Annotation: `stream`, `file` or `auto`, as for the `--source` flag.
pub const SOURCE: &str = "lifeboat.etcd.io/source";

/// Returns the requested source, or `None` if the annotation is not set.
pub fn parse_source_annotation(
    annotations: &BTreeMap<String, String>,
) -> Result<Option<SourceSetting>, InvalidSetting> {
    match annotations.get(SOURCE).map(String::as_str) {
        None => Ok(None),
        Some("auto") => Ok(Some(SourceSetting::Auto)),
        Some("stream") => Ok(Some(SourceSetting::Stream)),
        Some("file") => Ok(Some(SourceSetting::File)),
        Some(other) => {
            let value = truncate(other);
            Err(InvalidSetting(format!(
                "invalid value {value:?} for annotation {SOURCE}: use stream, file or auto"
            )))
        }
    }
}

/// Annotation: `off` turns off the nightly restore drills.
pub const DRILLS: &str = "lifeboat.etcd.io/drills";

pub fn are_drills_off(annotations: &BTreeMap<String, String>) -> Result<bool, InvalidSetting> {
    let is_off = parse_annotation(annotations, DRILLS, |text| match text {
        "on" | "true" => Ok(false),
        "off" | "false" => Ok(true),
        _ => Err("use on or off"),
    });
    Ok(is_off?.unwrap_or(false))
}

fn parse_annotation<T, E: Display>(
    annotations: &BTreeMap<String, String>,
    key: &str,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Option<T>, InvalidSetting> {
    let value = annotations.get(key).map(|text| parse(text));
    value.transpose().map_err(annotation_error(key))
}

fn annotation_error<E: Display>(key: &str) -> impl Fn(E) -> InvalidSetting {
    move |problem| InvalidSetting(format!("invalid annotation {key}: {problem}"))
}

fn truncate(text: &str) -> String {
    text.chars().take(64).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_annotation_takes_the_values_of_the_flag() {
        let of = |value: &str| parse_source_annotation(&[(SOURCE.into(), value.into())].into());
        assert_eq!(parse_source_annotation(&BTreeMap::new()), Ok(None));
        assert_eq!(of("auto"), Ok(Some(SourceSetting::Auto)));
        assert_eq!(of("stream"), Ok(Some(SourceSetting::Stream)));
        assert_eq!(of("file"), Ok(Some(SourceSetting::File)));
        assert!(
            of("disk")
                .unwrap_err()
                .to_string()
                .contains("use stream, file or auto")
        );
    }
}
