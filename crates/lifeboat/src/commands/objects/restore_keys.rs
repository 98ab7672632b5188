//! Implements `etcd-lifeboat restore-keys`.

use super::object_output::warning_printer;
use super::raw_keys::{describe_key_range, escape_bytes, key_range};
use crate::cli::backup_source::SourceArgs;
use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::node::NodeArgs;
use crate::cli::flags::point_in_time::PointInTimeArgs;
use crate::cli::history_source::{HistoryRequest, OpenHistory};
use crate::cli::output;
use crate::cli::process_setup::runtime;
use crate::cli::prompt::Confirmation;
use anyhow::{Context, ensure};
use disk::scratch_file::ScratchDir;
use etcd_client::MemberClient;
use etcd_file::external_sort::ExternalSorter;
use kubernetes_objects::object_selection::{DEFAULT_KEY_ROOTS, infer_root};
use policy::metadata::{ON_DEMAND, Trigger};
use queries::local::{LocalHistory, LocalHistoryOptions};
use queries::raw_keys::{KeyRange, PastKeyspace};
use queries::{PointInTime, QueryWarning};
use repository::directory::DEFAULT_ROOT;
use restore::BackupSource;
use state_view::PastKeyValue;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

/// The plan lists this many keys per action and only counts the rest.
const MAX_LISTED_KEYS: u64 = 20;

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
#[command(group = clap::ArgGroup::new("state").required(true).multiple(true).args(["at", "at_revision", "from"]))]
pub(crate) struct Args {
    /// Key to restore
    #[arg(value_name = "KEY")]
    name: OsString,
    /// Restore all keys that start with KEY
    #[arg(long)]
    prefix: bool,
    #[command(flatten)]
    point: PointInTimeArgs,
    /// Restore from this source: a backup name, `latest`, a snapshot file, or an off-site URL
    #[arg(long, value_name = "SOURCE")]
    from: Option<BackupSource>,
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
enum KeyAction {
    Create,
    Overwrite,
    KeepChanged,
    SkipLeased,
    Unchanged,
}

impl KeyAction {
    /// Chooses the action for a key. `live` is its current value and lease.
    fn for_key(past: &PastKeyValue<'_>, live: Option<(&[u8], i64)>, overwrites: bool) -> Self {
        match live {
            Some((value, _)) if value == past.value => KeyAction::Unchanged,
            // A lock or registration written without its lease would never expire.
            _ if past.lease != 0 || live.is_some_and(|(_, lease)| lease != 0) => {
                KeyAction::SkipLeased
            }
            None => KeyAction::Create,
            Some(_) if overwrites => KeyAction::Overwrite,
            Some(_) => KeyAction::KeepChanged,
        }
    }

    fn label(self) -> &'static str {
        match self {
            KeyAction::Create => "create",
            KeyAction::Overwrite => "overwrite",
            KeyAction::KeepChanged => "skip: value differs (use --overwrite)",
            KeyAction::SkipLeased => "skip: attached to a lease",
            KeyAction::Unchanged => "skip: unchanged",
        }
    }
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let node = args.node.options().map_err(usage_error)?;
    let keys = key_range(&[&args.name], args.prefix)?;
    let request = HistoryRequest {
        from: args.from.as_ref(),
        root: &args.backup_path,
        download: &args.download,
        options: LocalHistoryOptions::default(),
        warn: warning_printer(),
    };
    let opened = request.open_state(args.point.parse(false)?)?;
    let state = requested_state(&opened, &keys)?;
    state.warn(&warning_printer());
    let connection = node
        .backup_settings(ON_DEMAND, Trigger::Command)?
        .main
        .connection;
    let runtime = runtime()?;
    let connect = || runtime.block_on(MemberClient::connect(&connection));
    let etcd = connect()?;

    let scratch = ScratchDir::new(&args.backup_path);
    let mut writes = ExternalSorter::keep_all(&scratch);
    let (mut counts, mut rows) = (BTreeMap::<KeyAction, u64>::new(), Vec::new());
    let uncertain = state.each(&keys, &mut |past| {
        ensure!(
            infer_root(past.key).is_none_or(|root| !DEFAULT_KEY_ROOTS.contains(&root)),
            "cannot restore Kubernetes key {} directly; no changes were made. Use `kubectl \
             lifeboat restore` instead, which writes through the API server",
            escape_bytes(past.key)
        );
        let live = runtime.block_on(etcd.get(past.key))?;
        let current = live
            .as_ref()
            .map(|live| (live.value.as_slice(), live.lease));
        let action = KeyAction::for_key(&past, current, args.overwrite);
        let count = counts.entry(action).or_default();
        *count += 1;
        if *count <= MAX_LISTED_KEYS && action != KeyAction::Unchanged {
            rows.push([escape_bytes(past.key), action.label().into()]);
        }
        if matches!(action, KeyAction::Create | KeyAction::Overwrite) {
            let revision = live.map_or(0, |live| live.mod_revision).to_be_bytes();
            writes.push(past.key, &[&revision, past.value].concat())?;
        }
        Ok(())
    })?;
    match uncertain {
        None => {}
        Some(warning @ QueryWarning::UnloggedKeys(_)) => {
            output::note(&format!("warning: {warning}"))
        }
        Some(problem) => anyhow::bail!("no changes were made: {problem}"),
    }
    let (selected, at) = (describe_key_range(&keys), state.describe());
    ensure!(!counts.is_empty(), "no key {selected} found in {at}");
    let endpoint = etcd.endpoint().to_string();
    output::print(&plan_text(&counts, rows, &at, &endpoint));
    let written = [KeyAction::Create, KeyAction::Overwrite].map(|action| counts.get(&action));
    let planned: u64 = written.into_iter().flatten().sum();
    if args.plan || planned == 0 {
        return Ok(exit_code::SUCCESS);
    }
    let question = format!("This will write to etcd at {endpoint}.");
    Confirmation { is_given: args.yes }.confirm_word(
        "the number of keys",
        &planned.to_string(),
        &question,
    )?;

    // Reconnect, because the auth token may have expired during the prompt.
    let (etcd, mut writes, mut done) = (connect()?, writes.finish()?, 0u64);
    while let Some((key, write)) = writes.next()? {
        let (revision, value) = write
            .split_first_chunk()
            .context("a temporary file is corrupt")?;
        let put =
            runtime.block_on(etcd.put_if_unchanged(key, value, i64::from_be_bytes(*revision)));
        let failed = || {
            format!(
                "restore failed after writing {done} of {planned} keys (rerun the command to \
                 resume)"
            )
        };
        if put.with_context(failed)? {
            done += 1;
        } else {
            output::error(&format!(
                "skipped {}: the key was modified after the plan was generated",
                escape_bytes(key)
            ));
        }
    }
    output::print(&format!("Keys restored: {done} of {planned}.\n"));
    Ok(exit_code::success_if(done == planned))
}

/// Opens exactly the requested state. A query settles for the closest one, so in that case the
/// resolver decides, and names the nearest recovery points if it has none either.
fn requested_state(opened: &OpenHistory, keys: &KeyRange) -> anyhow::Result<PastKeyspace> {
    if let Ok(state) = PastKeyspace::open(&opened.history, keys, opened.at)
        && state.is_requested_state()
    {
        return Ok(state);
    }
    let history = LocalHistory::from_resolved(
        opened.source.resolve()?,
        LocalHistoryOptions::default(),
        warning_printer(),
    );
    Ok(PastKeyspace::open(&history, keys, PointInTime::Newest)?)
}

fn plan_text(
    counts: &BTreeMap<KeyAction, u64>,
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
        .map(|(action, count)| [count.to_string(), action.label().into()]);
    text += &output::table(["TOTAL", "ACTION"], totals);
    text += "\nKeys created after the recovery point will not be deleted.\n";
    if counts.contains_key(&KeyAction::Overwrite) {
        text += "No backup is taken before keys are overwritten. Their current values will be \
         recoverable only from existing backups, the change log, or etcd revisions that have not \
         yet been compacted.\n";
    }
    text
}
