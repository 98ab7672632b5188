//! `etcd-lifeboat log`: who has changed objects, and when.

use super::diff;
use super::line::Line;
use super::log_table::{LogFormat, LogPrinter};
use super::newest::Newest;
use super::versions::{Versions, event};
use super::which::{PlaceArgs, WhichArgs};
use crate::commands::raw;
use crate::commands::raw::select::{Keys, RawArgs};
use anyhow::Context;
use jiff::{Timestamp, Zoned};
use kubernetes_objects::stored::Stored;
use policy::point_in_time::moment;

/// Show the change history of Kubernetes objects: who changed what, and when
///
/// Reads the change log on this node, which covers the last few days.
/// Status-only changes are omitted unless you pass --status.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat history deployment/web -n shop
  etcd-lifeboat history deployment/web -n shop --since 2d -p
  etcd-lifeboat history all -n shop --since 1h
  etcd-lifeboat history all -n shop --since yesterday --sum
  etcd-lifeboat history --raw /gateway/ --prefix --since 1h -p")]
#[command(mut_arg("raw", |raw| raw.conflicts_with_all(["namespace", "all_namespaces", "selector", "sum", "status", "from"])))]
pub(crate) struct Args {
    #[command(flatten)]
    which: WhichArgs,
    #[command(flatten)]
    how: LogArgs,
    #[command(flatten)]
    place: PlaceArgs,
    #[command(flatten)]
    raw: RawArgs,
}

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct LogArgs {
    /// Show only changes since this time. Accepts values such as 1h (one hour ago), yesterday or
    /// "2026-12-20 22:00"
    #[arg(long, value_name = "WHEN")]
    pub(crate) since: Option<String>,
    /// Show the net change to each object instead of individual changes
    #[arg(long)]
    pub(crate) sum: bool,
    /// With --sum, ignore changes after this time
    #[arg(long, value_name = "WHEN", requires = "sum")]
    pub(crate) until: Option<String>,
    /// Show old and new values
    #[arg(short, long)]
    pub(crate) patch: bool,
    /// Include status changes
    #[arg(long)]
    pub(crate) status: bool,
    /// Maximum number of changes to show, most recent first
    #[arg(long, value_name = "N", default_value = "100", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) limit: u16,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub(crate) output: LogFormat,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let (which, how) = (&args.which, &args.how);
    if args.raw.raw {
        let shown = raw::log::Shown {
            since: since_of(how)?,
            limit: how.limit,
            has_values: how.patch,
            format: how.output,
        };
        let keys = Keys::of(&which.what, args.raw.prefix)?;
        return raw::log::run(&keys, &args.place.backup_path, &shown);
    }
    let mut printer = LogPrinter::new(how.output, how.patch);
    if how.sum {
        let (since, until) = (how.since.as_deref(), how.until.as_deref());
        diff::read(which, since, until, &args.place, &mut printer)?;
    } else {
        read(which, how, &args.place, &mut printer)?;
    }
    Ok(printer.finish())
}

fn since_of(how: &LogArgs) -> anyhow::Result<Timestamp> {
    Ok(match &how.since {
        Some(text) => moment(text, &Zoned::now())?,
        None => Timestamp::MIN,
    })
}

/// Prints the newest changes, the newest one first, with the gaps between them.
fn read(
    which: &WhichArgs,
    how: &LogArgs,
    place: &PlaceArgs,
    printer: &mut LogPrinter,
) -> anyhow::Result<()> {
    const FAILED: &str = "cannot sort changes in a temporary file";
    let since = since_of(how)?;
    let log = Versions::open(which, place)?;
    let mut newest = Newest::new(how.limit, log.scratch());
    let mut before: Option<(usize, Vec<u8>, Option<Stored>)> = None;
    log.each((since, Timestamp::MAX), &mut |object, change, now| {
        let is_same = |life, key: &[u8]| life == change.life && key == change.key;
        let last = before.take().filter(|(life, key, _)| is_same(*life, key));
        let last = last.and_then(|(_, _, last)| last);
        if !change.is_before
            && log.selects([
                now.as_ref().and_then(|now| now.as_ref().ok()),
                last.as_ref(),
            ])
            && let Some(event) = event(object, change, last.as_ref(), now.as_ref(), how.status)
        {
            newest.add(change.life, event).context(FAILED)?;
        }
        before = Some((change.life, change.key.to_vec(), now.and_then(Result::ok)));
        Ok(())
    })?;
    let (gaps, mut reach) = log.known(since);
    if let Line::Reach { left_out, .. } = &mut reach {
        *left_out = newest.left_out();
    }
    let mut lines = newest.finish(gaps).context(FAILED)?;
    while let Some(line) = lines.next().context(FAILED)? {
        printer.extend([line])?;
    }
    printer.extend([reach])
}
