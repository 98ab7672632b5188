//! Gathers this node's part of the facts for a decision about the whole cluster.

use crate::console::Console;
use crate::coordinator::protocol::{ClusterContents, SourceQuery};
use crate::data_history;
use crate::decision::facts::{
    Candidate, JournaledRestore, MemberData, NodeFacts, Operation, OtherBackup, ValidatedOptions,
};
use crate::diagnosis::{BestLocalBackup, LocalMemberState};
use crate::error::Result;
use crate::inspect::node_and_peers::{NodeSurvey, latest_backup, salvage, survey, with_resolver};
use crate::inspect::{cluster_identity, component_logs, recovery_options};
use crate::journal::Journal;
use crate::journal::plan::{History, PlannedSource, RollForwardTarget};
use crate::local_node::LocalNode;
use crate::restore_request::RestoreFrom;
use etcd_client::{AlarmKind, MemberClient};
use kubernetes_objects::cluster_namespace_key;
use repository::change_log::taken_at;
use repository::directory::RepositoryEntry;
use restore::recovery_options::ranking::{RecoveryOption, RecoveryOptionSource};
use restore::{Caveat, CaveatKind, RestoreSource, describe_backup, point_in_time_caveats};
use std::path::Path;

/// How many node names are shown during the pause.
const MAX_LISTED_NODES: i64 = 20;

/// Makes `node` describe the member that has served clients, rather than the one before it.
fn forget_served_operation(node: &mut LocalNode) {
    node.journal.take_if(|journal| journal.has_served());
}

/// Surveys the node, including the history of its data.
pub(crate) async fn survey_fully(node: &LocalNode) -> NodeSurvey {
    let mut survey = survey(node).await;
    let mut journals = node.journal_file.list_archived();
    // `node` may have forgotten it.
    journals.extend(node.journal_file.read().ok().flatten());
    survey.facts.restores = journals.iter().filter_map(served_restore).collect();
    survey.facts.data = member_data(node, &survey);
    survey
}

pub(crate) async fn gather(mut node: LocalNode) -> Result<NodeFacts> {
    let journal = node.journal.clone();
    forget_served_operation(&mut node);
    let survey = survey_fully(&node).await;
    let is_silent = matches!(survey.facts.member, LocalMemberState::Silent { .. });
    let has_quorum = matches!(survey.facts.member, LocalMemberState::Quorum { .. });
    let components = node.control_plane.components.iter();
    let stopped = components.filter(|one| {
        let processes = node.manager.processes(&one.started_by, &one.command);
        processes.is_ok_and(|processes| processes.is_empty())
    });
    let mut alarms = Vec::new();
    if has_quorum {
        alarms = MemberClient::connect(&node.local_connection())
            .await?
            .alarms()
            .await?;
    }
    let has_alarm = |kind| alarms.iter().any(|alarm| alarm.kind == kind);
    let etcd = node.etcd_component()?;
    Ok(NodeFacts {
        peer_urls: node.peer_urls(),
        cas: cluster_identity::etcd_ca_fingerprints(&node),
        has_controllers: node.has_controllers(),
        other_backups: other_backups(&node, &survey),
        has_corrupt_alarm: has_alarm(AlarmKind::Corrupt),
        has_no_space_alarm: has_alarm(AlarmKind::NoSpace),
        etcd_error: (is_silent && node.journal.is_none())
            .then(|| component_logs::last_fatal_error(etcd))
            .flatten(),
        stopped: stopped.map(|one| one.component.name().into()).collect(),
        operation: journal.map(|journal| Operation {
            kind: journal.operation,
            next: journal.next,
            is_undone: journal.is_undone,
            had_quorum: journal.had_quorum,
            cluster_id: journal.cluster_id,
            plan: journal.plan,
        }),
        ..survey.facts.to_facts()
    })
}

fn other_backups(node: &LocalNode, survey: &NodeSurvey) -> Vec<OtherBackup> {
    let best = survey.facts.backup.as_ref().map(BestLocalBackup::to_facts);
    let others = latest_backup(node).map_or_else(Vec::new, |latest| latest.others);
    let describe = |entry: &RepositoryEntry| {
        let (path, record) = (node.backup_path.join(&entry.name), entry.metadata()?);
        let history = cluster_identity::backup_history(node, &path, Some(record));
        Some(OtherBackup {
            name: entry.name.clone(),
            description: describe_backup(record),
            is_reset: best
                .as_ref()?
                .shows_reset(&history, Some(record.snapshot.revision)),
        })
    };
    others.iter().filter_map(describe).collect()
}

fn member_data(node: &LocalNode, survey: &NodeSurvey) -> Option<MemberData> {
    if let LocalMemberState::Quorum { revision, .. } | LocalMemberState::NoQuorum { revision } =
        survey.facts.member
    {
        return Some(MemberData {
            history: survey.facts.cluster.history.clone(),
            revision,
            applied: revision,
            term: None,
        });
    }
    // A member that waits for quorum after a restart holds its files but does not respond.
    let old = survey.old.clone().or_else(|| salvage(node))?;
    // Reading the UID is slow, and a plan has already decided to replace the data.
    let keys = match node
        .journal
        .as_ref()
        .and_then(|journal| journal.plan.as_ref())
    {
        None => cluster_identity::namespace_keys(node),
        Some(_) => Vec::new(),
    };
    // A wiped member that fails to start leaves an empty database without a WAL.
    let is_leftover = old.cluster_id.is_none() && old.facts.last_record == 0;
    (!old.was_removed() && !is_leftover).then(|| MemberData {
        history: data_history::of_stopped(&old, &keys),
        revision: old.revision,
        applied: old.facts.current_revision,
        term: Some(old.last_term),
    })
}

fn served_restore(journal: &Journal) -> Option<JournaledRestore> {
    (journal.operation.is_restore() && journal.has_served()).then_some(JournaledRestore {
        cluster_id: journal.cluster_id.clone()?,
        start_revision: journal.revision?,
        at: journal.started_at,
        selection: journal.plan.as_ref().map(|plan| plan.selection.clone()),
    })
}

/// Validates what this node can offer for `query`.
pub(crate) async fn validate(
    mut node: LocalNode,
    query: &SourceQuery,
    console: &dyn Console,
) -> ValidatedOptions {
    forget_served_operation(&mut node);
    let from = RestoreFrom::from(query);
    if matches!(from, RestoreFrom::Newest) {
        return newest_options(&node, console).await;
    }
    match specific_option(&node, &from, console) {
        Ok(candidate) => ValidatedOptions {
            candidates: vec![candidate],
            problem: None,
        },
        Err(error) => ValidatedOptions {
            candidates: Vec::new(),
            problem: Some(error.to_string()),
        },
    }
}

async fn newest_options(node: &LocalNode, console: &dyn Console) -> ValidatedOptions {
    let facts = survey(node).await.facts;
    let latest = facts.backup.as_ref().map(|backup| backup.name.as_str());
    // The files of a member with quorum change while they are read.
    let is_changing = matches!(facts.member, LocalMemberState::Quorum { .. });
    let member = (!is_changing).then(|| node.old_data_dirs());
    let checks = recovery_options::source_check_options(node, None);
    let mut options = recovery_options::find(node, latest, member, checks, console).all;
    // The plan itself announces the loss of an empty cluster.
    for option in options.iter_mut().filter(|_| facts.is_reset()) {
        option
            .caveats
            .retain(|caveat| caveat.kind != CaveatKind::PreviousHistory);
    }
    let keys = cluster_identity::namespace_keys(node);
    let own = salvage(node).filter(|_| !is_changing);
    let own = own.map(|old| data_history::of_stopped(&old, &keys));
    let candidates = options.iter().filter_map(|option| {
        let Some(name) = option.source.backup() else {
            let database_only = option.source == RecoveryOptionSource::Database;
            return candidate(
                node,
                option,
                PlannedSource::Member { database_only },
                own.clone()?,
            );
        };
        let path = std::path::absolute(node.backup_path.join(name)).ok()?;
        let record = RestoreSource::open(&path).ok()?.record;
        let history = cluster_identity::backup_history(node, &path, record.as_ref());
        let source = PlannedSource::Backup {
            path: path.to_str()?.into(),
            later: RollForwardTarget::from_option(option),
        };
        candidate(node, option, source, history)
    });
    let unusable = options.iter().find(|option| option.is_unusable());
    ValidatedOptions {
        candidates: candidates.collect(),
        problem: unusable.map(|option| format!("{} was {}", option.source, option.verdict)),
    }
}

fn candidate(
    node: &LocalNode,
    option: &RecoveryOption,
    source: PlannedSource,
    history: History,
) -> Option<Candidate> {
    let revision = option.revision.or(option.unreplayed_to)?;
    let (_, is_verified, completeness) = option.rank();
    let unverified = (!is_verified).then(|| format!("the keys are {}", option.verdict));
    Some(Candidate {
        source,
        label: option.source.to_string(),
        history,
        revision,
        committed: option.committed.unwrap_or(revision),
        time: option.time,
        term: option.raft_term,
        is_valid: option.is_valid(),
        preference: (is_verified, completeness),
        is_inexact: option.caveats.iter().any(Caveat::affects_keys),
        warnings: messages(node, &option.caveats)
            .into_iter()
            .chain(unverified)
            .collect(),
    })
}

/// Returns the caveats that are worth reading during an outage. Clients renew their leases, and
/// Kubernetes does not need etcd's users.
fn messages(node: &LocalNode, caveats: &[Caveat]) -> Vec<String> {
    let relevant = caveats.iter().filter(|caveat| match caveat.kind {
        CaveatKind::Leases => false,
        CaveatKind::Authentication => {
            node.api_server_component().is_none() || node.local_connection().user.is_some()
        }
        _ => true,
    });
    relevant.map(|caveat| caveat.message.clone()).collect()
}

fn specific_option(
    node: &LocalNode,
    from: &RestoreFrom,
    console: &dyn Console,
) -> Result<Candidate> {
    let mut resolved = with_resolver(node, |resolver| from.resolve(&resolver))?;
    let path = std::path::absolute(&resolved.backup)?;
    let mut source = RestoreSource::open(&path)?;
    let monitor = console.progress();
    recovery_options::source_check_options(node, None).verify(&source, &*monitor)?;
    source.point.clone_from(&resolved.point);
    let caveats = point_in_time_caveats(&source, &*monitor)?;
    resolved.caveats.extend(caveats);
    let revision = source.facts()?.current_revision;
    let name = path.file_name().map_or(path.as_path(), Path::new).display();
    let has_changes = resolved.point.is_some() && !resolved.is_in_history;
    let as_is = source.record.as_ref().filter(|_| resolved.point.is_none());
    Ok(Candidate {
        label: format!(
            "backup {name}{}",
            if has_changes { " + change log" } else { "" }
        ),
        history: cluster_identity::backup_history(node, &path, source.record.as_ref()),
        source: PlannedSource::Backup {
            path: path.to_string_lossy().into(),
            later: RollForwardTarget::from_resolved(&resolved),
        },
        revision,
        committed: revision,
        time: resolved.at.or(as_is.map(taken_at)),
        term: None,
        is_valid: true,
        preference: (true, 0),
        is_inexact: resolved.caveats.iter().any(Caveat::affects_keys),
        warnings: messages(node, &resolved.caveats),
    })
}

/// Lists the Nodes and counts the Pods in this node's member.
pub(crate) async fn list_contents(node: &LocalNode) -> Result<ClusterContents> {
    let server = node.control_plane.api_server.as_ref();
    let namespace = cluster_namespace_key(server.map_or("", |server| &server.etcd_prefix));
    let root = namespace.trim_end_matches("namespaces/kube-system");
    let member = MemberClient::connect(&node.local_connection()).await?;
    // The API server stores Nodes under their former name.
    let (nodes, pods) = (format!("{root}minions"), format!("{root}pods"));
    let (nodes, node_count) = member.list_directory(&nodes, MAX_LISTED_NODES).await?;
    let (_, pod_count) = member.list_directory(&pods, 1).await?;
    Ok(ClusterContents {
        nodes,
        node_count,
        pod_count,
    })
}
