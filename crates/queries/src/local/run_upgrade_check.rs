//! Passes the newest backup, its control-plane archive and the change log to the upgrade check.

use super::history_source::LocalHistory;
use super::object_decoder::ObjectDecoder;
use crate::error::{QueryError, Result};
use crate::query::ObjectSelector;
use crate::result_line::{display_name, wire_name};
use disk::regular_file::decode_text;
use jiff::Timestamp;
use kubernetes_objects::object_selection::{ALL, ObjectSelection};
use kubernetes_objects::stored::parse_encryption_prefix;
use kubernetes_objects::{ObjectIdentity, parse_type_meta};
use platform::rancher::bootstrap_key;
use policy::metadata::V2_DATA_NOTE;
use repository::directory::{Repository, RepositoryEntry};
use repository::timeline::PointInTime;
use restore::RestoreSource;
use serde_json::Value;
use state_view::{ChangeHistory, KeyScope, PastKeyValue, StateView};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use upgrade_check::{
    EtcdCheckInput, EtcdMemberSummary, KubernetesVersion, ObservedObject, UpgradeCheckFirstPass,
    UpgradeCheckInput, UpgradeChecker, UpgradeReport,
};

/// The path of the k3s and RKE2 cluster token, relative to the data directory.
const TOKEN_PATH: &str = "/server/token";
const BOOTSTRAP_PREFIX: &[u8] = b"/bootstrap/";

/// An object from a backup, decoded only as far as the check needs.
struct ScannedObject {
    key: ObjectIdentity,
    api_version: String,
    kind: String,
    object: Option<Value>,
}

impl ScannedObject {
    fn observed(&self) -> ObservedObject<'_> {
        ObservedObject {
            resource: &self.key.resource,
            namespace: self.key.namespace.as_deref(),
            name: &self.key.name,
            api_version: &self.api_version,
            kind: &self.kind,
            decoded: self.object.as_ref(),
        }
    }
}

/// An object that cannot be decrypted.
struct Undecryptable(ObjectIdentity);

struct ObjectScanner<'r> {
    selection: &'r ObjectSelection,
    decoder: &'r ObjectDecoder,
}

impl ObjectScanner<'_> {
    /// Returns `None` for a key that is not an object.
    fn read(
        &self,
        entry: &PastKeyValue<'_>,
        wants: &dyn Fn(&ObservedObject<'_>) -> bool,
    ) -> Result<Option<ScannedObject>, Undecryptable> {
        let Some(key) = self.selection.selects(entry.key) else {
            return Ok(None);
        };
        if let Some((api_version, kind)) = parse_type_meta(entry.value) {
            let scanned = ScannedObject {
                api_version: api_version.into(),
                kind: kind.into(),
                key,
                object: None,
            };
            if !wants(&scanned.observed()) {
                return Ok(Some(scanned));
            }
            let read = self.decoder.read(entry.key, entry.value, entry.revision);
            let object = read.ok().map(|read| read.object);
            return Ok(Some(ScannedObject { object, ..scanned }));
        }
        let Ok(read) = self.decoder.read(entry.key, entry.value, entry.revision) else {
            return match parse_encryption_prefix(entry.value) {
                Some(_) => Err(Undecryptable(key)),
                None => Ok(None),
            };
        };
        let text = |field: &str| {
            let text = read.object.get(field).and_then(Value::as_str);
            text.unwrap_or_default().to_string()
        };
        Ok(Some(ScannedObject {
            api_version: text("apiVersion"),
            kind: text("kind"),
            key,
            object: Some(read.object),
        }))
    }
}

/// Runs the upgrade check on the data on disk, without asking the server for recent changes.
pub fn check_upgrade(
    history: &LocalHistory,
    to: Option<KubernetesVersion>,
) -> Result<UpgradeReport> {
    let everything = ObjectSelector {
        resources: vec![ALL.into()],
        namespace: None,
        selector: None,
    };
    let selection = history.selection(&everything, PointInTime::Newest)?;
    let prefixes = selection.prefixes();
    let past = history.state_at(PointInTime::Newest, KeyScope::Prefixes(&prefixes))?;
    let decoder = history.decoder()?;
    let scanner = ObjectScanner {
        selection: &selection,
        decoder: &decoder,
    };
    let is_wanted = |path: &str| UpgradeChecker::wants_file(path) || path.ends_with(TOKEN_PATH);
    let newest = history
        .repository()
        .map(open_newest_backup)
        .transpose()?
        .flatten();
    let source = newest.as_ref().unwrap_or(past.source());
    let files = source.read_archived_files(&is_wanted)?.into_iter();
    let files = files.map(|(path, content)| (path, decode_text(content)));
    let files: BTreeMap<_, _> = files.collect();
    let mut survey = UpgradeCheckFirstPass::new(collect_facts(&past, source, &files)?);
    let in_first_pass = |key: &[u8]| {
        let object = selection.selects(key);
        object.is_some_and(|entry| {
            UpgradeCheckFirstPass::wants(&entry.resource, entry.namespace.as_deref(), &entry.name)
        })
    };
    past.for_each_key(&prefixes, &in_first_pass, &mut |entry| {
        // Unreadable objects are reported in the second pass.
        if let Ok(Some(scanned)) = scanner.read(&entry, &|_| true) {
            survey.observe(&scanned.observed());
        }
        ControlFlow::Continue(())
    })?;
    let mut check = survey.upgrade_to(to).map_err(QueryError::UnknownUpgrade)?;
    past.for_each_key(&prefixes, &|_| true, &mut |entry| {
        match scanner.read(&entry, &|observed| check.wants(observed)) {
            Ok(Some(scanned)) => check.observe(&scanned.observed()),
            Ok(None) => {}
            Err(Undecryptable(key)) => check.record_unreadable(&display_name(&wire_name(&key))),
        }
        ControlFlow::Continue(())
    })?;
    if let Some(repository) = history.repository() {
        scan_earlier_versions(&mut check, &ChangeHistory::open(repository)?, &scanner)?;
    }
    Ok(check.into_report(&files))
}

/// Passes earlier versions of the flagged objects from the change log to the check.
fn scan_earlier_versions(
    check: &mut UpgradeChecker,
    changes: &ChangeHistory,
    scanner: &ObjectScanner<'_>,
) -> Result<()> {
    if let Some((resource, since)) = check.needed_history() {
        for root in &scanner.selection.roots {
            let prefix = format!("{root}{resource}/").into_bytes();
            changes.for_each_change(&prefix, (since, Timestamp::MAX), &mut |change| {
                let entry = PastKeyValue {
                    lease: change.lease,
                    key: change.key,
                    revision: change.revision,
                    value: change.value.unwrap_or_default(),
                    version: change.version,
                };
                if let Ok(Some(scanned)) = scanner.read(&entry, &|_| true) {
                    check.observe_earlier(&scanned.observed());
                }
                ControlFlow::Continue(())
            })?;
        }
    }
    Ok(())
}

/// Opens the newest usable backup. The objects may come from an older one if nothing changed.
fn open_newest_backup(repository: &Repository) -> Result<Option<RestoreSource>> {
    let entries = repository.entries_local_first()?;
    let is_verified = |entry: &&RepositoryEntry| {
        let record = entry.metadata();
        record.is_some_and(|record| record.problem().is_none())
    };
    let newest = entries.iter().find(is_verified);
    let source = newest.map(|entry| RestoreSource::open(&repository.root().join(&entry.name)));
    Ok(source.transpose()?)
}

fn collect_facts(
    past: &StateView,
    source: &RestoreSource,
    files: &BTreeMap<String, String>,
) -> Result<UpgradeCheckInput> {
    let record = source.record.as_ref();
    let database = source.facts()?;
    let stored = database.membership.map(|membership| {
        let members = membership
            .members
            .into_iter()
            .map(|member| EtcdMemberSummary {
                id: member.id,
                name: member.name,
                is_learner: member.is_learner,
            });
        members.collect()
    });
    let listed = record.and_then(|record| {
        let members = record.members.iter().map(|member| {
            Some(EtcdMemberSummary {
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
    Ok(UpgradeCheckInput {
        node: record.map_or_else(|| "this snapshot".into(), |record| record.node.clone()),
        now,
        at: past.at.unwrap_or(now),
        etcd: EtcdCheckInput {
            version: record
                .map(|record| record.member.etcd_version.clone())
                .or(database.cluster_version),
            listed,
            stored,
            downgrade: database.downgrade,
            has_v2_data: record
                .is_some_and(|record| record.not_backed_up.iter().any(|note| note == V2_DATA_NOTE)),
        },
        token_matches: token_matches_bootstrap(past, files)?,
        missing_files_reason: (!has_archive).then(|| "no control-plane archive found".into()),
    })
}

/// Checks that the archived token matches the bootstrap data that new k3s and RKE2 servers read
/// from etcd. Returns `None` if either is absent.
fn token_matches_bootstrap(
    past: &StateView,
    files: &BTreeMap<String, String>,
) -> Result<Option<bool>> {
    let tokens = files.iter().filter(|(path, _)| path.ends_with(TOKEN_PATH));
    let keys: Vec<_> = tokens.map(|(_, token)| bootstrap_key(token)).collect();
    if keys.is_empty() {
        return Ok(None);
    }
    let mut matches_token = None;
    past.for_each_key(&[BOOTSTRAP_PREFIX.to_vec()], &|_| true, &mut |entry| {
        let is_own = keys.iter().any(|key| key.as_bytes() == entry.key);
        matches_token = Some(is_own || matches_token == Some(true));
        ControlFlow::Continue(())
    })?;
    Ok(matches_token)
}
