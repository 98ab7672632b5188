//! Reads keys and values at a point in time.

use super::error::StateViewError;
use crate::sources::{KeyScope, RequestedPoint, StateSources, choose_sources, resolve_point};
use change_log::key_index::KeyIndex;
use change_log::{LogHistory, LogRecord, LoggedKeyState, MAX_RECORD_BYTES, covered_until};
use disk::scratch_file;
use etcd_file::bolt::BoltFile;
use etcd_file::keyspace::{
    KeyState, KeyspaceError, LiveKeys, RecordsByRevision, ReplayOutcome, select,
};
use etcd_file::mvcc::Revision;
use jiff::Timestamp;
use repository::change_log::maintenance::is_ephemeral_prefix;
use repository::change_log::taken_at;
use repository::directory::Repository;
use repository::timeline::{IncarnationSpan, Timeline, UnknownStateReason};
use restore::RestoreSource;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

/// The state of the cluster at a point in time.
pub struct StateView {
    /// The state includes all changes up to and including this revision.
    pub revision: i64,
    /// The last time at which the cluster is known to have been in this state. `None` for a
    /// snapshot from another tool.
    pub at: Option<Timestamp>,
    /// The incarnation, unless it is the current one.
    pub life: Option<IncarnationSpan>,
    /// Why this state may be earlier than the requested one.
    pub unrecorded: Option<UnknownStateReason>,
    source: RestoreSource,
    /// The revision of the backup that is read. If it equals `revision`, the log is not needed.
    backup_revision: i64,
    history: LogHistory<'static>,
    /// See [`StateUncertainty::missing`].
    missing: Vec<String>,
    places: Option<KeyIndex<'static>>,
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
/// How often to try opening a view while the set of backups changes.
const MAX_OPEN_ATTEMPTS: u32 = 10;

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
    of: Vec<String>,
    /// Whether the log omits all requested keys.
    has_nothing: bool,
}

fn find_missing_changes(
    history: &LogHistory<'_>,
    (low, high): (i64, i64),
    asked: &[Vec<u8>],
) -> MissingChanges {
    let left_out = history.omitted_prefixes(low, high);
    let is_left_out = |asked: &Vec<u8>| {
        let mut left_out = left_out.iter();
        left_out.any(|prefix| asked.starts_with(prefix.as_bytes()))
    };
    let has_nothing = !asked.is_empty() && asked.iter().all(is_left_out);
    if covered_until(history.segments(), low) < high {
        return MissingChanges {
            of: vec![String::new()],
            has_nothing,
        };
    }
    // A broad query does not cover prefixes whose old changes are dropped on purpose.
    let is_asked = |prefix: &str| {
        asked.iter().any(|asked| {
            asked.starts_with(prefix.as_bytes())
                || prefix.as_bytes().starts_with(asked) && !is_ephemeral_prefix(prefix)
        })
    };
    let of = left_out.iter().filter(|prefix| is_asked(prefix));
    MissingChanges {
        of: of.map(ToString::to_string).collect(),
        has_nothing,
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
    /// Opens the backup and the log segments that hold the state at `when`.
    pub fn open(
        repository: &Repository,
        when: RequestedPoint,
        about: KeyScope<'_>,
    ) -> Result<Self, StateViewError> {
        for _ in 1..MAX_OPEN_ATTEMPTS {
            let listed = dir_entry_names(repository.root());
            match Self::open_once(repository, when, about) {
                // Retention may have removed a backup before it was read.
                Err(_) if dir_entry_names(repository.root()) != listed => {}
                opened => return opened,
            }
        }
        Self::open_once(repository, when, about)
    }

    fn open_once(
        repository: &Repository,
        when: RequestedPoint,
        about: KeyScope<'_>,
    ) -> Result<Self, StateViewError> {
        let timeline = Timeline::load(repository, &repository.entries()?)?;
        let (moment, unrecorded) = resolve_point(&timeline, when, about, repository.root())?;
        let sources = choose_sources(&timeline, &moment, about);
        let StateSources { backup, segments } =
            sources.ok_or(StateViewError::NoBackup { at: moment.at })?;
        let history = timeline.load_history(&segments);
        let (mut revision, mut at) = (moment.revision, moment.at);
        let range = backup.revision_range(revision);
        let mut missing = find_missing_changes(&history, range, &about.prefixes());
        if backup.revision < revision && missing.has_nothing {
            // The backup has the last known state.
            (revision, at) = (backup.revision, backup.at);
            missing.of.clear();
        }
        // The key index covers only one incarnation.
        let places = timeline.log.key_index();
        let logged = timeline.incarnation_chunks(moment.life);
        let places = places.filter(|places| {
            let mut names = logged.iter().flatten();
            names.any(|name| name.life == places.life())
        });
        Ok(StateView {
            revision,
            at: Some(at),
            life: timeline.previous_incarnation(&moment),
            unrecorded,
            source: RestoreSource::open(&backup.path)?,
            backup_revision: backup.revision,
            history,
            missing: missing.of,
            places,
            scratch_dir: repository.root().into(),
        })
    }

    /// Opens a backup directory or a snapshot from any tool, without the change log.
    pub fn from_snapshot(path: &Path) -> Result<Self, StateViewError> {
        let source = RestoreSource::open(path)?;
        let record = source.record.as_ref();
        let revision = record.map_or(i64::MAX, |record| record.snapshot.revision);
        Ok(StateView {
            revision,
            at: record.map(taken_at),
            life: None,
            unrecorded: None,
            backup_revision: revision,
            source,
            history: LogHistory::new(Vec::new()),
            missing: Vec::new(),
            places: None,
            scratch_dir: scratch_file::dir(),
        })
    }

    /// Returns the snapshot that is read. The other files in its backup are from the same time.
    #[must_use]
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
        each: &mut dyn FnMut(PastKeyValue<'_>) -> ControlFlow<()>,
    ) -> Result<StateUncertainty, StateViewError> {
        let database = self.source.data();
        let scratch = || scratch_file::create_with_fallback_dir(&self.scratch_dir);
        let is_selected = |key: &[u8]| {
            let has_prefix = prefixes.iter().any(|prefix| key.starts_with(prefix));
            has_prefix && is_wanted(key)
        };
        let go_on = &mut |_| ControlFlow::Continue(());
        let keys =
            select(&database, &is_selected, &scratch, go_on).map_err(self.snapshot_error())?;
        let bolt =
            BoltFile::open(&database).map_err(|error| self.snapshot_error()(error.into()))?;
        let records = RecordsByRevision::new(&bolt, MAX_RECORD_BYTES as u64);
        let nothing = ReplayOutcome::default();
        let mut merge = KeyMerger {
            keys: LiveKeys::new(&keys, &nothing),
            next: None,
            records: records.map_err(self.snapshot_error())?,
            revision: self.revision,
            is_exact: self.revision == self.backup_revision,
            unsure: StateUncertainty::default(),
            each,
            is_ended: false,
        };
        merge.advance().map_err(self.snapshot_error())?;
        let mut problem = None;
        for prefix in prefixes {
            self.history
                .for_each_state(prefix, self.revision, &mut |key, state| {
                    if !is_wanted(key) {
                        return ControlFlow::Continue(());
                    }
                    match merge.merge_log_key(key, state.into()) {
                        Ok(flow) => flow,
                        Err(error) => {
                            problem = Some(error);
                            ControlFlow::Break(())
                        }
                    }
                })?;
        }
        if let Some(problem) = problem {
            return Err(self.snapshot_error()(problem));
        }
        merge.finish().map_err(self.snapshot_error())?;
        merge.unsure.missing.clone_from(&self.missing);
        Ok(merge.unsure)
    }

    /// Visits one key, without scanning the backup if the key index has its location.
    pub fn visit_key(
        &self,
        key: &[u8],
        each: &mut dyn FnMut(PastKeyValue<'_>) -> ControlFlow<()>,
    ) -> Result<StateUncertainty, StateViewError> {
        let state = self.history.state(key, self.revision)?;
        let is_unchanged = state == LoggedKeyState::NotChanged && self.missing.is_empty();
        match state.into() {
            LogLookup::Put(stored) => {
                let _ = emit_record(&stored, each);
                return Ok(StateUncertainty::default());
            }
            LogLookup::Absent => return Ok(StateUncertainty::default()),
            LogLookup::AskBackup => {}
        }
        // The key index records only the last change to each key.
        let places = self.places.as_ref();
        let places =
            places.filter(|one| one.up_to().main() >= self.revision.max(self.backup_revision));
        let place = match places {
            Some(places) => places.get(key)?.filter(|place| !place.is_deletion),
            None => return self.for_each_key(&[key.to_vec()], &|one| one == key, each),
        };
        let place = place.map(|place| place.revision);
        match place.filter(|place| place.main <= self.revision.min(self.backup_revision)) {
            Some(place) => {
                if let Some(stored) = self.record_at(place)?.filter(|stored| has_key(stored, key)) {
                    let _ = emit_record(&stored, each);
                    let mut unsure = StateUncertainty::default();
                    // Only a later backup rules out a deletion that is missing from the log.
                    if self.backup_revision < self.revision {
                        unsure.missing.clone_from(&self.missing);
                    }
                    return Ok(unsure);
                }
                // Another key has the same hash.
            }
            None if is_unchanged => return Ok(StateUncertainty::default()),
            None => {}
        }
        self.for_each_key(&[key.to_vec()], &|one| one == key, each)
    }

    fn record_at(&self, revision: Revision) -> Result<Option<Vec<u8>>, StateViewError> {
        let database = self.source.data();
        let bolt =
            BoltFile::open(&database).map_err(|error| self.snapshot_error()(error.into()))?;
        let records = RecordsByRevision::new(&bolt, MAX_RECORD_BYTES as u64);
        let mut records = records.map_err(self.snapshot_error())?;
        records.get(revision).map_err(self.snapshot_error())
    }
}

fn has_key(stored: &[u8], key: &[u8]) -> bool {
    let at_start = Revision { main: 0, sub: 0 };
    LogRecord::parse(at_start, false, stored).is_some_and(|record| record.key == key)
}

/// Decodes a stored etcd record and passes it to `each`.
fn emit_record(
    stored: &[u8],
    each: &mut dyn FnMut(PastKeyValue<'_>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let at_start = Revision { main: 0, sub: 0 };
    let Some(record) = LogRecord::parse(at_start, false, stored) else {
        return ControlFlow::Continue(());
    };
    let content = record.key_value();
    each(PastKeyValue {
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
    next: Option<KeyState>,
    records: RecordsByRevision<'b, 'f>,
    revision: i64,
    /// Whether the backup is at exactly the requested revision.
    is_exact: bool,
    unsure: StateUncertainty,
    each: &'m mut dyn FnMut(PastKeyValue<'_>) -> ControlFlow<()>,
    is_ended: bool,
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
            LogLookup::AskBackup => self.unsure.add(key),
            LogLookup::Put(stored) => {
                if emit_record(&stored, self.each).is_break() {
                    self.is_ended = true;
                }
                if is_in_backup {
                    self.advance()?;
                }
            }
            LogLookup::Absent if is_in_backup => self.advance()?,
            LogLookup::Absent => {}
        }
        Ok(if self.is_ended {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    }

    /// Emits the backup's next key, unless it changed after the requested revision.
    fn emit_next(&mut self) -> Result<(), KeyspaceError> {
        if let Some(next) = self.next.take()
            && !self.is_ended
        {
            let stored = if next.mod_revision.main <= self.revision {
                self.records.get(next.mod_revision)?
            } else {
                None
            };
            match stored {
                Some(stored) => self.is_ended = emit_record(&stored, self.each).is_break(),
                None if next.create_revision <= self.revision => self.unsure.add(&next.key),
                // The key was created later.
                None => {}
            }
        }
        self.advance()
    }

    fn finish(&mut self) -> Result<(), KeyspaceError> {
        while self.next.is_some() && !self.is_ended {
            self.emit_next()?;
        }
        Ok(())
    }
}
