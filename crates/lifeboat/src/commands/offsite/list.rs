//! `etcd-lifeboat offsite list`.

use super::place::{PlaceArgs, Which, shown};
use crate::cli::color::Painter;
use crate::cli::exit_code;
use crate::cli::output::{self, Format};
use jiff::Timestamp;
use offsite::catalog::cluster_backups::{end_of_life, of_clusters};
use offsite::catalog::restorability::{Condition, MOST_LINEAGES, conditions};
use offsite::download::backup::{Copy, copies, manifest};
use offsite::encryption::Identities;
use offsite::format::{Key, last_of_lost};
use offsite::store::Store;
use policy::metadata::Record;
use repository::directory::time_of_name;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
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
    place: PlaceArgs,
    #[command(flatten)]
    which: Which,
    /// Private key file, used to show when previous clusters were created
    #[arg(long = "offsite-key", alias = "key", value_name = "FILE")]
    key: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
}

/// A backup of a cluster. Scripts depend on its JSON.
#[derive(Serialize)]
struct Listed {
    /// The name of the copy with the highest revision: that is the newest one, unless a member was behind.
    name: String,
    cluster: String,
    revision: i64,
    /// One of each node, newest first.
    copies: Vec<ListedCopy>,
}

#[derive(Serialize)]
struct ListedCopy {
    name: String,
    node: String,
    /// When the store got it, if its name is in the future because a clock was wrong.
    #[serde(skip_serializing_if = "Option::is_none")]
    arrived_at: Option<Timestamp>,
    revision: i64,
    expires: Timestamp,
    encrypted: bool,
    /// Whether the store has everything that it needs. Missing if that is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    whole: Option<bool>,
    /// Why it cannot come back.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
    /// When the part of it that waits longest was read back or sent. Missing if its node has never read anything.
    #[serde(skip_serializing_if = "Option::is_none")]
    read_at: Option<Timestamp>,
    /// The former cluster that it is of, if another one runs on the node now.
    #[serde(skip_serializing_if = "Option::is_none")]
    former_cluster: Option<Former>,
}

#[derive(Serialize, Clone, PartialEq)]
struct Former {
    /// When it was created, if its last copy can be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    created_at: Option<Timestamp>,
    /// When its last backup was made.
    ended_at: Timestamp,
}

impl Former {
    fn in_words(&self) -> String {
        let day = |at: Timestamp| at.strftime("%-d %B %Y");
        let ended = day(self.ended_at);
        match self.created_at {
            Some(at) => format!("previous cluster, created {}, ended {ended}", day(at)),
            None => format!("previous cluster, ended {ended}"),
        }
    }
}

/// The former clusters, by their last copies.
fn former<'c>(
    last: &'c [Copy],
    store: &dyn Store,
    identities: Option<&Identities>,
) -> Vec<(&'c Copy, Former)> {
    let described = last.iter().filter_map(|copy| {
        let can_read = identities.is_some() || !copy.key.encrypted;
        let read = can_read.then(|| manifest(store, &copy.key, identities, None).ok());
        let record = read
            .flatten()
            .and_then(|read| Record::from_json(read.head.record.as_bytes()).ok());
        let former = Former {
            created_at: record.and_then(|record| record.cluster?.created_at),
            ended_at: time_of_name(&copy.backup)?,
        };
        Some((copy, former))
    });
    described.collect()
}

impl Listed {
    fn of(
        backup: Vec<Copy>,
        former: &[(&Copy, Former)],
        conditions: &BTreeMap<Key, Condition>,
    ) -> Option<Self> {
        let last: Vec<_> = former.iter().map(|(copy, _)| *copy).collect();
        let former_of = |copy: &Copy| {
            let end = end_of_life(copy, &last)?;
            let (_, former) = former.iter().find(|(copy, _)| *copy == end)?;
            Some(former.clone())
        };
        let newest = backup.iter().rev().max_by_key(|copy| copy.revision)?;
        Some(Listed {
            name: newest.backup.clone(),
            cluster: format!("{:x}", newest.key.holder.cluster),
            revision: newest.revision,
            copies: backup
                .into_iter()
                .map(|copy| {
                    let condition = conditions.get(&copy.key).copied();
                    let (whole, problem, read_at) = match condition {
                        Some(Condition::Whole { read_at }) => (Some(true), None, read_at),
                        Some(Condition::Lost(loss)) => (
                            Some(false),
                            Some(format!("part of the backup {loss}")),
                            None,
                        ),
                        Some(Condition::Unknown) | None => (None, None, None),
                    };
                    ListedCopy {
                        former_cluster: former_of(&copy),
                        arrived_at: copy.arrived_at,
                        name: copy.backup,
                        node: copy.key.holder.node,
                        revision: copy.revision,
                        expires: copy.key.expires,
                        encrypted: copy.key.encrypted,
                        whole,
                        problem,
                        read_at,
                    }
                })
                .collect(),
        })
    }

    /// When all of it was read: the least that is known of its copies.
    fn last_read(&self, now: Timestamp) -> String {
        let whole = || self.copies.iter().filter(|copy| copy.whole == Some(true));
        let oldest = whole().map(|copy| copy.read_at).min();
        match oldest {
            None => "-".into(),
            Some(None) => "never".into(),
            Some(Some(at)) => match now.duration_since(at).as_hours() / 24 {
                ..=0 => "today".into(),
                days => format!("{days}d ago"),
            },
        }
    }

    /// What cannot come back, and of which former cluster it is, and on which nodes, if not on all of them.
    fn note(&self) -> String {
        let lost = self.copies.iter().filter_map(|copy| {
            let problem = copy.problem.as_ref()?;
            Some((copy.node.as_str(), format!("NOT RESTORABLE: {problem}")))
        });
        let former = self.copies.iter().filter_map(|copy| {
            let former = copy.former_cluster.as_ref()?;
            Some((copy.node.as_str(), former.in_words()))
        });
        let ahead = self.copies.iter().filter_map(|copy| {
            let arrived = shown(copy.arrived_at?);
            let words = format!("uploaded at {arrived} (the node's clock was wrong)");
            Some((copy.node.as_str(), words))
        });
        let mut by_words: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for (node, words) in lost.chain(former).chain(ahead) {
            by_words.entry(words).or_default().push(node);
        }
        let notes = by_words.into_iter().map(|(words, nodes)| {
            if nodes.len() == self.copies.len() {
                words
            } else {
                format!("{}: {words}", nodes.join(", "))
            }
        });
        notes.collect::<Vec<_>>().join("; ")
    }
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    let store = args.place.open()?;
    let mut copies = copies(&*store, &args.which.whose())?;
    if copies.is_empty() {
        output::note(&format!(
            "no matching backups found in {}. Check the URL. For a file:// destination, also \
             check that the filesystem is mounted",
            store.name()
        ));
    }
    let found = conditions(&*store, &mut copies)?;
    let lineages: BTreeSet<_> = copies.iter().map(|copy| &copy.key.holder).collect();
    if lineages.len() > MOST_LINEAGES {
        output::note(
            "too many backups to check whether they are restorable; narrow the list with --node \
             or --cluster",
        );
    } else if found.contains(&Condition::Unknown) {
        output::note(
            "cannot determine whether backups with `-` in the LAST READ column are \
             restorable. Either your credentials lack read access, or the backups were \
             uploaded by an older version of etcd-lifeboat. Run `etcd-lifeboat offsite \
             verify` to check them",
        );
    }
    let keys = copies.iter().map(|copy| copy.key.clone());
    let conditions: BTreeMap<_, _> = keys.zip(found).collect();
    leave_out_healed(&mut copies, &conditions);
    let identities = args.key.as_deref().map(Identities::read).transpose()?;
    let lost = last_of_lost(copies.iter().map(|copy| &copy.key));
    let is_last = |copy: &&Copy| {
        copy.key.is_last_of_former() || lost.get(&copy.key.holder) == Some(&&copy.key)
    };
    let last: Vec<_> = copies.iter().filter(is_last).cloned().collect();
    let former = former(&last, &*store, identities.as_ref());
    let listed: Vec<_> = of_clusters(copies)
        .into_iter()
        .filter_map(|backup| Listed::of(backup, &former, &conditions))
        .collect();
    output::print(&match args.output {
        Format::Json => output::json(&listed)?,
        Format::Table => Painter::stdout().columns(&table(&listed), &["NOTE"]),
    });
    Ok(exit_code::DONE)
}

/// What was lost and sent once more is one copy.
fn leave_out_healed(copies: &mut Vec<Copy>, conditions: &BTreeMap<Key, Condition>) {
    let id = |copy: &Copy| {
        let holder = &copy.key.holder;
        let name = (copy.backup.clone(), copy.revision);
        (holder.cluster, holder.node.clone(), name)
    };
    let condition = |copy: &Copy| conditions.get(&copy.key);
    let is_whole = |copy: &&Copy| matches!(condition(copy), Some(Condition::Whole { .. }));
    let whole: BTreeSet<_> = copies.iter().filter(is_whole).map(id).collect();
    copies.retain(|copy| {
        !matches!(condition(copy), Some(Condition::Lost(_))) || !whole.contains(&id(copy))
    });
}

fn table(listed: &[Listed]) -> String {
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
    // Most places have copies of one cluster, which still runs.
    let has_notes = listed.iter().any(|line| !line.note().is_empty());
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
            until.map(shown).unwrap_or_default(),
            if is_encrypted { "yes" } else { "no" }.into(),
            line.last_read(now),
            output::one_line(&line.note()),
        ];
        cells.into_iter().take(columns)
    });
    output::table(header.into_iter().take(columns), rows)
}
