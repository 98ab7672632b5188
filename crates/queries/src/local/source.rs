//! Where a command on a node reads objects: its backups and its change log, or one snapshot.

use super::keys::Archives;
use super::roots::{PrefixArgs, name, of_one_server, usual};
use super::which::{PlaceArgs, WhichArgs};
use crate::cli::output;
use crate::cli::source::Source;
use anyhow::anyhow;
use history::state_view::{About, Changes, Counts, Past, When};
use kubernetes_objects::selection::{ALL, Part, Selection, named};
use kubernetes_objects::{Resource, built_in, stored};
use repository::directory::Repository;
use std::cell::{OnceCell, RefCell};
use std::ops::ControlFlow;
use std::path::Path;
use std::rc::Rc;
use text::shell::ShellCommand;

/// What is read, and of which API server.
pub(super) struct ObjectSource {
    data: Data,
    prefix: PrefixArgs,
    /// The roots of the moment that was asked for last: to find them can take a pass over all keys.
    roots: RefCell<Option<(When, Vec<String>)>>,
}

enum Data {
    Node(Repository),
    Snapshot(Box<Source>, OnceCell<Rc<Past>>),
}

impl ObjectSource {
    pub(super) fn open(args: &PlaceArgs) -> anyhow::Result<Self> {
        let of = |data| ObjectSource {
            data,
            prefix: args.prefix.clone(),
            roots: RefCell::default(),
        };
        let Some(from) = &args.from else {
            return Ok(of(Data::Node(Repository::open_own(&args.backup_path)?)));
        };
        let scratch = std::env::temp_dir();
        let source = args.source.find(from, &args.backup_path, &scratch)?;
        if let Some(latest) = &source.chosen.latest {
            output::note(&latest.reason);
        }
        Ok(of(Data::Snapshot(Box::new(source), OnceCell::new())))
    }

    /// The backups of this node, with those of the usual API server.
    pub(super) fn of_node(backup_path: &Path) -> anyhow::Result<Self> {
        Ok(ObjectSource {
            data: Data::Node(Repository::open_own(backup_path)?),
            prefix: PrefixArgs::default(),
            roots: RefCell::default(),
        })
    }

    /// The backups of the node. `None` for one snapshot.
    pub(super) fn repository(&self) -> Option<&Repository> {
        match &self.data {
            Data::Node(repository) => Some(repository),
            Data::Snapshot(..) => None,
        }
    }

    /// The archives that can have the keys of encrypted objects.
    pub(super) fn archives(&self) -> anyhow::Result<Archives> {
        Ok(match &self.data {
            Data::Node(repository) => Archives::of(repository)?,
            Data::Snapshot(source, _) => Archives::of_one(&source.chosen.path),
        })
    }

    pub(super) fn past(&self, when: When, about: About<'_>) -> anyhow::Result<Rc<Past>> {
        let (source, opened) = match &self.data {
            Data::Node(repository) => return Ok(Rc::new(Past::open(repository, when, about)?)),
            Data::Snapshot(source, opened) => (source, opened),
        };
        // A compressed one is unpacked each time.
        if let Some(past) = opened.get() {
            return Ok(Rc::clone(past));
        }
        let past = Rc::new(Past::of_snapshot(&source.chosen.path)?);
        Ok(Rc::clone(opened.get_or_init(|| past)))
    }

    /// What the keys of the API server began with at a moment.
    fn roots(&self, when: When) -> anyhow::Result<Vec<String>> {
        if let Some(root) = self.prefix.root() {
            return Ok(vec![root]);
        }
        let known = self.roots.borrow().clone();
        let is_first = known.is_none();
        if let Some((_, roots)) = known.filter(|(of, _)| *of == when) {
            return Ok(roots);
        }
        let roots = match self.past(when, About::Prefixes(&[Vec::new()])) {
            Ok(past) => of_one_server(&past, self.repository())?,
            // Who reads the objects says why nothing is known of that moment. The change log alone can know enough.
            Err(_) => usual(),
        };
        if let ([root], true) = (roots.as_slice(), is_first) {
            let flag = ShellCommand::fragment().option("--etcd-prefix", name(root));
            output::note(&format!("auto-detected {flag}"));
        }
        *self.roots.borrow_mut() = Some((when, roots.clone()));
        Ok(roots)
    }

    /// Nothing was found. Refuses to call this the answer if other API servers have objects here.
    pub(super) fn look_elsewhere(&self, past: &Past, selection: &Selection) -> anyhow::Result<()> {
        let mut parts = selection.parts.iter();
        let is_everything = parts.any(|part| part.resource.is_none());
        self.prefix
            .look_elsewhere(past, &selection.roots, is_everything)
    }

    /// The same for changes: that nothing has changed is an answer.
    pub(super) fn look_elsewhere_for_changes(&self, selection: &Selection) -> anyhow::Result<()> {
        if !self.prefix.is_given() {
            return Ok(());
        }
        let past = self.past(When::Newest, About::Prefixes(&[Vec::new()]))?;
        self.prefix.look_elsewhere(&past, &selection.roots, false)
    }

    /// The resource that a person means.
    pub(super) fn resource(&self, name: &str, when: When) -> anyhow::Result<Resource> {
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
        // Its definition can have been deleted, with all its objects.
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
        found.ok_or_else(|| {
            anyhow!(
                "unknown resource type {name:?}: it is not built in, and no CRD defined it at \
                 the requested time. Run `kubectl api-resources` to list valid types. For raw \
                 etcd keys, use `etcd-lifeboat get --raw KEY` or `etcd-lifeboat restore-keys` on \
                 a control-plane node"
            )
        })
    }

    /// The resource that a definition of that moment has made.
    fn custom(
        &self,
        name: &str,
        when: When,
        prefixes: &[Vec<u8>],
    ) -> anyhow::Result<Option<Resource>> {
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

    /// The objects that a person means.
    pub(super) fn selection(&self, which: &WhichArgs, when: When) -> anyhow::Result<Selection> {
        let part = |named: kubernetes_objects::selection::Named| {
            let resource = match named.kind.as_str() {
                ALL => None,
                kind => Some(self.resource(kind, when)?),
            };
            anyhow::Ok(Part {
                resource,
                name: named.name,
            })
        };
        let named = named(&which.what).map_err(anyhow::Error::msg)?;
        Ok(Selection {
            roots: self.roots(when)?,
            parts: named.into_iter().map(part).collect::<Result<_, _>>()?,
            namespace: which.namespace(),
        })
    }
}
