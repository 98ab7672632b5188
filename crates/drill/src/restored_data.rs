//! Runs the steps that need no other program: the restore, and the checks of its result.

use crate::etcd_checks::{DATA_DIR, ExpectedState, MEMBER_NAME, PEER_URL};
use crate::objects::ObjectCheck;
use crate::report::{DrillReport, StepError, StepName, StepOutput};
use disk::progress::ProgressMonitor;
use disk::regular_file::RegularFile;
use disk::scratch_file::ScratchDir;
use etcd_file::bolt::BoltFile;
use etcd_file::check::{DatabaseFileKind, check};
use etcd_file::finding::Severity;
use etcd_file::mvcc::{HashKvError, hash_kv};
use host::archived_node::ArchivedNode;
use jiff::Timestamp;
use platform::etcd_version::EtcdVersion;
use restore::new_cluster::initial_cluster::InitialCluster;
use restore::new_cluster::revision_bump::RevisionBump;
use restore::{
    ClusterIdSeed, DB_FILE, ObservedRevisionSources, PointInTimeRevision, RestorePlan,
    RestoreSettings, plan_restore, random_restore_id, restore,
};
use std::collections::BTreeSet;
use std::path::Path;
use text::escape::{counted, size};

/// Manifests and encryption configurations are far smaller. A backup server has little memory.
const MAX_ARCHIVED_FILE_BYTES: u64 = 128 << 10;

pub(crate) struct ScratchRestore<'r> {
    pub(crate) backup: &'r Path,
    pub(crate) point: Option<PointInTimeRevision>,
    pub(crate) scratch: &'r Path,
    pub(crate) etcd_version: Option<EtcdVersion>,
    pub(crate) monitor: &'r dyn ProgressMonitor,
}

pub(crate) struct RestoredData {
    pub(crate) expected: ExpectedState,
    pub(crate) archive: ArchivedNode,
    pub(crate) opaque_resources: BTreeSet<String>,
}

impl ScratchRestore<'_> {
    /// Returns `None` if there is nothing from which etcd could start.
    pub(crate) fn run(&self, report: &mut DrillReport) -> Option<RestoredData> {
        report.point_in_time = self.point.is_some();
        report.revision = self.point.as_ref().map(|point| point.revision);
        let (plan, archive) = report.step(StepName::Restore, || self.restore())?;
        let record = plan.source().record.as_ref();
        let file = plan
            .source()
            .path
            .file_name()
            .and_then(|name| name.to_str());
        report.sha256 = record
            .zip(file)
            .and_then(|(record, file)| record.sha256.get(file).cloned());
        report.revision = Some(plan.revision());
        report.etcd_version = record.map(|record| record.member.etcd_version.clone());
        report.archive_missing =
            record.map_or_else(Vec::new, |record| record.archive_missing.clone());
        let db = self.scratch.join(DATA_DIR).join(DB_FILE);
        let expected = report.step(StepName::Database, || self.check_database(&db, &plan))?;
        let mut objects = ObjectCheck::new(&archive, record);
        self.monitor.step("objects", plan.source().data_bytes);
        report.step(StepName::Objects, || {
            objects.run(&db, self.scratch, self.monitor)
        });
        report.objects = Some(objects.counts);
        Some(RestoredData {
            expected,
            archive,
            opaque_resources: objects.opaque_resources,
        })
    }

    fn restore(&self) -> StepOutput<(RestorePlan, ArchivedNode)> {
        let id = random_restore_id()?;
        let settings = RestoreSettings {
            source: self.backup.into(),
            point: self.point.clone(),
            data_dir: self.scratch.join(DATA_DIR),
            wal_dir: None,
            name: MEMBER_NAME.into(),
            cluster: InitialCluster::parse(&format!("{MEMBER_NAME}={PEER_URL}"))?,
            id: id.as_str().into(),
            identity: ClusterIdSeed::Restore {
                id,
                is_given: false,
            },
            // A bump would compact the revision at which the data is compared.
            bump: RevisionBump::None,
            etcd_version: self.etcd_version,
            skip_hash_check: false,
            allow_corrupt_alarm: false,
            replaces_parent: false,
            revision_sources: ObservedRevisionSources::default(),
        };
        let plan = plan_restore(&settings, &[PEER_URL.into()], Timestamp::now())?;
        let archive = plan.source().archived_node(MAX_ARCHIVED_FILE_BYTES)?;
        let outcome = restore(&plan, Timestamp::now(), self.monitor)?;
        let mut detail = format!(
            "{}, {}",
            size(plan.source().data_bytes),
            outcome.proof.description()
        );
        if let Some(point) = &self.point {
            detail += &format!(", rolled forward to revision {}", point.revision);
        }
        Ok(((plan, archive), detail))
    }

    /// Checks every page and record of the restored database, and compares it with the backup.
    fn check_database(&self, db: &Path, plan: &RestorePlan) -> StepOutput<ExpectedState> {
        let file = RegularFile::open(db)?;
        self.monitor.step("database", 2 * file.size_bytes());
        let progress = &mut |bytes| self.monitor.advance(bytes);
        let checked = check(
            &file,
            DatabaseFileKind::Database,
            &ScratchDir::new(self.scratch),
            progress,
        )?;
        let findings = [&checked.structure, &checked.content, &checked.missing];
        let error = findings
            .iter()
            .find_map(|found| found.with_severity(Severity::Error).next());
        let (Some(summary), None) = (&checked.summary, error) else {
            return Err(StepError::Failed(
                error.map(ToString::to_string).unwrap_or_default(),
            ));
        };
        let (revision, keys) = (summary.current_revision, summary.live_keys);
        let record = plan
            .source()
            .record
            .as_ref()
            .filter(|_| self.point.is_none());
        let promised = (
            plan.revision(),
            record.map_or(keys, |record| record.snapshot.total_keys),
        );
        let detail = format!("{} at revision {revision}", counted(keys, "key"));
        if (revision, keys) != promised {
            return Err(StepError::Failed(format!(
                "found {detail}, expected {} at revision {}",
                promised.1, promised.0
            )));
        }
        let compact_revision = summary.compact_revision;
        let hash = match hash_kv(&BoltFile::open(&file)?, summary, compact_revision, progress) {
            Err(HashKvError::TooManyRecords) => None,
            hash => Some(hash?),
        };
        Ok((
            ExpectedState {
                revision,
                keys: keys.saturating_sub(summary.has_bump_marker.into()),
                compact_revision,
                hash,
            },
            detail + "; all pages and records are intact",
        ))
    }
}
