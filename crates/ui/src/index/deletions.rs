//! Groups changes into deletions. With finalizers, one deletion spans many changes, and that of a
//! namespace includes its contents.

use super::entries::IndexedChange;
use queries::browse::{ChangeId, ChangeKind};
use std::collections::HashMap;

#[derive(Debug, Clone)]
pub(crate) struct Deletion {
    /// The first change. If it is `Finalized`, the start of the deletion is not in the index.
    pub(crate) start: IndexedChange,
    pub(crate) is_finished: bool,
    /// The start of the namespace deletion that this one is part of.
    pub(crate) parent: Option<ChangeId>,
    pub(crate) children: usize,
}

/// Returns the deletions in sorted changes, oldest first.
pub(crate) fn find(changes: &[IndexedChange]) -> Vec<Deletion> {
    let mut deletions: Vec<Deletion> = Vec::new();
    for changes in changes.chunk_by(|change, next| change.id.incarnation == next.id.incarnation) {
        // The positions of unfinished deletions.
        let mut objects: HashMap<usize, usize> = HashMap::new();
        let mut namespaces: HashMap<&str, usize> = HashMap::new();
        for change in changes
            .iter()
            .filter(|change| change.kind != ChangeKind::Updated)
        {
            let object = &change.object;
            if let Some(started) = objects
                .remove(&object.number)
                .and_then(|position| deletions.get_mut(position))
            {
                started.is_finished = true;
                if object.is_namespace() {
                    namespaces.remove(&*object.name);
                }
                if change.kind.is_removal() {
                    continue;
                }
            }
            if change.kind == ChangeKind::Created {
                continue;
            }
            let parent = namespaces
                .get(&*object.namespace)
                .and_then(|position| deletions.get_mut(*position));
            let parent = parent.map(|parent| {
                parent.children += 1;
                parent.start.id
            });
            if change.kind == ChangeKind::Terminating {
                objects.insert(object.number, deletions.len());
                if object.is_namespace() {
                    namespaces.insert(&object.name, deletions.len());
                }
            }
            deletions.push(Deletion {
                start: change.clone(),
                is_finished: change.kind.is_removal(),
                parent,
                children: 0,
            });
        }
    }
    deletions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::entries::IndexedObject;
    use ChangeKind::{Created, Deleted, Finalized, Terminating, Updated};
    use queries::browse::{ObjectRef, RecordedChange};

    #[test]
    fn namespace_includes_only_what_was_deleted_while_it_was_terminating() {
        let shop = IndexedObject::new(
            0,
            ObjectRef {
                resource: "namespaces".into(),
                name: "shop".into(),
                ..ObjectRef::default()
            },
        );
        let web = IndexedObject::new(
            1,
            ObjectRef {
                namespace: "shop".into(),
                ..ObjectRef::default()
            },
        );
        let story = [
            (&web, Deleted),
            (&web, Created),
            (&shop, Terminating),
            (&web, Terminating),
            (&web, Finalized),
            (&shop, Updated),
            (&shop, Finalized),
            (&shop, Created),
            (&web, Created),
            (&web, Terminating),
        ];
        let changes = story
            .into_iter()
            .zip(1..)
            .map(|((object, kind), revision)| IndexedChange {
                object: object.clone(),
                record: RecordedChange {
                    id: ChangeId {
                        incarnation: 1,
                        revision,
                    },
                    kind,
                    ..RecordedChange::default()
                },
            });
        let found = find(&Vec::from_iter(changes)).into_iter().map(|deletion| {
            (
                deletion.start.id.revision,
                deletion.parent.map(|id| id.revision),
                deletion.is_finished,
            )
        });
        assert_eq!(
            Vec::from_iter(found),
            [
                (1, None, true),
                (3, None, true),
                (4, Some(3), true),
                (10, None, false)
            ]
        );
    }
}
