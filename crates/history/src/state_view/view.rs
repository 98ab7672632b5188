//! The keys and values at a moment.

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

/// The state of the cluster at a moment.
pub struct Past {
    /// All changes up to and with this revision are in it.
    pub revision: i64,
    /// The last time at which the cluster is known to have been in this state. `None` for a snapshot of another tool.
    pub at: Option<Timestamp>,
    /// Which life it was, if it is not the running one.
    pub life: Option<IncarnationSpan>,
    /// Why this is an earlier state than the requested one, if it may be.
    pub unrecorded: Option<Unrecorded>,
    source: Source,
    /// The revision of the backup that is read. If it is that of the moment, the backup alone knows everything.
    backup_revision: i64,
    history: History<'static>,
    /// See [`Unsure::missing`].
    missing: Vec<String>,
    places: Option<Places<'static>>,
    scratch_dir: PathBuf,
}

/// A key that existed.
#[derive(Debug, Clone, Copy)]
pub struct Found<'f> {
    pub key: &'f [u8],
    /// The revision of its last change.
    pub revision: i64,
    pub value: &'f [u8],
    /// How often it had been changed.
    pub version: i64,
    /// The lease that it was attached to, or 0.
    pub lease: i64,
}

/// What is not known for sure.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unsure {
    /// Keys whose state is unknown, because changes are missing from the log. Only the first ones.
    pub unknown: Vec<Vec<u8>>,
    pub unknown_count: u64,
    /// Changes of keys that begin with one of these are missing between the moment and the backup that was read. So keys can be missing that were deleted
    /// meanwhile, and others can be older than they were then.
    pub missing: Vec<String>,
}

const NAMED: usize = 10;
/// How often to list the backups for one answer.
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

/// Changes that are missing between two revisions.
struct Missing {
    /// What their keys begin with.
    of: Vec<String>,
    /// Whether the log has no key that is asked for.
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
    // Who asks for everything does not ask for what is of no use later.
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

/// What happens to a key that has no state in the log.
enum InLog {
    Put(Vec<u8>),
    Absent,
    /// The backup knows.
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
    /// Opens what knows the state at a moment.
    ///
    /// # Errors
    /// Nothing on this disk knows it.
    pub fn open(repository: &Repository, when: When, about: About<'_>) -> Result<Self, PastError> {
        for _ in 1..LISTS {
            let listed = names(repository.root());
            match Self::open_listed(repository, when, about) {
                // Retention can have removed a backup before it was read.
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
            // The backup has the last state that is known.
            (revision, at) = (backup.revision, backup.at);
            missing.of.clear();
        }
        // The table of keys knows one life.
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

    /// Opens a backup directory or the snapshot of any tool, without the change log.
    ///
    /// # Errors
    /// It cannot be read.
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

    /// The snapshot that is read. What is beside it in the backup belongs to the same time.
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

    /// Passes the keys that begin with one of `prefixes` and that `is_wanted` wants, in their order. The prefixes are in their order, too, and none begins with
    /// another.
    ///
    /// # Errors
    /// The backup or the log cannot be read.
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

    /// The value of one key, without a pass over the backup if the change log knows its place.
    ///
    /// # Errors
    /// The backup or the log cannot be read.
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
        // The places are those of the last changes of all keys.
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

/// Passes a record as etcd stored it.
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

/// Goes through the keys of the backup and those of the log at once.
struct Merge<'m, 'b, 'f> {
    keys: LiveKeys<'m>,
    /// The next key of the backup.
    next: Option<KeyState>,
    records: RecordsByRevision<'b, 'f>,
    revision: i64,
    /// Whether the backup is of the moment itself.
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

    /// Passes the keys of the backup that come before a key of the log, and then that key.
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

    /// Passes the next key of the backup, if it had not changed since the moment.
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
                // It was created later.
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
