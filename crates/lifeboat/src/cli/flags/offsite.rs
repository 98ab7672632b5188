//! Defines the backup server's flags for off-site uploads.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use jiff::tz::TimeZone;
use offsite::format::OffsiteRetention;
use offsite::store::{ObjectLockMode, StoreSettings, StoreUrl};
use server::{RecipientKeySource, UploadMode, UploadPlan, parse_upload_schedule};
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Off-site backups")]
pub(crate) struct OffsiteArgs {
    /// Also upload backups to this destination: s3://BUCKET/PREFIX, az://CONTAINER/PREFIX,
    /// gs://BUCKET/PREFIX or file:///DIRECTORY
    #[arg(long, value_name = "URL")]
    offsite: Option<StoreUrl>,
    /// File of public keys for encrypting off-site backups, one per line. Generate a key pair with
    /// `offsite keygen`
    #[arg(long, value_name = "FILE", requires = "offsite")]
    offsite_recipients: Option<PathBuf>,
    /// Schedule for uploading the most recent backup. Uses the same time zone as the backup
    /// schedule
    #[arg(
        long,
        value_name = "SCHEDULE",
        default_value = "@hourly",
        requires = "offsite"
    )]
    offsite_schedule: String,
    /// Also upload the change log at this interval, from 1s to 60s. With 10s, changes are off-site
    /// within 15 seconds [default: upload only backups]
    #[arg(long, value_name = "INTERVAL", requires = "offsite", value_parser = server::parse_change_interval)]
    offsite_changes: Option<std::time::Duration>,
    /// Number of hourly, daily, weekly and monthly off-site backups to retain
    #[arg(long, value_name = "PERIODS", default_value_t, requires = "offsite")]
    offsite_keep: OffsiteRetention,
    /// Object lock mode for uploaded backups. A lock prevents deletion until it expires. Privileged
    /// users can bypass a governance lock, but no one can bypass a compliance lock
    #[arg(long, value_name = "LOCK", default_value_t, requires = "offsite", value_parser = PossibleValuesParser::new(ObjectLockMode::ALL.map(ObjectLockMode::name)).try_map(|name| name.parse::<ObjectLockMode>()))]
    offsite_lock: ObjectLockMode,
    /// Upload bandwidth limit, in MiB/s or with a unit, such as 50MB/s
    #[arg(long, value_name = "SIZE", requires = "offsite", value_parser = crate::cli::flags::parse_bandwidth)]
    offsite_max_bandwidth: Option<u64>,
    /// Directory containing off-site credentials and settings, such as a mounted Secret. Each file
    /// overrides the environment variable of the same name
    #[arg(long, value_name = "DIR")]
    pub(crate) offsite_credentials: Option<PathBuf>,
    /// Read the off-site backup settings from the cluster's OffsiteTarget resource
    #[cfg(feature = "kubernetes")]
    #[arg(long, conflicts_with = "offsite")]
    pub(crate) follow_offsite_target: bool,
}

impl OffsiteArgs {
    /// Validates the flags and builds the upload configuration.
    pub(crate) fn config(&self, zone: &TimeZone) -> Result<UploadMode, String> {
        let Some(url) = &self.offsite else {
            return Ok(UploadMode::Disabled);
        };
        let Some(recipients) = &self.offsite_recipients else {
            return Err(
                "--offsite requires --offsite-recipients, because backups contain the \
                 cluster's private keys and must be encrypted. Generate a key pair with \
                 `etcd-lifeboat offsite keygen`"
                    .into(),
            );
        };
        let keys = RecipientKeySource::File(recipients.clone());
        keys.recipients().map_err(|error| error.to_string())?;
        let schedule = parse_upload_schedule(&self.offsite_schedule, zone.clone());
        Ok(UploadMode::Enabled(Arc::new(UploadPlan {
            url: url.clone(),
            store: StoreSettings {
                credentials: self.offsite_credentials.clone(),
                lock: self.offsite_lock,
                max_bytes_per_s: self.offsite_max_bandwidth,
            },
            keys,
            schedule: schedule.map_err(|error| format!("--offsite-schedule: {error}"))?,
            keep: self.offsite_keep,
            changes: self.offsite_changes,
        })))
    }
}
