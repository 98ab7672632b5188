//! Implements `etcd-lifeboat drill --all`.

use crate::cli::exit_code;
use crate::cli::flags::parse_duration;
use crate::cli::output::{self, Format, one_line, or_dash};
use crate::cli::progress_bar::TerminalProgress;
use anyhow::anyhow;
use drill::fleet::{ClusterResult, FleetDrill, destinations};
use drill::local::LocalDrill;
use serde_json::json;
use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::time::Duration;
use text::display::format_duration;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Fleet")]
pub(super) struct FleetArgs {
    /// Test the newest off-site backup of every cluster under this URL, or listed in this YAML
    /// file. Without a private key, only the age of encrypted backups is checked
    #[arg(long, value_name = "URL|FILE", conflicts_with_all = ["backup", "at", "at_revision", "newest"])]
    pub(super) all: Option<String>,
    /// Fail a cluster whose newest backup is older than this
    #[arg(long, value_name = "DURATION", default_value = "3h", requires = "all", conflicts_with = "backup", value_parser = parse_duration)]
    max_age: Duration,
}

impl FleetArgs {
    pub(super) fn run(
        &self,
        place: &str,
        drill: &LocalDrill,
        key: Option<&PathBuf>,
        scratch_parent: &Path,
        format: Format,
    ) -> anyhow::Result<u8> {
        let with_max_age = |destination: destinations::FleetDestination| {
            let max_age = destination
                .max_age
                .as_deref()
                .map_or(Ok(self.max_age), parse_duration);
            let max_age = max_age
                .map_err(|problem| anyhow!("invalid maxAge for {}: {problem}", destination.url))?;
            Ok((destination, max_age))
        };
        let all: anyhow::Result<Vec<_>> = destinations::find(place)?
            .into_iter()
            .map(with_max_age)
            .collect();
        let mut results = Vec::new();
        for (destination, max_age) in all? {
            let bar = TerminalProgress::new();
            results.extend(
                FleetDrill {
                    drill,
                    key,
                    scratch_parent,
                    monitor: &bar,
                }
                .run(&destination, max_age),
            );
            bar.finish();
        }
        results.sort_by_key(|row| (row.result, Reverse(row.age_seconds), row.cluster.clone()));
        let ok = results.iter().all(ClusterResult::is_ok);
        let rows = results.iter().map(|row| {
            [
                one_line(&row.cluster),
                format!("{:?}", row.result).to_lowercase(),
                or_dash(row.backup.as_ref()),
                or_dash(row.age_seconds.map(format_duration)),
                one_line(&row.detail),
            ]
        });
        output::print(&match format {
            Format::Json => output::json(&json!({"ok": ok, "clusters": results}))?,
            Format::Table => output::table(["CLUSTER", "RESULT", "BACKUP", "AGE", "DETAIL"], rows),
        });
        Ok(exit_code::success_if(ok))
    }
}
