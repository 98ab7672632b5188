//! Validates a `Backup` and fills in its defaults.

use crate::resources::{
    BackupSpec, DEFAULT_BACKUP, DEFAULT_BACKUP_RETENTION_NUMBER, DEFAULT_RETENTION_NUMBER,
    DEFAULT_RETENTION_SIZE_GB, DEFAULT_SCHEDULE, DEFAULT_TIME_ZONE, RetentionNumber,
    RetentionPolicy, RetentionType,
};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use policy::metadata::{ON_DEMAND, is_valid_origin};
use policy::retention::rules::RetentionLimit;
use policy::retention::tiers::tiered_origin;
use policy::schedule::cron::Schedule;

/// A valid `Backup` with all defaults filled in.
#[derive(Debug, Clone, PartialEq)]
pub struct ValidatedBackupSpec {
    /// The schedule as written, or the default. It parses, and is due within five years.
    pub schedule: String,
    /// The time zone as written, or the default. It is in the time zone database.
    pub time_zone: String,
    /// The retention policy, with defaults for omitted limits.
    pub policy: RetentionLimit,
    /// `None` if backups are stored on each control-plane node's local disk.
    pub pvc_name: Option<String>,
}

impl ValidatedBackupSpec {
    /// Returns the defaults of `Backup/default`.
    #[must_use]
    pub fn for_default_backup() -> Self {
        ValidatedBackupSpec {
            schedule: DEFAULT_SCHEDULE.into(),
            time_zone: DEFAULT_TIME_ZONE.into(),
            policy: RetentionLimit::Number(DEFAULT_BACKUP_RETENTION_NUMBER.unsigned_abs().into()),
            pvc_name: None,
        }
    }
}

/// Explains why a `Backup` is invalid and how to fix it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidBackupSpec(String);

pub fn validate(name: &str, spec: &BackupSpec) -> Result<ValidatedBackupSpec, InvalidBackupSpec> {
    let invalid = |problem: String| Err(InvalidBackupSpec(problem));
    let etcd = &spec.etcd;
    let or_default =
        |text: &str, default: &str| if text.is_empty() { default } else { text }.to_string();
    let schedule = or_default(&etcd.schedule, DEFAULT_SCHEDULE);
    let time_zone = or_default(&etcd.time_zone, DEFAULT_TIME_ZONE);
    // The time zone has its own field, as in a CronJob.
    if schedule.starts_with("TZ=") || schedule.starts_with("CRON_TZ=") {
        return invalid(format!(
            "spec.etcd.schedule {schedule:?} must not contain a time zone: set \
             spec.etcd.timeZone instead"
        ));
    }
    let parsed = match Schedule::parse(&schedule) {
        Ok(parsed) => parsed,
        Err(error) => return invalid(format!("spec.etcd.schedule: {error}")),
    };
    let Ok(zone) = TimeZone::get(&time_zone) else {
        return invalid(format!(
            "spec.etcd.timeZone {time_zone:?} is not an IANA time zone: use a name such as UTC or Europe/Berlin"
        ));
    };
    // Every valid date occurs within the five years that are searched.
    if parsed.next_after(Timestamp::UNIX_EPOCH, &zone).is_none() {
        return invalid(format!(
            "spec.etcd.schedule {schedule:?} does not match any date, so backups would \
             never run; check the day and month fields"
        ));
    }
    if name == ON_DEMAND {
        return invalid(format!(
            "metadata.name {name:?} is reserved for on-demand backups: choose a different name"
        ));
    }
    if name == tiered_origin(DEFAULT_BACKUP) {
        return invalid(format!(
            "metadata.name {name:?} is reserved for hourly and daily backups: choose a \
             different name"
        ));
    }
    let is_default = name == DEFAULT_BACKUP;
    if is_default && !etcd.pvc_name.is_empty() {
        return invalid(format!(
            "spec.etcd.pvcName {:?} is not allowed: Backup/default always stores backups on \
             the nodes' local disks. Remove pvcName or use a different Backup name",
            etcd.pvc_name
        ));
    }
    let default_number = if is_default {
        DEFAULT_BACKUP_RETENTION_NUMBER
    } else {
        DEFAULT_RETENTION_NUMBER
    };
    if !etcd.pvc_name.is_empty() && !is_valid_origin(&etcd.pvc_name) {
        let short: String = etcd.pvc_name.chars().take(253).collect();
        return invalid(format!(
            "spec.etcd.pvcName {short:?} is not a valid PersistentVolumeClaim name: use \
             only lowercase letters, digits, dashes and dots"
        ));
    }
    Ok(ValidatedBackupSpec {
        policy: validate_retention(etcd.retention_policy.as_ref(), default_number)?,
        schedule,
        time_zone,
        pvc_name: Some(etcd.pvc_name.clone()).filter(|name| !name.is_empty()),
    })
}

fn validate_retention(
    retention: Option<&RetentionPolicy>,
    default_number: i32,
) -> Result<RetentionLimit, InvalidBackupSpec> {
    let at_least_one = |field: &str, value: i32| {
        u64::try_from(value)
            .ok()
            .filter(|value| *value >= 1)
            .ok_or_else(|| {
                InvalidBackupSpec(format!(
                    "spec.etcd.retentionPolicy.{field} must be at least 1, found {value}"
                ))
            })
    };
    let misplaced = |field: &str, kind: &str| {
        InvalidBackupSpec(format!(
            "spec.etcd.retentionPolicy.{field} can only be set when retentionType is \
             {kind}; remove the field or change retentionType"
        ))
    };
    let number = |limit: Option<&RetentionNumber>| {
        let value = limit.and_then(|limit| limit.max_number_of_backups);
        at_least_one(
            "retentionNumber.maxNumberOfBackups",
            value.unwrap_or(default_number),
        )
    };
    let Some(retention) = retention else {
        return number(None).map(RetentionLimit::Number);
    };
    match retention.retention_type {
        RetentionType::RetentionSize if retention.retention_number.is_some() => {
            Err(misplaced("retentionNumber", "RetentionNumber"))
        }
        RetentionType::RetentionSize => {
            let limit = retention.retention_size.as_ref();
            let value = limit.and_then(|limit| limit.max_size_of_backups_gb);
            let gib = at_least_one(
                "retentionSize.maxSizeOfBackupsGb",
                value.unwrap_or(DEFAULT_RETENTION_SIZE_GB),
            )?;
            Ok(RetentionLimit::SizeBytes(gib.saturating_mul(1 << 30)))
        }
        RetentionType::Other => Err(InvalidBackupSpec(
            "unsupported value for spec.etcd.retentionPolicy.retentionType: this version of \
             etcd-lifeboat supports only RetentionNumber and RetentionSize"
                .into(),
        )),
        _ if retention.retention_size.is_some() => Err(misplaced("retentionSize", "RetentionSize")),
        _ => number(retention.retention_number.as_ref()).map(RetentionLimit::Number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn validate_json(name: &str, etcd: Value) -> Result<ValidatedBackupSpec, String> {
        let spec = serde_json::from_value(json!({"etcd": etcd})).unwrap();
        validate(name, &spec).map_err(|error| error.to_string())
    }

    #[test]
    fn fills_in_documented_defaults() {
        let default = validate_json("default", json!({})).unwrap();
        assert_eq!(
            (default.schedule.as_str(), default.time_zone.as_str()),
            ("*/5 * * * *", "UTC")
        );
        assert_eq!(default.policy, RetentionLimit::Number(3));
        assert_eq!(default, ValidatedBackupSpec::for_default_backup());
        assert_eq!(
            validate_json("weekly", json!({})).unwrap().policy,
            RetentionLimit::Number(15)
        );
        let kept = |retention: Value| {
            validate_json("weekly", json!({"retentionPolicy": retention}))
                .unwrap()
                .policy
        };
        assert_eq!(
            kept(json!({"retentionType": ""})),
            RetentionLimit::Number(15)
        );
        assert_eq!(
            kept(json!({"retentionType": "RetentionSize"})),
            RetentionLimit::SizeBytes(10 << 30)
        );
        let seven = json!({"retentionType": "RetentionNumber", "retentionNumber": {"maxNumberOfBackups": 7}});
        assert_eq!(kept(seven), RetentionLimit::Number(7));
        let two =
            json!({"retentionType": "RetentionSize", "retentionSize": {"maxSizeOfBackupsGb": 2}});
        assert_eq!(kept(two), RetentionLimit::SizeBytes(2 << 30));
    }

    #[test]
    fn errors_explain_the_fix() {
        for (name, etcd, expected) in [
            (
                "a",
                json!({"schedule": "*/5 */0 * * *"}),
                "spec.etcd.schedule: ",
            ),
            ("a", json!({"schedule": "0 0 30 2 *"}), "would never run"),
            ("on-demand", json!({}), "choose a different name"),
            (
                "a",
                json!({"schedule": "TZ=UTC 0 * * * *"}),
                "spec.etcd.timeZone",
            ),
            ("a", json!({"timeZone": "Berlin"}), "Europe/Berlin"),
            ("default", json!({"pvcName": "claim"}), "Remove pvcName"),
            (
                "a",
                json!({"retentionPolicy": {"retentionType": "RetentionNumber", "retentionSize": {}}}),
                "can only be set when retentionType is RetentionSize",
            ),
            (
                "a",
                json!({"retentionPolicy": {"retentionType": "RetentionSize", "retentionNumber": {}}}),
                "can only be set when retentionType is RetentionNumber",
            ),
            (
                "a",
                json!({"retentionPolicy": {"retentionType": "", "retentionNumber": {"maxNumberOfBackups": 0}}}),
                "must be at least 1, found 0",
            ),
        ] {
            let error = validate_json(name, etcd).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn rejects_unknown_retention_type() {
        let result = validate_json(
            "a",
            json!({"retentionPolicy": {"retentionType": "RetentionAge", "retentionAge": {}}, "more": 1}),
        );
        assert!(
            result
                .unwrap_err()
                .contains("this version of etcd-lifeboat supports only")
        );
    }
}
