//! Opens a source for the commands that query keys, objects or changes.

use super::backup_source::{LocalSource, SourceArgs, SourceRequest};
use super::output;
use jiff::Timestamp;
use queries::WarningHandler;
use queries::local::{LocalHistory, LocalHistoryOptions};
use repository::directory::Repository;
use repository::timeline::PointInTime;
use restore::{BackupSource, ResolveError, Resolver, RestoreError, has_own_log};
use std::path::Path;

pub(crate) struct HistoryRequest<'r> {
    /// `None` means the whole backup directory.
    pub(crate) from: Option<&'r BackupSource>,
    pub(crate) root: &'r Path,
    pub(crate) download: &'r SourceArgs,
    pub(crate) options: LocalHistoryOptions,
    pub(crate) warn: WarningHandler,
}

pub(crate) struct OpenHistory {
    pub(crate) history: LocalHistory,
    /// The point to ask `history` for.
    pub(crate) at: PointInTime,
    /// Keeps a download alive.
    pub(crate) source: LocalSource,
}

impl HistoryRequest<'_> {
    /// Opens the state that a restore would produce. If there is none, the history can still
    /// answer with the closest earlier state, and a warning.
    pub(crate) fn open_state(self, point: Option<PointInTime>) -> anyhow::Result<OpenHistory> {
        let (at, root) = (point.unwrap_or(PointInTime::Newest), self.root);
        let is_whole_directory = self
            .from
            .is_none_or(|from| *from == BackupSource::Latest && at != PointInTime::Newest);
        if at == PointInTime::BeforeDeletion && !is_whole_directory {
            return Ok(OpenHistory {
                at,
                ..self.open_changes(Timestamp::MIN)?
            });
        }
        let source = self.fetch(point, None)?;
        if is_whole_directory {
            return Ok(self.in_directory(Repository::open_as_owner(root)?, at, source));
        }
        let has_gap = source
            .offsite
            .as_ref()
            .is_some_and(|offsite| offsite.gap.is_some());
        let resolved = match (source.resolve(), &source.source) {
            (
                Err(ResolveError::Restore(RestoreError::Unrecoverable { .. })),
                BackupSource::Path(path),
            ) if !has_gap && path.is_dir() && (source.offsite.is_some() || has_own_log(path)) => {
                return Ok(self.in_directory(Repository::open(path)?, at, source));
            }
            (resolved, _) => resolved?,
        };
        if let Some(omitted) = source.unread_changes(&resolved) {
            output::note(&format!("warning: {}", omitted.describe()));
        }
        let history = LocalHistory::from_resolved(resolved, self.options, self.warn);
        Ok(OpenHistory {
            history,
            at: PointInTime::Newest,
            source,
        })
    }

    /// Opens the changes since a time. Those of a backup were downloaded with it, or else are in
    /// the node's log, if the backup belongs to the current history.
    pub(crate) fn open_changes(self, since: Timestamp) -> anyhow::Result<OpenHistory> {
        let (source, at, root) = (
            self.fetch(None, Some(since))?,
            PointInTime::Newest,
            self.root,
        );
        if self.from.is_none() {
            return Ok(self.in_directory(Repository::open_as_owner(root)?, at, source));
        }
        let resolved = source.resolve()?;
        if has_own_log(&resolved.backup) {
            return Ok(self.in_directory(Repository::open(&resolved.backup)?, at, source));
        }
        let is_continued = || {
            let newest =
                Resolver::new(root).resolve(&BackupSource::Path(resolved.backup.clone()), Some(at));
            newest.is_ok_and(|newest| newest.point.is_some() && newest.incarnation.is_none())
        };
        if source.offsite.is_none() && is_continued() {
            output::note(&format!(
                "using the change log in {}, which continues this backup",
                root.display()
            ));
            return Ok(self.in_directory(Repository::open_as_owner(root)?, at, source));
        }
        let history = LocalHistory::from_resolved(resolved, self.options, self.warn);
        Ok(OpenHistory {
            history,
            at,
            source,
        })
    }

    fn fetch(
        &self,
        point: Option<PointInTime>,
        since: Option<Timestamp>,
    ) -> anyhow::Result<LocalSource> {
        let dir = std::env::temp_dir();
        let request = SourceRequest {
            since,
            ..SourceRequest::new(self.root, point, &dir)
        };
        self.download
            .fetch(self.from.unwrap_or(&BackupSource::Latest), request)
    }

    fn in_directory(
        self,
        repository: Repository,
        at: PointInTime,
        source: LocalSource,
    ) -> OpenHistory {
        OpenHistory {
            history: LocalHistory::from_directory(repository, self.options, self.warn),
            at,
            source,
        }
    }
}
