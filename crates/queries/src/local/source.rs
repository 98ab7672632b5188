//! Opens a backup directory or a snapshot, and resolves object selectors against it.

use super::catch_up::catch_up;
use super::decoder::{Archives, Decoder};
use super::roots::{look_elsewhere, name, of_one_server, usual};
use crate::error::{QueryError, Result};
use crate::query::ObjectSelector;
use crate::warning::{OnWarning, Warning};
use history::state_view::{About, Changes, Counts, Past, When};
use jiff::Timestamp;
use kubernetes_objects::selection::{ALL, Part, Selection, named, root_of_flag};
use kubernetes_objects::{Resource, built_in, stored};
use repository::directory::Repository;
use std::cell::{OnceCell, RefCell};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::rc::Rc;

/// The history in a backup directory or in one snapshot. It caches what it reads, so create one for
/// each request.
pub struct LocalHistory {
    data: Data,
    /// The root that the user chose.
    pub(super) root: Option<String>,
    encryption_config: Option<PathBuf>,
    warn: OnWarning,
    /// The roots at the last requested point in time. Finding them can take a pass over all keys.
    roots: RefCell<Option<(When, Vec<String>)>>,
    /// The result of [`Self::catch_up`].
    outdated: OnceCell<Option<String>>,
}

#[derive(Debug, Clone, Default)]
pub struct LocalOptions {
    /// The API server's `--etcd-prefix`. Detected if `None`.
    pub etcd_prefix: Option<String>,
    /// A file with encryption keys, in addition to those in the backups.
    pub encryption_config: Option<PathBuf>,
}

enum Data {
    Node(Repository),
    Snapshot(PathBuf, OnceCell<Rc<Past>>),
}

impl LocalHistory {
    /// Reads the backups and the change log in a backup directory.
    pub fn from_directory(repository: Repository, options: LocalOptions, warn: OnWarning) -> Self {
        Self::new(Data::Node(repository), options, warn)
    }

    /// Reads one backup or snapshot file.
    pub fn from_snapshot(path: PathBuf, options: LocalOptions, warn: OnWarning) -> Self {
        Self::new(Data::Snapshot(path, OnceCell::new()), options, warn)
    }

    fn new(data: Data, options: LocalOptions, warn: OnWarning) -> Self {
        LocalHistory {
            data,
            root: options.etcd_prefix.as_deref().map(root_of_flag),
            encryption_config: options.encryption_config,
            warn,
            roots: RefCell::default(),
            outdated: OnceCell::new(),
        }
    }

    /// Brings the change log up to date, unless it already reaches `until`, and returns the warning
    /// if that fails. Every query calls this, but only the first call has an effect.
    pub fn catch_up(&self, until: Option<Timestamp>) -> Option<String> {
        let once = || catch_up(self.repository()?, until, &self.warn);
        self.outdated.get_or_init(once).clone()
    }

    /// Returns the backup directory, or `None` for a single snapshot.
    pub(super) fn repository(&self) -> Option<&Repository> {
        match &self.data {
            Data::Node(repository) => Some(repository),
            Data::Snapshot(..) => None,
        }
    }

    pub(super) fn decoder(&self) -> Result<Decoder> {
        let archives = match &self.data {
            Data::Node(repository) => Archives::of(repository)?,
            Data::Snapshot(path, _) => Archives::of_one(path),
        };
        Decoder::new(
            self.encryption_config.as_deref(),
            archives,
            self.warn.clone(),
        )
    }

    pub(super) fn past(&self, when: When, about: About<'_>) -> Result<Rc<Past>> {
        let (path, opened) = match &self.data {
            Data::Node(repository) => return Ok(Rc::new(Past::open(repository, when, about)?)),
            Data::Snapshot(path, opened) => (path, opened),
        };
        // Cache the snapshot, because opening a compressed one decompresses it.
        if let Some(past) = opened.get() {
            return Ok(Rc::clone(past));
        }
        let past = Rc::new(Past::of_snapshot(path)?);
        Ok(Rc::clone(opened.get_or_init(|| past)))
    }

    /// Returns the API server's key prefixes at `when`.
    fn roots(&self, when: When) -> Result<Vec<String>> {
        if let Some(root) = self.root.clone() {
            return Ok(vec![root]);
        }
        let known = self.roots.borrow().clone();
        let is_first = known.is_none();
        if let Some((_, roots)) = known.filter(|(of, _)| *of == when) {
            return Ok(roots);
        }
        let roots = match self.past(when, About::Prefixes(&[Vec::new()])) {
            Ok(past) => of_one_server(&past, self.repository())?,
            // Reading the objects reports this error later, and the change log alone may suffice.
            Err(_) => usual(),
        };
        if let ([root], true) = (roots.as_slice(), is_first) {
            (self.warn)(Warning::DetectedPrefix(name(root)));
        }
        *self.roots.borrow_mut() = Some((when, roots.clone()));
        Ok(roots)
    }

    /// Checks an empty result, and fails if the objects are under another API server's prefix.
    pub(super) fn look_elsewhere(&self, past: &Past, selection: &Selection) -> Result<()> {
        let mut parts = selection.parts.iter();
        let is_everything = parts.any(|part| part.resource.is_none());
        look_elsewhere(self.root.as_deref(), past, &selection.roots, is_everything)
    }

    /// Checks an empty list of changes. That is a valid answer unless the user chose a wrong
    /// prefix.
    pub(super) fn look_elsewhere_for_changes(&self, selection: &Selection) -> Result<()> {
        if self.root.is_none() {
            return Ok(());
        }
        let past = self.past(When::Newest, About::Prefixes(&[Vec::new()]))?;
        look_elsewhere(self.root.as_deref(), &past, &selection.roots, false)
    }

    /// Resolves a resource name, built-in or custom.
    pub(super) fn resource(&self, name: &str, when: When) -> Result<Resource> {
        if let Some(resource) = built_in().find(|resource| resource.is_named(name)) {
            return Ok(resource);
        }
        let crds = built_in().find(|resource| resource.is_named("crd"));
        let crds = Selection {
            roots: self.roots(when)?,
            parts: vec![Part {
                resource: crds,
                name: None,
            }],
            namespace: None,
        };
        let prefixes = crds.prefixes();
        let mut found = self.custom(name, when, &prefixes)?;
        // The CRD may have been deleted, along with its objects.
        if let (None, Some(repository)) = (&found, self.repository()) {
            let deleted = Changes::of(repository)?.before_last_deletions(
                &prefixes,
                &|_, crd| {
                    let crd = stored::read(crd, 0).ok();
                    let resource = crd.and_then(|crd| Resource::of_crd(&crd.object));
                    match resource.is_some_and(|resource| resource.is_named(name)) {
                        true => Counts::Yes,
                        false => Counts::No,
                    }
                },
                false,
            )?;
            if let Some(when) = deleted {
                found = self.custom(name, when, &prefixes)?;
            }
        }
        found.ok_or_else(|| QueryError::UnknownResource(name.into()))
    }

    /// Looks up a custom resource among the CRDs that existed at `when`.
    fn custom(&self, name: &str, when: When, prefixes: &[Vec<u8>]) -> Result<Option<Resource>> {
        let past = self.past(when, About::Prefixes(prefixes))?;
        let mut found = None;
        past.each(prefixes, &|_| true, &mut |crd| {
            let read = stored::read(crd.value, crd.revision).ok();
            found = read.and_then(|crd| Resource::of_crd(&crd.object));
            found = found.take().filter(|resource| resource.is_named(name));
            match found {
                Some(_) => ControlFlow::Break(()),
                None => ControlFlow::Continue(()),
            }
        })?;
        Ok(found)
    }

    pub(super) fn selection(&self, objects: &ObjectSelector, when: When) -> Result<Selection> {
        let part = |named: kubernetes_objects::selection::Named| {
            let resource = match named.kind.as_str() {
                ALL => None,
                kind => Some(self.resource(kind, when)?),
            };
            Ok::<_, QueryError>(Part {
                resource,
                name: named.name,
            })
        };
        let named = named(&objects.what).map_err(QueryError::InvalidSelector)?;
        Ok(Selection {
            roots: self.roots(when)?,
            parts: named.into_iter().map(part).collect::<Result<_, _>>()?,
            namespace: objects.namespace.clone(),
        })
    }
}
