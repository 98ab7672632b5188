//! Implements `etcd-lifeboat offsite list`.

use super::destination_args::{DestinationArgs, FilterArgs, format_utc};
use crate::cli::color::Painter;
use crate::cli::exit_code;
use crate::cli::output::{self, Format};
use jiff::Timestamp;
use offsite::catalog::backups::list_backups;
use offsite::catalog::restorability_report::{
    ClusterBackup, PreviousCluster, RestorabilityReport, UnknownRestorabilityReason,
};
use offsite::download::backup::load_metadata;
use offsite::encryption::AgeIdentities;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// List off-site backups and the nodes that uploaded them, most recent first
///
/// LAST READ shows when the node last confirmed that the backup's data is intact at the
/// destination. Each node checks a portion of its uploaded data daily, provided that it has read
/// access.
///
/// Each node uploads its own backups. To download a backup from a specific node, use `fetch NAME
/// --node NODE`. Backups taken before a cluster was rebuilt are marked "previous cluster". With
/// --offsite-key, the list also shows when the previous cluster was created.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite list s3://backups/etcd
  etcd-lifeboat offsite list s3://backups/etcd --node node-1 --output json")]
pub(super) struct Args {
    #[command(flatten)]
    dest: DestinationArgs,
    #[command(flatten)]
    filter: FilterArgs,
    /// Private key file, used to show when previous clusters were created
    #[arg(long = "offsite-key", alias = "key", value_name = "FILE")]
    key: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    let store = args.dest.open()?;
    let copies = list_backups(&*store, &args.filter.to_filter())?;
    if copies.is_empty() {
        output::note(&format!(
            "no matching backups found in {}. Check the URL. For a file:// destination, also \
             check that the filesystem is mounted",
            store.name()
        ));
    }
    let listing = RestorabilityReport::new(&*store, copies)?;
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
    let identities = args.key.as_deref().map(AgeIdentities::read).transpose()?;
    let listed = listing.into_backups(|key| load_metadata(&*store, key, identities.as_ref()));
    output::print(&match args.output {
        Format::Json => output::json(&listed)?,
        Format::Table => Painter::stdout().columns(&table(&listed), &["NOTE"]),
    });
    Ok(exit_code::SUCCESS)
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
            output::one_line(&format_notes(line)),
        ];
        cells.into_iter().take(columns)
    });
    output::table(header.into_iter().take(columns), rows)
}
