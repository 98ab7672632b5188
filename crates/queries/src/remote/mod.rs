//! Answers queries by running them in the pods of a cluster's backup servers.

mod backup_server_client;
pub mod command;
mod merge_histories;
pub mod session;

pub use backup_server_client::{
    BackupServerClient, FailedNodeQuery, NodeQueryError, RemoteQueryError,
};

use crate::query::{ClusterHistory, DiffQuery, GetQuery, LogQuery, QueryWarning, ResultLineSink};
use crate::result_line::{ResultLine, StorageUsageReport};
use text::display::with_causes;
use tokio::runtime::Runtime;
use upgrade_check::{KubernetesVersion, UpgradeReport};

/// The history that a cluster's backup servers hold. Asynchronous code calls it on a blocking
/// thread, or passes a [`command`] to [`BackupServerClient::ask`].
pub struct RemoteHistory<'r> {
    pub servers: BackupServerClient,
    /// The runtime on which the client was created.
    pub runtime: &'r Runtime,
}

impl RemoteHistory<'_> {
    fn send_best_answer(
        &self,
        command: &[String],
        sink: ResultLineSink<'_>,
    ) -> Result<(), RemoteQueryError> {
        let lines = self.runtime.block_on(self.servers.ask(command))?;
        let _ = lines.into_iter().try_for_each(sink);
        Ok(())
    }
}

impl ClusterHistory for RemoteHistory<'_> {
    type Error = RemoteQueryError;

    fn get(&self, query: &GetQuery, sink: ResultLineSink<'_>) -> Result<(), RemoteQueryError> {
        self.send_best_answer(&command::get(query), sink)
    }

    fn log(&self, query: &LogQuery, sink: ResultLineSink<'_>) -> Result<(), RemoteQueryError> {
        let command = command::log(query);
        if query.sum {
            return self.send_best_answer(&command, sink);
        }
        let (histories, failures) = self.runtime.block_on(self.servers.ask_all(&command))?;
        for FailedNodeQuery { node, error } in failures {
            let reason = with_causes(&error);
            (self.servers.warn)(QueryWarning::NodeSkipped { node, reason });
        }
        let lines = merge_histories::merge(histories, usize::from(query.limit));
        let _ = lines.into_iter().try_for_each(sink);
        Ok(())
    }

    fn diff(&self, query: &DiffQuery, sink: ResultLineSink<'_>) -> Result<(), RemoteQueryError> {
        self.send_best_answer(&command::diff(query), sink)
    }

    fn top(&self) -> Result<StorageUsageReport, RemoteQueryError> {
        let lines = self.runtime.block_on(self.servers.ask(&command::top()))?;
        let report = lines.into_iter().find_map(|line| match line {
            ResultLine::Top(top) => Some(top),
            _ => None,
        });
        report.ok_or(RemoteQueryError::NoUsageData)
    }

    fn upgrade_check(
        &self,
        to: Option<KubernetesVersion>,
    ) -> Result<UpgradeReport, RemoteQueryError> {
        let command = command::upgrade_check(to);
        let (reports, failures) = self.runtime.block_on(self.servers.ask_all(&command))?;
        let reports = reports.into_iter().flatten().filter_map(|line| match line {
            ResultLine::UpgradeCheck(report) => Some(*report),
            _ => None,
        });
        let report = upgrade_check::merge_reports(reports.collect());
        let mut report = report.ok_or(RemoteQueryError::NoUpgradeData)?;
        let unchecked = failures.iter();
        let unchecked = unchecked.map(|failure| {
            format!(
                "control-plane files and etcd status on a node that could not be queried \
             ({failure})"
            )
        });
        report.not_checked.extend(unchecked);
        Ok(report)
    }
}
