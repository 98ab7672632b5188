//! Parses the `Backup/default` annotations for tiered retention.

use super::{InvalidSetting, truncate};
use policy::retention::tiers::{MAX_PERIODS, TieredRetentionSettings};
use std::collections::BTreeMap;

/// Annotation: the number of hours whose first backup is retained.
pub const KEEP_HOURLY: &str = "lifeboat.etcd.io/keep-hourly";
/// Annotation: the number of days whose first backup is retained.
pub const KEEP_DAILY: &str = "lifeboat.etcd.io/keep-daily";

pub fn parse_tiered_retention(
    annotations: &BTreeMap<String, String>,
) -> Result<TieredRetentionSettings, InvalidSetting> {
    let parse_count = |key: &str| {
        let Some(text) = annotations.get(key) else {
            return Ok(None);
        };
        let number = text.parse().ok().filter(|number| *number <= MAX_PERIODS);
        number.map(Some).ok_or_else(|| {
            let text = truncate(text);
            InvalidSetting(format!(
                "invalid value {text:?} for annotation {key}: expected an integer from 0 to \
                 {MAX_PERIODS}"
            ))
        })
    };
    Ok(TieredRetentionSettings::Kept {
        hourly: parse_count(KEEP_HOURLY)?,
        daily: parse_count(KEEP_DAILY)?,
    })
}

/// Returns the backup server flags for these settings.
#[must_use]
pub fn tiered_retention_flags(retention: TieredRetentionSettings) -> Vec<String> {
    let TieredRetentionSettings::Kept { hourly, daily } = retention else {
        return Vec::new();
    };
    let flags = [("hourly", hourly), ("daily", daily)];
    let set = flags
        .into_iter()
        .filter_map(|(name, number)| Some(format!("--keep-{name}={}", number?)));
    set.collect()
}

/// Parses the output of [`tiered_retention_flags`].
#[must_use]
pub fn tiered_retention_from_flags(flags: &[String]) -> TieredRetentionSettings {
    let parse_count = |name: &str| {
        let prefix = format!("--keep-{name}=");
        let mut values = flags.iter().filter_map(|flag| flag.strip_prefix(&prefix));
        values.next()?.parse().ok()
    };
    TieredRetentionSettings::Kept {
        hourly: parse_count("hourly"),
        daily: parse_count("daily"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotations_round_trip_through_flags() {
        let read = |pairs: &[(&str, &str)]| {
            let pairs = pairs
                .iter()
                .map(|(key, value)| (key.to_string(), value.to_string()));
            parse_tiered_retention(&pairs.collect())
        };
        assert_eq!(read(&[]), Ok(TieredRetentionSettings::DEFAULT));
        let flags = |pairs: &[(&str, &str)]| tiered_retention_flags(read(pairs).unwrap());
        assert_eq!(flags(&[]), [""; 0]);
        assert_eq!(flags(&[(KEEP_HOURLY, "48")]), ["--keep-hourly=48"]);
        assert_eq!(
            flags(&[(KEEP_HOURLY, "0"), (KEEP_DAILY, "0")]),
            ["--keep-hourly=0", "--keep-daily=0"]
        );
        for pairs in [
            &[][..],
            &[(KEEP_DAILY, "3")],
            &[(KEEP_HOURLY, "0"), (KEEP_DAILY, "0")],
        ] {
            assert_eq!(
                tiered_retention_from_flags(&flags(pairs)),
                read(pairs).unwrap()
            );
        }
        for wrong in ["", "-1", "101", "a day", "1.5"] {
            let problem = read(&[(KEEP_DAILY, wrong)]).unwrap_err().to_string();
            assert!(problem.contains("from 0 to 100"), "{problem}");
        }
    }
}
