//! Defines what the user asks `cluster-restore` to restore.

use crate::console::{Console, ConsoleMessage};
use crate::coordinator::protocol::SourceQuery;
use crate::error::Result;
use crate::journal::MultiMemberRestoreSettings;
use repository::directory::DEFAULT_ROOT;
use repository::timeline::PointInTime;
use restore::{
    BackupSource, INCARNATION_PROMPT, LATEST, LatestBackup, ResolveError, ResolvedRecoveryPoint,
    Resolver,
};
use std::path::Path;
use text::shell::ShellCommand;

pub enum RestoreFrom {
    Backup(BackupSource, Option<PointInTime>),
    /// The member on this node's own disk.
    LocalDisk,
    /// The best recovery option.
    Newest,
}

pub struct ClusterRestoreOptions {
    pub from: RestoreFrom,
    /// Members that the user has confirmed are fenced or destroyed.
    pub without: Vec<String>,
    pub together: Option<MultiMemberRestoreSettings>,
    pub skip_hash_check: bool,
    pub allow_corrupt_alarm: bool,
    /// Dry run: only show the plan.
    pub dry_run: bool,
}

impl From<&SourceQuery> for RestoreFrom {
    fn from(query: &SourceQuery) -> Self {
        let source = match query.backup.as_deref() {
            None | Some(LATEST) => BackupSource::Latest,
            Some(path) if path.starts_with('/') => BackupSource::Path(path.into()),
            Some(name) => BackupSource::Name(name.into()),
        };
        let point = query.time.map(PointInTime::Time);
        match point.or(query.revision.map(PointInTime::Revision)) {
            None if query.backup.is_none() => RestoreFrom::Newest,
            None => RestoreFrom::Backup(source, query.newest.then_some(PointInTime::Newest)),
            point => RestoreFrom::Backup(source, point),
        }
    }
}

impl RestoreFrom {
    /// Returns the backup to restore, or to compare the member's own data with.
    pub(crate) fn backup(&self) -> (&BackupSource, Option<PointInTime>) {
        match self {
            Self::Backup(source, point) => (source, *point),
            Self::LocalDisk | Self::Newest => (&BackupSource::Latest, Some(PointInTime::Newest)),
        }
    }

    /// Returns whether the user has selected a particular backup, time or revision.
    pub(crate) fn is_specific(&self) -> bool {
        !matches!(
            self.backup(),
            (BackupSource::Latest, None | Some(PointInTime::Newest))
        )
    }

    /// Resolves the backup, with a caveat if it leaves recorded changes behind.
    pub(crate) fn resolve(&self, resolver: &Resolver<'_>) -> Result<ResolvedRecoveryPoint> {
        let (source, point) = self.backup();
        let mut resolved = resolver.resolve(source, point)?;
        if point.is_none()
            && let Some(omitted) = resolver.omitted_changes(source, &resolved.backup)
        {
            resolved.caveats.push(omitted.caveat());
        }
        Ok(resolved)
    }

    /// Like [`Self::resolve`], but explains what `latest` means, or asks.
    pub(crate) fn resolve_on(
        &self,
        console: &dyn Console,
        resolver: Resolver<'_>,
    ) -> Result<ResolvedRecoveryPoint> {
        let choose = |latest: &LatestBackup| {
            let chosen = console.choose(INCARNATION_PROMPT, &latest.options());
            chosen
                .map(String::from)
                .map_err(|error| ResolveError::NotChosen(error.0))
        };
        let resolved = self.resolve(&Resolver {
            choose: Some(&choose),
            ..resolver
        })?;
        if let Some(reason) = &resolved.reason {
            console.show(ConsoleMessage::Reason(reason));
        }
        Ok(resolved)
    }

    /// Returns the arguments with which a printed command gets the same data as `resolved`.
    pub(crate) fn arguments(
        &self,
        resolved: &ResolvedRecoveryPoint,
        root: &Path,
    ) -> Result<ShellCommand> {
        let backup = ShellCommand::fragment().arg(std::path::absolute(&resolved.backup)?.display());
        let (Some(revision), (_, Some(requested))) = (resolved.revision, self.backup()) else {
            return Ok(backup);
        };
        // A revision keeps its meaning until the command is run, unless it has been reused.
        let pinned = PointInTime::Revision(revision);
        let again =
            Resolver::new(root).resolve(&BackupSource::Path(resolved.backup.clone()), Some(pinned));
        let is_same = again.is_ok_and(|again| again.point == resolved.point);
        let root = std::path::absolute(root)?;
        let other_root = (root != Path::new(DEFAULT_ROOT)).then(|| root.display());
        Ok(backup
            .append(if is_same { pinned } else { requested }.flag())
            .options("--backup-dir", other_root))
    }
}
