//! Defines the entries of the index, and how search terms match them.

use kubernetes_objects::built_in_resources;
use queries::browse::{ObjectRef, RecordedChange};
use std::ops::Deref;
use std::sync::Arc;

#[derive(Debug)]
pub(crate) struct IndexedObject {
    pub(crate) number: usize,
    object: ObjectRef,
    search_text: String,
}

impl IndexedObject {
    pub(crate) fn new(number: usize, object: ObjectRef) -> Arc<Self> {
        let words = [
            &*object.name,
            &object.namespace,
            &object.kind,
            &object.resource,
        ];
        Arc::new(IndexedObject {
            number,
            search_text: words.join(" ").to_lowercase(),
            object,
        })
    }

    /// Returns the namespace under which the object is listed. A Namespace is listed under itself.
    pub(crate) fn scope(&self) -> &str {
        if self.is_namespace() {
            &self.name
        } else {
            &self.namespace
        }
    }
}

impl Deref for IndexedObject {
    type Target = ObjectRef;
    fn deref(&self) -> &ObjectRef {
        &self.object
    }
}

#[derive(Debug, Clone)]
pub(crate) struct IndexedChange {
    pub(crate) object: Arc<IndexedObject>,
    pub(crate) record: RecordedChange,
}

impl Deref for IndexedChange {
    type Target = RecordedChange;
    fn deref(&self) -> &RecordedChange {
        &self.record
    }
}

/// Words that must all match. Each has the resource that it abbreviates, as `svc` does, if any.
pub(crate) struct SearchTerms(Vec<(String, Option<String>)>);

impl SearchTerms {
    pub(crate) fn new(text: Option<&str>) -> Self {
        let words = text
            .unwrap_or_default()
            .split(|char: char| char == '/' || char.is_whitespace());
        let term = |word: &str| {
            (
                word.to_lowercase(),
                built_in_resources()
                    .find(|resource| resource.is_named(word))
                    .map(|resource| resource.plural),
            )
        };
        SearchTerms(words.filter(|word| !word.is_empty()).map(term).collect())
    }

    pub(crate) fn matches(&self, object: &IndexedObject) -> bool {
        self.0.iter().all(|(word, resource)| {
            object.search_text.contains(word) || resource.as_ref() == Some(&object.resource)
        })
    }

    pub(crate) fn has_name(&self, object: &IndexedObject) -> bool {
        self.0.iter().any(|(word, _)| *word == object.name)
    }
}
