//! Implements `etcd-lifeboat restore-keys`.

use super::select::{described, key_range, open, when_of};
use super::text::shown;
use crate::cli::ask::Consent;
use crate::cli::flags::node::NodeArgs;
use crate::cli::runtime::runtime;
use crate::cli::source::SourceArgs;
use crate::cli::{exit_code, output};
use crate::commands::objects::which::WhenArgs;
use anyhow::{Context, ensure};
use disk::scratch_file::ScratchDir;
use etcd_client::MemberClient;
use etcd_file::sorter::Sorter;
use history::state_view::Found;
use kubernetes_objects::selection::{USUAL_ROOTS, root_of};
use policy::metadata::{ON_DEMAND, Trigger};
use repository::directory::DEFAULT_ROOT;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

/// The plan lists this many keys per action and only counts the rest.
const MAX_NAMED: u64 = 20;

/// Restore keys in a running etcd cluster to an earlier point in time
///
/// For etcd clusters without Kubernetes. Shows a plan and asks for confirmation before writing.
/// Missing keys are recreated, and existing keys are updated only with --overwrite. No keys are
/// deleted. Keys modified after the plan is generated are skipped.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat restore-keys /gateway/ --prefix --at 1h --dry-run
  etcd-lifeboat restore-keys /gateway/routes/1 --at-revision 1234 --overwrite
  etcd-lifeboat restore-keys /gateway/ --prefix --from snapshot.db

Exit codes: 0 success, 1 failure or some keys skipped due to concurrent writes, 2 usage error.")]
#[command(group = clap::ArgGroup::new("state").required(true).args(["at", "at_revision", "from"]))]
pub(crate) struct Args {
    /// Key to restore
    #[arg(value_name = "KEY")]
    name: OsString,
    /// Restore all keys that start with KEY
    #[arg(long)]
    prefix: bool,
    #[command(flatten)]
    when: WhenArgs,
    /// Restore from this source: a backup name, `latest`, a snapshot file, or an off-site URL
    #[arg(long, value_name = "SOURCE")]
    from: Option<OsString>,
    /// Also overwrite the values of existing keys
    #[arg(long)]
    overwrite: bool,
    /// Show the plan without making changes
    #[arg(long = "dry-run", alias = "plan")]
    plan: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    /// Backup directory
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    download: SourceArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Create,
    Overwrite,
    KeepChanged,
    SkipLeased,
    Unchanged,
}

impl Action {
    /// Chooses the action for a key. `live` is its current value and lease.
    fn of(past: &Found<'_>, live: Option<(&[u8], i64)>, overwrites: bool) -> Self {
        match live {
            Some((value, _)) if value == past.value => Action::Unchanged,
            // A lock or registration written without its lease would never expire.
            _ if past.lease != 0 || live.is_some_and(|(_, lease)| lease != 0) => Action::SkipLeased,
            None => Action::Create,
            Some(_) if overwrites => Action::Overwrite,
            Some(_) => Action::KeepChanged,
        }
    }

    fn text(self) -> &'static str {
        match self {
            Action::Create => "create",
            Action::Overwrite => "overwrite",
            Action::KeepChanged => "skip: value differs (use --overwrite)",
            Action::SkipLeased => "skip: attached to a lease",
            Action::Unchanged => "skip: unchanged",
        }
    }
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    if let Err(problem) = args.node.check() {
        output::error(&problem);
        return Ok(exit_code::USAGE);
    }
    let keys = key_range(&[&args.name], args.prefix)?;
    let from = args.from.as_deref().map(|from| (from, &args.download));
    let (state, _download) = open(&keys, when_of(&args.when)?, &args.backup_path, from)?;
    let connection = args.node.runs(ON_DEMAND, Trigger::Command)?.main.connection;
    let runtime = runtime()?;
    let connect = || runtime.block_on(MemberClient::connect(&connection));
    let etcd = connect()?;

    let scratch = ScratchDir::new(&args.backup_path);
    let mut writes = Sorter::of_all(&scratch);
    let (mut counts, mut rows) = (BTreeMap::<Action, u64>::new(), Vec::new());
    let uncertain = state.each(&keys, &mut |past| {
        ensure!(
            root_of(past.key).is_none_or(|root| !USUAL_ROOTS.contains(&root)),
            "cannot restore Kubernetes key {} directly; no changes were made. Use `kubectl \
             lifeboat restore` instead, which writes through the API server",
            shown(past.key)
        );
        let live = runtime.block_on(etcd.get(past.key))?;
        let current = live
            .as_ref()
            .map(|live| (live.value.as_slice(), live.lease));
        let action = Action::of(&past, current, args.overwrite);
        let count = counts.entry(action).or_default();
        *count += 1;
        if *count <= MAX_NAMED && action != Action::Unchanged {
            rows.push([shown(past.key), action.text().into()]);
        }
        if matches!(action, Action::Create | Action::Overwrite) {
            let seen = live.map_or(0, |live| live.mod_revision).to_be_bytes();
            writes.push(past.key, &[&seen, past.value].concat())?;
        }
        Ok(())
    })?;
    if let Some(warning) = uncertain {
        output::note(&format!("warning: {warning}"));
    }
    let (selected, at) = (described(&keys), state.described());
    ensure!(!counts.is_empty(), "no key {selected} found in {at}");
    let endpoint = etcd.endpoint().to_string();
    output::print(&plan_text(&counts, rows, &at, &endpoint));
    let written = [Action::Create, Action::Overwrite].map(|action| counts.get(&action));
    let planned: u64 = written.into_iter().flatten().sum();
    if args.plan || planned == 0 {
        return Ok(exit_code::DONE);
    }
    let question = format!("This will write to etcd at {endpoint}.");
    Consent { is_given: args.yes }.ask_for(
        "the number of keys",
        &planned.to_string(),
        &question,
    )?;

    // Reconnect, because the auth token may have expired during the prompt.
    let (etcd, mut writes, mut done) = (connect()?, writes.finish()?, 0u64);
    while let Some((key, write)) = writes.next()? {
        let (seen, value) = write
            .split_first_chunk()
            .context("a temporary file is corrupt")?;
        let put = runtime.block_on(etcd.put_if_unchanged(key, value, i64::from_be_bytes(*seen)));
        let failed = || {
            format!(
                "restore failed after writing {done} of {planned} keys (rerun the command to \
                 resume)"
            )
        };
        match put.with_context(failed)? {
            true => done += 1,
            false => output::error(&format!(
                "skipped {}: the key was modified after the plan was generated",
                shown(key)
            )),
        }
    }
    output::print(&format!("Keys restored: {done} of {planned}.\n"));
    Ok(if done == planned {
        exit_code::DONE
    } else {
        exit_code::FAILED
    })
}

fn plan_text(
    counts: &BTreeMap<Action, u64>,
    rows: Vec<[String; 2]>,
    at: &str,
    endpoint: &str,
) -> String {
    let mut text = format!("Restore plan for etcd at {endpoint}, using keys from {at}:\n\n");
    if !rows.is_empty() {
        text += &(output::table(["KEY", "ACTION"], rows) + "\n");
    }
    let totals = counts
        .iter()
        .map(|(action, count)| [count.to_string(), action.text().into()]);
    text += &output::table(["TOTAL", "ACTION"], totals);
    text += "\nKeys created after the recovery point will not be deleted.\n";
    if counts.contains_key(&Action::Overwrite) {
        text += "No backup is taken before keys are overwritten. Their current values will be \
         recoverable only from existing backups, the change log, or etcd revisions that have not \
         yet been compacted.\n";
    }
    text
}
