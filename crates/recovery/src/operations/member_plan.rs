//! How the new member of a restore is built.

use crate::error::{Result, problem};
use crate::inspect::etcd_binary;
use crate::journal::Journal;
use crate::node::Node;
use jiff::Timestamp;
use restore::new_cluster::initial_cluster::{InitialCluster, peer_urls};
use restore::new_cluster::revision_bump::{Bump, Evidence};
use restore::new_cluster::token::RestoreId;
use restore::{
    Identity, OldMember, Plan, RestorePoint, RestoreSettings, Witnesses, choose, plan, random_id,
};
use std::path::Path;

/// The revisions at which earlier restores on this node began. The data that followed may be lost.
fn earlier_restores(node: &Node) -> Vec<Evidence> {
    // What was undone was never served.
    let ended = node.journal_file.ended().into_iter();
    let ended = ended.filter(|journal| !journal.is_undone);
    let evidence = ended.filter_map(|journal| {
        Some(Evidence {
            from: format!("a restore on this node at {}", journal.started_at),
            revision: journal.revision?,
            at: Some(journal.started_at),
        })
    });
    evidence.collect()
}

/// How the member is built: alone in its cluster if nothing else is said, with a random token, above every revision that anyone may have
/// seen.
pub(super) fn plan_of(node: &Node, journal: &Journal, source: &Path, is_raw: bool) -> Result<Plan> {
    let dirs = node.dirs(&journal.own_dir());
    let source = source
        .to_str()
        .ok_or_else(|| problem!("the source path is not valid UTF-8"))?;
    let chosen = choose(source, &node.backup_path)?;
    let urls = node.peer_urls();
    let name = node.name();
    let alone: Vec<_> = urls.iter().map(|url| format!("{name}={url}")).collect();
    let (cluster, id, revision) = match &journal.together {
        None => (alone.join(","), random_id()?, None),
        Some(together) => (
            together.members.clone(),
            RestoreId::parse(&together.restore_id)?,
            together.revision,
        ),
    };
    let (old_dir, old_wal) = if dirs.has_old() {
        (dirs.old_data_dir(), dirs.old_wal_dir())
    } else {
        node.old_data()
    };
    // One that cannot be read, or is in use, shows nothing. Its revision is compared again when it is stopped.
    let is_readable = OldMember::read(&old_dir, old_wal.as_deref()).is_ok();
    let settings = RestoreSettings {
        source: chosen.path,
        // What the old member has is restored as it is.
        point: journal.later.filter(|_| !is_raw).map(|later| RestorePoint {
            repository: node.backup_path.clone(),
            life: later.life,
            revision: later.revision,
        }),
        data_dir: dirs.new_data_dir(),
        wal_dir: dirs.new_wal_dir(),
        name: name.into(),
        cluster: InitialCluster::parse(&cluster)?,
        identity: Identity::Restore {
            id,
            is_given: revision.is_some(),
        },
        bump: revision.map_or(Bump::Auto, Bump::To),
        id: random_id()?.as_str().into(),
        etcd_version: etcd_binary::version(node),
        // The database of a member has no SHA-256.
        skip_hash_check: is_raw || journal.skip_hash_check,
        allow_corrupt_alarm: journal.allow_corrupt_alarm,
        witnesses: Witnesses {
            repositories: chosen.repositories,
            data_dir: is_readable.then_some(old_dir),
            wal_dir: old_wal.filter(|_| is_readable),
            known: earlier_restores(node),
        },
    };
    let advertised = peer_urls("--initial-advertise-peer-urls", &urls.join(","))?;
    Ok(plan(&settings, &advertised, Timestamp::now())?)
}
