//! Answers queries from a backup directory or a single snapshot, in bounded memory.

mod before_deletion;
pub(crate) mod catch_up;
mod database_usage;
mod decoder;
mod diff;
mod get;
mod key_prefixes;
mod newest_events;
mod object_history;
mod source;
mod top;
mod upgrade_scan;
mod usage_tally;
mod versions;

pub use source::{LocalHistory, LocalHistoryOptions};
pub use upgrade_scan::check_upgrade;

use crate::error::{QueryError, Result};
use crate::query::{ClusterHistory, DiffQuery, GetQuery, LineSink, LogQuery};
use crate::result_line::TopReport;
use upgrade_check::{KubernetesVersion, UpgradeReport};

impl ClusterHistory for LocalHistory {
    type Error = QueryError;

    fn get(&self, query: &GetQuery, sink: LineSink<'_>) -> Result<()> {
        get::read(self, query, sink)
    }

    fn log(&self, query: &LogQuery, sink: LineSink<'_>) -> Result<()> {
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

    fn diff(&self, query: &DiffQuery, sink: LineSink<'_>) -> Result<()> {
        diff::read(self, query, sink)
    }

    fn top(&self) -> Result<TopReport> {
        top::read(self)
    }

    fn upgrade_check(&self, to: Option<KubernetesVersion>) -> Result<UpgradeReport> {
        self.catch_up(None);
        check_upgrade(self, to)
    }
}
