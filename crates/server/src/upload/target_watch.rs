//! Watches the `OffsiteTarget` directly, so that no other component can redirect backups.

use crate::upload::config::{
    InvalidChangeInterval, RecipientKeySource, UploadMode, UploadPlan, UploadScheduleError,
    parse_change_interval, parse_upload_schedule,
};
use cluster_api::offsite_target::{CopyLock, DEFAULT_UPLOAD_SCHEDULE, OffsiteTargetSpec};
use cluster_client::watch::single_object::{WatchedObjectChange, watch_target};
use futures::StreamExt;
use jiff::tz::TimeZone;
use kube::Client;
use offsite::encryption::EncryptionKeyError;
use offsite::format::{OffsiteRetention, ParseOffsiteRetentionError};
use offsite::store::{DestinationConfigError, ObjectLockMode, StoreSettings, StoreUrl};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

/// Derives this node's upload configuration from the `OffsiteTarget`.
#[derive(Clone)]
pub(crate) struct TargetWatcher {
    pub(crate) node: String,
    /// The mount path of the credentials Secret.
    pub(crate) credentials: Option<PathBuf>,
    pub(crate) config: watch::Sender<UploadMode>,
}

impl TargetWatcher {
    /// Never returns.
    pub(crate) async fn follow(self, client: Client) {
        let mut changes = watch_target(client).boxed();
        let mut last = None;
        while let Some(change) = changes.next().await {
            match change {
                WatchedObjectChange::Present(spec) => self.apply_spec(Some(spec), &mut last),
                WatchedObjectChange::Absent => self.apply_spec(None, &mut last),
                WatchedObjectChange::Failed(problem) => tracing::warn!(
                    "cannot watch OffsiteTarget/default: {problem}; using its last known state"
                ),
            }
        }
    }

    /// Publishes the configuration for `spec` if it has changed. Publishing cancels an upload in
    /// progress, so an annotation change or a restarted watch must not trigger it.
    fn apply_spec(
        &self,
        spec: Option<OffsiteTargetSpec>,
        last: &mut Option<Option<OffsiteTargetSpec>>,
    ) {
        if last.as_ref() == Some(&spec) {
            return;
        }
        let config = spec.as_ref().map(|spec| self.plan(spec));
        self.config.send_replace(config.unwrap_or_default());
        *last = Some(spec);
    }

    fn plan(&self, spec: &OffsiteTargetSpec) -> UploadMode {
        if !spec.nodes.is_empty() && !spec.nodes.contains(&self.node) {
            return UploadMode::NotSelected;
        }
        match plan(spec, self.credentials.clone()) {
            Ok(plan) => UploadMode::Enabled(Arc::new(plan)),
            Err(problem) => {
                let problem = format!("OffsiteTarget/default is invalid: {problem}");
                tracing::error!("{problem}; local backups are not affected");
                UploadMode::Invalid {
                    url: spec.url.clone(),
                    problem,
                }
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum InvalidTarget {
    #[error("spec.url: {0}")]
    Url(#[from] DestinationConfigError),
    #[error(
        "spec.url {0} is a local directory, which the backup server pods cannot access; use an \
         object store"
    )]
    LocalDirectory(String),
    #[error("spec.timeZone {0:?} is not an IANA time zone; use a name such as Europe/Berlin")]
    TimeZone(String),
    #[error("spec.schedule: {0}")]
    Schedule(#[from] UploadScheduleError),
    #[error(transparent)]
    Recipients(#[from] EncryptionKeyError),
    #[error("spec.changes: {0}")]
    Changes(#[from] InvalidChangeInterval),
    #[error("spec.keep: {0}")]
    Keep(#[from] ParseOffsiteRetentionError),
    #[error(
        "spec.lock has a value that this version of etcd-lifeboat does not support; use None, \
         Governance or Compliance"
    )]
    Lock,
}

fn plan(
    spec: &OffsiteTargetSpec,
    credentials: Option<PathBuf>,
) -> Result<UploadPlan, InvalidTarget> {
    let url: StoreUrl = spec.url.parse()?;
    if matches!(url, StoreUrl::Directory(_)) {
        return Err(InvalidTarget::LocalDirectory(url.to_string()));
    }
    let or = |text: &str, default: &str| if text.is_empty() { default } else { text }.to_string();
    let zone = or(&spec.time_zone, "UTC");
    let zone = TimeZone::get(&zone).map_err(|_| InvalidTarget::TimeZone(zone))?;
    let schedule = parse_upload_schedule(&or(&spec.schedule, DEFAULT_UPLOAD_SCHEDULE), zone)?;
    let keys = RecipientKeySource::Inline(spec.recipients.clone());
    keys.recipients()?;
    let keep = match spec.keep {
        None => OffsiteRetention::default(),
        Some(keep) => {
            let number = |value: i32| u32::try_from(value).unwrap_or_default();
            let keep = OffsiteRetention {
                hours: number(keep.hours),
                days: number(keep.days),
                weeks: number(keep.weeks),
                months: number(keep.months),
            };
            keep.to_string().parse()?
        }
    };
    let lock = match spec.lock.unwrap_or_default() {
        CopyLock::None => ObjectLockMode::None,
        CopyLock::Governance => ObjectLockMode::Governance,
        CopyLock::Compliance => ObjectLockMode::Compliance,
        CopyLock::Other => return Err(InvalidTarget::Lock),
    };
    let bandwidth = spec
        .max_bandwidth_mib
        .and_then(|mib| u64::try_from(mib).ok());
    Ok(UploadPlan {
        url,
        store: StoreSettings {
            credentials,
            lock,
            max_bytes_per_s: bandwidth.map(|mib| mib.saturating_mul(1 << 20)),
        },
        keys,
        schedule,
        keep,
        changes: (!spec.changes.is_empty())
            .then(|| parse_change_interval(&spec.changes))
            .transpose()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster_api::offsite_target::KeepCopies;
    use std::sync::LazyLock;

    fn target() -> OffsiteTargetSpec {
        static KEY: LazyLock<String> = LazyLock::new(|| offsite::encryption::generate_key_pair().1);
        OffsiteTargetSpec {
            url: "s3://backups/etcd".into(),
            recipients: vec![KEY.clone()],
            ..OffsiteTargetSpec::default()
        }
    }

    #[test]
    fn only_spec_change_cancels_upload() {
        let followed = TargetWatcher {
            node: "a".into(),
            credentials: None,
            config: watch::Sender::default(),
        };
        let mut seen = followed.config.subscribe();
        let mut last = None;
        let other = OffsiteTargetSpec {
            url: "s3://other".into(),
            ..target()
        };
        for (spec, is_new) in [
            (Some(target()), true),
            (Some(target()), false),
            (Some(other), true),
            (None, true),
            (None, false),
        ] {
            followed.apply_spec(spec, &mut last);
            assert_eq!(seen.has_changed().unwrap(), is_new);
            seen.borrow_and_update();
        }
    }

    #[test]
    fn target_requires_only_url_and_recipients() {
        let plan = plan(&target(), None).unwrap();
        assert_eq!(plan.url.to_string(), "s3://backups/etcd");
        assert_eq!(plan.keep, OffsiteRetention::default());
        assert_eq!(plan.store, StoreSettings::default());
    }

    #[test]
    fn validation_errors_name_the_field() {
        type Change = fn(&mut OffsiteTargetSpec);
        let changes: [(Change, &str); 8] = [
            (|spec| spec.url = "backups".into(), "spec.url"),
            (
                |spec| spec.url = "file:///mnt".into(),
                "use an object store",
            ),
            (|spec| spec.recipients.clear(), "spec.recipients"),
            (
                |spec| spec.recipients.push("x".into()),
                "line 2 of spec.recipients",
            ),
            (|spec| spec.schedule = "hourly".into(), "spec.schedule"),
            (|spec| spec.time_zone = "Berlin".into(), "Europe/Berlin"),
            (|spec| spec.keep = Some(KeepCopies::default()), "spec.keep"),
            (|spec| spec.lock = Some(CopyLock::Other), "spec.lock"),
        ];
        for (change, expected) in changes {
            let mut spec = target();
            change(&mut spec);
            let problem = plan(&spec, None).unwrap_err().to_string();
            assert!(problem.contains(expected), "{problem}");
        }
    }
}
