//! Defines the flags that select a point in time.

use crate::cli::exit_code::usage_error;
use jiff::{Timestamp, Zoned};
use policy::time_parser::parse_time;
use repository::timeline::{BEFORE_DELETION, PointInTime};
use std::time::Duration;

#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct PointInTimeArgs {
    /// Use the state as of TIME, such as 1h (one hour ago), "yesterday 22:00" or
    /// 2026-11-22T03:15:00Z
    #[arg(long, alias = "to", value_name = "TIME")]
    pub(crate) at: Option<String>,
    /// Use the state at this etcd revision
    #[arg(long, alias = "to-revision", value_name = "REVISION", conflicts_with = "at", value_parser = clap::value_parser!(i64).range(1..))]
    pub(crate) at_revision: Option<i64>,
}

impl PointInTimeArgs {
    /// Returns the requested point, if any. `newest` is the command's `--newest` flag. Call this
    /// only once, because a relative time moves.
    pub(crate) fn parse(&self, newest: bool) -> anyhow::Result<Option<PointInTime>> {
        match self.parse_for_objects(newest)? {
            Some(PointInTime::BeforeDeletion) => Err(usage_error(
                "`before-deletion` is supported only for Kubernetes objects. Run `etcd-lifeboat \
                 history --raw KEY` to find the revision that deleted a key, then pass the \
                 preceding revision to --at-revision",
            )),
            point => Ok(point),
        }
    }

    /// Like [`Self::parse`], but also accepts `before-deletion`.
    pub(crate) fn parse_for_objects(&self, newest: bool) -> anyhow::Result<Option<PointInTime>> {
        Ok(match (self.at.as_deref(), self.at_revision) {
            (Some(BEFORE_DELETION), _) => Some(PointInTime::BeforeDeletion),
            (Some(text), _) => Some(PointInTime::Time(parse_time_flag(text)?)),
            (None, Some(revision)) => Some(PointInTime::Revision(revision)),
            (None, None) => newest.then_some(PointInTime::Newest),
        })
    }
}

pub(crate) fn parse_time_flag(text: &str) -> anyhow::Result<Timestamp> {
    let now = Zoned::now();
    let time = parse_time(text, &now).map_err(usage_error)?;
    if time != now.timestamp() {
        return Ok(time);
    }
    // The change log dates a change to the end of its second, and `now` must include it.
    let elapsed = Duration::new(0, now.subsec_nanosecond().unsigned_abs());
    std::thread::sleep(Duration::from_secs(1).saturating_sub(elapsed));
    Ok(Timestamp::now())
}
