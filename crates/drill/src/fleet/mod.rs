//! Tests the newest off-site backup of each cluster in a fleet.

pub mod destinations;

use crate::local::{LocalDrill, ScratchSpace};
use crate::report::{DrillReport, StepName};
use destinations::FleetDestination;
use disk::progress::ProgressMonitor;
use jiff::{SignedDuration, Timestamp};
use offsite::catalog::backups::OffsiteBackup;
use offsite::catalog::filter::OffsiteFilter;
use offsite::download::backup::fetch;
use offsite::encryption::AgeIdentities;
use offsite::select::load_catalog::load_catalog;
use offsite::store::{Store, StoreSettings, StoreUrl};
use serde::Serialize;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClusterVerdict {
    Missing,
    Failed,
    Stale,
    /// The newest backup is recent, but could not be tested without a key.
    Fresh,
    /// The backup was restored, but there is no etcd binary to start.
    Restored,
    Passed,
}

#[derive(Debug, Clone, Serialize)]
pub struct ClusterResult {
    pub cluster: String,
    pub url: String,
    pub result: ClusterVerdict,
    pub backup: Option<String>,
    pub age_seconds: Option<i64>,
    pub detail: String,
    pub drill: Option<DrillReport>,
}

impl ClusterResult {
    pub fn is_ok(&self) -> bool {
        self.result >= ClusterVerdict::Fresh
    }

    fn new(destination: &FleetDestination, result: ClusterVerdict, detail: &str) -> Self {
        let url = destination.url.clone();
        let cluster = destination.name.clone().unwrap_or_else(|| url.clone());
        ClusterResult {
            cluster,
            url,
            result,
            backup: None,
            age_seconds: None,
            detail: detail.into(),
            drill: None,
        }
    }
}

pub struct FleetDrill<'f> {
    pub drill: &'f LocalDrill,
    pub key: Option<&'f PathBuf>,
    pub scratch_parent: &'f Path,
    pub monitor: &'f dyn ProgressMonitor,
}

impl FleetDrill<'_> {
    /// Returns one result for each cluster at the destination, and at least one.
    pub fn run(&self, destination: &FleetDestination, max_age: Duration) -> Vec<ClusterResult> {
        match self.run_all(destination, max_age) {
            Ok(all) if all.is_empty() => vec![ClusterResult::new(
                destination,
                ClusterVerdict::Missing,
                "the destination has no backups",
            )],
            Ok(all) => all,
            Err(error) => vec![ClusterResult::new(
                destination,
                ClusterVerdict::Failed,
                &error.to_string(),
            )],
        }
    }

    fn run_all(
        &self,
        destination: &FleetDestination,
        max_age: Duration,
    ) -> Result<Vec<ClusterResult>, Box<dyn Error>> {
        let settings = StoreSettings {
            credentials: destination.credentials.clone(),
            ..StoreSettings::default()
        };
        let store = destination.url.parse::<StoreUrl>()?.open(&settings)?;
        let key = destination
            .key
            .as_ref()
            .or(self.key)
            .map(|path| AgeIdentities::read(path))
            .transpose()?;
        let catalog = load_catalog(&*store, &OffsiteFilter::default(), key.as_ref())?.catalog;
        let (clusters, listed_at) = (catalog.expected_to_upload(), Timestamp::now());
        let mut results = Vec::new();
        for history in &clusters {
            let Some(backup) = history
                .backups()
                .max_by_key(|backup| (backup.reached, backup.created))
            else {
                continue;
            };
            let mut row = ClusterResult::new(
                destination,
                ClusterVerdict::Fresh,
                "not tested, because no private key was given",
            );
            if clusters.len() > 1 {
                row.cluster += &format!(" (history {})", history.number);
            }
            if key.is_some() || !backup.key.encrypted {
                let report = self.drill_one(destination, &*store, backup, key.as_ref())?;
                let event = report.to_event();
                row.result = match (report.ok, event.etcd_started) {
                    (false, _) => ClusterVerdict::Failed,
                    (true, false) => ClusterVerdict::Restored,
                    (true, true) => ClusterVerdict::Passed,
                };
                row.detail = event.to_string();
                row.drill = Some(report);
            }
            let age = listed_at.duration_since(backup.created);
            if age > SignedDuration::try_from(max_age)? {
                row.result = row.result.min(ClusterVerdict::Stale);
                row.detail = format!("the cluster has stopped uploading; {}", row.detail);
            }
            if history.is_empty() {
                row.result = ClusterVerdict::Failed;
                row.detail = "the newest backup is empty; etcd may have been reset".into();
            }
            row.backup = Some(format!("{}/{}", backup.node(), backup.backup));
            row.age_seconds = Some(age.as_secs());
            results.push(row);
        }
        Ok(results)
    }

    /// Never falls back to an older backup, which would hide the loss of the newest one.
    fn drill_one(
        &self,
        destination: &FleetDestination,
        store: &dyn Store,
        backup: &OffsiteBackup,
        key: Option<&AgeIdentities>,
    ) -> std::io::Result<DrillReport> {
        let scratch = ScratchSpace::create(self.scratch_parent)?;
        let mut report = DrillReport::new(&backup.backup);
        let downloaded = report.step(StepName::Download, || {
            let (path, _) = fetch(store, backup, key, None, scratch.path(), None, self.monitor)?;
            Ok((path, backup.exact_name()))
        });
        let etcd = destination.etcd.clone().or_else(|| self.drill.etcd.clone());
        match downloaded {
            Some(path) => LocalDrill {
                etcd,
                ..self.drill.clone()
            }
            .run(&path, None, &scratch, self.monitor, &mut report),
            None => report.skip_remaining("an earlier step failed"),
        }
        Ok(report)
    }
}
