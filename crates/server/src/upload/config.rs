//! Where a server copies backups: fixed by flags, or as the `OffsiteTarget` of the cluster says it.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use offsite::encryption::{KeyError, Recipients};
use offsite::format::Keep;
use offsite::store::{StoreSettings, StoreUrl};
use policy::schedule::cron::Schedule;
use policy::schedule::uploads::Times;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What a server does about copies at the moment.
#[derive(Debug, Clone, Default)]
pub(crate) enum Wanted {
    #[default]
    Nothing,
    Copies(Arc<CopyPlan>),
    /// The `OffsiteTarget` cannot be used, and why.
    #[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
    Invalid {
        place: String,
        problem: String,
    },
}

#[derive(Debug)]
pub(crate) struct CopyPlan {
    pub(crate) place: StoreUrl,
    pub(crate) store: StoreSettings,
    pub(crate) keys: PublicKeys,
    pub(crate) times: Times,
    pub(crate) keep: Keep,
}

/// Where the public keys are, for which copies are encrypted.
#[derive(Debug)]
pub(crate) enum PublicKeys {
    /// In a file, which is read again for each copy.
    File(PathBuf),
    #[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
    Given(Vec<String>),
}

impl PublicKeys {
    pub(crate) fn recipients(&self) -> Result<Recipients, KeyError> {
        match self {
            PublicKeys::File(path) => Recipients::read(path),
            PublicKeys::Given(keys) => {
                // A whole file can be in one entry, and YAML makes a space of the end of a line.
                let lines = keys.iter().flat_map(|entry| entry.lines());
                let lines = lines.filter(|line| !line.trim_start().starts_with('#'));
                let keys = lines.flat_map(str::split_whitespace).map(String::from);
                Recipients::parse((1..).zip(keys), Path::new("spec.recipients"))
            }
        }
    }
}

/// Reads a schedule, which must have a due time.
pub(crate) fn times(schedule: &str, zone: TimeZone) -> Result<Times, String> {
    let parsed = Schedule::parse(schedule).map_err(|error| error.to_string())?;
    if parsed.next_after(Timestamp::now(), &zone).is_none() {
        return Err(format!(
            "{schedule:?} does not match any time in the next five years; use a different schedule"
        ));
    }
    Ok(Times {
        schedule: parsed,
        zone,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use offsite::encryption::new_key;

    #[test]
    fn a_file_with_several_public_keys_can_be_one_entry() {
        let [first, second] = [new_key().1, new_key().1];
        let apart = PublicKeys::Given(vec![first.clone(), second.clone()]);
        assert!(apart.recipients().is_ok());
        for together in [
            format!("{first} {second}"),
            format!("# both\n{first}\n\n{second}\n"),
        ] {
            assert!(PublicKeys::Given(vec![together]).recipients().is_ok());
        }
        let broken = PublicKeys::Given(vec![format!("{first} {}", &second[1..])]);
        let problem = broken.recipients().err().unwrap().to_string();
        assert!(problem.contains("line 2 of spec.recipients"), "{problem}");
    }
}
