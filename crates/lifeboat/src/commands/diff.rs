//! `etcd-lifeboat diff`.

use crate::cli::exit_code;
use crate::cli::flags::moment::MomentArgs;
use crate::cli::output::{self, Format};
use crate::cli::progress_bar::Bar;
use crate::cli::source::SourceArgs;
use crate::commands::objects::which::WhenArgs;
use crate::commands::raw;
use crate::commands::raw::select::{Keys, RawArgs, when_of};
use backup_store::past::When;
use backup_store::repository::DEFAULT_ROOT;
use backup_store::restore::{
    ChangeType, ChangedKey, Difference, KeyRecord, Side, Source, Summary, Totals, Wanted, kind_of,
    temporary_snapshot, write_json,
};
use kubernetes_objects::Object;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Show which keys a restore would change
///
/// FROM is what is there now, and TO is what would take its place. Each is the name of a backup, or `latest`, a backup directory, a
/// snapshot file made by any tool, a copy of the db file of a member, or the data directory of a stopped member. Of a data directory,
/// the log is read too, because the newest changes are only there. If etcd runs, take a snapshot of it and compare that.
///
/// A key vanishes if only FROM has it, returns if only TO has it, and differs if both have it with different values. Values are not
/// shown. The command does not check whether the sources are intact: `verify` does.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat diff /var/lib/etcd latest
  etcd-lifeboat diff now.db snapshot.db
  etcd-lifeboat diff --output json now.db 2026-11-22_031500
  etcd-lifeboat diff now.db latest --to 2026-11-22T03:15:00Z

With --raw, FROM is a key, and its values at two points in time are compared. The second one is --to
or --to-revision, and defaults to the newest known state:
  diff --raw /gateway/ --prefix --since 1h

Exit codes: 0 compared, 1 not compared, 2 wrong usage.")]
#[command(mut_arg("raw", |raw| raw.requires("first").conflicts_with("wal_dir")))]
#[command(mut_arg("moment", |at| at.visible_alias("until")))]
pub(crate) struct Args {
    /// What is there now: a data directory, a backup or a snapshot file
    from: OsString,
    /// What would take its place: a backup, a snapshot file, a data directory, or the URL of copies off the node
    #[arg(required_unless_present = "raw", conflicts_with = "raw")]
    to: Option<OsString>,
    /// Directory of the log of a data directory, if it is not in it
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Directory of the backups
    #[arg(long = "backup-dir", aliases = ["backup-path", "backupPath"], value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
    #[command(flatten)]
    moment: MomentArgs,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    raw: RawArgs,
    /// With --raw: the first point in time, such as 1h (ago) or "2026-12-20 22:00"
    #[arg(
        long,
        value_name = "WHEN",
        requires = "raw",
        group = "first",
        help_heading = "Raw keys"
    )]
    since: Option<String>,
    /// With --raw: the first point in time, as a revision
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
    let moment = match args.moment.moment() {
        Ok(moment) => moment,
        Err(problem) => {
            output::error(&problem);
            return Ok(exit_code::USAGE);
        }
    };
    let (root, dir) = (&args.backup_path, Path::new("."));
    let Some(to) = &args.to else {
        let since = when_of(&WhenArgs {
            at: args.since,
            at_revision: args.since_revision,
        })?;
        let until = moment.map_or(When::Newest, |moment| match moment {
            Wanted::Time(time) => When::Time(time),
            Wanted::Revision(revision) => When::Revision(revision),
        });
        let keys = Keys::of(&[args.from], args.raw.prefix)?;
        return raw::diff::run(&keys, [since, until], root, args.output);
    };
    let from = args.source.find(&args.from, root, dir)?;
    let (to, found) = args.source.find_at(to, root, dir, moment)?;
    let (from, to) = (&from.chosen, &to.chosen);
    if let Some(latest) = from.latest.as_ref().or(to.latest.as_ref()) {
        output::note(&latest.reason);
    }
    let bar = Bar::new();
    let later = match found.and_then(|found| found.point) {
        None => None,
        Some(point) => {
            let mut source = Source::open(&to.path)?;
            source.point = Some(point);
            Some(temporary_snapshot(&source, &bar)?)
        }
    };
    let place = later.as_ref().map_or(&to.path, |later| &later.path);
    let mut difference = Difference::read(&from.path, place, args.wal_dir.as_deref(), &bar)?;
    if later.is_some() {
        difference.to.path.clone_from(&to.path);
    }
    match args.output {
        Format::Json => write_json(&difference, &mut std::io::stdout().lock(), &bar)?,
        Format::Table => output::print(&tables(&Summary::of(&difference, &bar)?)),
    }
    Ok(exit_code::DONE)
}

/// The tables for people.
pub(crate) fn tables(summary: &Summary) -> String {
    let mut text = output::table(
        ["", ""],
        [
            ["from".to_string(), for_people(&summary.from)],
            ["to".to_string(), for_people(&summary.to)],
            ["unchanged".into(), format!("{} keys", summary.unchanged)],
        ],
    );
    let line = |kind: &str, namespace: &str, totals: Totals| {
        let [vanish, r#return, differ] =
            [totals.vanish, totals.r#return, totals.differ].map(|count| count.to_string());
        [kind.into(), namespace.into(), vanish, r#return, differ]
    };
    let groups = summary.groups.iter();
    let mut lines: Vec<_> = groups
        .map(|([kind, namespace], totals)| line(kind, namespace, *totals))
        .collect();
    if summary.others.sum() > 0 {
        lines.push(line("(others)", "", summary.others));
    }
    lines.push(line("all", "", summary.totals));
    text.push('\n');
    text += &output::table(["KIND", "NAMESPACE", "VANISH", "RETURN", "DIFFER"], lines);
    if !summary.changes.is_empty() {
        text.push('\n');
        let rows = summary.changes.iter().map(row);
        text += &output::table(["CHANGE", "KEY", "REVISION"], rows);
    }
    if summary.not_shown > 0 {
        text += &format!(
            "\n{} more changes: --output json shows all. Events and leases are only counted here.\n",
            summary.not_shown
        );
    }
    text
}

fn for_people(side: &Side) -> String {
    let mut text = format!("{}, revision {}", side.path.display(), side.revision);
    let Some(log) = &side.log else {
        return text;
    };
    text += &format!(", {} entries of its log included", log.entries);
    if log.maybe_uncommitted_entries > 0 {
        text += &format!(
            ", the last {} of them perhaps never confirmed to a client",
            log.maybe_uncommitted_entries
        );
    }
    if let Some(reason) = &log.left_out_because {
        text += &format!(
            "; the last {} entries are NOT included: {}",
            log.left_out_entries,
            output::one_line(reason)
        );
    }
    text
}

fn row(key: &ChangedKey) -> [String; 3] {
    let revision = |record: &Option<KeyRecord>| {
        let record = record.as_ref();
        record.map_or("-".to_string(), |record| record.mod_revision.to_string())
    };
    let revisions = format!("{} → {}", revision(&key.from), revision(&key.to));
    let change = match key.change {
        ChangeType::Vanishes => "vanishes",
        ChangeType::Returns => "returns",
        ChangeType::Differs => "differs",
    };
    let kind = output::one_line(kind_of(key));
    let name = match &key.object {
        Some(Object {
            namespace: Some(namespace),
            name,
            ..
        }) => format!("{kind} {namespace}/{name}"),
        Some(Object { name, .. }) => format!("{kind} {name}"),
        None => key.key.clone(),
    };
    [change.into(), output::one_line(&name), revisions]
}
