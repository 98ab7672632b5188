//! `etcd-lifeboat upgrade-check`: what in a cluster breaks its next upgrade.

use super::keys::Reader;
use super::line::{Line, display_name};
use super::now::catch_up;
use super::object_source::ObjectSource;
use super::read::name_of;
use super::upgrade_text;
use super::which::{PlaceArgs, WhichArgs};
use crate::cli::exit_code;
use crate::cli::output;
use disk::regular_file::text_of;
use history::state_view::{About, Changes, Found, Past, When};
use jiff::Timestamp;
use kubernetes_objects::selection::{ALL, Selection};
use kubernetes_objects::stored::encryption_of;
use kubernetes_objects::{Object, type_of};
use platform::rancher::bootstrap_key;
use policy::metadata::V2_DATA;
use repository::directory::{Entry, Repository};
use restore::Source;
use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use upgrade_check::{Answer, Check, Etcd, Facts, Member, Seen, Survey, Version};

/// Where k3s and RKE2 have the token of the cluster, below their data directories.
const TOKEN: &str = "/server/token";
const BOOTSTRAP: &[u8] = b"/bootstrap/";

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum UpgradeFormat {
    /// Human-readable report, suitable for a ticket
    Text,
    /// Machine-readable JSON
    Json,
    /// What `kubectl lifeboat` reads from a node.
    #[value(hide = true)]
    Lines,
}

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ToArgs {
    /// Kubernetes version to upgrade to. Use your distribution's format, such as 1.38,
    /// v1.33.11+rke2r1, or 4.21 for OpenShift [default: the next minor release]
    #[arg(long, value_name = "VERSION")]
    pub(crate) to: Option<Version>,
}

/// Check the cluster for problems that would break its next upgrade
///
/// Reads the most recent backup, its control-plane archive and the change log on this node. Makes
/// no changes and does not query etcd.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat upgrade-check
  etcd-lifeboat upgrade-check --to 1.37 --output json
  etcd-lifeboat upgrade-check --from snapshot.db

Exit codes: 0 no blockers, 1 blockers found or result unknown, 2 usage error.")]
pub(crate) struct Args {
    #[command(flatten)]
    to: ToArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    output: UpgradeFormat,
    #[command(flatten)]
    place: PlaceArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let place = ObjectSource::open(&args.place)?;
    if let Some(repository) = place.repository() {
        catch_up(repository, None);
    }
    let answer = check(&place, args.place.encryption_config.as_deref(), args.to.to)?;
    print(answer, args.output)
}

/// What breaks the next upgrade, by the backups of this node.
pub(crate) fn of_node(backup_path: &Path) -> anyhow::Result<Answer> {
    check(&ObjectSource::of_node(backup_path)?, None, None)
}

pub(super) fn print(answer: Answer, format: UpgradeFormat) -> anyhow::Result<u8> {
    let code = match answer.is_free() {
        true => exit_code::DONE,
        false => exit_code::FAILED,
    };
    output::print(&match format {
        UpgradeFormat::Text => upgrade_text::text(&answer),
        UpgradeFormat::Json => output::json(&answer)?,
        UpgradeFormat::Lines => {
            serde_json::to_string(&Line::UpgradeCheck(Box::new(answer)))? + "\n"
        }
    });
    Ok(code)
}

/// An object of a backup, as far as the check needs it.
struct Piece {
    key: Object,
    api_version: String,
    kind: String,
    object: Option<Value>,
}

impl Piece {
    fn seen(&self) -> Seen<'_> {
        Seen {
            resource: &self.key.resource,
            namespace: self.key.namespace.as_deref(),
            name: &self.key.name,
            api_version: &self.api_version,
            kind: &self.kind,
            object: self.object.as_ref(),
        }
    }
}

/// Reads what a backup has.
struct Pieces<'r> {
    selection: &'r Selection,
    reader: &'r Reader,
}

impl Pieces<'_> {
    /// `None` if it is not an object. The error is the name of one that is encrypted with an unknown key.
    fn read(
        &self,
        one: &Found<'_>,
        wants: &dyn Fn(&Seen<'_>) -> bool,
    ) -> Result<Option<Piece>, String> {
        let Some(key) = self.selection.selects(one.key) else {
            return Ok(None);
        };
        if let Some((api_version, kind)) = type_of(one.value) {
            let piece = Piece {
                api_version: api_version.into(),
                kind: kind.into(),
                key,
                object: None,
            };
            if !wants(&piece.seen()) {
                return Ok(Some(piece));
            }
            let read = self.reader.read(one.key, one.value, one.revision);
            let object = read.ok().map(|read| read.object);
            return Ok(Some(Piece { object, ..piece }));
        }
        let Ok(read) = self.reader.read(one.key, one.value, one.revision) else {
            return match encryption_of(one.value) {
                Some(_) => Err(display_name(&name_of(&key))),
                None => Ok(None),
            };
        };
        let text = |field: &str| {
            let text = read.object.get(field).and_then(Value::as_str);
            text.unwrap_or_default().to_string()
        };
        Ok(Some(Piece {
            api_version: text("apiVersion"),
            kind: text("kind"),
            key,
            object: Some(read.object),
        }))
    }
}

fn check(
    place: &ObjectSource,
    encryption_config: Option<&Path>,
    to: Option<Version>,
) -> anyhow::Result<Answer> {
    let everything = WhichArgs {
        what: vec![ALL.into()],
        namespace: None,
        all_namespaces: true,
        selector: None,
    };
    let selection = place.selection(&everything, When::Newest)?;
    let prefixes = selection.prefixes();
    let past = place.past(When::Newest, About::Prefixes(&prefixes))?;
    let reader = Reader::new(encryption_config, place.archives()?)?;
    let pieces = Pieces {
        selection: &selection,
        reader: &reader,
    };
    let is_wanted = |path: &str| Check::wants_file(path) || path.ends_with(TOKEN);
    let newest = place.repository().map(newest_of).transpose()?.flatten();
    let source = newest.as_ref().unwrap_or(past.source());
    let files = source.archived(&is_wanted)?.into_iter();
    let files = files.map(|(path, content)| (path, text_of(content)));
    let files: BTreeMap<_, _> = files.collect();
    let mut survey = Survey::new(facts(&past, source, &files)?);
    let is_first = |key: &[u8]| {
        let object = selection.selects(key);
        object.is_some_and(|one| Survey::wants(&one.resource, one.namespace.as_deref(), &one.name))
    };
    past.each(&prefixes, &is_first, &mut |one| {
        // What cannot be read comes again, and is named then.
        if let Ok(Some(piece)) = pieces.read(&one, &|_| true) {
            survey.see(&piece.seen());
        }
        ControlFlow::Continue(())
    })?;
    let mut check = survey.upgrade_to(to).map_err(anyhow::Error::msg)?;
    past.each(&prefixes, &|_| true, &mut |one| {
        match pieces.read(&one, &|seen| check.wants(seen)) {
            Ok(Some(piece)) => check.see(&piece.seen()),
            Ok(None) => {}
            Err(name) => check.cannot_read(&name),
        }
        ControlFlow::Continue(())
    })?;
    if let Some(repository) = place.repository() {
        see_earlier(&mut check, &Changes::of(repository)?, &pieces)?;
    }
    Ok(check.answer(&files))
}

/// Passes earlier states of what was found, out of the change log.
fn see_earlier(check: &mut Check, changes: &Changes, pieces: &Pieces<'_>) -> anyhow::Result<()> {
    if let Some((resource, since)) = check.earlier() {
        for root in &pieces.selection.roots {
            let prefix = format!("{root}{resource}/").into_bytes();
            changes.each(&prefix, (since, Timestamp::MAX), &mut |change| {
                let one = Found {
                    lease: change.lease,
                    key: change.key,
                    revision: change.revision,
                    value: change.value.unwrap_or_default(),
                    version: change.version,
                };
                if let Ok(Some(piece)) = pieces.read(&one, &|_| true) {
                    check.see_earlier(&piece.seen());
                }
                ControlFlow::Continue(())
            })?;
        }
    }
    Ok(())
}

/// The newest backup. The objects can be read from another one, if nothing has changed since.
fn newest_of(repository: &Repository) -> anyhow::Result<Option<Source>> {
    let entries = repository.entries_local_first()?;
    let is_proven = |entry: &&Entry| {
        let record = entry.record();
        record.is_some_and(|record| record.problem().is_none())
    };
    let newest = entries.iter().find(is_proven);
    let source = newest.map(|entry| Source::open(&repository.root().join(&entry.name)));
    Ok(source.transpose()?)
}

fn facts(past: &Past, source: &Source, files: &BTreeMap<String, String>) -> anyhow::Result<Facts> {
    let record = source.record.as_ref();
    let database = source.facts()?;
    let stored = database.membership.map(|all| {
        let members = all.members.into_iter().map(|member| Member {
            id: member.id,
            name: member.name,
            is_learner: member.is_learner,
        });
        members.collect()
    });
    let listed = record.and_then(|record| {
        let members = record.members.iter().map(|member| {
            Some(Member {
                id: u64::from_str_radix(&member.id, 16).ok()?,
                name: member.name.clone(),
                is_learner: member.learner,
            })
        });
        members.collect()
    });
    let has_archive =
        record.is_some_and(|record| record.sha256.keys().any(|name| name.ends_with(".tar.gz")));
    let now = Timestamp::now();
    Ok(Facts {
        node: record.map_or_else(|| "this snapshot".into(), |record| record.node.clone()),
        now,
        at: past.at.unwrap_or(now),
        etcd: Etcd {
            version: record
                .map(|record| record.member.etcd_version.clone())
                .or(database.cluster_version),
            listed,
            stored,
            downgrade: database.downgrade,
            has_v2_data: record
                .is_some_and(|record| record.not_backed_up.iter().any(|what| what == V2_DATA)),
        },
        opens_bootstrap: opens_bootstrap(past, files)?,
        no_files: (!has_archive).then(|| "no control-plane archive found".into()),
    })
}

/// Whether the archived token fits what new servers of k3s and RKE2 read from etcd. `None` if there is nothing of that.
fn opens_bootstrap(past: &Past, files: &BTreeMap<String, String>) -> anyhow::Result<Option<bool>> {
    let tokens = files.iter().filter(|(path, _)| path.ends_with(TOKEN));
    let keys: Vec<_> = tokens.map(|(_, token)| bootstrap_key(token)).collect();
    if keys.is_empty() {
        return Ok(None);
    }
    let mut opens = None;
    past.each(&[BOOTSTRAP.to_vec()], &|_| true, &mut |one| {
        let is_own = keys.iter().any(|key| key.as_bytes() == one.key);
        opens = Some(is_own || opens == Some(true));
        ControlFlow::Continue(())
    })?;
    Ok(opens)
}
