//! Reads keys and values at a point in time.

use super::error::PastError;
use crate::state_view::sources::{About, Sources, When, moment, sources};
use change_log::key_index::Places;
use change_log::{History, MAX_RECORD_BYTES, Record, State, known_to};
use disk::scratch_file;
use etcd_file::bolt::Bolt;
use etcd_file::keyspace::{KeyState, KeyspaceError, LiveKeys, RecordsByRevision, Replayed, select};
use etcd_file::mvcc::Revision;
use jiff::Timestamp;
use repository::change_log::maintenance::is_of_no_use;
use repository::change_log::taken_at;
use repository::directory::Repository;
use repository::timeline::{IncarnationSpan, Timeline, Unrecorded};
use restore::Source;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

/// The state of the cluster at a point in time.
pub struct Past {
    /// The state includes all changes up to and including this revision.
    pub revision: i64,
    /// The last time at which the cluster is known to have been in this state. `None` for a
    /// snapshot from another tool.
    pub at: Option<Timestamp>,
    /// The incarnation, unless it is the current one.
    pub life: Option<IncarnationSpan>,
    /// Why this state may be earlier than the requested one.
    pub unrecorded: Option<Unrecorded>,
    source: Source,
    /// The revision of the backup that is read. If it equals `revision`, the log is not needed.
    backup_revision: i64,
    history: History<'static>,
    /// See [`Unsure::missing`].
    missing: Vec<String>,
    places: Option<Places<'static>>,
    scratch_dir: PathBuf,
}

/// A key and its value at a point in time.
#[derive(Debug, Clone, Copy)]
pub struct Found<'f> {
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
pub struct Unsure {
    /// The first few keys whose state is unknown because changes are missing from the log.
    pub unknown: Vec<Vec<u8>>,
    pub unknown_count: u64,
    /// Prefixes whose changes are missing between the requested point and the backup. Keys under
    /// them may be absent or outdated.
    pub missing: Vec<String>,
}

const NAMED: usize = 10;
/// How often to try opening a view while the set of backups changes.
const LISTS: u32 = 10;

impl Unsure {
    fn add(&mut self, key: &[u8]) {
        self.unknown_count += 1;
        if self.unknown.len() < NAMED {
            self.unknown.push(key.to_vec());
        }
    }
}

fn names(root: &Path) -> BTreeSet<OsString> {
    let entries = root.read_dir().into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name()).collect()
}

/// Changes that the log lacks between two revisions.
struct Missing {
    /// The affected key prefixes.
    of: Vec<String>,
    /// Whether the log omits all requested keys.
    has_nothing: bool,
}

fn missing(history: &History<'_>, (low, high): (i64, i64), asked: &[Vec<u8>]) -> Missing {
    let left_out = history.left_out(low, high);
    let is_left_out = |asked: &Vec<u8>| {
        let mut left_out = left_out.iter();
        left_out.any(|prefix| asked.starts_with(prefix.as_bytes()))
    };
    let has_nothing = !asked.is_empty() && asked.iter().all(is_left_out);
    if known_to(history.segments(), low) < high {
        return Missing {
            of: vec![String::new()],
            has_nothing,
        };
    }
    // A broad query does not cover prefixes whose old changes are dropped on purpose.
    let is_asked = |prefix: &str| {
        asked.iter().any(|asked| {
            asked.starts_with(prefix.as_bytes())
                || prefix.as_bytes().starts_with(asked) && !is_of_no_use(prefix)
        })
    };
    let of = left_out.iter().filter(|prefix| is_asked(prefix));
    Missing {
        of: of.map(ToString::to_string).collect(),
        has_nothing,
    }
}

/// What the change log says about a key.
enum InLog {
    Put(Vec<u8>),
    Absent,
    /// The backup must be consulted.
    AskBackup,
}

impl From<State> for InLog {
    fn from(state: State) -> Self {
        match state {
            State::Exists {
                stored: Some(stored),
                ..
            } => InLog::Put(stored),
            State::Deleted { .. } | State::NotCreated => InLog::Absent,
            State::Exists { .. } | State::NotChanged | State::Unknown => InLog::AskBackup,
        }
    }
}

impl Past {
    /// Opens the backup and the log segments that hold the state at `when`.
    pub fn open(repository: &Repository, when: When, about: About<'_>) -> Result<Self, PastError> {
        for _ in 1..LISTS {
            let listed = names(repository.root());
            match Self::open_listed(repository, when, about) {
                // Retention may have removed a backup before it was read.
                Err(_) if names(repository.root()) != listed => {}
                opened => return opened,
            }
        }
        Self::open_listed(repository, when, about)
    }

    fn open_listed(
        repository: &Repository,
        when: When,
        about: About<'_>,
    ) -> Result<Self, PastError> {
        let timeline = Timeline::of(repository, &repository.entries()?)?;
        let (moment, unrecorded) = moment(&timeline, when, about, repository.root())?;
        let sources = sources(&timeline, &moment, about);
        let Sources { backup, segments } = sources.ok_or(PastError::NoBackup { at: moment.at })?;
        let history = timeline.history_of(&segments);
        let key = about.key();
        let (mut revision, mut at) = (moment.revision, moment.at);
        let mut missing = missing(&history, backup.between(revision), about.prefixes(&key));
        if backup.revision < revision && missing.has_nothing {
            // The backup has the last known state.
            (revision, at) = (backup.revision, backup.at);
            missing.of.clear();
        }
        // The key index covers only one incarnation.
        let places = timeline.log.places();
        let logged = timeline.logged(moment.life);
        let places = places.filter(|places| {
            let mut names = logged.iter().flatten();
            names.any(|name| name.life == places.life())
        });
        Ok(Past {
            revision,
            at: Some(at),
            life: timeline.life_of(&moment),
            unrecorded,
            source: Source::open(&backup.path)?,
            backup_revision: backup.revision,
            history,
            missing: missing.of,
            places,
            scratch_dir: repository.root().into(),
        })
    }

    /// Opens a backup directory or a snapshot from any tool, without the change log.
    pub fn of_snapshot(path: &Path) -> Result<Self, PastError> {
        let source = Source::open(path)?;
        let record = source.record.as_ref();
        let revision = record.map_or(i64::MAX, |record| record.snapshot.revision);
        Ok(Past {
            revision,
            at: record.map(taken_at),
            life: None,
            unrecorded: None,
            backup_revision: revision,
            source,
            history: History::of(Vec::new()),
            missing: Vec::new(),
            places: None,
            scratch_dir: scratch_file::dir(),
        })
    }

    /// Returns the snapshot that is read. The other files in its backup are from the same time.
    #[must_use]
    pub fn source(&self) -> &Source {
        &self.source
    }

    fn failed(&self) -> impl Fn(KeyspaceError) -> PastError + use<'_> {
        |source| PastError::Snapshot {
            path: self.source.path.clone(),
            source,
        }
    }

    /// Visits, in order, the keys under `prefixes` that `is_wanted` accepts.
    ///
    /// `prefixes` must be sorted, and none may start with another.
    pub fn each(
        &self,
        prefixes: &[Vec<u8>],
        is_wanted: &dyn Fn(&[u8]) -> bool,
        each: &mut dyn FnMut(Found<'_>) -> ControlFlow<()>,
    ) -> Result<Unsure, PastError> {
        let database = self.source.data();
        let scratch = || scratch_file::create_beside(&self.scratch_dir);
        let is_selected = |key: &[u8]| {
            let has_prefix = prefixes.iter().any(|prefix| key.starts_with(prefix));
            has_prefix && is_wanted(key)
        };
        let go_on = &mut |_| ControlFlow::Continue(());
        let keys = select(&database, &is_selected, &scratch, go_on).map_err(self.failed())?;
        let bolt = Bolt::open(&database).map_err(|error| self.failed()(error.into()))?;
        let records = RecordsByRevision::of(&bolt, MAX_RECORD_BYTES as u64);
        let nothing = Replayed::default();
        let merge = RefCell::new(Merge {
            keys: LiveKeys::of(&keys, &nothing),
            next: None,
            records: records.map_err(self.failed())?,
            revision: self.revision,
            is_exact: self.revision == self.backup_revision,
            unsure: Unsure::default(),
            each,
            is_ended: false,
        });
        merge.borrow_mut().advance().map_err(self.failed())?;
        let mut problem = None;
        for prefix in prefixes {
            self.history
                .states(prefix, self.revision, &mut |key, state| {
                    if !is_wanted(key) {
                        return ControlFlow::Continue(());
                    }
                    match merge.borrow_mut().take(key, state.into()) {
                        Ok(flow) => flow,
                        Err(error) => {
                            problem = Some(error);
                            ControlFlow::Break(())
                        }
                    }
                })?;
        }
        if let Some(problem) = problem {
            return Err(self.failed()(problem));
        }
        let mut merge = merge.into_inner();
        merge.finish().map_err(self.failed())?;
        merge.unsure.missing.clone_from(&self.missing);
        Ok(merge.unsure)
    }

    /// Visits one key, without scanning the backup if the key index has its location.
    pub fn one(
        &self,
        key: &[u8],
        each: &mut dyn FnMut(Found<'_>) -> ControlFlow<()>,
    ) -> Result<Unsure, PastError> {
        let state = self.history.state(key, self.revision)?;
        let is_unchanged = state == State::NotChanged && self.missing.is_empty();
        match state.into() {
            InLog::Put(stored) => {
                let _ = pass(&stored, each);
                return Ok(Unsure::default());
            }
            InLog::Absent => return Ok(Unsure::default()),
            InLog::AskBackup => {}
        }
        // The key index records only the last change to each key.
        let places = self.places.as_ref();
        let places =
            places.filter(|one| one.up_to().main() >= self.revision.max(self.backup_revision));
        let place = match places {
            Some(places) => places.get(key)?.filter(|place| !place.is_deletion),
            None => return self.each(&[key.to_vec()], &|one| one == key, each),
        };
        let place = place.map(|place| place.revision);
        match place.filter(|place| place.main <= self.revision.min(self.backup_revision)) {
            Some(place) => {
                if let Some(stored) = self.record_at(place)?.filter(|stored| is_of(stored, key)) {
                    let _ = pass(&stored, each);
                    let mut unsure = Unsure::default();
                    // Only a later backup rules out a deletion that is missing from the log.
                    if self.backup_revision < self.revision {
                        unsure.missing.clone_from(&self.missing);
                    }
                    return Ok(unsure);
                }
                // Another key has the same hash.
            }
            None if is_unchanged => return Ok(Unsure::default()),
            None => {}
        }
        self.each(&[key.to_vec()], &|one| one == key, each)
    }

    fn record_at(&self, revision: Revision) -> Result<Option<Vec<u8>>, PastError> {
        let database = self.source.data();
        let bolt = Bolt::open(&database).map_err(|error| self.failed()(error.into()))?;
        let records = RecordsByRevision::of(&bolt, MAX_RECORD_BYTES as u64);
        let mut records = records.map_err(self.failed())?;
        records.get(revision).map_err(self.failed())
    }
}

fn is_of(stored: &[u8], key: &[u8]) -> bool {
    let at_start = Revision { main: 0, sub: 0 };
    Record::of(at_start, false, stored).is_some_and(|record| record.key == key)
}

/// Decodes a stored etcd record and passes it to `each`.
fn pass(stored: &[u8], each: &mut dyn FnMut(Found<'_>) -> ControlFlow<()>) -> ControlFlow<()> {
    let at_start = Revision { main: 0, sub: 0 };
    let Some(record) = Record::of(at_start, false, stored) else {
        return ControlFlow::Continue(());
    };
    let content = record.content();
    each(Found {
        key: record.key,
        revision: content.mod_revision,
        value: record.value().unwrap_or_default(),
        version: content.version,
        lease: content.lease,
    })
}

/// Merges the sorted keys of the backup with those of the log.
struct Merge<'m, 'b, 'f> {
    keys: LiveKeys<'m>,
    /// The next key in the backup.
    next: Option<KeyState>,
    records: RecordsByRevision<'b, 'f>,
    revision: i64,
    /// Whether the backup is at exactly the requested revision.
    is_exact: bool,
    unsure: Unsure,
    each: &'m mut dyn FnMut(Found<'_>) -> ControlFlow<()>,
    is_ended: bool,
}

impl Merge<'_, '_, '_> {
    fn advance(&mut self) -> Result<(), KeyspaceError> {
        self.next = self.keys.next()?;
        Ok(())
    }

    /// Emits the backup's keys that sort before `key`, and then `key` itself.
    fn take(&mut self, key: &[u8], state: InLog) -> Result<ControlFlow<()>, KeyspaceError> {
        while self
            .next
            .as_ref()
            .is_some_and(|next| next.key.as_slice() < key)
        {
            self.pass_next()?;
        }
        let is_in_backup = self.next.as_ref().is_some_and(|next| next.key == key);
        match state {
            InLog::AskBackup if is_in_backup => self.pass_next()?,
            InLog::AskBackup if self.is_exact => {}
            InLog::AskBackup => self.unsure.add(key),
            InLog::Put(stored) => {
                if pass(&stored, self.each).is_break() {
                    self.is_ended = true;
                }
                if is_in_backup {
                    self.advance()?;
                }
            }
            InLog::Absent if is_in_backup => self.advance()?,
            InLog::Absent => {}
        }
        Ok(match self.is_ended {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        })
    }

    /// Emits the backup's next key, unless it changed after the requested revision.
    fn pass_next(&mut self) -> Result<(), KeyspaceError> {
        if let Some(next) = self.next.take()
            && !self.is_ended
        {
            let stored = match next.mod_revision.main <= self.revision {
                true => self.records.get(next.mod_revision)?,
                false => None,
            };
            match stored {
                Some(stored) => self.is_ended = pass(&stored, self.each).is_break(),
                None if next.create_revision <= self.revision => self.unsure.add(&next.key),
                // The key was created later.
                None => {}
            }
        }
        self.advance()
    }

    fn finish(&mut self) -> Result<(), KeyspaceError> {
        while self.next.is_some() && !self.is_ended {
            self.pass_next()?;
        }
        Ok(())
    }
}
