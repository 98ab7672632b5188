//! Runs a drill inside a backup server, unless the node cannot afford one.

use crate::etcd_checks::WAL_BYTES;
use crate::job::{self, SHARED_DIR};
use crate::report::{DrillReport, StepName};
use crate::restored_data::ScratchRestore;
use crate::schedule::DrillSubject;
use disk::durable_file;
use disk::progress::ProgressMonitor;
use etcd_client::{ConnectionConfig, MemberClient};
use host::memory_guard::unused_limit_bytes;
use repository::directory::{Repository, RepositoryEntry};
use repository::logbook::drill_event::DrillEvent;
use repository::timeline::PointInTime;
use restore::{BackupSource, Resolver, restorable_ranges};
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use text::escape::size;

/// The private parent of [`SHARED_DIR`].
const SCRATCH_DIR: &str = ".drill";
/// What the checks need within the server's own memory limit.
const PROCESS_MEMORY_BYTES: u64 = 64 << 20;
/// What must remain available on the node. The kubelet starts to evict pods at 100 MiB.
const NODE_MEMORY_BYTES: u64 = 256 << 20;
/// etcd's own definition of a slow request (`--warning-apply-duration`).
const SLOW_REQUEST: Duration = Duration::from_millis(100);

const REMOVED: &str = "retention removed the backup during the drill";

pub struct NightlyDrill<'d> {
    pub root: &'d Path,
    pub subject: DrillSubject,
    pub reserve_bytes: Option<u64>,
    /// Asks the operator for a Job that starts etcd.
    pub request_job: Option<&'d dyn Fn()>,
    pub monitor: &'d dyn ProgressMonitor,
}

impl NightlyDrill<'_> {
    /// The caller must call [`remove_scratch`] afterward.
    pub fn run(&self) -> DrillEvent {
        let scratch = self.root.join(SHARED_DIR);
        let (backup, target) = match self.prepare(&scratch) {
            Ok(source) => source,
            Err(obstacle) => return DrillEvent::skipped(&obstacle.to_string()),
        };
        let mut report =
            DrillReport::new(&backup.file_name().unwrap_or_default().to_string_lossy());
        let resolve = |revision| {
            let source = BackupSource::Path(backup.clone());
            Resolver::new(self.root).resolve(&source, Some(PointInTime::Revision(revision)))
        };
        let point = match target.map(resolve).transpose() {
            Ok(resolved) => resolved.and_then(|resolved| resolved.point),
            Err(_) if !backup.exists() => return DrillEvent::skipped(REMOVED),
            Err(error) => {
                (report.point_in_time, report.revision) = (true, target);
                report.step::<()>(StepName::Restore, || Err(error.into()));
                return report.to_event();
            }
        };
        let restore = ScratchRestore {
            backup: &backup,
            point,
            scratch: &scratch,
            etcd_version: None,
            monitor: self.monitor,
        };
        match (restore.run(&mut report), self.request_job) {
            (None, _) if !backup.exists() => {
                return DrillEvent::skipped(REMOVED);
            }
            (Some(restored), Some(request)) => job::delegate(
                &scratch,
                restored.expected,
                request,
                self.monitor,
                &mut report,
            ),
            _ => {}
        }
        if self.monitor.advance(0).is_break() {
            return DrillEvent::skipped("the drill was interrupted");
        }
        report.to_event()
    }

    /// Checks the node's resources and creates the scratch directory. Returns the backup, and the
    /// revision to roll it forward to.
    fn prepare(&self, scratch: &Path) -> Result<(PathBuf, Option<i64>), Box<dyn Error>> {
        let repository = Repository::open_as_owner(self.root)?;
        let entries = repository.local_entries()?;
        let is_verified =
            |entry: &&RepositoryEntry| entry.candidate().is_some_and(|backup| backup.verified);
        let verified = entries
            .iter()
            .filter(is_verified)
            .filter_map(|entry| Some((&entry.name, entry.metadata()?)));
        let mut verified: Vec<_> = verified.collect();
        verified.sort_by_key(|(_, record)| record.sequence);
        let newest = *verified.last().ok_or("there is no verified backup")?;
        let oldest = verified
            .iter()
            .find(|(_, record)| record.incarnation == newest.1.incarnation);
        let (name, record) = oldest
            .copied()
            .filter(|_| self.subject == DrillSubject::OldestBackup)
            .unwrap_or(newest);
        self.check_resources(
            &repository,
            record.snapshot.size_bytes.max(newest.1.snapshot.size_bytes),
        )?;
        durable_file::create_dir(&self.root.join(SCRATCH_DIR))?;
        durable_file::create_dir(scratch)?;
        if self.subject == DrillSubject::PointInTime
            && let Some(range) = restorable_ranges(&repository, &entries)?
                .iter()
                .max_by_key(|range| range.to.at)
        {
            // Starting from the newest backup would often leave nothing to replay.
            let (from, to) = (range.from.revision, range.to.revision);
            let mut bases = verified
                .iter()
                .rev()
                .filter(|(_, record)| record.incarnation == newest.1.incarnation);
            if let Some((base, _)) =
                bases.find(|(_, record)| (from..to).contains(&record.snapshot.revision))
            {
                return Ok((self.root.join(base), Some(to)));
            }
        }
        Ok((self.root.join(name), None))
    }

    fn check_resources(
        &self,
        repository: &Repository,
        db_bytes: u64,
    ) -> Result<(), Box<dyn Error>> {
        let for_job = |bytes| self.request_job.map_or(0, |_| bytes);
        // The drill must cause neither disk pressure nor the removal of backups, even if the server
        // takes one meanwhile.
        let needed = db_bytes
            .saturating_mul(2)
            .saturating_add(for_job(WAL_BYTES));
        let for_backup = db_bytes.saturating_sub(repository.spare_bytes());
        let space = repository.space()?;
        let floor_bytes = space
            .budget(self.root, self.reserve_bytes, db_bytes)
            .floor_bytes;
        if space.free_bytes
            < floor_bytes
                .saturating_add(needed)
                .saturating_add(for_backup)
        {
            return Err(format!("the backup disk has only {} free", size(space.free_bytes)).into());
        }
        if let Some(left) = unused_limit_bytes().filter(|left| *left < PROCESS_MEMORY_BYTES) {
            return Err(format!(
                "the backup server is within {} of its memory limit",
                size(left)
            )
            .into());
        }
        match available_memory()
            .filter(|left| *left < NODE_MEMORY_BYTES.saturating_add(for_job(db_bytes)))
        {
            Some(left) => {
                Err(format!("the node has only {} of memory available", size(left)).into())
            }
            None => Ok(()),
        }
    }
}

fn available_memory() -> Option<u64> {
    let info = std::fs::read_to_string("/proc/meminfo").ok()?;
    let value = info
        .lines()
        .find_map(|line| line.strip_prefix("MemAvailable:"))?;
    Some(value.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

/// Removes the files of a finished or killed drill. Returns whether there were any.
pub fn remove_scratch(root: &Path) -> io::Result<bool> {
    let dir = root.join(SCRATCH_DIR);
    if !dir.exists() {
        return Ok(false);
    }
    durable_file::remove_recursive(&dir).map(|()| true)
}

/// Returns why the node's etcd should not get competition for its disk and CPUs right now.
pub async fn etcd_obstacle(connection: &ConnectionConfig) -> Option<String> {
    let measure = async {
        let member = MemberClient::connect(connection).await.ok()?;
        let status = member.status().await.ok()?;
        let mut latencies = [Duration::ZERO; 5];
        for latency in &mut latencies {
            let started = Instant::now();
            member
                .linearizable_revision_if_leader_known(&status)
                .await
                .ok()??;
            *latency = started.elapsed();
        }
        latencies.sort();
        let [_, _, median, _, _] = latencies;
        Some(median)
    };
    match measure.await {
        None => Some("etcd is not responding or has no quorum".into()),
        Some(median) => (median > SLOW_REQUEST)
            .then(|| format!("etcd is slow: a read takes {} ms", median.as_millis())),
    }
}
