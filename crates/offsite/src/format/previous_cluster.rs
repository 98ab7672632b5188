//! Derives the lineage of a previous incarnation's final backup from the backup's name. Any reader
//! can thus recognize such a backup, and a node that lost its state can see that it exists.

use crate::format::object_key::{Holder, Key, Kind, LineageId};

impl LineageId {
    /// Returns the lineage of a final backup. `recipients` is the fingerprint of the public keys.
    #[must_use]
    pub fn of_former(cluster: u64, node: &str, backup: &str, recipients: &str) -> Self {
        let Holder { node, .. } = Holder::of(cluster, node, LineageId(0));
        let visible = mark(cluster, &node, backup);
        // A user who replaces a lost private key needs this backup uploaded again for the new one.
        LineageId(u64::from(visible) << 32 | u64::from(first(recipients)))
    }
}

impl Key {
    /// Returns whether this is the manifest of a previous incarnation's final backup.
    #[must_use]
    pub fn is_last_of_former(&self) -> bool {
        let Kind::Manifest { backup, .. } = &self.kind else {
            return false;
        };
        let LineageId(lineage) = self.holder.lineage;
        lineage >> 32 == u64::from(mark(self.holder.cluster, &self.holder.node, backup))
    }
}

fn mark(cluster: u64, node: &str, backup: &str) -> u32 {
    first(&format!("former/{cluster:016x}/{node}/{backup}"))
}

fn first(text: &str) -> u32 {
    let hash = blake3::hash(text.as_bytes());
    let bytes = hash.as_bytes().first_chunk().copied();
    u32::from_be_bytes(bytes.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_copy_of_a_former_life_is_known_by_its_name_and_others_are_not() {
        let name = |lineage: LineageId| {
            let LineageId(lineage) = lineage;
            format!(
                "m/manifest/0000000000000001/n_-{lineage:016x}/20270102T150405Z/2026-12-21_030000-r7.age"
            )
        };
        let of = |recipients| LineageId::of_former(1, "n/", "2026-12-21_030000", recipients);
        let key = |lineage| Key::parse_short(&name(lineage)).unwrap();
        assert_ne!(of("a"), of("b"));
        for recipients in ["", "a"] {
            assert!(key(of(recipients)).is_last_of_former());
        }
        assert!(!key(LineageId(7)).is_last_of_former());
        let other = LineageId::of_former(1, "n/", "2026-12-21_030001", "a");
        assert!(!key(other).is_last_of_former());
    }
}
