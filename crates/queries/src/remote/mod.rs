//! Answers queries by running them in the pods of a cluster's backup servers.

pub mod command;
mod error;
mod merge;
mod servers;

pub use error::{NodeError, NodeFailure, RemoteError};
pub use servers::BackupServers;

use crate::query::{ClusterHistory, DiffQuery, GetQuery, LineSink, LogQuery};
use crate::result_line::{ResultLine, TopReport};
use crate::warning::QueryWarning;
use text::causes::with_causes;
use tokio::runtime::Runtime;
use upgrade_check::{KubernetesVersion, UpgradeReport};

/// The history that a cluster's backup servers hold. Asynchronous code calls it on a blocking
/// thread, or passes a [`command`] to [`BackupServers::ask`].
pub struct RemoteHistory<'r> {
    pub servers: BackupServers,
    /// The runtime on which the client was created.
    pub runtime: &'r Runtime,
}

impl RemoteHistory<'_> {
    fn send_best_answer(&self, command: &[String], sink: LineSink<'_>) -> Result<(), RemoteError> {
        let lines = self.runtime.block_on(self.servers.ask(command))?;
        let _ = lines.into_iter().try_for_each(sink);
        Ok(())
    }
}

impl ClusterHistory for RemoteHistory<'_> {
    type Error = RemoteError;

    fn get(&self, query: &GetQuery, sink: LineSink<'_>) -> Result<(), RemoteError> {
        self.send_best_answer(&command::get(query), sink)
    }

    fn log(&self, query: &LogQuery, sink: LineSink<'_>) -> Result<(), RemoteError> {
        let command = command::log(query);
        if query.sum {
            return self.send_best_answer(&command, sink);
        }
        let (histories, failures) = self.runtime.block_on(self.servers.ask_all(&command))?;
        for NodeFailure { node, error } in failures {
            let reason = with_causes(&error);
            (self.servers.warn)(QueryWarning::NodeSkipped { node, reason });
        }
        let lines = merge::merge(histories, usize::from(query.limit));
        let _ = lines.into_iter().try_for_each(sink);
        Ok(())
    }

    fn diff(&self, query: &DiffQuery, sink: LineSink<'_>) -> Result<(), RemoteError> {
        self.send_best_answer(&command::diff(query), sink)
    }

    fn top(&self) -> Result<TopReport, RemoteError> {
        let lines = self.runtime.block_on(self.servers.ask(&command::top()))?;
        let found = lines.into_iter().find_map(|line| match line {
            ResultLine::Top(top) => Some(top),
            _ => None,
        });
        found.ok_or(RemoteError::NoUsageData)
    }

    fn upgrade_check(&self, to: Option<KubernetesVersion>) -> Result<UpgradeReport, RemoteError> {
        let command = command::upgrade_check(to);
        let (answers, problems) = self.runtime.block_on(self.servers.ask_all(&command))?;
        let answers = answers.into_iter().flatten().filter_map(|line| match line {
            ResultLine::UpgradeCheck(answer) => Some(*answer),
            _ => None,
        });
        let answer = upgrade_check::merge_reports(answers.collect());
        let mut answer = answer.ok_or(RemoteError::NoUpgradeData)?;
        let files = problems.iter();
        let files = files.map(|problem| {
            format!(
                "control-plane files and etcd status on a node that could not be queried \
             ({problem})"
            )
        });
        answer.not_checked.extend(files);
        Ok(answer)
    }
}
