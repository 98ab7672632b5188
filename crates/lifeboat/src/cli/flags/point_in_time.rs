//! Defines the point-in-time recovery flags.

use jiff::Zoned;
use policy::time_parser::parse_time;
use restore::RecoveryTarget;

#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Point-in-time recovery")]
pub(crate) struct RollForwardArgs {
    /// Use the state as of TIME, such as 1h (one hour ago), "yesterday 22:00" or
    /// 2026-11-22T03:15:00Z. With this flag, `latest` selects the most recent backup before that
    /// time
    #[arg(id = "moment", long = "at", alias = "to", value_name = "TIME")]
    time: Option<String>,
    /// Use the state at this etcd revision. With this flag, `latest` selects the most recent backup
    /// before that revision
    #[arg(long = "at-revision", alias = "to-revision", value_name = "REVISION", conflicts_with = "moment", value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: Option<i64>,
}

impl RollForwardArgs {
    /// Returns the requested point in time, or `None` to use the backup as is.
    pub(crate) fn point_in_time(&self) -> Result<Option<RecoveryTarget>, String> {
        let Some(text) = &self.time else {
            return Ok(self.to_revision.map(RecoveryTarget::Revision));
        };
        let time = parse_time(text, &Zoned::now()).map_err(|error| format!("--at {error}"))?;
        Ok(Some(RecoveryTarget::Time(time)))
    }
}
