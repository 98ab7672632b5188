//! Derives the lineage of a previous incarnation's final backup from the backup's name. Any reader
//! can thus recognize such a backup, and a node that lost its state can see that it exists.

use crate::format::object_key::{
    OffsiteObjectKey, OffsiteObjectKind, UploadLineage, UploadLineageId,
};

impl UploadLineageId {
    /// Returns the lineage of a final backup. `recipients` is the fingerprint of the public keys.
    #[must_use]
    pub fn for_final_backup(cluster: u64, node: &str, backup: &str, recipients: &str) -> Self {
        let UploadLineage { node, .. } = UploadLineage::new(cluster, node, UploadLineageId(0));
        let tag = final_backup_tag(cluster, &node, backup);
        // A user who replaces a lost private key needs this backup uploaded again for the new one.
        UploadLineageId(u64::from(tag) << 32 | u64::from(hash_prefix(recipients)))
    }
}

impl OffsiteObjectKey {
    /// Returns whether this is the manifest of a previous incarnation's final backup.
    #[must_use]
    pub fn is_final_backup(&self) -> bool {
        let OffsiteObjectKind::Manifest { backup, .. } = &self.kind else {
            return false;
        };
        let UploadLineageId(lineage) = self.lineage.id;
        lineage >> 32
            == u64::from(final_backup_tag(
                self.lineage.cluster,
                &self.lineage.node,
                backup,
            ))
    }
}

fn final_backup_tag(cluster: u64, node: &str, backup: &str) -> u32 {
    hash_prefix(&format!("former/{cluster:016x}/{node}/{backup}"))
}

fn hash_prefix(text: &str) -> u32 {
    let hash = blake3::hash(text.as_bytes());
    let bytes = hash.as_bytes().first_chunk().copied();
    u32::from_be_bytes(bytes.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn final_backup_is_recognized_by_name() {
        let name = |lineage: UploadLineageId| {
            let UploadLineageId(lineage) = lineage;
            format!(
                "m/manifest/0000000000000001/n_-{lineage:016x}/20270102T150405Z/2026-12-21_030000-r7.age"
            )
        };
        let of = |recipients| {
            UploadLineageId::for_final_backup(1, "n/", "2026-12-21_030000", recipients)
        };
        let key = |lineage| OffsiteObjectKey::parse_relative(&name(lineage)).unwrap();
        assert_ne!(of("a"), of("b"));
        for recipients in ["", "a"] {
            assert!(key(of(recipients)).is_final_backup());
        }
        assert!(!key(UploadLineageId(7)).is_final_backup());
        let other = UploadLineageId::for_final_backup(1, "n/", "2026-12-21_030001", "a");
        assert!(!key(other).is_final_backup());
    }
}
