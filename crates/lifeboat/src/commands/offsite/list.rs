//! Implements `etcd-lifeboat offsite list`.

use super::destination_args::{DestinationArgs, FilterArgs, format_utc};
use crate::cli::color::Painter;
use crate::cli::exit_code;
use crate::cli::output::{self, Format};
use jiff::Timestamp;
use offsite::catalog::Catalog;
use offsite::catalog::restorability_report::{
    ClusterBackup, ListedHistory, PreviousCluster, RestorabilityReport, UnknownRestorabilityReason,
};
use offsite::changes::{overview::list_windows, selection::ChangeWindow};
use offsite::download::backup::load_metadata;
use offsite::encryption::AgeIdentities;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// List off-site backups and the nodes that uploaded them, most recent first
///
/// A second table shows each cluster's histories and their recovery windows. A new history begins
/// whenever etcd is reset or restored, and appears as a branch below the one that it replaced.
///
/// LAST READ shows when the node last confirmed that the backup's data is intact at the
/// destination. Each node checks a portion of its uploaded data daily, provided that it has read
/// access.
///
/// Each node uploads its own backups. To download a backup from a specific node, use `fetch NAME
/// --node NODE`. Backups taken before etcd was reset or restored are marked "previous cluster".
/// With --offsite-key, the list also shows when the previous cluster was created.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite list s3://backups/etcd
  etcd-lifeboat offsite list s3://backups/etcd --node node-1 --output json")]
pub(crate) struct Args {
    #[command(flatten)]
    dest: DestinationArgs,
    #[command(flatten)]
    filter: FilterArgs,
    /// Private key file, used to show when previous clusters were created, and to tell apart the
    /// histories of backups that older versions uploaded
    #[arg(long = "offsite-key", alias = "key", value_name = "FILE")]
    key: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    let store = args.dest.open()?;
    let identities = args.key.as_deref().map(AgeIdentities::read).transpose()?;
    let filter = args.filter.to_filter();
    let catalog = args.filter.load_catalog(&*store, identities.as_ref())?;
    let listing = RestorabilityReport::new(&*store, &catalog, &filter, |key| {
        load_metadata(&*store, key, identities.as_ref())
    })?;
    if listing.backups.is_empty() {
        output::note(&format!(
            "no matching backups found in {}. Check the URL and any filters. For a file:// \
             destination, also check that the filesystem is mounted",
            store.name()
        ));
    }
    if listing.unchecked == Some(UnknownRestorabilityReason::TooMany) {
        output::note(
            "too many backups to check whether they are restorable; narrow the list with --node \
             or --cluster",
        );
    } else if listing.unchecked == Some(UnknownRestorabilityReason::Unknown) {
        output::note(
            "cannot determine whether backups with `-` in the LAST READ column are \
             restorable. Either your credentials lack read access, or the backups were \
             uploaded by an older version of etcd-lifeboat. Run `etcd-lifeboat offsite \
             verify` to check them",
        );
    }
    output::print(&match args.output {
        Format::Json => output::json(&listing.backups)?,
        Format::Table => {
            Painter::stdout().columns(&table(&listing.backups), &["NOTE"])
                + &history_table(&catalog, &listing.histories)
                + &change_table(&list_windows(&*store, &catalog, &filter)?)
        }
    });
    Ok(exit_code::SUCCESS)
}

/// Shows each cluster's first history, and its restores and rebuilds as branches.
fn history_table(catalog: &Catalog, histories: &[ListedHistory<'_>]) -> String {
    if histories.is_empty() {
        return String::new();
    }
    let mut rows = Vec::new();
    for listed in histories {
        let history = listed.history;
        let is_branch = histories
            .iter()
            .any(|old| catalog.leads_to(old.history, history));
        let status = match catalog.successors(history).next() {
            Some(new) if history.is_previous() => format!("replaced by {}", new.number),
            Some(new) => format!("probably continued by {}", new.number),
            None if history.is_empty() => "current, empty".into(),
            None => "current".into(),
        };
        let window = listed
            .recovery_window
            .map(|(first, last)| format!("{} to {}", format_utc(first), format_utc(last)));
        let branch = if is_branch { "└─ " } else { "" };
        let mut cells = [
            format!("{branch}{}", history.number),
            status,
            window.unwrap_or("none".into()),
        ];
        for last in &listed.nodes {
            let lineage = &last.key.lineage;
            let own = [
                format!("{:x}", lineage.cluster),
                output::one_line(&lineage.node),
                lineage.id.to_string(),
            ];
            rows.push([std::mem::take(&mut cells), own].concat());
        }
    }
    let header = [
        "HISTORY",
        "STATUS",
        "RECOVERY WINDOW (UTC)",
        "CLUSTER",
        "NODE",
        "LINEAGE",
    ];
    format!("\n{}", output::table(header, rows))
}

fn change_table(windows: &[(usize, ChangeWindow)]) -> String {
    if windows.is_empty() {
        return String::new();
    }
    let rows = windows.iter().map(
        |(
            history,
            ChangeWindow {
                from,
                to,
                is_restorable,
            },
        )| {
            [
                history.to_string(),
                format!("{:.0} to {:.0}", from.at, to.at),
                format!("{} to {}", from.revision, to.revision),
                if *is_restorable {
                    "yes"
                } else {
                    "no: follows a gap"
                }
                .into(),
            ]
        },
    );
    let header = ["HISTORY", "CHANGES", "REVISIONS", "RESTORABLE"];
    format!("\n{}", output::table(header, rows))
}

fn describe_previous_cluster(cluster: &PreviousCluster) -> String {
    let day = |at: Timestamp| at.strftime("%-d %B %Y");
    let ended = day(cluster.ended_at);
    match cluster.created_at {
        Some(at) => format!("previous cluster, created {}, ended {ended}", day(at)),
        None => format!("previous cluster, ended {ended}"),
    }
}

/// Formats the LAST READ column from the oldest read time among the intact uploads.
fn last_read(backup: &ClusterBackup, now: Timestamp) -> String {
    let intact = || backup.copies.iter().filter(|copy| copy.whole == Some(true));
    let oldest = intact().map(|copy| copy.read_at).min();
    match oldest {
        None => "-".into(),
        Some(None) => "never".into(),
        Some(Some(at)) => match now.duration_since(at).as_hours() / 24 {
            ..=0 => "today".into(),
            days => format!("{days}d ago"),
        },
    }
}

/// Formats the NOTE column. A note that applies to only some nodes names them.
fn format_notes(backup: &ClusterBackup) -> String {
    let broken = backup.copies.iter().filter_map(|copy| {
        let problem = copy.problem.as_ref()?;
        Some((copy.node.as_str(), format!("NOT RESTORABLE: {problem}")))
    });
    let previous = backup.copies.iter().filter_map(|copy| {
        let previous = copy.former_cluster.as_ref()?;
        Some((copy.node.as_str(), describe_previous_cluster(previous)))
    });
    let skewed = backup.copies.iter().filter_map(|copy| {
        let uploaded = format_utc(copy.arrived_at?);
        let note = format!("uploaded at {uploaded} (the node's clock was wrong)");
        Some((copy.node.as_str(), note))
    });
    let mut by_note: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (node, note) in broken.chain(previous).chain(skewed) {
        by_note.entry(note).or_default().push(node);
    }
    let notes = by_note.into_iter().map(|(note, nodes)| {
        if nodes.len() == backup.copies.len() {
            note
        } else {
            format!("{}: {note}", nodes.join(", "))
        }
    });
    notes.collect::<Vec<_>>().join("; ")
}

fn table(listed: &[ClusterBackup]) -> String {
    let header = [
        "NAME",
        "NODES",
        "CLUSTER",
        "REVISION",
        "KEPT UNTIL",
        "ENCRYPTED",
        "LAST READ",
        "HISTORY",
        "NOTE",
    ];
    let now = Timestamp::now();
    // The NOTE column is usually empty, and is then omitted.
    let has_notes = listed.iter().any(|line| !format_notes(line).is_empty());
    let columns = header.len() - usize::from(!has_notes);
    let rows = listed.iter().map(|line| {
        let nodes: Vec<_> = line.copies.iter().map(|copy| copy.node.as_str()).collect();
        let until = line.copies.iter().map(|copy| copy.expires).max();
        let is_encrypted = line.copies.iter().all(|copy| copy.encrypted);
        let cells = [
            output::one_line(&line.name),
            output::one_line(&nodes.join(", ")),
            line.cluster.clone(),
            line.revision.to_string(),
            until.map(format_utc).unwrap_or_default(),
            if is_encrypted { "yes" } else { "no" }.into(),
            last_read(line, now),
            line.life.to_string(),
            output::one_line(&format_notes(line)),
        ];
        cells.into_iter().take(columns)
    });
    output::table(header.into_iter().take(columns), rows)
}
