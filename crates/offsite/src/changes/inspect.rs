//! Determines whether new changes are urgent, and whether an existing backup can restore them.

use change_log::{LogPosition, LogRecordKind, Segment, SegmentError};
use kubernetes_objects::stored::parse_encryption_prefix;
use kubernetes_objects::{is_user_change, parse_type_meta};
use repository::change_log::maintenance::is_ephemeral_key;
use std::collections::BTreeSet;

/// Decoding takes many times the size of a value in memory. A larger one counts as urgent.
const MAX_COMPARED_BYTES: usize = 128 << 10;
/// Bounds the memory and the backups that values which merely look encrypted can cause.
const MAX_ENCRYPTION_KEYS: usize = 256;
/// The API server's own bookkeeping (kubernetes/apiserver: `pkg/storage/etcd3/compact.go` and
/// `pkg/reconcilers/peer_endpoint_lease.go`).
const COMPACTION_KEY: &[u8] = b"compact_rev_key";
const PEER_LEASES: &[u8] = b"/registry/peerserverleases/";

#[derive(Default)]
pub(super) struct Inspection {
    pub(super) is_urgent: bool,
    /// The first and last revision that only a newer backup can restore.
    pub(super) unrestorable: Option<(i64, i64)>,
}

impl Inspection {
    /// Adds the changes after a position. `known_keys` names the API server's encryption keys that
    /// a backup has, or has already been requested for.
    pub(super) fn add(
        &mut self,
        segment: &Segment<'_>,
        after: LogPosition,
        known_keys: &mut BTreeSet<String>,
    ) -> Result<(), SegmentError> {
        let (mut records, mut new_keys) = (segment.records(b"")?, BTreeSet::new());
        let mut previous = (Vec::new(), None::<Vec<u8>>);
        while let Some(record) = records.current() {
            let value = record
                .value()
                .filter(|value| value.len() <= MAX_COMPARED_BYTES);
            if !after.includes(record.revision) {
                let old = previous.1.as_deref().filter(|_| previous.0 == record.key);
                self.is_urgent = self.is_urgent || is_urgent(record.key, old, value);
                let key = record
                    .value()
                    .and_then(parse_encryption_prefix)
                    .map(|prefix| prefix.key);
                let key = key.filter(|key| {
                    !known_keys.contains(key)
                        && known_keys.len() + new_keys.len() < MAX_ENCRYPTION_KEYS
                });
                if key.is_some() || record.kind == LogRecordKind::PutWithoutValue {
                    let revision = record.revision.main;
                    let (first, last) = self.unrestorable.unwrap_or((revision, revision));
                    self.unrestorable = Some((first.min(revision), last.max(revision)));
                }
                new_keys.extend(key);
            }
            previous = (record.key.to_vec(), value.map(<[u8]>::to_vec));
            records.advance()?;
        }
        known_keys.append(&mut new_keys);
        Ok(())
    }
}

fn is_urgent(key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) -> bool {
    // The type also identifies Events and Leases under a custom --etcd-prefix.
    let is_ephemeral = is_ephemeral_key(key)
        || key == COMPACTION_KEY
        || key.starts_with(PEER_LEASES)
        || matches!(
            new.or(old).and_then(parse_type_meta),
            Some(("v1", "Event") | ("coordination.k8s.io/v1", "Lease"))
        );
    !is_ephemeral && is_user_change(old, new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_events_leases_and_status_updates_can_wait() {
        let object = |kind: &str, spec: u8, status: u8| {
            Some(format!(
                r#"{{"apiVersion":"x.io/v1","kind":"{kind}","spec":{spec},"status":{status}}}"#
            ))
        };
        for (key, old, new, expected) in [
            ("/registry/x", object("X", 1, 1), object("X", 1, 2), false),
            ("/registry/x", object("X", 1, 1), object("X", 2, 1), true),
            ("/registry/x", None, object("Event", 1, 1), true),
            ("/registry/x", object("X", 1, 1), None, true),
            ("/registry/leases/a/b", None, Some("k8s:enc:".into()), false),
            ("plain", Some("same".into()), Some("same".into()), true),
        ] {
            let [before, after] = [&old, &new].map(|value| value.as_ref().map(String::as_bytes));
            assert_eq!(
                is_urgent(key.as_bytes(), before, after),
                expected,
                "{key} {new:?}"
            );
        }
    }
}
