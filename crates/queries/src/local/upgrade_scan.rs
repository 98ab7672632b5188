//! Passes the newest backup, its control-plane archive and the change log to the upgrade check.

use super::decoder::Decoder;
use super::source::LocalHistory;
use crate::error::{QueryError, Result};
use crate::line::{display_name, name_of};
use crate::query::ObjectSelector;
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
use upgrade_check::{Answer, Check, Etcd, Facts, Member, Seen, Survey, Version};

/// The path of the k3s and RKE2 cluster token, relative to the data directory.
const TOKEN: &str = "/server/token";
const BOOTSTRAP: &[u8] = b"/bootstrap/";

/// An object from a backup, decoded only as far as the check needs.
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

struct Pieces<'r> {
    selection: &'r Selection,
    decoder: &'r Decoder,
}

impl Pieces<'_> {
    /// Returns `None` for a key that is not an object, and fails with the object's name if it
    /// cannot be decrypted.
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
            let read = self.decoder.read(one.key, one.value, one.revision);
            let object = read.ok().map(|read| read.object);
            return Ok(Some(Piece { object, ..piece }));
        }
        let Ok(read) = self.decoder.read(one.key, one.value, one.revision) else {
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

/// Runs the upgrade check on the data on disk, without asking the server for recent changes.
pub fn check_upgrade(history: &LocalHistory, to: Option<Version>) -> Result<Answer> {
    let everything = ObjectSelector {
        what: vec![ALL.into()],
        namespace: None,
        selector: None,
    };
    let selection = history.selection(&everything, When::Newest)?;
    let prefixes = selection.prefixes();
    let past = history.past(When::Newest, About::Prefixes(&prefixes))?;
    let decoder = history.decoder()?;
    let pieces = Pieces {
        selection: &selection,
        decoder: &decoder,
    };
    let is_wanted = |path: &str| Check::wants_file(path) || path.ends_with(TOKEN);
    let newest = history.repository().map(newest_of).transpose()?.flatten();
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
        // Unreadable objects are reported in the second pass.
        if let Ok(Some(piece)) = pieces.read(&one, &|_| true) {
            survey.see(&piece.seen());
        }
        ControlFlow::Continue(())
    })?;
    let mut check = survey.upgrade_to(to).map_err(QueryError::UnknownUpgrade)?;
    past.each(&prefixes, &|_| true, &mut |one| {
        match pieces.read(&one, &|seen| check.wants(seen)) {
            Ok(Some(piece)) => check.see(&piece.seen()),
            Ok(None) => {}
            Err(name) => check.cannot_read(&name),
        }
        ControlFlow::Continue(())
    })?;
    if let Some(repository) = history.repository() {
        see_earlier(&mut check, &Changes::of(repository)?, &pieces)?;
    }
    Ok(check.answer(&files))
}

/// Passes earlier versions of the flagged objects from the change log to the check.
fn see_earlier(check: &mut Check, changes: &Changes, pieces: &Pieces<'_>) -> Result<()> {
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

/// Opens the newest usable backup. The objects may come from an older one if nothing changed.
fn newest_of(repository: &Repository) -> Result<Option<Source>> {
    let entries = repository.entries_local_first()?;
    let is_proven = |entry: &&Entry| {
        let record = entry.record();
        record.is_some_and(|record| record.problem().is_none())
    };
    let newest = entries.iter().find(is_proven);
    let source = newest.map(|entry| Source::open(&repository.root().join(&entry.name)));
    Ok(source.transpose()?)
}

fn facts(past: &Past, source: &Source, files: &BTreeMap<String, String>) -> Result<Facts> {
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

/// Checks that the archived token matches the bootstrap data that new k3s and RKE2 servers read
/// from etcd. Returns `None` if either is absent.
fn opens_bootstrap(past: &Past, files: &BTreeMap<String, String>) -> Result<Option<bool>> {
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
