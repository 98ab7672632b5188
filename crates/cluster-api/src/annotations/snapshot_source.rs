//! Parses the `Backup/default` annotation that selects the snapshot source.

use super::InvalidSetting;
use policy::metadata::SnapshotSource;
use std::collections::BTreeMap;

/// Annotation: `stream`, `file` or `auto`, as for the `--source` flag.
pub const SOURCE: &str = "lifeboat.etcd.io/source";

/// Returns the requested source, or `None` if the annotation is not set.
pub fn parse_source_annotation(
    annotations: &BTreeMap<String, String>,
) -> Result<Option<SnapshotSource>, InvalidSetting> {
    match annotations.get(SOURCE).map(String::as_str) {
        None => Ok(None),
        Some("auto" | "stream") => Ok(Some(SnapshotSource::Stream)),
        Some("file") => Ok(Some(SnapshotSource::File)),
        Some(other) => {
            let value: String = other.chars().take(64).collect();
            Err(InvalidSetting(format!(
                "invalid value {value:?} for annotation {SOURCE}: use stream, file or auto"
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_annotation_takes_the_values_of_the_flag() {
        let of = |value: &str| parse_source_annotation(&[(SOURCE.into(), value.into())].into());
        assert_eq!(parse_source_annotation(&BTreeMap::new()), Ok(None));
        assert_eq!(of("auto"), Ok(Some(SnapshotSource::Stream)));
        assert_eq!(of("stream"), Ok(Some(SnapshotSource::Stream)));
        assert_eq!(of("file"), Ok(Some(SnapshotSource::File)));
        assert!(
            of("disk")
                .unwrap_err()
                .to_string()
                .contains("use stream, file or auto")
        );
    }
}
