//! Answers queries from a backup directory or a single snapshot, in bounded memory.

mod before_deletion;
pub(crate) mod catch_up;
mod database_usage;
mod decoder;
mod diff;
mod get;
mod log;
mod newest;
mod roots;
mod source;
mod tally;
mod top;
mod upgrade_scan;
mod versions;

pub use source::{LocalHistory, LocalOptions};
pub use upgrade_scan::check_upgrade;

use crate::error::{QueryError, Result};
use crate::line::Top;
use crate::query::{DiffQuery, GetQuery, History, LogQuery, Sink};
use upgrade_check::{Answer, Version};

impl History for LocalHistory {
    type Error = QueryError;

    fn get(&self, query: &GetQuery, sink: Sink<'_>) -> Result<()> {
        get::read(self, query, sink)
    }

    fn log(&self, query: &LogQuery, sink: Sink<'_>) -> Result<()> {
        if !query.sum {
            return log::read(self, query, sink);
        }
        let query = DiffQuery {
            objects: query.objects.clone(),
            since: query.since,
            until: query.until,
        };
        self.diff(&query, sink)
    }

    fn diff(&self, query: &DiffQuery, sink: Sink<'_>) -> Result<()> {
        diff::read(self, query, sink)
    }

    fn top(&self) -> Result<Top> {
        top::read(self)
    }

    fn upgrade_check(&self, to: Option<Version>) -> Result<Answer> {
        self.catch_up(None);
        check_upgrade(self, to)
    }
}
