//! Defines the upload configuration, which comes from flags or from the `OffsiteTarget`.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use offsite::encryption::{AgeRecipients, EncryptionKeyError};
use offsite::format::OffsiteRetention;
use offsite::store::{StoreSettings, StoreUrl};
use policy::schedule::cron::{ParseScheduleError, Schedule};
use policy::schedule::uploads::ZonedSchedule;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Whether and how the server currently uploads backups.
#[derive(Debug, Clone, Default)]
pub enum UploadMode {
    #[default]
    Disabled,
    /// The `OffsiteTarget` selects only other nodes, or has not been read yet.
    NotSelected,
    Enabled(Arc<UploadPlan>),
    /// The `OffsiteTarget` is invalid.
    Invalid {
        url: String,
        problem: String,
    },
}

#[derive(Debug)]
pub struct UploadPlan {
    pub url: StoreUrl,
    pub store: StoreSettings,
    pub keys: RecipientKeySource,
    pub schedule: ZonedSchedule,
    pub keep: OffsiteRetention,
    /// The interval of continuous off-site backup.
    pub changes: Option<Duration>,
}

/// The source of the public keys that off-site backups are encrypted to.
#[derive(Debug)]
pub enum RecipientKeySource {
    /// A file that is reread for each upload.
    File(PathBuf),
    Inline(Vec<String>),
}

impl RecipientKeySource {
    pub fn recipients(&self) -> Result<AgeRecipients, EncryptionKeyError> {
        match self {
            RecipientKeySource::File(path) => AgeRecipients::read(path),
            RecipientKeySource::Inline(keys) => {
                // One entry may hold an entire file, and YAML can fold its line breaks into spaces.
                let lines = keys.iter().flat_map(|entry| entry.lines());
                let lines = lines.filter(|line| !line.trim_start().starts_with('#'));
                let keys = lines.flat_map(str::split_whitespace).map(String::from);
                AgeRecipients::parse((1..).zip(keys), Path::new("spec.recipients"))
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum UploadScheduleError {
    #[error(transparent)]
    Invalid(#[from] ParseScheduleError),
    #[error("{0:?} does not match any time in the next five years; use a different schedule")]
    NeverDue(String),
}

#[derive(Debug, thiserror::Error)]
#[error("expected a whole number of seconds from 1s to 60s, such as 10s")]
pub struct InvalidChangeInterval;

/// Parses the interval of continuous off-site backup.
pub fn parse_change_interval(text: &str) -> Result<Duration, InvalidChangeInterval> {
    let interval = policy::duration_parser::parse_duration(text).ok();
    let interval =
        interval.filter(|own| (1..=60).contains(&own.as_secs()) && own.subsec_nanos() == 0);
    interval.ok_or(InvalidChangeInterval)
}

/// Parses an upload schedule, rejecting one that never runs.
pub fn parse_upload_schedule(
    schedule: &str,
    zone: TimeZone,
) -> Result<ZonedSchedule, UploadScheduleError> {
    let parsed = Schedule::parse(schedule)?;
    if parsed.next_after(Timestamp::now(), &zone).is_none() {
        return Err(UploadScheduleError::NeverDue(schedule.into()));
    }
    Ok(ZonedSchedule {
        schedule: parsed,
        zone,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use offsite::encryption::generate_key_pair;

    #[test]
    fn one_entry_may_hold_several_public_keys() {
        let [first, second] = [generate_key_pair().1, generate_key_pair().1];
        let apart = RecipientKeySource::Inline(vec![first.clone(), second.clone()]);
        assert!(apart.recipients().is_ok());
        for together in [
            format!("{first} {second}"),
            format!("# both\n{first}\n\n{second}\n"),
        ] {
            assert!(
                RecipientKeySource::Inline(vec![together])
                    .recipients()
                    .is_ok()
            );
        }
        let broken = RecipientKeySource::Inline(vec![format!("{first} {}", &second[1..])]);
        let problem = broken.recipients().err().unwrap().to_string();
        assert!(problem.contains("line 2 of spec.recipients"), "{problem}");
    }
}
