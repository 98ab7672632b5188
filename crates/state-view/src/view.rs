//! Reads keys and values at a point in time.

use super::error::StateViewError;
use crate::source_selection::is_plainly_covered;
use crate::source_selection::{
    KeyScope, PointAccuracy, StateSources, choose_sources, resolve_point,
};
use change_log::key_index::KeyIndex;
use change_log::{LogHistory, LogRecord, LoggedKeyState, MAX_RECORD_BYTES, covered_until};
use disk::scratch_file;
use etcd_file::bolt::BoltFile;
use etcd_file::keyspace::{
    KeyMetadata, KeyspaceError, LiveKeys, RecordsByRevision, WalReplayOutcome, select,
};
use etcd_file::mvcc::Revision;
use jiff::Timestamp;
use repository::change_log::ChangeLog;
use repository::change_log::maintenance::is_ephemeral_prefix;
use repository::change_log::taken_at;
use repository::directory::Repository;
use repository::timeline::PointInTime;
use repository::timeline::{IncarnationSpan, Timeline, UnknownStateReason};
use restore::RestoreSource;
use restore::{Caveat, CaveatKind, PointSearch, ResolvedRecoveryPoint, RestoreError};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

/// The state of the cluster at a point in time.
pub struct StateView {
    /// The state includes all changes up to and including this revision.
    pub revision: i64,
    /// The last time at which the cluster is known to have been in this state. `None` for a
    /// snapshot from another tool, and for a revision outside the retained history.
    pub at: Option<Timestamp>,
    /// The incarnation, unless it is the current one.
    pub incarnation: Option<IncarnationSpan>,
    /// Why this state may be earlier than the requested one.
    pub unrecorded: Option<UnknownStateReason>,
    /// Whether an earlier incarnation had other data at the requested revision.
    pub is_ambiguous: bool,
    /// Other ways in which the keys may differ from the requested ones.
    pub caveats: Vec<Caveat>,
    source: RestoreSource,
    /// The revision of the backup that is read. If it equals `revision`, the log is not needed.
    backup_revision: i64,
    /// The backup's records after this revision are ignored.
    read_up_to: i64,
    history: LogHistory<'static>,
    /// See [`StateUncertainty::missing`].
    missing: Vec<String>,
    key_index: Option<KeyIndex<'static>>,
    scratch_dir: PathBuf,
}

/// A key and its value at a point in time.
#[derive(Debug, Clone, Copy)]
pub struct PastKeyValue<'f> {
    pub key: &'f [u8],
    /// The revision of its last change.
    pub revision: i64,
    pub value: &'f [u8],
    /// The key's etcd version.
    pub version: i64,
    /// The lease that it was attached to, or 0.
    pub lease: i64,
}

/// The parts of a result that could not be determined.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StateUncertainty {
    /// The first few keys whose state is unknown because changes are missing from the log.
    pub unknown: Vec<Vec<u8>>,
    pub unknown_count: u64,
    /// Prefixes whose changes are missing between the requested point and the backup. Keys under
    /// them may be absent or outdated.
    pub missing: Vec<String>,
}

const MAX_LISTED_KEYS: usize = 10;
/// How often to try opening a view while the set of backups or segments changes.
pub(crate) const MAX_OPEN_ATTEMPTS: u32 = 10;

impl StateUncertainty {
    fn add(&mut self, key: &[u8]) {
        self.unknown_count += 1;
        if self.unknown.len() < MAX_LISTED_KEYS {
            self.unknown.push(key.to_vec());
        }
    }
}

fn dir_entry_names(root: &Path) -> BTreeSet<OsString> {
    let entries = root.read_dir().into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name()).collect()
}

/// Changes that the log lacks between two revisions.
struct MissingChanges {
    /// The affected key prefixes.
    prefixes: Vec<String>,
    /// Whether the log omits all requested keys.
    omits_all: bool,
}

fn find_missing_changes(
    history: &LogHistory<'_>,
    (low, high): (i64, i64),
    requested: &[Vec<u8>],
) -> MissingChanges {
    let omitted = history.omitted_prefixes(low, high);
    let is_omitted = |requested: &Vec<u8>| {
        let mut omitted = omitted.iter();
        omitted.any(|prefix| requested.starts_with(prefix.as_bytes()))
    };
    let omits_all = !requested.is_empty() && requested.iter().all(is_omitted);
    // A broad query does not cover prefixes whose old changes are dropped on purpose.
    let is_requested = |prefix: &str| {
        requested.iter().any(|requested| {
            requested.starts_with(prefix.as_bytes())
                || prefix.as_bytes().starts_with(requested) && !is_ephemeral_prefix(prefix)
        })
    };
    let prefixes = if covered_until(history.segments(), low) < high {
        vec![String::new()]
    } else {
        let affected = omitted.iter().filter(|prefix| is_requested(prefix));
        affected.map(ToString::to_string).collect()
    };
    MissingChanges {
        prefixes,
        omits_all,
    }
}

/// What the change log says about a key.
enum LogLookup {
    Put(Vec<u8>),
    Absent,
    /// The backup must be consulted.
    AskBackup,
}

impl From<LoggedKeyState> for LogLookup {
    fn from(state: LoggedKeyState) -> Self {
        match state {
            LoggedKeyState::Exists {
                stored: Some(stored),
                ..
            } => LogLookup::Put(stored),
            LoggedKeyState::Deleted { .. } | LoggedKeyState::NotCreated => LogLookup::Absent,
            LoggedKeyState::Exists { .. }
            | LoggedKeyState::NotChanged
            | LoggedKeyState::Unknown => LogLookup::AskBackup,
        }
    }
}

impl StateView {
    /// Opens the backup and the log segments that hold the state at `requested`.
    pub fn open(
        repository: &Repository,
        requested: PointInTime,
        scope: KeyScope<'_>,
    ) -> Result<Self, StateViewError> {
        Self::open_flushed(repository, requested, scope, None)
    }

    /// Like [`Self::open`]. See [`Timeline::complete_at`].
    pub fn open_flushed(
        repository: &Repository,
        requested: PointInTime,
        scope: KeyScope<'_>,
        complete_at: Option<Timestamp>,
    ) -> Result<Self, StateViewError> {
        for _ in 1..MAX_OPEN_ATTEMPTS {
            let listed = dir_entry_names(repository.root());
            match Self::open_once(repository, requested, scope, complete_at) {
                // Retention may have removed a backup before it was read.
                Err(_) if dir_entry_names(repository.root()) != listed => {}
                opened => return opened,
            }
        }
        Self::open_once(repository, requested, scope, complete_at)
    }

    fn open_once(
        repository: &Repository,
        requested: PointInTime,
        scope: KeyScope<'_>,
        complete_at: Option<Timestamp>,
    ) -> Result<Self, StateViewError> {
        let mut timeline = Timeline::for_query(repository)?;
        timeline.complete_at = complete_at;
        let (mut caveats, mut is_ambiguous) = (Vec::new(), false);
        if let PointInTime::Revision(revision) = requested
            && !is_plainly_covered(&timeline, revision)
        {
            match PointSearch::new(repository.root(), &timeline, None)?.find_revision(revision) {
                Ok(Some(resolved)) => {
                    return Ok(
                        Self::at(&resolved, scope)?.with_scratch_dir(&repository.scratch_dir())
                    );
                }
                // Some keys may still be known.
                Ok(None) => {}
                Err(error @ RestoreError::AmbiguousRevision { .. }) => {
                    is_ambiguous = true;
                    caveats.push(
                        CaveatKind::PreviousHistory
                            .with(format!("{error}. Using the current cluster history")),
                    );
                }
                Err(error) => return Err(error.into()),
            }
        }
        let (point, accuracy) = resolve_point(&timeline, requested, scope, repository)?;
        let sources = choose_sources(&timeline, &point, scope);
        let StateSources { backup, segments } =
            sources.ok_or(StateViewError::NoBackup { at: point.at })?;
        let history = timeline.load_history(&segments);
        let (at, unrecorded) = match accuracy {
            PointAccuracy::Exact => (Some(point.at), None),
            PointAccuracy::Earlier(reason) => (Some(point.at), Some(reason)),
            PointAccuracy::Unwatched(period) => {
                caveats.push(CaveatKind::UnwatchedPeriod.with(period));
                (Some(point.at), None)
            }
            PointAccuracy::Undated => (None, None),
        };
        // The key index covers only one incarnation.
        let key_index = timeline.log.key_index();
        let logged = timeline.chunks_of(&point);
        let key_index = key_index.filter(|key_index| {
            let mut names = logged.iter().flatten();
            names.any(|name| name.incarnation == key_index.incarnation())
        });
        let view = StateView {
            revision: point.revision,
            at,
            incarnation: timeline.previous_incarnation(&point),
            unrecorded,
            is_ambiguous,
            caveats,
            backup_revision: backup.revision,
            key_index,
            scratch_dir: repository.scratch_dir(),
            ..Self::from_snapshot(&backup.path)?
        };
        Ok(view.with_history(history, scope))
    }

    /// Opens the data that a restore of `resolved` would produce.
    pub fn at(
        resolved: &ResolvedRecoveryPoint,
        scope: KeyScope<'_>,
    ) -> Result<Self, StateViewError> {
        let mut view = Self::from_snapshot(&resolved.backup)?;
        // Queries report a previous incarnation separately.
        let is_reported = |caveat: &Caveat| {
            caveat.kind == CaveatKind::PreviousHistory && resolved.incarnation.is_some()
        };
        view.caveats.clone_from(&resolved.caveats);
        view.caveats
            .retain(|caveat| caveat.affects_keys() && !is_reported(caveat));
        view.incarnation.clone_from(&resolved.incarnation);
        let Some(revision) = resolved.revision else {
            return Ok(view);
        };
        let own = view.source.facts()?.current_revision;
        (view.revision, view.at, view.backup_revision) = (revision, resolved.at, own.min(revision));
        view.read_up_to = revision;
        let Some(point) = resolved.point.as_ref().filter(|_| revision > own) else {
            return Ok(view);
        };
        let log = ChangeLog::inside(&point.repository);
        let segments = log.list_segments()?;
        let names = segments.iter().map(|segment| &segment.name).filter(|name| {
            name.incarnation.number == point.incarnation
                && name.to.main() > own
                && name.after.main() <= revision
        });
        Ok(view.with_history(log.history_from_segments(names).0, scope))
    }

    /// Adds the changes between the backup and the requested revision.
    fn with_history(mut self, history: LogHistory<'static>, scope: KeyScope<'_>) -> Self {
        let (backup, requested) = (self.backup_revision, self.revision);
        let range = (backup.min(requested), backup.max(requested));
        let missing = find_missing_changes(&history, range, &scope.prefixes());
        if backup < requested && missing.omits_all {
            // The backup has the last known state.
            (self.revision, self.at) = (backup, self.source.record.as_ref().map(taken_at));
            self.caveats.push(CaveatKind::UnloggedKeys.with("the change log excludes these keys, so they are as they were in the preceding backup"));
        } else {
            self.missing = missing.prefixes;
        }
        StateView { history, ..self }
    }

    /// Opens a backup directory or a snapshot from any tool, without the change log.
    pub fn from_snapshot(path: &Path) -> Result<Self, StateViewError> {
        let source = RestoreSource::open(path)?;
        let record = source.record.as_ref();
        let revision = record.map_or(i64::MAX, |record| record.snapshot.revision);
        Ok(StateView {
            revision,
            at: record.map(taken_at),
            incarnation: None,
            unrecorded: None,
            is_ambiguous: false,
            caveats: Vec::new(),
            read_up_to: i64::MAX,
            backup_revision: revision,
            source,
            history: LogHistory::new(Vec::new()),
            missing: Vec::new(),
            key_index: None,
            scratch_dir: scratch_file::dir(),
        })
    }

    #[must_use]
    pub fn with_scratch_dir(self, dir: &Path) -> Self {
        StateView {
            scratch_dir: dir.into(),
            ..self
        }
    }

    /// Returns whether changes to any key may be missing between the backup and this state.
    pub fn has_gap(&self) -> bool {
        self.missing.iter().any(String::is_empty)
    }

    /// Returns the snapshot that is read. The other files in its backup are from the same time.
    pub fn source(&self) -> &RestoreSource {
        &self.source
    }

    fn snapshot_error(&self) -> impl Fn(KeyspaceError) -> StateViewError + use<'_> {
        |source| StateViewError::Snapshot {
            path: self.source.path.clone(),
            source,
        }
    }

    /// Visits, in order, the keys under `prefixes` that `is_wanted` accepts.
    ///
    /// `prefixes` must be sorted, and none may start with another.
    pub fn for_each_key(
        &self,
        prefixes: &[Vec<u8>],
        is_wanted: &dyn Fn(&[u8]) -> bool,
        visit: &mut dyn FnMut(PastKeyValue<'_>) -> ControlFlow<()>,
    ) -> Result<StateUncertainty, StateViewError> {
        let database = self.source.data();
        let scratch = || scratch_file::create_with_fallback_dir(&self.scratch_dir);
        let is_selected = |key: &[u8]| {
            let has_prefix = prefixes.iter().any(|prefix| key.starts_with(prefix));
            has_prefix && is_wanted(key)
        };
        let progress = &mut |_| ControlFlow::Continue(());
        let keys = select(&database, self.read_up_to, &is_selected, &scratch, progress)
            .map_err(self.snapshot_error())?;
        let bolt =
            BoltFile::open(&database).map_err(|error| self.snapshot_error()(error.into()))?;
        let records = RecordsByRevision::new(&bolt, MAX_RECORD_BYTES as u64);
        let nothing = WalReplayOutcome::default();
        let mut merge = KeyMerger {
            keys: LiveKeys::new(&keys, &nothing),
            next: None,
            records: records.map_err(self.snapshot_error())?,
            revision: self.revision,
            is_exact: self.revision == self.backup_revision,
            uncertainty: StateUncertainty::default(),
            visit,
            is_stopped: false,
        };
        merge.advance().map_err(self.snapshot_error())?;
        let mut problem = None;
        for prefix in prefixes {
            self.history
                .for_each_state(prefix, self.revision, &mut |key, mut state| {
                    if !is_wanted(key) {
                        return ControlFlow::Continue(());
                    }
                    if matches!(state, LoggedKeyState::Exists { revision, stored: None } if revision > self.backup_revision) {
    // The value is too large for the log, and the backup has only an older one.
    merge.uncertainty.add(key);
    state = LoggedKeyState::NotCreated;
}
let merged = merge.merge_log_key(key, state.into());
                    merged.unwrap_or_else(|error| {
                        problem = Some(error);
                        ControlFlow::Break(())
                    })
                })?;
        }
        if let Some(problem) = problem {
            return Err(self.snapshot_error()(problem));
        }
        merge.finish().map_err(self.snapshot_error())?;
        merge.uncertainty.missing.clone_from(&self.missing);
        Ok(merge.uncertainty)
    }

    /// Visits one key, without scanning the backup if the key index has its location.
    pub fn visit_key(
        &self,
        key: &[u8],
        visit: &mut dyn FnMut(PastKeyValue<'_>) -> ControlFlow<()>,
    ) -> Result<StateUncertainty, StateViewError> {
        let state = self.history.state(key, self.revision)?;
        let is_unchanged = state == LoggedKeyState::NotChanged && self.missing.is_empty();
        match state.into() {
            LogLookup::Put(stored) => {
                let _ = emit_record(&stored, visit);
                return Ok(StateUncertainty::default());
            }
            LogLookup::Absent => return Ok(StateUncertainty::default()),
            LogLookup::AskBackup => {}
        }
        // The key index records only the last change to each key.
        let key_index = self.key_index.as_ref();
        let key_index = key_index
            .filter(|other| other.up_to().main() >= self.revision.max(self.backup_revision));
        let location = match key_index {
            Some(key_index) => key_index.get(key)?.filter(|location| !location.is_deletion),
            None => return self.for_each_key(&[key.to_vec()], &|other| other == key, visit),
        };
        let location = location.map(|location| location.revision);
        match location.filter(|location| location.main <= self.revision.min(self.backup_revision)) {
            Some(location) => {
                if let Some(stored) = self.record_at(location).map_err(self.snapshot_error())?
                    && parse_record(&stored).is_some_and(|record| record.key == key)
                {
                    let _ = emit_record(&stored, visit);
                    let mut uncertainty = StateUncertainty::default();
                    // Only a later backup rules out a deletion that is missing from the log.
                    if self.backup_revision < self.revision {
                        uncertainty.missing.clone_from(&self.missing);
                    }
                    return Ok(uncertainty);
                }
                // Another key has the same hash.
            }
            None if is_unchanged => return Ok(StateUncertainty::default()),
            None => {}
        }
        self.for_each_key(&[key.to_vec()], &|other| other == key, visit)
    }

    fn record_at(&self, revision: Revision) -> Result<Option<Vec<u8>>, KeyspaceError> {
        let database = self.source.data();
        let bolt = BoltFile::open(&database)?;
        RecordsByRevision::new(&bolt, MAX_RECORD_BYTES as u64)?.get(revision)
    }
}

fn parse_record(stored: &[u8]) -> Option<LogRecord<'_>> {
    LogRecord::parse(Revision { main: 0, sub: 0 }, false, stored)
}

/// Decodes a stored etcd record and passes it to `visit`.
fn emit_record(
    stored: &[u8],
    visit: &mut dyn FnMut(PastKeyValue<'_>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let Some(record) = parse_record(stored) else {
        return ControlFlow::Continue(());
    };
    let content = record.key_value();
    visit(PastKeyValue {
        key: record.key,
        revision: content.mod_revision,
        value: record.value().unwrap_or_default(),
        version: content.version,
        lease: content.lease,
    })
}

/// Merges the sorted keys of the backup with those of the log.
struct KeyMerger<'m, 'b, 'f> {
    keys: LiveKeys<'m>,
    /// The next key in the backup.
    next: Option<KeyMetadata>,
    records: RecordsByRevision<'b, 'f>,
    revision: i64,
    /// Whether the backup is at exactly the requested revision.
    is_exact: bool,
    uncertainty: StateUncertainty,
    visit: &'m mut dyn FnMut(PastKeyValue<'_>) -> ControlFlow<()>,
    is_stopped: bool,
}

impl KeyMerger<'_, '_, '_> {
    fn advance(&mut self) -> Result<(), KeyspaceError> {
        self.next = self.keys.next()?;
        Ok(())
    }

    /// Emits the backup's keys that sort before `key`, and then `key` itself.
    fn merge_log_key(
        &mut self,
        key: &[u8],
        state: LogLookup,
    ) -> Result<ControlFlow<()>, KeyspaceError> {
        while self
            .next
            .as_ref()
            .is_some_and(|next| next.key.as_slice() < key)
        {
            self.emit_next()?;
        }
        let is_in_backup = self.next.as_ref().is_some_and(|next| next.key == key);
        match state {
            LogLookup::AskBackup if is_in_backup => self.emit_next()?,
            LogLookup::AskBackup if self.is_exact => {}
            LogLookup::AskBackup => self.uncertainty.add(key),
            LogLookup::Put(stored) => {
                self.is_stopped |= emit_record(&stored, self.visit).is_break();
                if is_in_backup {
                    self.advance()?;
                }
            }
            LogLookup::Absent if is_in_backup => self.advance()?,
            LogLookup::Absent => {}
        }
        Ok(if self.is_stopped {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    }

    /// Emits the backup's next key, unless it changed after the requested revision.
    fn emit_next(&mut self) -> Result<(), KeyspaceError> {
        if let Some(next) = self.next.take()
            && !self.is_stopped
        {
            let stored = if next.mod_revision.main <= self.revision {
                self.records.get(next.mod_revision)?
            } else {
                None
            };
            match stored {
                Some(stored) => self.is_stopped = emit_record(&stored, self.visit).is_break(),
                None if next.create_revision <= self.revision => self.uncertainty.add(&next.key),
                // The key was created later.
                None => {}
            }
        }
        self.advance()
    }

    fn finish(&mut self) -> Result<(), KeyspaceError> {
        while self.next.is_some() && !self.is_stopped {
            self.emit_next()?;
        }
        Ok(())
    }
}
