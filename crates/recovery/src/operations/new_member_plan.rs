//! Plans the new member that a restore builds.

use crate::error::Result;
use crate::inspect::etcd_binary;
use crate::journal::Journal;
use crate::local_node::LocalNode;
use jiff::Timestamp;
use restore::new_cluster::initial_cluster::{InitialCluster, parse_peer_urls};
use restore::new_cluster::revision_bump::{ObservedRevision, RevisionBump};
use restore::new_cluster::token::RestoreId;
use restore::{
    ClusterIdSeed, ObservedRevisionSources, PointInTimeRevision, RestorePlan, RestoreSettings,
    StoppedMemberState, plan_restore, random_restore_id, related_repositories,
};
use std::path::Path;

/// Returns the starting revisions of earlier restores on this node, whose later data may be lost.
fn earlier_restores(node: &LocalNode) -> Vec<ObservedRevision> {
    // A restore that was rolled back never served clients.
    let archived = node.journal_file.list_archived().into_iter();
    let archived = archived.filter(|journal| !journal.is_undone);
    let evidence = archived.filter_map(|journal| {
        Some(ObservedRevision {
            from: format!("a restore on this node at {}", journal.started_at),
            revision: journal.revision?,
            at: Some(journal.started_at),
        })
    });
    evidence.collect()
}

/// Plans the new member. By default it is the only member, has a random cluster token, and starts
/// above every revision that a client may have seen.
pub(super) fn plan_new_member(
    node: &LocalNode,
    journal: &Journal,
    source: &Path,
    is_raw: bool,
) -> Result<RestorePlan> {
    let dirs = node.dirs(&journal.work_dir_name());

    let urls = node.peer_urls();
    let name = node.name();
    let alone: Vec<_> = urls.iter().map(|url| format!("{name}={url}")).collect();
    let (cluster, id, revision) = match &journal.together {
        None => (alone.join(","), random_restore_id()?, None),
        Some(together) => (
            together.members.clone(),
            RestoreId::parse(&together.restore_id)?,
            together.revision,
        ),
    };
    let (old_dir, old_wal) = if dirs.is_old_moved_aside() {
        (dirs.old_data_dir(), dirs.old_wal_dir())
    } else {
        node.old_data_dirs()
    };
    // Ignore an old member that is unreadable or in use. Its revision is checked once it has
    // stopped.
    let is_readable = StoppedMemberState::read(&old_dir, old_wal.as_deref()).is_ok();
    let on_other_nodes = journal.plan.as_ref().map(|plan| ObservedRevision {
        from: "the other control-plane nodes".into(),
        revision: plan.highest_revision,
        at: None,
    });
    let settings = RestoreSettings {
        source: source.into(),
        // The old member's data is never rolled forward.
        point: journal
            .later
            .filter(|_| !is_raw)
            .map(|later| PointInTimeRevision {
                repository: journal
                    .backup
                    .as_ref()
                    .filter(|_| later.is_downloaded)
                    .map_or_else(|| node.backup_path.clone(), Into::into),
                incarnation: later.incarnation,
                revision: later.revision,
            }),
        data_dir: dirs.new_data_dir(),
        wal_dir: dirs.new_wal_dir(),
        name: name.into(),
        cluster: InitialCluster::parse(&cluster)?,
        identity: ClusterIdSeed::Restore {
            id,
            is_given: revision.is_some(),
        },
        bump: revision.map_or(RevisionBump::Auto, RevisionBump::Absolute),
        id: random_restore_id()?.as_str().into(),
        etcd_version: etcd_binary::version(node),
        // A member's database has no SHA-256 trailer.
        skip_hash_check: is_raw || journal.skip_hash_check,
        allow_corrupt_alarm: journal.allow_corrupt_alarm,
        replaces_parent: true,
        revision_sources: ObservedRevisionSources {
            repositories: related_repositories(source, &node.backup_path),
            data_dir: is_readable.then_some(old_dir),
            wal_dir: old_wal.filter(|_| is_readable),
            known: earlier_restores(node)
                .into_iter()
                .chain(on_other_nodes)
                .collect(),
        },
    };
    let advertised = parse_peer_urls("--initial-advertise-peer-urls", &urls.join(","))?;
    Ok(plan_restore(&settings, &advertised, Timestamp::now())?)
}
