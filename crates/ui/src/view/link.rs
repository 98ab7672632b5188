//! Parses and builds the URLs of views. A URL holds the entire state of its view.

use crate::index::entries::IndexedChange;
use axum::http::Uri;
use queries::browse::ObjectRef;
use std::collections::BTreeMap;
use std::fmt;
use url::form_urlencoded;

#[derive(Debug, Clone)]
pub(crate) struct Link {
    path: String,
    params: BTreeMap<String, String>,
}

impl Link {
    pub(crate) fn new(path: &str) -> Self {
        Link {
            path: path.into(),
            params: BTreeMap::new(),
        }
    }

    pub(crate) fn from_uri(uri: &Uri) -> Self {
        let path = uri.path().into();
        let params = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        Link {
            path,
            params: params
                .into_owned()
                .filter(|(_, value)| !value.is_empty())
                .collect(),
        }
    }

    pub(crate) fn object(object: &ObjectRef) -> Self {
        Link::new("/object").with("key", &object.key)
    }

    pub(crate) fn version(change: &IndexedChange) -> Self {
        Link::object(&change.object).with("b", version_name(change))
    }

    pub(crate) fn deletion(start: &IndexedChange) -> Self {
        Link::new("/deleted")
            .with("key", &start.object.key)
            .with("version", version_name(start))
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.params.get(name).map(String::as_str)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.params.contains_key(name)
    }

    pub(crate) fn params(&self) -> impl Iterator<Item = (&String, &String)> {
        self.params.iter()
    }

    pub(crate) fn with(&self, name: &str, value: impl fmt::Display) -> Self {
        let mut link = self.clone();
        link.params.insert(name.into(), value.to_string());
        link
    }

    pub(crate) fn without(&self, names: &[&str]) -> Self {
        let mut link = self.clone();
        link.params
            .retain(|name, _| !names.contains(&name.as_str()));
        link
    }
}

/// Names a version independently of the node. etcd can reuse a revision after a restore.
pub(crate) fn version_name(change: &IndexedChange) -> String {
    format!("{}-{:x}", change.id.revision, change.digest)
}

/// Links are relative, because the UI is served below a random path.
impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(&self.params)
            .finish();
        let separator = if query.is_empty() { "" } else { "?" };
        write!(
            f,
            ".{}{separator}{}",
            self.path,
            query.replace("%2F", "/").replace("%3A", ":")
        )
    }
}
