//! Opens a backup directory or a snapshot, brings its change log up to date, and resolves object
//! selectors against it.

use super::object_decoder::{ArchiveQueue, ObjectDecoder};
use crate::error::{QueryError, Result};
use crate::local::detect_etcd_prefix::{
    check_other_roots, default_roots, detect_roots, display_root,
};
use crate::query::{ObjectSelector, QueryWarning, WarningHandler};
use jiff::Timestamp;
use kubernetes_objects::object_selection::{
    ALL, ObjectSelection, ResourceSelector, parse_resource_args, root_from_etcd_prefix,
};
use kubernetes_objects::{ResourceType, built_in_resources, stored};
use repository::change_log::{ChangeLog, ChangeLogSyncOutcome, SYNC_TIMEOUT};
use repository::directory::Repository;
use repository::timeline::PointInTime;
use restore::ResolvedRecoveryPoint;
use state_view::{AccidentalDeletionVerdict, ChangeHistory, KeyScope, StateView};
use std::cell::{OnceCell, RefCell};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::rc::Rc;

/// The history in a backup directory or in one snapshot. It caches what it reads, so create one for
/// each request.
pub struct LocalHistory {
    data: HistorySource,
    /// The root that the user chose.
    pub(super) root: Option<String>,
    encryption_config: Option<PathBuf>,
    warn: WarningHandler,
    /// The roots at the last requested point in time. Finding them can take a pass over all keys.
    roots: RefCell<Option<(PointInTime, Vec<String>)>>,
    /// The result of [`Self::catch_up`].
    flush: OnceCell<LogFlush>,
}

#[derive(Debug, Clone, Default)]
pub struct LocalHistoryOptions {
    /// The API server's `--etcd-prefix`. Detected if `None`.
    pub etcd_prefix: Option<String>,
    /// A file with encryption keys, in addition to those in the backups.
    pub encryption_config: Option<PathBuf>,
}

enum HistorySource {
    Node(Repository),
    /// One state, which answers every query.
    Resolved(Box<ResolvedRecoveryPoint>, OnceCell<Rc<StateView>>),
}

impl LocalHistory {
    /// Reads the backups and the change log in a backup directory.
    pub fn from_directory(
        repository: Repository,
        options: LocalHistoryOptions,
        warn: WarningHandler,
    ) -> Self {
        Self::new(HistorySource::Node(repository), options, warn)
    }

    pub fn from_snapshot(
        path: PathBuf,
        options: LocalHistoryOptions,
        warn: WarningHandler,
    ) -> Self {
        let resolved = ResolvedRecoveryPoint {
            backup: path,
            ..ResolvedRecoveryPoint::default()
        };
        Self::from_resolved(resolved, options, warn)
    }

    /// Reads the data that a restore of `resolved` would produce. That state is its only point in
    /// time, [`PointInTime::Newest`].
    pub fn from_resolved(
        resolved: ResolvedRecoveryPoint,
        options: LocalHistoryOptions,
        warn: WarningHandler,
    ) -> Self {
        let data = HistorySource::Resolved(Box::new(resolved), OnceCell::new());
        Self::new(data, options, warn)
    }

    fn new(data: HistorySource, options: LocalHistoryOptions, warn: WarningHandler) -> Self {
        LocalHistory {
            data,
            root: options.etcd_prefix.as_deref().map(root_from_etcd_prefix),
            encryption_config: options.encryption_config,
            warn,
            roots: RefCell::default(),
            flush: OnceCell::new(),
        }
    }

    /// Brings the change log up to date, unless it already reaches `until`, and returns the warning
    /// if that fails. Every query calls this, but only the first call has an effect.
    pub fn catch_up(&self, until: Option<Timestamp>) -> Option<String> {
        let repository = self.repository()?;
        self.flush
            .get_or_init(|| catch_up(repository, until, &self.warn))
            .warning
            .clone()
    }

    /// Returns the backup directory, or `None` for a single snapshot.
    pub fn repository(&self) -> Option<&Repository> {
        match &self.data {
            HistorySource::Node(repository) => Some(repository),
            HistorySource::Resolved(..) => None,
        }
    }

    pub(super) fn decoder(&self) -> Result<ObjectDecoder> {
        let archives = match &self.data {
            HistorySource::Node(repository) => ArchiveQueue::from_repository(repository)?,
            HistorySource::Resolved(resolved, _) => ArchiveQueue::from_backup(&resolved.backup),
        };
        ObjectDecoder::new(
            self.encryption_config.as_deref(),
            archives,
            self.warn.clone(),
        )
    }

    pub(crate) fn state_at(&self, when: PointInTime, scope: KeyScope<'_>) -> Result<Rc<StateView>> {
        let (resolved, opened) = match &self.data {
            HistorySource::Node(repository) => {
                let complete_at = self.flush.get().and_then(|flush| flush.complete_at);
                let view = StateView::open_flushed(repository, when, scope, complete_at)?;
                return Ok(Rc::new(view));
            }
            HistorySource::Resolved(..) if when != PointInTime::Newest => {
                return Err(QueryError::TimeInSnapshot);
            }
            // Which changes are missing depends on the scope.
            HistorySource::Resolved(resolved, _) if resolved.point.is_some() => {
                return Ok(Rc::new(StateView::at(resolved, scope)?));
            }
            HistorySource::Resolved(resolved, opened) => (resolved, opened),
        };
        // Cache the snapshot, because opening a compressed one decompresses it.
        if let Some(past) = opened.get() {
            return Ok(Rc::clone(past));
        }
        let past = Rc::new(StateView::at(resolved, scope)?);
        Ok(Rc::clone(opened.get_or_init(|| past)))
    }

    /// Returns the API server's key prefixes at `when`.
    fn roots(&self, when: PointInTime) -> Result<Vec<String>> {
        if let Some(root) = self.root.clone() {
            return Ok(vec![root]);
        }
        let cached = self.roots.borrow().clone();
        let is_first = cached.is_none();
        if let Some((_, roots)) = cached.filter(|(cached_at, _)| *cached_at == when) {
            return Ok(roots);
        }
        let roots = match self.state_at(when, KeyScope::Prefixes(&[Vec::new()])) {
            Ok(past) => detect_roots(&past, self.repository())?,
            // Reading the objects reports this error later, and the change log alone may suffice.
            Err(_) => default_roots(),
        };
        if let ([root], true) = (roots.as_slice(), is_first) {
            (self.warn)(QueryWarning::DetectedPrefix(display_root(root)));
        }
        *self.roots.borrow_mut() = Some((when, roots.clone()));
        Ok(roots)
    }

    /// Checks an empty result, and fails if the objects are under another API server's prefix.
    pub(super) fn check_empty_result(
        &self,
        past: &StateView,
        selection: &ObjectSelection,
    ) -> Result<()> {
        let mut parts = selection.parts.iter();
        let is_everything = parts.any(|part| part.resource.is_none());
        check_other_roots(self.root.as_deref(), past, &selection.roots, is_everything)
    }

    /// Checks an empty list of changes. That is a valid answer unless the user chose a wrong
    /// prefix.
    pub(super) fn check_empty_changes(&self, selection: &ObjectSelection) -> Result<()> {
        if self.root.is_none() {
            return Ok(());
        }
        let past = self.state_at(PointInTime::Newest, KeyScope::Prefixes(&[Vec::new()]))?;
        check_other_roots(self.root.as_deref(), &past, &selection.roots, false)
    }

    /// Resolves a resource name, built-in or custom.
    pub(super) fn resource(&self, name: &str, when: PointInTime) -> Result<ResourceType> {
        if let Some(resource) = built_in_resources().find(|resource| resource.is_named(name)) {
            return Ok(resource);
        }
        let crds = built_in_resources().find(|resource| resource.is_named("crd"));
        let crds = ObjectSelection {
            roots: self.roots(when)?,
            parts: vec![ResourceSelector {
                resource: crds,
                name: None,
            }],
            namespace: None,
        };
        let prefixes = crds.prefixes();
        let mut found = self.find_custom_resource(name, when, &prefixes)?;
        // The CRD may have been deleted, along with its objects.
        if let (None, Some(repository)) = (&found, self.repository()) {
            let deleted = ChangeHistory::open(repository)?.before_last_deletions(
                &prefixes,
                &|_, crd| match custom_resource_named(name, crd, 0) {
                    Some(_) => AccidentalDeletionVerdict::Yes,
                    None => AccidentalDeletionVerdict::No,
                },
                false,
            )?;
            if let Some(when) = deleted {
                found = self.find_custom_resource(name, when, &prefixes)?;
            }
        }
        found.ok_or_else(|| QueryError::UnknownResource(name.into()))
    }

    /// Looks up a custom resource among the CRDs that existed at `when`.
    fn find_custom_resource(
        &self,
        name: &str,
        when: PointInTime,
        prefixes: &[Vec<u8>],
    ) -> Result<Option<ResourceType>> {
        let past = self.state_at(when, KeyScope::Prefixes(prefixes))?;
        let mut found = None;
        past.for_each_key(prefixes, &|_| true, &mut |crd| {
            found = custom_resource_named(name, crd.value, crd.revision);
            match found {
                Some(_) => ControlFlow::Break(()),
                None => ControlFlow::Continue(()),
            }
        })?;
        Ok(found)
    }

    pub(super) fn selection(
        &self,
        objects: &ObjectSelector,
        when: PointInTime,
    ) -> Result<ObjectSelection> {
        let part = |args: kubernetes_objects::object_selection::ResourceArg| {
            let resource = match args.kind.as_str() {
                ALL => None,
                kind => Some(self.resource(kind, when)?),
            };
            Ok::<_, QueryError>(ResourceSelector {
                resource,
                name: args.name,
            })
        };
        let args = parse_resource_args(&objects.resources).map_err(QueryError::InvalidSelector)?;
        Ok(ObjectSelection {
            roots: self.roots(when)?,
            parts: args.into_iter().map(part).collect::<Result<_, _>>()?,
            namespace: objects.namespace.clone(),
        })
    }
}

/// Returns the resource that a stored CRD defines, if it has this name.
fn custom_resource_named(name: &str, crd: &[u8], revision: i64) -> Option<ResourceType> {
    let crd = stored::read(crd, revision).ok()?;
    ResourceType::from_crd(&crd.object).filter(|resource| resource.is_named(name))
}

/// The result of asking the backup server for the newest changes.
#[derive(Default)]
pub(crate) struct LogFlush {
    /// A time up to which the server has confirmed that the log is complete.
    complete_at: Option<Timestamp>,
    warning: Option<String>,
}

/// Asks the backup server to record the newest changes, unless the log already reaches `until`
/// (`None` means now). If it cannot do that, reports a warning and returns it.
pub(crate) fn catch_up(
    repository: &Repository,
    until: Option<Timestamp>,
    warn: &WarningHandler,
) -> LogFlush {
    let failed = |warning: String| {
        warn(QueryWarning::Outdated(warning.clone()));
        LogFlush {
            complete_at: None,
            warning: Some(warning),
        }
    };
    if let Some(backup) = repository.download_with_changes() {
        let warning = format!(
            "warning: the changes that were downloaded with {} are not included. To read them, \
             pass that path to --from",
            backup.display()
        );
        return failed(warning);
    }
    let log = ChangeLog::for_repository(repository);
    let coverage = || log.coverage().ok().flatten();
    let is_covered = |until| coverage().is_some_and(|coverage| until < coverage.until);
    if until.is_some_and(is_covered) {
        return LogFlush::default();
    }
    let complete_at = Some(Timestamp::now());
    let problem = match log.request_sync(repository, SYNC_TIMEOUT) {
        ChangeLogSyncOutcome::Known => {
            return LogFlush {
                complete_at,
                warning: None,
            };
        }
        ChangeLogSyncOutcome::NoServer => return LogFlush::default(),
        ChangeLogSyncOutcome::Unknown(problem) => problem,
    };
    let since = coverage().map_or_else(String::new, |coverage| {
        format!(" since {}", text::display::format_local(coverage.until))
    });
    let warning = format!(
        "warning: changes{since} may be missing because the change log could not be brought up \
         to date: {problem}"
    );
    failed(warning)
}
