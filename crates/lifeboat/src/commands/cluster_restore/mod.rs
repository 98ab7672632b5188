//! `etcd-lifeboat cluster-restore`.

pub(crate) mod terminal;

use crate::cli::ask::Consent;
use crate::cli::exit_code;
use crate::cli::flags::connection::UserArgs;
use crate::cli::flags::moment::MomentArgs;
use crate::cli::output::{self, Format};
use crate::cli::runtime::runtime;
use crate::cli::source::SourceArgs;
use backup_plan::restore::diagnosis::{
    Advice, DiskState, MemberState, NodeFacts, Situation, advise,
};
use backup_plan::restore::initial_cluster::InitialCluster;
use backup_plan::restore::journal::Together;
use backup_plan::restore::token::RestoreId;
use backup_store::repository::DEFAULT_ROOT;
use backup_store::restore::random_id;
use recovery::{Node, RecoveryError, RestoreFrom, RestoreOptions};
use serde::Serialize;
use std::path::PathBuf;
use terminal::{Terminal, options_table};

/// Restore the control plane of this node after a disaster, or let it join again
///
/// Without arguments, the command changes nothing: it shows the state of this node and the next command. Run it as root on
/// a control-plane node. It needs no API server and no quorum. On OpenShift, k3s, RKE2 and kOps it changes nothing, and prints the commands of the
/// platform's own tools.
///
/// Without --members, a restore happens on one node only: stand down all other control-plane nodes first, and let them join afterwards.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat cluster-restore
  etcd-lifeboat cluster-restore --stand-down
  etcd-lifeboat cluster-restore --newest --without node2,node3 --plan
  etcd-lifeboat cluster-restore --newest --without node2,node3
  etcd-lifeboat cluster-restore latest --without node2,node3
  etcd-lifeboat cluster-restore latest --to 2026-11-22T03:15:00Z --without node2,node3
  etcd-lifeboat cluster-restore --from-this-disk --without node2,node3 --plan
  etcd-lifeboat cluster-restore --continue
  etcd-lifeboat cluster-restore --join

Exit codes: 0 done, or nothing has to be done; 1 not done, or something has to be done; 2 wrong usage.")]
pub(crate) struct Args {
    /// Restore this backup: its name, `latest`, its directory, or the URL of copies off the node, such as s3://BUCKET/PREFIX#NODE
    #[arg(value_name = "BACKUP", group = "action")]
    backup: Option<String>,
    /// Restore the newest recoverable state: the best of this node's database, WAL, backups and change log
    #[arg(long, group = "action")]
    newest: bool,
    /// Restore this node's own database, with as much of its WAL as can be read
    #[arg(long, group = "action")]
    from_this_disk: bool,
    /// Stop the control plane of this node, and move its member aside
    #[arg(long, group = "action")]
    stand_down: bool,
    /// Join a cluster that has a quorum, with an empty member
    #[arg(long, group = "action")]
    join: bool,
    /// Start the controller manager and the scheduler, after you have looked at the restored cluster
    #[arg(long, group = "action")]
    r#continue: bool,
    /// Go on with what did not end
    #[arg(long, group = "action")]
    resume: bool,
    /// Undo what was begun. If etcd was started, but does not serve, this node is stood down
    #[arg(long, group = "action")]
    rollback: bool,
    /// With --rollback, also when clients have seen the restored data: the old member begins a new cluster, without the changes since
    #[arg(long)]
    force: bool,
    /// The other members of the old cluster, with commas between them: you say that each is destroyed, or stood down. With --rollback: those that do
    /// not answer, and were not restored
    #[arg(long, value_name = "NAME[,…]", value_delimiter = ',')]
    without: Vec<String>,
    /// All members of the restored cluster, as in etcd's --initial-cluster. Restore each one on its own node, from the same backup. Only for
    /// databases of many GiB
    #[arg(long, value_name = "NAME=URL[,…]")]
    members: Option<String>,
    /// The id that the first node printed. Needed with --members on every other node
    #[arg(long, value_name = "ID", requires = "bump_to_revision")]
    restore_id: Option<String>,
    /// With --restore-id: the revision at which the cluster begins, as the first node printed it
    #[arg(long, value_name = "REVISION", requires = "restore_id", value_parser = clap::value_parser!(i64).range(1..))]
    bump_to_revision: Option<i64>,
    /// Only show what a restore would do, after all checks
    #[arg(long = "dry-run", alias = "plan")]
    plan: bool,
    /// Do not compare the SHA-256 at the end of BACKUP; needed for the database file of a stopped member
    #[arg(long)]
    skip_hash_check: bool,
    /// Restore data that has a CORRUPT alarm, and clear the alarm
    #[arg(long)]
    allow_corrupt_alarm: bool,
    /// A member to join, such as <https://10.0.0.1:2379> [default: one with a quorum that is known here]
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    #[command(flatten)]
    user: UserArgs,
    /// Do not ask
    #[arg(long)]
    yes: bool,
    /// Directory of the backups
    #[arg(long = "backup-dir", aliases = ["backup-path", "backupPath"], value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Output format, without another action
    #[arg(
        short,
        long,
        value_enum,
        default_value = "table",
        conflicts_with = "action"
    )]
    output: Format,
    #[command(flatten)]
    moment: MomentArgs,
    #[command(flatten)]
    source: SourceArgs,
}

/// The diagnosis. Scripts depend on its JSON.
#[derive(Serialize)]
struct Diagnosis<'f> {
    node: &'f str,
    #[serde(flatten)]
    facts: &'f NodeFacts,
    #[serde(flatten)]
    advice: &'f Advice,
}

impl Args {
    fn is_restore(&self) -> bool {
        self.backup.is_some() || self.newest || self.from_this_disk
    }

    /// Whether more than a diagnosis is wanted.
    fn has_action(&self) -> bool {
        self.is_restore()
            || self.stand_down
            || self.join
            || self.r#continue
            || self.resume
            || self.rollback
    }

    /// Flags that the chosen action does not have. It would ignore them.
    fn misplaced_flag(&self) -> Option<&'static str> {
        let is_restore = self.is_restore();
        if !self.without.is_empty() && !is_restore && (!self.rollback || self.force) {
            return Some("--without needs a BACKUP, --newest, --from-this-disk or --rollback");
        }
        if self.plan && !is_restore {
            return Some("--plan needs a BACKUP, --newest or --from-this-disk");
        }
        if self.allow_corrupt_alarm && !is_restore {
            return Some("--allow-corrupt-alarm needs a BACKUP, --newest or --from-this-disk");
        }
        if self.skip_hash_check && self.backup.is_none() {
            return Some("--skip-hash-check needs a BACKUP");
        }
        if self.members.is_some() && self.backup.is_none() {
            return Some("--members needs a BACKUP");
        }
        if self.restore_id.is_some() && self.members.is_none() {
            return Some("--restore-id needs --members");
        }
        if self.force && !self.rollback {
            return Some("--force needs --rollback");
        }
        if self.endpoint.is_some() && !(self.join || self.resume) {
            return Some("--endpoint needs --join or --resume");
        }
        None
    }
}

impl Args {
    /// The members that begin together, or what is wrong with the flags. `random` names the restore on its first node.
    fn together(&self, random: RestoreId) -> Result<Option<Together>, String> {
        let Some(members) = &self.members else {
            return Ok(None);
        };
        InitialCluster::parse(members).map_err(|problem| format!("--members: {problem}"))?;
        let given = self.restore_id.as_deref().map(RestoreId::parse);
        let id = given
            .unwrap_or(Ok(random))
            .map_err(|problem| problem.to_string())?;
        Ok(Some(Together {
            members: members.clone(),
            restore_id: id.as_str().to_string(),
            revision: self.bump_to_revision,
        }))
    }
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    if let Some(problem) = args.misplaced_flag() {
        output::error(problem);
        return Ok(exit_code::USAGE);
    }
    let user = match args.user.to_user() {
        Ok(user) => user,
        Err(problem) => {
            output::error(&problem);
            return Ok(exit_code::USAGE);
        }
    };
    let moment = match args.moment.moment() {
        Ok(None) => None,
        Ok(Some(_)) if args.backup.is_none() => {
            output::error("--to and --to-revision need a BACKUP, such as latest");
            return Ok(exit_code::USAGE);
        }
        Ok(moment) => moment,
        Err(problem) => {
            output::error(&problem);
            return Ok(exit_code::USAGE);
        }
    };
    let together = match args.together(random_id()?) {
        Ok(together) => together,
        Err(problem) => {
            output::error(&problem);
            return Ok(exit_code::USAGE);
        }
    };
    let backup = args.backup.as_deref();
    let backup = backup.map(|text| args.source.bring_to(text, &args.backup_path, moment));
    let backup = backup.transpose()?;
    let runtime = runtime()?;
    let node = Node::read(&args.backup_path, (backup.as_deref(), moment), user);
    let node = match runtime.block_on(node) {
        Ok(node) => node,
        Err(RecoveryError::HasOwnTools(tools)) if tools.has_quorum && !args.has_action() => {
            output::print(&format!("{}\n", tools.text));
            return Ok(exit_code::DONE);
        }
        Err(error) => return Err(error.into()),
    };
    let terminal = &Terminal {
        consent: Consent { is_given: args.yes },
        print: output::print,
    };
    if args.is_restore() {
        let options = RestoreOptions {
            from: match backup {
                Some(backup) => RestoreFrom::Backup { backup, moment },
                None if args.newest => RestoreFrom::Newest,
                None => RestoreFrom::ThisDisk,
            },
            without: args.without,
            together,
            skip_hash_check: args.skip_hash_check,
            allow_corrupt_alarm: args.allow_corrupt_alarm,
            is_plan: args.plan,
        };
        runtime.block_on(recovery::restore(node, options, terminal))?;
    } else if args.stand_down {
        runtime.block_on(recovery::stand_down(node, terminal))?;
    } else if args.join {
        runtime.block_on(recovery::join(node, args.endpoint, terminal))?;
    } else if args.resume {
        runtime.block_on(recovery::resume(node, args.endpoint, terminal))?;
    } else if args.rollback && args.force {
        runtime.block_on(recovery::go_back(node, terminal))?;
    } else if args.rollback {
        runtime.block_on(recovery::roll_back(node, &args.without, terminal))?;
    } else if args.r#continue {
        recovery::go_on(node, terminal)?;
    } else {
        let facts = runtime.block_on(recovery::diagnose(&node, terminal));
        return print_diagnosis(&node, &facts, args.output);
    }
    Ok(exit_code::DONE)
}

fn print_diagnosis(node: &Node, facts: &NodeFacts, format: Format) -> anyhow::Result<u8> {
    let advice = advise(facts);
    let text = match format {
        Format::Json => output::json(&Diagnosis {
            node: node.name(),
            facts,
            advice: &advice,
        })?,
        Format::Table => for_people(node, facts, &advice),
    };
    output::print(&text);
    Ok(match advice.situation {
        Situation::Healthy => exit_code::DONE,
        _ => exit_code::FAILED,
    })
}

fn for_people(node: &Node, facts: &NodeFacts, advice: &Advice) -> String {
    let member = match &facts.member {
        MemberState::Quorum {
            revision, learner, ..
        } => {
            let learner = if *learner { ", as a learner" } else { "" };
            format!("answers, with a quorum, at revision {revision}{learner}")
        }
        MemberState::NoQuorum { revision } => {
            format!("answers, without a quorum, at revision {revision}")
        }
        MemberState::Unknown { problem } => {
            format!(
                "answers, its quorum is unknown: {}",
                output::one_line(problem)
            )
        }
        MemberState::Silent { problem } => {
            format!("does not answer: {}", output::one_line(problem))
        }
    };
    let disk = match &facts.disk {
        DiskState::Missing => "no member".into(),
        DiskState::InUse => "in use by etcd".into(),
        DiskState::Readable {
            revision,
            unapplied_entries,
            learner,
            last_term,
            last_index,
            ..
        } => {
            let learner = if *learner { ", a learner" } else { "" };
            format!(
                "a member with up to revision {revision}{learner}; {unapplied_entries} entries are only in its log, which ends at term {last_term}, index {last_index}"
            )
        }
        DiskState::Damaged { problem } => format!("cannot be read: {}", output::one_line(problem)),
    };
    let backup = facts.backup.as_ref().map_or_else(
        || format!("none in {}", node.backup_path.display()),
        |backup| {
            format!(
                "{}, revision {}, complete at {}",
                backup.name,
                backup.revision,
                format_args!("{:.0}", backup.finished_at)
            )
        },
    );
    let mut rows = vec![
        [
            "this member".to_string(),
            format!("{} {member}", node.name()),
        ],
        [node.data_dir().display().to_string(), disk],
        ["latest backup".into(), backup],
    ];
    if let Some(error) = &facts.etcd_error {
        rows.insert(1, ["its last fatal error".into(), error.clone()]);
    }
    for peer in &facts.peers {
        let text = format!("{} ({})", peer.state.text(), peer.urls.join(", "));
        rows.push([format!("member {}", peer.name), output::one_line(&text)]);
    }
    let mut text = output::table(["FOUND", ""], rows) + "\n" + &options_table(&facts.options);
    text += &format!("{}\n", output::one_line(&advice.text));
    if !advice.next.is_empty() {
        text += "\nNext:\n";
        for next in &advice.next {
            text += &format!("  {}\n", output::one_line(next));
        }
    }
    text
}
