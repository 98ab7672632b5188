//! Defines the upload configuration, which comes from flags or from the `OffsiteTarget`.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use offsite::encryption::{EncryptionKeyError, Recipients};
use offsite::format::OffsiteRetention;
use offsite::store::{StoreSettings, StoreUrl};
use policy::schedule::cron::{Schedule, ScheduleError};
use policy::schedule::uploads::ZonedSchedule;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Whether and how the server currently uploads backups.
#[derive(Debug, Clone, Default)]
pub enum UploadConfig {
    #[default]
    Disabled,
    Enabled(Arc<UploadPlan>),
    /// The `OffsiteTarget` is invalid.
    Invalid {
        place: String,
        problem: String,
    },
}

#[derive(Debug)]
pub struct UploadPlan {
    pub place: StoreUrl,
    pub store: StoreSettings,
    pub keys: RecipientKeySource,
    pub times: ZonedSchedule,
    pub keep: OffsiteRetention,
}

/// The source of the public keys that off-site backups are encrypted to.
#[derive(Debug)]
pub enum RecipientKeySource {
    /// A file that is reread for each upload.
    File(PathBuf),
    Given(Vec<String>),
}

impl RecipientKeySource {
    pub fn recipients(&self) -> Result<Recipients, EncryptionKeyError> {
        match self {
            RecipientKeySource::File(path) => Recipients::read(path),
            RecipientKeySource::Given(keys) => {
                // One entry may hold an entire file, and YAML can fold its line breaks into spaces.
                let lines = keys.iter().flat_map(|entry| entry.lines());
                let lines = lines.filter(|line| !line.trim_start().starts_with('#'));
                let keys = lines.flat_map(str::split_whitespace).map(String::from);
                Recipients::parse((1..).zip(keys), Path::new("spec.recipients"))
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum UploadScheduleError {
    #[error(transparent)]
    Invalid(#[from] ScheduleError),
    #[error("{0:?} does not match any time in the next five years; use a different schedule")]
    NeverDue(String),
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
        let apart = RecipientKeySource::Given(vec![first.clone(), second.clone()]);
        assert!(apart.recipients().is_ok());
        for together in [
            format!("{first} {second}"),
            format!("# both\n{first}\n\n{second}\n"),
        ] {
            assert!(
                RecipientKeySource::Given(vec![together])
                    .recipients()
                    .is_ok()
            );
        }
        let broken = RecipientKeySource::Given(vec![format!("{first} {}", &second[1..])]);
        let problem = broken.recipients().err().unwrap().to_string();
        assert!(problem.contains("line 2 of spec.recipients"), "{problem}");
    }
}
