//! Derives the origin record of a restore. Members are restored independently of each other, so the
//! record depends only on inputs that they share.

use etcd_file::new_cluster::DatabaseInfo;
use etcd_file::origin::{HexId, MAX_PARENT_MEMBERS, ParentHistory, RestoreOrigin};
use ring::digest::{Context, SHA256};

/// The inputs of an origin record.
pub(crate) struct PlannedOrigin<'p> {
    /// The source database at the recovery point.
    pub(crate) source: &'p DatabaseInfo,
    /// The incarnation name in the source's metadata.
    pub(crate) first_backup: Option<String>,
    /// Distinguishes this restore from others of the same revision.
    pub(crate) seed: &'p [u8],
    pub(crate) cluster_id: Option<u64>,
    pub(crate) start_revision: i64,
    pub(crate) replaces_parent: bool,
}

impl PlannedOrigin<'_> {
    pub(crate) fn into_record(self) -> RestoreOrigin {
        let (revision, earlier) = (self.source.current_revision, self.source.origin.as_ref());
        let members = self.source.membership.iter().flat_map(|all| &all.members);
        let members = members.take(MAX_PARENT_MEMBERS);
        let members: Vec<_> = members.map(|member| HexId(member.id)).collect();
        // A file from `--to-snapshot` is an intermediate step, not a history.
        let intermediate = earlier.filter(|earlier| {
            self.first_backup.is_none()
                && earlier.cluster_id.is_none()
                && (earlier.start_revision, &earlier.parent.members) == (revision, &members)
        });
        let restore = earlier.map(|earlier| earlier.id);
        let mut hash = Context::new(&SHA256);
        hash.update(self.seed);
        hash.update(&restore.unwrap_or_default().0.to_be_bytes());
        hash.update(&revision.to_be_bytes());
        hash.update(&self.start_revision.to_be_bytes());
        let id = hash.finish().as_ref().first_chunk().copied();
        RestoreOrigin {
            id: HexId(u64::from_be_bytes(id.unwrap_or_default())),
            cluster_id: self.cluster_id.map(HexId),
            start_revision: self.start_revision,
            replaces_parent: self.replaces_parent,
            parent: match intermediate {
                Some(earlier) => earlier.parent.clone(),
                None => ParentHistory {
                    revision,
                    members,
                    restore,
                    first_backup: self.first_backup,
                },
            },
        }
    }
}
