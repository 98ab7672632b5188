//! Implements `etcd-lifeboat diff`.

use crate::cli::backup_source::SourceArgs;
use crate::cli::backup_source::SourceRequest;
use crate::cli::exit_code::{self};
use crate::cli::flags::point_in_time::PointInTimeArgs;
use crate::cli::output::{self, Format};
use crate::cli::progress_bar::TerminalProgress;
use crate::commands::objects::object_output;
use crate::commands::objects::raw_keys::{RawArgs, base64, escape_bytes, key_range};
use etcd_file::keyspace::KeyDifferenceKind;
use queries::raw_keys::{self, KeyRange};
use repository::directory::DEFAULT_ROOT;
use repository::timeline::PointInTime;
use restore::BackupSource;
use restore::{
    ChangedKey, DiffKeyState, DiffSide, DiffSummary, DiffTotals, KeyspaceDiff, RestoreSource,
    display_kind, temporary_snapshot, write_diff_json,
};
use serde_json::json;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use text::escape::counted;

/// Show which keys a restore would change
///
/// FROM is the current data, and TO is the data that would replace it. Each can be a backup name,
/// `latest`, the path to a backup, a snapshot file from any tool, a copy of a member's db file, or
/// a stopped member's data directory. For a data directory, the WAL is read as well, because it
/// holds the most recent changes. If etcd is running, take a snapshot and compare that instead.
///
/// A key is reported as removed if it exists only in FROM, added if it exists only in TO, and
/// modified if its values differ (in JSON: `vanishes`, `returns` and `differs`). Values are not
/// shown. This command does not check the integrity of the sources; use `verify` for that.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat diff /var/lib/etcd latest
  etcd-lifeboat diff now.db snapshot.db
  etcd-lifeboat diff --output json now.db 2026-11-22_031500
  etcd-lifeboat diff now.db latest --at 2026-11-22T03:15:00Z

With --raw, FROM is a key to compare between two points in time. Set the start with --since and
the end with --until or --at-revision (default: the most recent state available):
  diff --raw /gateway/ --prefix --since 1h

Exit codes: 0 success (with or without differences), 1 failure, 2 usage error.")]
#[command(mut_arg("raw", |raw| raw.requires("first").conflicts_with("wal_dir")))]
#[command(mut_arg("at", |at| at.visible_alias("until")))]
pub(crate) struct Args {
    /// Current data: a data directory, backup or snapshot file
    from: OsString,
    /// Data to compare with: a backup, snapshot file, data directory or off-site backup URL
    #[arg(required_unless_present = "raw", conflicts_with = "raw")]
    to: Option<BackupSource>,
    /// Include the changes recorded after TO
    #[arg(long, conflicts_with_all = ["at", "at_revision", "raw"])]
    newest: bool,
    /// WAL directory, if it is outside the data directory
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Backup directory
    #[arg(long = "backup-dir", aliases = ["backup-path", "backupPath"], value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
    #[command(flatten, next_help_heading = "Point-in-time recovery")]
    point: PointInTimeArgs,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    raw: RawArgs,
    /// Start time for a --raw comparison, such as 1h (ago) or "2026-12-20 22:00"
    #[arg(
        long,
        value_name = "WHEN",
        requires = "raw",
        group = "first",
        help_heading = "Raw keys"
    )]
    since: Option<String>,
    /// Start revision for a --raw comparison
    #[arg(
        long,
        value_name = "N",
        requires = "raw",
        group = "first",
        help_heading = "Raw keys"
    )]
    since_revision: Option<i64>,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let point = args.point.parse(args.newest)?;
    let (root, dir) = (&args.backup_path, Path::new("."));
    let Some(to) = &args.to else {
        let since = PointInTimeArgs {
            at: args.since,
            at_revision: args.since_revision,
        };
        let between =
            [since.parse(false)?, point].map(|point| point.unwrap_or(PointInTime::Newest));
        let keys = key_range(&[args.from], args.raw.prefix)?;
        return diff_raw(&keys, between, root, args.output);
    };
    let from_source = args
        .source
        .fetch(&args.from.into(), SourceRequest::new(root, None, dir))?;
    let from = from_source.resolve()?;
    let to_source = args
        .source
        .fetch(to, SourceRequest::new(root, point, dir))?;
    let to = to_source.resolve()?;
    to_source.warn_about_keys(&to);
    let bar = TerminalProgress::new();
    let replayed = match to.point {
        None => None,
        Some(point) => {
            let mut source = RestoreSource::open(&to.backup)?;
            source.point = Some(point);
            for caveat in restore::point_in_time_caveats(&source, &bar)?
                .iter()
                .filter(|caveat| caveat.affects_keys())
            {
                bar.print(&caveat.to_string());
            }
            Some(temporary_snapshot(&source, &bar)?)
        }
    };
    let to_path = replayed
        .as_ref()
        .map_or(&to.backup, |replayed| &replayed.path);
    let mut difference = KeyspaceDiff::read(&from.backup, to_path, args.wal_dir.as_deref(), &bar)?;
    if replayed.is_some() {
        difference.to.path.clone_from(&to.backup);
    }
    match args.output {
        Format::Json => write_diff_json(&difference, &mut std::io::stdout().lock(), &bar)?,
        Format::Table => output::print(&format_tables(&DiffSummary::from_diff(&difference, &bar)?)),
    }
    Ok(exit_code::SUCCESS)
}

/// Prints the keys whose values differ between two points in time.
fn diff_raw(
    keys: &KeyRange,
    between: [PointInTime; 2],
    root: &Path,
    format: Format,
) -> anyhow::Result<u8> {
    let (mut array, mut count) = (output::JsonArray::default(), 0u64);
    let warn = object_output::warning_printer();
    let (described, warnings) =
        raw_keys::diff(root, keys, between, &warn, &mut |(key, [old, new])| {
            count += 1;
            let (old, new) = (old.as_deref(), new.as_deref());
            if format == Format::Json {
                let (key, old, new) = (base64(&key), old.map(base64), new.map(base64));
                return array.print(json!({"key": key, "old": old, "new": new}));
            }
            let line = |sign, value: Option<&[u8]>| {
                value.map(|bytes| format!("{sign} {}\n", escape_bytes(bytes)))
            };
            let (removed, added) = (line('-', old), line('+', new));
            let lines: String = removed.into_iter().chain(added).collect();
            output::print(&format!("{}\n{lines}", escape_bytes(&key)));
        })?;
    if format == Format::Json {
        array.finish();
    }
    output::note(&format!(
        "found {} between {}",
        counted(count, "difference"),
        described.join(" and ")
    ));
    warnings
        .iter()
        .for_each(|warning| output::error(&warning.to_string()));
    Ok(exit_code::success_if(warnings.is_empty()))
}

fn format_tables(summary: &DiffSummary) -> String {
    let mut text = output::table(
        ["", ""],
        [
            ["from".to_string(), format_side(&summary.from)],
            ["to".to_string(), format_side(&summary.to)],
            ["unchanged".into(), counted(summary.unchanged, "key")],
        ],
    );
    let line = |kind: &str, namespace: &str, totals: DiffTotals| {
        let [vanish, r#return, differ] =
            [totals.vanish, totals.r#return, totals.differ].map(|count| count.to_string());
        [kind.into(), namespace.into(), vanish, r#return, differ]
    };
    let groups = summary.groups.iter();
    let mut lines: Vec<_> = groups
        .map(|([kind, namespace], totals)| line(kind, namespace, *totals))
        .collect();
    if summary.others.sum() > 0 {
        lines.push(line("(other)", "", summary.others));
    }
    lines.push(line("total", "", summary.totals));
    text.push('\n');
    text += &output::table(["KIND", "NAMESPACE", "REMOVED", "ADDED", "MODIFIED"], lines);
    if !summary.changes.is_empty() {
        text.push('\n');
        let rows = summary.changes.iter().map(row);
        text += &output::table(["CHANGE", "KEY", "REVISION"], rows);
    }
    if summary.not_shown > 0 {
        text += &format!(
            "\n{} not shown; use --output json to list all changes. Event and Lease objects are \
             counted above but not listed individually.\n",
            counted(summary.not_shown, "more change")
        );
    }
    text
}

fn format_side(side: &DiffSide) -> String {
    let mut text = format!("{}, revision {}", side.path.display(), side.revision);
    let Some(log) = &side.log else {
        return text;
    };
    if log.entries > 0 {
        let entries = format_entry_count(log.entries);
        text += &format!(", including {entries} from the WAL");
    }
    if log.maybe_uncommitted_entries > 0 {
        text += &format!(
            " (the last {} may never have been acknowledged to a client)",
            log.maybe_uncommitted_entries
        );
    }
    if let Some(reason) = &log.left_out_because {
        text += &format!(
            "; skipped {} at the end of the WAL: {}",
            format_entry_count(log.left_out_entries),
            output::one_line(reason)
        );
    }
    text
}

fn format_entry_count(count: u64) -> String {
    match count {
        1 => "1 entry".into(),
        count => format!("{count} entries"),
    }
}

fn row(key: &ChangedKey) -> [String; 3] {
    let revision = |record: &Option<DiffKeyState>| {
        let record = record.as_ref();
        record.map_or("-".to_string(), |record| record.mod_revision.to_string())
    };
    let revisions = format!("{} → {}", revision(&key.from), revision(&key.to));
    let change = match key.change {
        KeyDifferenceKind::Vanishes => "removed",
        KeyDifferenceKind::Returns => "added",
        KeyDifferenceKind::Differs => "modified",
    };
    let kind = output::one_line(display_kind(key));
    let name = match &key.object {
        Some(object) => match &object.namespace {
            Some(namespace) => format!("{kind} {namespace}/{}", object.name),
            None => format!("{kind} {}", object.name),
        },
        None => key.key.clone(),
    };
    [change.into(), output::one_line(&name), revisions]
}
