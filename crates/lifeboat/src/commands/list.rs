//! `etcd-lifeboat list`.

use crate::cli::color::Painter;
use crate::cli::exit_code;
use crate::cli::output::{self, Format};
use jiff::Timestamp;
use policy::metadata::{Level, Record, SpaceRecord, names_of};
use policy::quota::usage::{fullness, warning};
use repository::change_log::{ChangeLog, Reach};
use repository::directory::Provenance;
use repository::directory::disk_use::DiskUse;
use repository::directory::{DEFAULT_ROOT, Entry, Kind, Repository, RepositoryError};
use repository::timeline::Timeline;
use restore::{RestoreError, reach};
use serde::Serialize;
use std::collections::BTreeSet;
use std::path::PathBuf;
use text::escape::counted;

const TIME: &str = "%Y-%m-%d %H:%M UTC";

/// List the backups in a directory, most recent first
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat list
  etcd-lifeboat list --backup-dir /var/backups/etcd --output json")]
pub(crate) struct Args {
    /// Backup directory
    #[arg(long = "backup-dir", aliases = ["backup-path", "backupPath"], value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
}

/// A line of the list. Scripts depend on its JSON.
#[derive(Serialize)]
struct Listed {
    name: String,
    /// The etcd, if it is not the one with all objects of Kubernetes.
    #[serde(skip_serializing_if = "Option::is_none")]
    etcd: Option<String>,
    origin: Option<String>,
    kind: &'static str,
    /// Whether the backup was made in this directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    provenance: Option<Provenance>,
    time: Option<Timestamp>,
    revision: Option<i64>,
    size_bytes: Option<u64>,
    written_bytes: Option<u64>,
    /// What its removal would free. What it shares with others is not in it.
    own_disk_bytes: Option<u64>,
    verified: Vec<Level>,
    /// How full etcd was. Missing in older backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    space: Option<SpaceRecord>,
    /// Whether the backup is protected from automatic removal.
    held: bool,
    /// Why the backup is unreadable, or what the disk has damaged, or what is missing from it.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
    /// Whether a restore would refuse the backup although it is intact.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    not_restorable: bool,
    /// What the problem is about, for people.
    #[serde(skip)]
    what: &'static str,
}

impl Listed {
    fn of(entry: Entry, etcd: Option<String>, disk_use: &DiskUse) -> Self {
        let (kind, problem) = match &entry.kind {
            Kind::Backup(backup) => ("backup", backup.record.problem().map(String::from)),
            Kind::Unreadable(problem) => ("unreadable", Some(problem.clone())),
            Kind::Foreign => ("foreign", None),
            Kind::Partial => ("partial", None),
        };
        let what = match &entry.kind {
            Kind::Backup(backup) if backup.record.damage.is_some() => {
                "disk corruption detected in backup"
            }
            Kind::Backup(backup) if backup.record.incomplete.is_some() => {
                "records are missing from backup"
            }
            Kind::Backup(_) => "cannot restore backup",
            _ => "cannot read backup",
        };
        let record = entry.record().cloned();
        let own_disk_bytes = disk_use.freed_by(&BTreeSet::from([entry.name.as_str()]));
        Listed {
            own_disk_bytes: (kind != "foreign").then_some(own_disk_bytes),
            name: entry.name,
            etcd,
            kind,
            provenance: entry.provenance,
            held: entry.held,
            problem,
            not_restorable: record
                .as_ref()
                .is_some_and(|one| one.not_restorable.is_some()),
            what,
            origin: record.as_ref().map(|record| record.origin.clone()),
            time: record.as_ref().map(|record| record.started_at),
            revision: record.as_ref().map(|record| record.snapshot.revision),
            size_bytes: record.as_ref().map(|record| record.snapshot.size_bytes),
            written_bytes: record.as_ref().map(Record::written_on_disk_bytes),
            space: record.as_ref().and_then(|record| record.space.clone()),
            verified: record
                .map(|record| record.verified.clone())
                .unwrap_or_default(),
        }
    }
}

/// The entries of a repository, and the disk space that they use together.
fn listed_of(
    repository: &Repository,
    etcd: Option<&str>,
) -> Result<(Vec<Listed>, u64), RepositoryError> {
    let entries = repository.entries()?;
    let ours: Vec<_> = entries
        .iter()
        .filter(|entry| !matches!(entry.kind, Kind::Foreign))
        .cloned()
        .collect();
    let disk_use = DiskUse::of(repository, &ours, &|| ());
    let used_bytes = disk_use.used_bytes();
    let listed = entries
        .into_iter()
        .map(|entry| Listed::of(entry, etcd.map(String::from), &disk_use));
    Ok((listed.collect(), used_bytes))
}

/// Which moments can be restored, as a line.
fn reach_of(repository: &Repository) -> String {
    const SHOWN: usize = 3;
    let entries = repository.entries().map_err(RestoreError::from);
    let spans = entries.and_then(|entries| reach(repository, &entries));
    let mut spans = match spans {
        Ok(spans) => spans,
        Err(problem) => return format!("Cannot determine the recovery window: {problem}\n"),
    };
    // A single moment is that of a backup, which has a line of its own.
    spans.retain(|span| span.from.revision < span.to.revision);
    let newest = spans.iter().rev().take(SHOWN).map(|span| {
        let (from, to) = (span.from.at.strftime(TIME), span.to.at.strftime(TIME));
        format!("{from} to {to}")
    });
    let newest = newest.collect::<Vec<_>>().join(", ");
    match spans.len() {
        0 => String::new(),
        all => {
            let more = match all.saturating_sub(SHOWN) {
                0 => String::new(),
                more => format!(" (plus {})", counted(more, "earlier range")),
            };
            format!(
                "Recovery window: {newest}{more}. To restore to a point in this window, run \
                 `cluster-restore latest --at TIME`.\n"
            )
        }
    }
}

/// How full each etcd was at its newest verified backup, as lines, and what to do.
fn space_of(listed: &[Listed]) -> (String, Vec<String>) {
    let (mut text, mut warnings) = (String::new(), Vec::new());
    let mut known = BTreeSet::new();
    let mut verified: Vec<_> = listed
        .iter()
        .filter(|line| line.verified.contains(&Level::Content))
        .collect();
    verified.sort_by_key(|line| line.provenance != Some(Provenance::Local));
    for newest in verified.into_iter().filter(|line| known.insert(&line.etcd)) {
        let bytes = newest.size_bytes.unwrap_or_default();
        let space = newest.space.as_ref();
        let etcd = newest.etcd.as_ref();
        let etcd = etcd.map_or_else(String::new, |name| format!("etcd {name}: "));
        text += &output::one_line(&format!("{etcd}{}.", fullness(bytes, space)));
        text.push('\n');
        let warning = warning(bytes, space, Timestamp::now());
        warnings.extend(warning.map(|warning| output::one_line(&format!("{etcd}{warning}"))));
    }
    (text, warnings)
}

/// The former clusters of which backups are kept, as lines.
fn former_clusters(repository: &Repository, entries: &[Entry]) -> String {
    let Ok(timeline) = Timeline::of(repository, entries) else {
        return String::new();
    };
    let former = timeline.lives().into_iter().filter_map(|(_, life)| {
        let newest = life.newest.clone().filter(|_| !life.is_running)?;
        Some(
            output::one_line(&format!(
                "{newest} is the last backup taken before etcd was reset or restored ({life})."
            )) + "\n",
        )
    });
    former.collect()
}

/// From when to when the change log reaches, as a line.
fn change_log_of(repository: &Repository) -> String {
    match ChangeLog::of(repository).reach() {
        Ok(None) => String::new(),
        Ok(Some(Reach {
            since,
            until,
            gaps,
            bytes,
        })) => {
            let gaps = match gaps {
                0 => String::new(),
                gaps => format!(" It has {}.", counted(gaps, "gap")),
            };
            let (since, until) = (since.strftime(TIME), until.strftime(TIME));
            let bytes = output::bytes(bytes);
            format!("The change log covers {since} to {until} and uses {bytes}.{gaps}\n")
        }
        Err(problem) => format!("Cannot read the change log: {problem}\n"),
    }
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let repository = Repository::open_own(&args.backup_path)?;
    let (mut listed, mut used_bytes) = listed_of(&repository, None)?;
    for (etcd, repository) in repository.other_etcds()? {
        let (of_other, bytes) = listed_of(&repository, Some(&etcd))?;
        listed.extend(of_other);
        used_bytes = used_bytes.saturating_add(bytes);
    }
    let problems: Vec<_> = listed
        .iter()
        .filter_map(|line| {
            let problem = line.problem.as_ref()?;
            let text = format!("{} {}: {problem}", line.what, line.name);
            Some(output::one_line(&text))
        })
        .collect();
    let (space, warnings) = space_of(&listed);
    let text = match args.output {
        Format::Json => output::json(&listed)?,
        Format::Table => {
            let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".into());
            let table = output::table(
                [
                    "NAME",
                    "KIND",
                    "ORIGIN",
                    "REVISION",
                    "SIZE",
                    "WRITTEN",
                    "EXCLUSIVE",
                    "VERIFIED",
                    "HELD",
                ],
                listed.into_iter().map(|line| {
                    let name = match &line.etcd {
                        // As its path below the directory of the backups.
                        Some(etcd) => format!("etcd-{etcd}/{}", line.name),
                        None => line.name,
                    };
                    [
                        output::one_line(&name),
                        match line.provenance {
                            None | Some(Provenance::Local) => line.kind.into(),
                            Some(imported) => format!("{} ({})", line.kind, imported.name()),
                        },
                        or_dash(line.origin),
                        or_dash(line.revision.map(|revision| revision.to_string())),
                        or_dash(line.size_bytes.map(output::bytes)),
                        or_dash(line.written_bytes.map(output::bytes)),
                        or_dash(line.own_disk_bytes.map(output::bytes)),
                        match line.verified.as_slice() {
                            _ if line.not_restorable => "not restorable".into(),
                            [] => "-".into(),
                            levels => names_of(levels, ","),
                        },
                        or_dash(line.held.then(|| "held".into())),
                    ]
                }),
            );
            let mut text = Painter::stdout().columns(&table, &["KIND", "VERIFIED"]);
            text += &format!(
                "Backups use {} of disk space in total. EXCLUSIVE shows how much space \
                 removing each backup would free.\n",
                output::bytes(used_bytes)
            );
            text += &space;
            text += &former_clusters(&repository, &repository.entries()?);
            text += &change_log_of(&repository);
            text += &reach_of(&repository);
            text
        }
    };
    output::print(&text);
    for warning in warnings {
        output::note(&warning);
    }
    for problem in problems {
        output::error(&problem);
    }
    Ok(exit_code::DONE)
}
