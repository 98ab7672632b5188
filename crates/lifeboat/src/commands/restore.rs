//! Implements `etcd-lifeboat restore`.

use crate::cli::backup_source::LocalSource;
use crate::cli::backup_source::SourceArgs;
use crate::cli::backup_source::SourceRequest;
use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::point_in_time::PointInTimeArgs;
use crate::cli::flags::revision_bump::{BumpArgs, parse_bump};
use crate::cli::output::{self, Format};
use crate::cli::process_setup::runtime;
use crate::cli::progress_bar::TerminalProgress;
use crate::cli::prompt;
use crate::commands::cluster_restore::terminal::options_table;
use anyhow::Context;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use kubernetes_objects::encryption_config::EncryptedResources;
use recovery::LocalNode;
use recovery::backup_compatibility::default_quota_warning;
use repository::directory::DEFAULT_ROOT;
use repository::logbook::LogbookEvent;
use repository::logbook::event::{RestoreEvent, truncate_problem};
use repository::logbook::file::record_event;
use repository::timeline::PointInTime;
use restore::BackupSource;
use restore::new_cluster::initial_cluster::{InitialCluster, parse_peer_urls};
use restore::new_cluster::revision_bump::{BumpedRevision, RevisionBump};
use restore::new_cluster::token::RestoreId;
use restore::newest_source;
use restore::recovery_options::ranking::best_recovery_option;
use restore::{
    Caveat, OmittedChanges, ResolveError, ResolvedRecoveryPoint, RestoreSource,
    related_repositories,
};
use restore::{
    ClusterIdSeed, CopyMethod, ObservedRevisionSources, RestoreError, RestorePlan, RestoreSettings,
    SourceCheckOptions, StoppedMemberState, VerificationMethod, is_locked, plan_restore,
    point_in_time_caveats, previous_verified_backup, random_restore_id, restore,
    write_standalone_snapshot,
};
use serde::Serialize;
use std::mem::ManuallyDrop;
use std::path::{Path, PathBuf};
use std::time::Instant;
use text::shell::{ShellCommand, quote};

const DEFAULT_NAME: &str = "default";
const DEFAULT_URL: &str = "http://localhost:2380";

/// Restore a backup or snapshot to a new etcd data directory
///
/// This command accepts the same flags as `etcdutl snapshot restore` and does not require etcd.
/// SNAPSHOT can be a backup name, `latest`, the path to a backup, or a snapshot file created by any
/// tool. With --skip-hash-check, it can also be a stopped member's db file.
///
/// A single-member restore uses a random cluster token, so the restored member cannot connect to
/// the original cluster. To restore several members, run `restore` on one node first; it prints the
/// flags to use on the other nodes. All members must be restored from the same snapshot.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat restore latest --data-dir /var/lib/etcd
  etcd-lifeboat restore snapshot.db --data-dir /var/lib/etcd --bump-revision auto
  etcd-lifeboat restore 2026-11-22_031500 --data-dir /var/lib/etcd --dry-run
  etcd-lifeboat restore snapshot.db --data-dir /var/lib/etcd --name m1 \\
      --initial-cluster m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380,m3=https://10.0.0.3:2380 \\
      --initial-advertise-peer-urls https://10.0.0.1:2380
  etcd-lifeboat restore latest --to-snapshot . --bump-revision auto
  etcd-lifeboat restore latest --at 2026-11-22T03:15:00Z \\
      --data-dir /var/lib/etcd --bump-revision auto
  etcd-lifeboat restore latest --at-revision 12345 --to-snapshot before.db

Exit codes: 0 success, 1 failure, 2 usage error.")]
pub(crate) struct Args {
    /// Backup to restore: a name, `latest`, a path to a backup or snapshot file, or an off-site URL
    #[arg(required_unless_present = "newest")]
    snapshot: Option<BackupSource>,
    /// Restore the most recent recoverable state. Uses the backups, the change log and, if
    /// --replaces is set, the previous data directory. With a specific SNAPSHOT or URL, uses the
    /// changes recorded after that backup
    #[arg(long, conflicts_with_all = ["at", "at_revision", "restore_id"])]
    newest: bool,
    /// Path to the new data directory, which must be empty if it exists [default: NAME.etcd]
    #[arg(long, value_name = "DIR", conflicts_with = "to_snapshot")]
    data_dir: Option<PathBuf>,
    /// Path to the new WAL directory, if separate from the data directory; must not already exist
    #[arg(long, value_name = "DIR", conflicts_with = "to_snapshot")]
    wal_dir: Option<PathBuf>,
    /// Member name
    #[arg(long, default_value = DEFAULT_NAME)]
    name: String,
    /// All members of the new cluster, as comma-separated NAME=URL pairs
    #[arg(long, value_name = "MEMBERS", default_value_t = format!("{DEFAULT_NAME}={DEFAULT_URL}"))]
    initial_cluster: String,
    /// Initial cluster token for the new cluster. Members that share a token must be restored from
    /// the same snapshot, or they will serve inconsistent data
    #[arg(long, value_name = "TOKEN", conflicts_with = "restore_id")]
    initial_cluster_token: Option<String>,
    /// Comma-separated peer URLs that this member advertises to the rest of the cluster
    #[arg(long, value_name = "URLS", default_value = DEFAULT_URL)]
    initial_advertise_peer_urls: String,
    /// Skip the snapshot's SHA-256 integrity check; required for a stopped member's db file
    #[arg(long)]
    skip_hash_check: bool,
    #[command(flatten)]
    bump: BumpArgs,
    /// This member's previous data directory (etcd must be stopped). `--bump-revision auto` picks a
    /// revision higher than any in this directory
    #[arg(long, value_name = "DIR")]
    replaces: Option<PathBuf>,

    /// Record that the restored cluster replaces the one that was backed up, so that `latest`
    /// selects its backups from now on. Implied by --replaces. Omit both for a test restore
    #[arg(long)]
    replaces_cluster: bool,
    /// Previous WAL directory, if it is outside the data directory given with --replaces
    #[arg(long, value_name = "DIR", requires = "replaces")]
    replaced_wal_dir: Option<PathBuf>,
    /// ID shared by all members restored into the same cluster. Use the value that `restore`
    /// printed on the first node
    #[arg(long, value_name = "ID")]
    restore_id: Option<String>,
    /// etcd version that will run the restored data, such as 3.6 [default: the snapshot's version]
    #[arg(long, value_name = "VERSION")]
    etcd_version: Option<String>,
    /// Restore even if the snapshot has an active CORRUPT alarm. etcd raises this alarm when
    /// members are inconsistent
    #[arg(long)]
    allow_corrupt_alarm: bool,
    /// Backup directory
    #[arg(long = "backup-dir", aliases = ["backup-path", "backupPath"], value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Show what would be restored without changing anything
    #[arg(long = "dry-run", alias = "plan", conflicts_with = "to_snapshot")]
    plan: bool,
    /// Write a snapshot file instead of a data directory. Use this to restore with another tool,
    /// such as k3s or RKE2. Any revision bump or point-in-time recovery is applied to the snapshot.
    /// If the path is a directory, a file name that includes the revision is generated
    #[arg(long, value_name = "FILE|DIR")]
    to_snapshot: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
    /// Ignored; accepted for compatibility with etcdutl
    #[arg(long, value_name = "BYTES", hide = true)]
    initial_memory_map_size: Option<u64>,
    #[command(flatten, next_help_heading = "Point-in-time recovery")]
    point: PointInTimeArgs,
    #[command(flatten)]
    source: SourceArgs,
}

/// The command's output. Scripts depend on its JSON.
#[derive(Serialize)]
struct RestoreResult {
    cluster_id: String,
    member_id: String,
    revision: i64,
    took_ms: u64,
    snapshot: String,
    /// The URL of the restored backup, if it was off-site.
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
    /// The last restored revision, if it is later than the snapshot's.
    #[serde(skip_serializing_if = "Option::is_none")]
    to_revision: Option<i64>,
    data_dir: String,
    token: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    restore_id: Option<String>,
    etcd_version: String,
    proof: VerificationMethod,
    #[serde(skip_serializing_if = "Option::is_none")]
    placed: Option<CopyMethod>,
    /// The owner of the data directory, with advice in case that is the wrong user.
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rewritten_bytes: Option<u64>,
    needed_bytes: u64,
    free_bytes: u64,
    /// The API server's encryption settings for the snapshot's data, if known.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    encryption: Vec<EncryptedResources>,
}

/// Adds the caveats to the JSON output.
#[derive(Serialize)]
struct WithCaveats<T> {
    #[serde(flatten)]
    result: T,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    caveats: Vec<Caveat>,
}

/// The data to restore.
struct Selection {
    /// Keeps a download alive.
    source: LocalSource,
    resolved: ResolvedRecoveryPoint,
    /// Whether it is a recovery option, whose changes have been read and whose caveats are printed.
    is_validated: bool,
    /// Whether it is a member's database, which has no SHA-256.
    is_database: bool,
}

impl Selection {
    /// Reads the changes, and prints and returns all caveats.
    fn caveats(
        &self,
        source: &RestoreSource,
        bar: &TerminalProgress,
    ) -> Result<Vec<Caveat>, RestoreError> {
        let mut caveats = self.resolved.caveats.clone();
        if !self.is_validated {
            caveats.extend(point_in_time_caveats(source, bar)?);
            caveats
                .iter()
                .for_each(|caveat| bar.print(&caveat.to_string()));
        }
        Ok(caveats)
    }
}

pub(crate) fn run(mut args: Args) -> anyhow::Result<u8> {
    args.replaces_cluster |= args.replaces.is_some();
    let bump = parse_bump(&args.bump).map_err(usage_error)?;
    let point = args.point.parse(args.newest)?;
    if args.to_snapshot.is_some() {
        args.check_snapshot_flags(point, bump)?;
    }
    let selected = args.select(point)?;
    if let Some(out) = &args.to_snapshot {
        return write_snapshot_file(&args, out, &selected, bump);
    }
    let (settings, advertised) = args.settings(&selected, bump).map_err(usage_error)?;
    let started = Instant::now();
    let bar = TerminalProgress::new();
    let now = Timestamp::now();
    let with_hint =
        |error| suggest_previous_backup(error, &args.backup_path, &selected.resolved.backup);
    let plan = plan_restore(&settings, &advertised, now).map_err(with_hint)?;
    for warning in plan.target.iter().flat_map(|target| &target.warnings) {
        bar.print(&output::one_line(&format!("warning: {warning}")));
    }
    let quota = default_quota_warning(plan.source().data_bytes, plan.facts.has_no_space);
    if let Some(warning) = quota {
        bar.print(&format!("warning: {warning}"));
    }
    for omission in plan
        .source()
        .record
        .iter()
        .flat_map(|record| record.omissions())
    {
        bar.print(&output::one_line(&format!(
            "warning: not in this backup: {omission}"
        )));
    }
    if let ClusterIdSeed::Token(_) = settings.identity {
        bar.print(
            "warning: all members that share this --initial-cluster-token must be restored \
             from the same snapshot, or the cluster will serve inconsistent data",
        );
    }
    if let Some(warning) = split_brain_warning(&args.backup_path, &plan) {
        bar.print(&output::one_line(&warning));
    }
    let caveats = selected.caveats(plan.source(), &bar).or_else(|error| {
        // A corrupt backup also breaks change log replay, so report the corruption first.
        plan.verify_source(&bar).and(Err(error))
    });
    let caveats = caveats.map_err(with_hint)?;
    let (verification, restored) = if args.plan {
        (plan.verify_source(&bar).map_err(with_hint)?, None)
    } else {
        let restored = restore(&plan, now, &bar).map_err(with_hint)?;
        record_in_logbook(&args.backup_path, &plan);
        (restored.proof, Some(restored))
    };
    bar.finish();
    // A dry run hides its random ID, because the real restore generates a different one.
    let has_id = plan.members.len() > 1 && (args.restore_id.is_some() || !args.plan);
    let restore_id = plan.restore_id.as_ref().filter(|_| has_id);
    let restore_id = restore_id.map(|id| id.as_str().to_string());
    let record = plan.source().record.as_ref();
    let result = RestoreResult {
        cluster_id: format!("{:x}", plan.cluster_id),
        member_id: format!("{:x}", plan.member_id),
        revision: plan.revision(),
        took_ms: started.elapsed().as_millis() as u64,
        snapshot: plan.source().path.display().to_string(),
        url: selected.source.url(),
        to_revision: plan.settings.point.as_ref().map(|point| point.revision),
        data_dir: plan.settings.data_dir.display().to_string(),
        token: plan.token.clone(),
        restore_id,
        etcd_version: plan.etcd_version.to_string(),
        proof: verification,
        placed: restored.as_ref().map(|restored| restored.placed),
        owner: restored.as_ref().and_then(|done| done.owner.clone()),
        rewritten_bytes: restored.as_ref().map(|restored| restored.rewritten_bytes),
        needed_bytes: plan.needed_bytes,
        free_bytes: plan.free_bytes,
        encryption: record.map_or_else(Vec::new, |record| record.encryption.clone()),
    };
    let text = match args.output {
        Format::Json => output::json(&WithCaveats { result, caveats })?,
        Format::Table => render_result(&plan, &result),
    };
    output::print(&text);
    Ok(exit_code::SUCCESS)
}

/// Returns a warning if this machine is a member of a cluster that still has quorum.
fn split_brain_warning(backup_path: &Path, plan: &RestorePlan) -> Option<String> {
    // Dropping the runtime would wait for a hung DNS lookup and delay the restore.
    let runtime = ManuallyDrop::new(runtime().ok()?);
    let node = runtime.block_on(LocalNode::load(backup_path, None, None));
    let members = plan.facts.membership.as_ref();
    let members = members.map_or(&[][..], |all| &all.members);
    let peers = runtime.block_on(recovery::peers_with_quorum(&node.ok()?, members));
    (!peers.is_empty()).then(|| {
        format!(
            "warning: the other members of this node's cluster ({}) still have quorum. Starting \
             etcd from the restored data would create a second cluster (split brain). To \
             replace only this member, run `etcd-lifeboat cluster-restore --join` instead",
            peers.join(", ")
        )
    })
}

/// Adds the name of the previous backup to an error about a corrupt one.
fn suggest_previous_backup(error: RestoreError, root: &Path, backup: &Path) -> anyhow::Error {
    let is_corrupt = matches!(
        error,
        RestoreError::Corrupt { .. } | RestoreError::CorruptBackup { .. }
    );
    match previous_verified_backup(root, backup).filter(|_| is_corrupt) {
        Some(previous) => anyhow::anyhow!("{error}. Try the previous backup, {previous}"),
        None => error.into(),
    }
}

/// Records the restore in this node's logbook, if there is one.
fn record_in_logbook(backup_path: &Path, plan: &RestorePlan) {
    let event = LogbookEvent::Restore(RestoreEvent {
        operation: "restore".into(),
        undone: false,
        replaces: plan.settings.replaces_parent,
        from: Some(truncate_problem(&plan.source().path.to_string_lossy())),
        revision: Some(plan.revision()),
        data_dir: Some(truncate_problem(&plan.settings.data_dir.to_string_lossy())),
    });
    if let Some(problem) = record_event(backup_path, event) {
        output::note(&format!("warning: {problem}"));
    }
}

fn render_result(plan: &RestorePlan, result: &RestoreResult) -> String {
    let revision = match &plan.target {
        None => format!(
            "{} (no revision bump; clients that watch etcd may miss changes unless you restore \
             with --bump-revision auto)",
            result.revision
        ),
        Some(BumpedRevision { reason, .. }) => format!("{}: {reason}", result.revision),
    };
    let placed = match result.placed {
        None => format!("{} (not created: dry run)", result.data_dir),
        Some(CopyMethod::Clone) => {
            format!("{} (copy-on-write clone of the snapshot)", result.data_dir)
        }
        Some(CopyMethod::Copy) => result.data_dir.clone(),
    };
    let mut rows = vec![
        [
            "snapshot".to_string(),
            format!("{}, {}", result.snapshot, result.proof.description()),
        ],
        ["data directory".into(), placed],
        ["etcd".into(), format!("{} or later", result.etcd_version)],
        ["revision".into(), revision],
        [
            "cluster".into(),
            format!("{}, token {}", result.cluster_id, result.token),
        ],
        ["member".into(), result.member_id.clone()],
        [
            "disk space".into(),
            format!(
                "{} required, {} free",
                output::size(result.needed_bytes),
                output::size(result.free_bytes)
            ),
        ],
    ];
    if let Some(owner) = &result.owner {
        rows.push(["owner".into(), output::one_line(owner)]);
    }
    for encrypted in &result.encryption {
        let encrypted = format!("{encrypted}; the API server needs these keys");
        rows.push(["encryption".into(), output::one_line(&encrypted)]);
    }
    if let Some(id) = &result.restore_id {
        let flags = ShellCommand::fragment()
            .option("--restore-id", id)
            .options(
                "--bump-to-revision",
                plan.target.as_ref().map(|target| target.revision),
            )
            .options("--at-revision", result.to_revision)
            .flag_if(plan.settings.replaces_parent, "--replaces-cluster");
        let same = match &result.url {
            Some(url) => format!(
                "{} on each remaining node with your --offsite-key and these flags:",
                quote(url)
            ),
            None => "the same snapshot on each remaining node with these flags:".into(),
        };
        rows.push(["other members".into(), format!("restore {same} {flags}")]);
    }
    let title = if result.placed.is_some() {
        "RESTORED"
    } else {
        "PLAN"
    };
    output::table([title, ""], rows)
}

fn write_snapshot_file(
    args: &Args,
    out: &Path,
    selected: &Selection,
    bump: RevisionBump,
) -> anyhow::Result<u8> {
    let bar = TerminalProgress::new();
    let mut source = RestoreSource::open(&selected.resolved.backup)?;
    source.point.clone_from(&selected.resolved.point);
    source.replaces_parent = args.replaces_cluster;
    // An error recurs when the snapshot is written, after the backup has been verified.
    let caveats = selected.caveats(&source, &bar);
    let (written, target) = write_standalone_snapshot(
        &source,
        out,
        bump,
        &args.revision_sources(selected),
        args.skip_hash_check || selected.is_database,
        Timestamp::now(),
        &bar,
    )?;
    bar.finish();
    for warning in target.iter().flat_map(|target| &target.warnings) {
        output::note(&format!("warning: {warning}"));
    }
    // The new snapshot gets a valid SHA-256, which hides how little its source was verified.
    if matches!(
        written.proof,
        VerificationMethod::Content | VerificationMethod::NotCompared
    ) {
        let (source, verification) = (source.path.display(), written.proof.description());
        output::note(&format!("warning: {source}: {verification}"));
    }
    let text = match args.output {
        Format::Json => output::json(&WithCaveats {
            result: written,
            caveats: caveats?,
        })?,
        Format::Table => format!(
            "{}\nrevision {}: {}\n",
            written.snapshot.display(),
            written.revision,
            target.map_or_else(|| "no revision bump".into(), |target| target.reason)
        ),
    };
    output::print(&text);
    Ok(exit_code::SUCCESS)
}

impl Args {
    fn data_dir(&self) -> PathBuf {
        let default = || format!("{}.etcd", self.name).into();
        self.data_dir.clone().unwrap_or_else(default)
    }

    fn check_snapshot_flags(
        &self,
        point: Option<PointInTime>,
        bump: RevisionBump,
    ) -> anyhow::Result<()> {
        if bump == RevisionBump::None && point.is_none() && !self.replaces_cluster {
            return Err(usage_error(
                "--to-snapshot requires --bump-revision, --bump-to-revision, --newest, --at or \
                 --at-revision; otherwise the new snapshot would have the same data as the original",
            ));
        }
        let flags = [
            ("--name", self.name != DEFAULT_NAME),
            (
                "--initial-cluster",
                self.initial_cluster != format!("{DEFAULT_NAME}={DEFAULT_URL}"),
            ),
            (
                "--initial-cluster-token",
                self.initial_cluster_token.is_some(),
            ),
            (
                "--initial-advertise-peer-urls",
                self.initial_advertise_peer_urls != DEFAULT_URL,
            ),
            ("--restore-id", self.restore_id.is_some()),
            (
                "--etcd-version",
                self.etcd_version.is_some() && !self.newest,
            ),
        ];
        for (flag, _) in flags.iter().filter(|(_, is_given)| *is_given) {
            output::note(&format!("warning: {flag} has no effect on a snapshot file"));
        }
        Ok(())
    }

    fn select(&mut self, point: Option<PointInTime>) -> anyhow::Result<Selection> {
        // Download an off-site backup to the disk that it will be restored on.
        let destination = self.to_snapshot.clone().unwrap_or_else(|| self.data_dir());
        let scratch_dir = destination
            .parent()
            .filter(|dir| dir.is_dir())
            .unwrap_or(Path::new("."));
        let given = self.snapshot.as_ref().unwrap_or(&BackupSource::Latest);
        let request = SourceRequest::new(&self.backup_path, point, scratch_dir);
        if self.newest && *given == BackupSource::Latest {
            let source = self.source.fetch(
                given,
                SourceRequest {
                    point: None,
                    ..request
                },
            )?;
            let latest = match source.resolve() {
                Err(ResolveError::Select(_)) => None,
                latest => Some(latest?.backup),
            };
            return self.select_newest(source, latest.as_deref());
        }
        let source = self.source.fetch(given, request)?;
        let mut resolved = source.resolve()?;
        match (source.omitted_changes(&resolved), source.url()) {
            (None, _) => {}
            (Some(omitted), _) if !self.wants_newest(&source, omitted)? => {
                resolved.caveats.push(omitted.caveat())
            }
            (Some(_), None) => return self.select_newest(source, Some(&resolved.backup)),
            (Some(_), Some(url)) => {
                // Add the changes to the backup that has just been downloaded.
                let download_dir = resolved.backup.parent().unwrap_or(scratch_dir);
                let request = SourceRequest {
                    point: Some(PointInTime::Newest),
                    download_dir,
                    is_kept: true,
                    ..request
                };
                resolved = self
                    .source
                    .fetch(&BackupSource::Url(url), request)?
                    .resolve()?;
            }
        }
        let rows = resolved.rows(&TimeZone::system());
        if !rows.is_empty() {
            output::note(output::table(["RECOVERY POINT", ""], rows).trim_end());
        }
        Ok(Selection {
            source,
            resolved,
            is_validated: false,
            is_database: false,
        })
    }

    /// Asks whether to include the changes after the backup, unless the user has named that backup.
    fn wants_newest(&self, source: &LocalSource, omitted: OmittedChanges) -> anyhow::Result<bool> {
        let is_named = source
            .offsite
            .as_ref()
            .map_or(source.source != BackupSource::Latest, |offsite| {
                offsite.is_named
            });
        // The members of one cluster must not get different answers.
        let is_shared = self.restore_id.is_some()
            || self.initial_cluster_token.is_some() && self.initial_cluster.contains(',');
        if is_named || is_shared || !prompt::is_interactive() {
            return Ok(false);
        }
        let options = [
            "the newest state, as with --newest".into(),
            format!("only the backup (revision {})", omitted.after),
        ];
        let question = format!(
            "warning: {}.\nWhat do you want to restore?",
            omitted.describe()
        );
        Ok(prompt::choose_or_default(&question, &options, Some(0))? == 0)
    }

    /// Selects the best recovery option in the cluster history of the backup `latest`.
    fn select_newest(
        &mut self,
        source: LocalSource,
        latest: Option<&Path>,
    ) -> anyhow::Result<Selection> {
        if self.skip_hash_check {
            output::note(
                "warning: --skip-hash-check has no effect on the choice of the newest state",
            );
        }
        let root = &self.backup_path;
        let wal_dir = self.replaced_wal_dir.as_deref();
        let replaced = self.replaces.as_deref().map(|data_dir| (data_dir, wal_dir));
        if let Some((path, _)) = replaced.filter(|(data_dir, _)| is_locked(data_dir)) {
            return Err(RestoreError::EtcdRunning { path: path.into() }.into());
        }
        if let Some((path, _)) = replaced.filter(|(data_dir, _)| !data_dir.is_dir()) {
            anyhow::bail!("--replaces {}: no such directory", path.display());
        }
        let accepted = SourceCheckOptions {
            etcd_version: self.etcd_version.as_deref().map(str::parse).transpose()?,
            skip_hash_check: false,
            allow_corrupt_alarm: self.allow_corrupt_alarm,
        };
        let options =
            newest_source::find_options(root, latest, replaced, accepted, &TerminalProgress::new());
        let rows = best_recovery_option(&options.all)
            .map(|best| output::table(["NEWEST", ""], options.rows(best)));
        let text = options_table(&options.all) + &rows.unwrap_or_default();
        if !text.is_empty() {
            output::note(text.trim_end());
        }
        let newest =
            newest_source::select_source(&options, root, replaced)?.with_context(|| {
                let root = root.display();
                format!(
                    "no usable backups found in {root}, and no usable etcd data directory. Use \
                 --backup-dir to search another directory, or --replaces to recover from a \
                 stopped member's data directory"
                )
            })?;

        // An unreadable data directory cannot inform the revision bump. The table above has already
        // reported the problem.
        if replaced
            .is_some_and(|(data_dir, wal_dir)| StoppedMemberState::read(data_dir, wal_dir).is_err())
        {
            (self.replaces, self.replaced_wal_dir) = (None, None);
        }
        let resolved = ResolvedRecoveryPoint {
            backup: newest.path,
            point: newest.point,
            caveats: newest.caveats,
            ..ResolvedRecoveryPoint::default()
        };
        Ok(Selection {
            source,
            resolved,
            is_validated: true,
            is_database: newest.is_database,
        })
    }

    fn revision_sources(&self, selected: &Selection) -> ObservedRevisionSources {
        ObservedRevisionSources {
            repositories: related_repositories(&selected.resolved.backup, &self.backup_path),
            data_dir: self.replaces.clone(),
            wal_dir: self.replaced_wal_dir.clone(),
            known: Vec::new(),
        }
    }

    /// Returns the restore settings and the member's advertised peer URLs.
    fn settings(
        &self,
        selected: &Selection,
        bump: RevisionBump,
    ) -> anyhow::Result<(RestoreSettings, Vec<String>)> {
        let cluster = InitialCluster::parse(&self.initial_cluster)?;
        let advertised = parse_peer_urls(
            "--initial-advertise-peer-urls",
            &self.initial_advertise_peer_urls,
        )?;
        let etcd_version = self.etcd_version.as_deref().map(str::parse).transpose()?;
        let identity = match (&self.initial_cluster_token, &self.restore_id) {
            (Some(token), _) => ClusterIdSeed::Token(token.clone()),
            (None, Some(id)) => ClusterIdSeed::Restore {
                id: RestoreId::parse(id)?,
                is_given: true,
            },
            (None, None) => ClusterIdSeed::Restore {
                id: random_restore_id()?,
                is_given: false,
            },
        };
        let settings = RestoreSettings {
            source: selected.resolved.backup.clone(),
            point: selected.resolved.point.clone(),
            data_dir: self.data_dir(),
            wal_dir: self.wal_dir.clone(),
            name: self.name.clone(),
            cluster,
            identity,
            bump,
            id: random_restore_id()?.as_str().into(),
            etcd_version,
            skip_hash_check: self.skip_hash_check || selected.is_database,
            allow_corrupt_alarm: self.allow_corrupt_alarm,
            revision_sources: self.revision_sources(selected),
            replaces_parent: self.replaces_cluster,
        };
        Ok((settings, advertised))
    }
}
