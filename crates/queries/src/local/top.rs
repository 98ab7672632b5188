//! `etcd-lifeboat top`: what fills etcd, and who writes it.

use super::keys::{Archives, Reader};
use super::line::{Fill, Line, Top, Used};
use super::log_table::LogFormat;
use super::now::catch_up;
use super::print::last_writer;
use super::roots::{PrefixArgs, name};
use super::tally::{Counts, Group, OTHERS, Tally};
use crate::cli::exit_code;
use crate::cli::output;
use anyhow::Context;
use disk::scratch_file::ScratchDir;
use history::state_view::{About, Changes, Past, When};
use jiff::{SignedDuration, Timestamp};
use kubernetes_objects::selection::{Part, Selection, USUAL_ROOTS, root_of};
use kubernetes_objects::{kubectl_name, object_of};
use repository::directory::{DEFAULT_ROOT, Repository};
use std::ops::ControlFlow;
use std::path::PathBuf;

const DAY: SignedDuration = SignedDuration::from_hours(24);
/// Rows of the table.
const SHOWN: usize = 30;

/// Show which resources use the most space in etcd and who writes them
///
/// Reads the most recent backup and the last 24 hours of the change log on this node. This puts no
/// load on etcd.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat top
  etcd-lifeboat top --output json")]
pub(crate) struct Args {
    /// Backup directory
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: LogFormat,
    #[command(flatten)]
    prefix: PrefixArgs,
}

/// `chosen` has the objects of the API server that the user named.
fn group_of(key: &[u8], chosen: Option<&Selection>) -> Group {
    let root = match chosen {
        Some(chosen) => chosen.roots.first().map(String::as_str),
        None => root_of(key),
    };
    let root = root.filter(|root| !USUAL_ROOTS.contains(root));
    let object = match chosen {
        Some(chosen) => chosen.selects(key),
        None => object_of(key, ""),
    };
    let (resource, namespace) = object.map_or((OTHERS.into(), None), |object| {
        (object.resource, object.namespace)
    });
    Group {
        etcd_prefix: root.map(name),
        resource,
        namespace,
    }
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let repository = Repository::open_own(&args.backup_path)?;
    print(read(&repository, &args.prefix)?, args.output)
}

pub(super) fn print(top: Top, format: LogFormat) -> anyhow::Result<u8> {
    output::print(&match format {
        LogFormat::Json => output::json(&top)?,
        LogFormat::Table => table(&top),
        LogFormat::Lines => serde_json::to_string(&Line::Top(top))? + "\n",
    });
    Ok(exit_code::DONE)
}

/// What fills etcd, by the newest backup and the change log. What has most is first.
pub(crate) fn read(repository: &Repository, prefix: &PrefixArgs) -> anyhow::Result<Top> {
    catch_up(repository, None);
    let _turn = crate::memory::take_turn()?;
    let scratch = ScratchDir::new(repository.root());
    let mut tally = Tally::new(&scratch);
    let chosen = prefix.root().map(|root| Selection {
        roots: vec![root],
        parts: vec![Part {
            resource: None,
            name: None,
        }],
        namespace: None,
    });
    let chosen = chosen.as_ref();
    let everything = chosen.map_or_else(|| vec![Vec::new()], Selection::prefixes);
    let past = Past::open(repository, When::Newest, About::Prefixes(&everything))?;
    past.each(&everything, &|_| true, &mut |one| {
        let counts = Counts {
            objects: 1,
            bytes: (one.key.len() + one.value.len()) as u64,
            ..Counts::default()
        };
        tally.add(group_of(one.key, chosen), None, counts);
        ControlFlow::Continue(())
    })?;
    let changes = Changes::of(repository)?;
    let at = past.at.unwrap_or(Timestamp::UNIX_EPOCH);
    let (first, until) = changes.reach().unwrap_or((at, at));
    let since = until.checked_sub(DAY).unwrap_or(first).max(first);
    let reader = Reader::new(None, Archives::of(repository)?)?;
    let root = everything.first().map_or(&[][..], Vec::as_slice);
    changes.each(root, (since, Timestamp::MAX), &mut |change| {
        if change.is_before {
            return ControlFlow::Continue(());
        }
        let value = change.value.unwrap_or_default();
        let counts = Counts {
            changes: 1,
            changed_bytes: (change.key.len() + value.len()) as u64,
            ..Counts::default()
        };
        let read = reader.read(change.key, value, change.revision).ok();
        let writer = read.as_ref().and_then(|read| last_writer(&read.object));
        tally.add(
            group_of(change.key, chosen),
            writer.map(|(by, _)| by),
            counts,
        );
        ControlFlow::Continue(())
    })?;
    let all = tally
        .finish()
        .context("cannot store usage totals in a temporary file")?;
    if let Some(chosen) = chosen.filter(|_| all.is_empty()) {
        prefix.look_elsewhere(&past, &chosen.roots, false)?;
    }
    Ok(Top {
        since,
        until,
        database: Fill::of(repository)?,
        all,
    })
}

fn table(top: &Top) -> String {
    let or_dash =
        |text: &Option<String>| text.as_deref().map_or_else(|| "-".into(), output::one_line);
    // Most clusters have an etcd of their own.
    let has_prefixes = top.all.iter().any(|used| used.etcd_prefix.is_some());
    let skipped = usize::from(!has_prefixes);
    let rows = top.all.iter().take(SHOWN).map(|used| {
        let row = [
            or_dash(&used.etcd_prefix),
            output::one_line(&kubectl_name(&used.resource)),
            or_dash(&used.namespace),
            used.objects.to_string(),
            output::bytes(used.bytes),
            used.changes.to_string(),
            output::bytes(used.changed_bytes),
            or_dash(&used.writer),
        ];
        row.into_iter().skip(skipped)
    });
    let header = [
        "ETCD PREFIX",
        "RESOURCE",
        "NAMESPACE",
        "OBJECTS",
        "SIZE",
        "CHANGES",
        "WRITTEN",
        "TOP WRITER",
    ];
    let mut text = output::table(header.into_iter().skip(skipped), rows);
    let sum = |bytes: fn(&Used) -> u64| output::bytes(top.all.iter().map(bytes).sum());
    text += &format!(
        "Total object size: {}. Data written from {} to {}: {}\n",
        sum(|used| used.bytes),
        super::print::local(top.since),
        super::print::local(top.until),
        sum(|used| used.changed_bytes)
    );
    text + &top.database.as_ref().map(Fill::text).unwrap_or_default()
}
