//! Answers queries from a backup directory or a single snapshot, in bounded memory.

mod database_usage;
mod detect_etcd_prefix;
mod diff;
mod get;
mod history_source;
mod last_deletion_time;
mod object_decoder;
mod object_history;
mod object_versions;
mod run_upgrade_check;
#[cfg(feature = "kubernetes")]
pub mod session;
mod top;
mod usage_tally;

pub(crate) use history_source::catch_up;
pub use history_source::{LocalHistory, LocalHistoryOptions};
pub use run_upgrade_check::check_upgrade;

use crate::error::{QueryError, Result};
use crate::query::{ClusterHistory, DiffQuery, GetQuery, LogQuery, ResultLineSink};
use crate::result_line::StorageUsageReport;
use upgrade_check::{KubernetesVersion, UpgradeReport};

impl ClusterHistory for LocalHistory {
    type Error = QueryError;

    fn get(&self, query: &GetQuery, sink: ResultLineSink<'_>) -> Result<()> {
        get::read(self, query, sink)
    }

    fn log(&self, query: &LogQuery, sink: ResultLineSink<'_>) -> Result<()> {
        if !query.sum {
            return object_history::read(self, query, sink);
        }
        let query = DiffQuery {
            objects: query.objects.clone(),
            since: query.since,
            until: query.until,
        };
        self.diff(&query, sink)
    }

    fn diff(&self, query: &DiffQuery, sink: ResultLineSink<'_>) -> Result<()> {
        diff::read(self, query, sink)
    }

    fn top(&self) -> Result<StorageUsageReport> {
        top::read(self)
    }

    fn upgrade_check(&self, to: Option<KubernetesVersion>) -> Result<UpgradeReport> {
        self.catch_up(None);
        check_upgrade(self, to)
    }
}
