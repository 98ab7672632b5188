//! The flags of a server that copies backups off the node.

use crate::server::offsite_plan::{CopyPlan, PublicKeys, Wanted, times};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use jiff::tz::TimeZone;
use offsite::format::Keep;
use offsite::store::{Lock, StoreSettings, StoreUrl};
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Off-site backups")]
pub(crate) struct OffsiteArgs {
    /// Also copy backups to this place: s3://BUCKET/PREFIX, az://CONTAINER/PREFIX, gs://BUCKET/PREFIX or file:///DIRECTORY
    #[arg(long, value_name = "URL")]
    offsite: Option<StoreUrl>,
    /// File with the public keys that can decrypt the copies, one in each line; `offsite keygen` makes one
    #[arg(long, value_name = "FILE", requires = "offsite")]
    offsite_recipients: Option<PathBuf>,
    /// When to copy the newest backup, in the time zone of the backups
    #[arg(
        long,
        value_name = "SCHEDULE",
        default_value = "@hourly",
        requires = "offsite"
    )]
    offsite_schedule: String,
    /// For how many hours, days, weeks and months one copy of each stays
    #[arg(long, value_name = "PERIODS", default_value_t, requires = "offsite")]
    offsite_keep: Keep,
    /// Let the store refuse to remove a copy before its time: governance, which some people can undo, or compliance, which nobody can
    #[arg(long, value_name = "LOCK", default_value_t, requires = "offsite", value_parser = PossibleValuesParser::new(Lock::ALL.map(Lock::name)).try_map(|name| name.parse::<Lock>()))]
    offsite_lock: Lock,
    /// Limit for sending copies, in MiB per second
    #[arg(long, value_name = "MIB", requires = "offsite", value_parser = clap::value_parser!(u64).range(1..))]
    offsite_max_bandwidth: Option<u64>,
    /// Directory with one file for each setting of the store, named as its environment variable, such as a mounted Secret; it wins over the
    /// environment
    #[arg(long, value_name = "DIR")]
    pub(crate) offsite_credentials: Option<PathBuf>,
    /// Copy backups as the OffsiteTarget of the cluster says it
    #[cfg(feature = "kubernetes")]
    #[arg(long, conflicts_with = "offsite")]
    pub(crate) follow_offsite_target: bool,
}

impl OffsiteArgs {
    /// Checks the flags. The error names the wrong one.
    pub(crate) fn wanted(&self, zone: &TimeZone) -> Result<Wanted, String> {
        let Some(place) = &self.offsite else {
            return Ok(Wanted::Nothing);
        };
        let Some(recipients) = &self.offsite_recipients else {
            return Err("a copy contains the keys of the cluster, so --offsite needs --offsite-recipients with the public keys for which it is encrypted; `etcd-lifeboat offsite keygen` makes one".into());
        };
        let keys = PublicKeys::File(recipients.clone());
        keys.recipients().map_err(|error| error.to_string())?;
        let times = times(&self.offsite_schedule, zone.clone());
        Ok(Wanted::Copies(Arc::new(CopyPlan {
            place: place.clone(),
            store: StoreSettings {
                credentials: self.offsite_credentials.clone(),
                lock: self.offsite_lock,
                max_bytes_per_s: self
                    .offsite_max_bandwidth
                    .map(|mib| mib.saturating_mul(1 << 20)),
            },
            keys,
            times: times.map_err(|error| format!("--offsite-schedule: {error}"))?,
            keep: self.offsite_keep,
        })))
    }
}
