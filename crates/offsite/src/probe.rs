//! Whether a store does what copies need, and what its credentials can do to them.

use crate::format::{Class, Keep, ROOT};
use crate::lifecycle::{days, days_of_rule};
use crate::mount::is_on_node;
use crate::state::random_id;
use crate::store::{Locked, Put, Store, StoreError};
use crate::theft::{Theft, Tried};
use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use std::path::Path;

/// Longer than a request takes. Then the object can be removed.
const LOCKED_FOR: SignedDuration = SignedDuration::from_secs(10);
const LOCKS: &str = "yes: `offsite copy --lock` is supported";
const REFUSED: &str = "denied, as recommended for nodes";

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub check: &'static str,
    pub result: String,
    /// Whether copies can be made there anyway.
    pub is_usable: bool,
}

/// What was found in a store.
#[derive(Debug)]
pub struct Probed {
    pub findings: Vec<Finding>,
    /// `None` if nothing can be written there.
    pub theft: Option<Theft>,
}

/// Tries a store with small objects of random names. What can be removed is gone afterwards.
#[must_use]
pub fn probe(store: &dyn Store) -> Probed {
    let id = random_id().unwrap_or_default();
    let mut probe = Probe {
        store,
        name: format!("{ROOT}/probe/{id:016x}"),
        findings: Vec::new(),
        versions: Vec::new(),
    };
    let theft = probe.check_write().then(|| {
        probe.check_rules();
        probe.check_disk();
        probe.check_list_and_read();
        probe.check_create_only();
        probe.check_damage();
        let locked = probe.check_lock();
        probe.check_clock();
        probe.steal(locked)
    });
    Probed {
        findings: probe.findings,
        theft,
    }
}

struct Probe<'s> {
    store: &'s dyn Store,
    name: String,
    findings: Vec<Finding>,
    /// What the store keeps of this probe until it is removed by its version.
    versions: Vec<(String, String)>,
}

const CONTENT: Bytes = Bytes::from_static(b"written by etcd-lifeboat offsite probe\n");

impl Probe<'_> {
    /// The error is what is missing. It is only fatal if copies need it.
    fn note(&mut self, check: &'static str, result: Result<String, String>, is_needed: bool) {
        self.findings.push(Finding {
            check,
            is_usable: result.is_ok() || !is_needed,
            result: result.unwrap_or_else(|problem| problem),
        });
    }

    /// Remembers what the last request has made.
    fn made(&mut self, name: &str) {
        let version = self.store.last_version();
        self.versions
            .extend(version.map(|version| (name.to_string(), version)));
    }

    fn check_write(&mut self) -> bool {
        let written = self.store.put(&self.name, CONTENT);
        let is_written = written.is_ok();
        if is_written {
            self.made(&self.name.clone());
        }
        let written = written.map(|_| "yes".into());
        self.note("write", written.map_err(|error| error.to_string()), true);
        is_written
    }

    /// By the answer to the write. The rules that are safe do not name the objects of a probe.
    fn check_rules(&mut self) {
        if let Some(expiration) = self.store.last_expiration() {
            let found = days_of_rule(expiration.at, self.now());
            let rule = format!("a lifecycle rule deletes objects after {found} days");
            let result = match Some(found) < days(Keep::default(), Class::Month) {
                true => Err(format!(
                    "{rule}, which is too short for the default retention policy (--keep); \
                     replace it with the rules from `etcd-lifeboat offsite lifecycle`"
                )),
                false => Ok(format!(
                    "{rule}, which is long enough for the default retention policy (--keep)"
                )),
            };
            self.note("lifecycle", result, false);
        }
    }

    fn check_disk(&mut self) {
        if is_on_node(self.store, Path::new("/")) {
            let found = "the directory is on this machine's system disk, so the backups would be \
             lost with the machine. If you meant to use another disk or a network share, check \
             that it is mounted";
            self.note("disk", Err(found.into()), false);
        }
    }

    fn check_list_and_read(&mut self) {
        let listed = match self.lists(&self.name) {
            Ok(true) => Ok("yes".into()),
            Ok(false) => {
                Err("no: the object that was just written is missing from the listing".into())
            }
            Err(error) => Err(error.to_string()),
        };
        self.note("list", listed, true);
        let read = match self.store.get(&self.name, 1 << 10) {
            Ok(read) if read == CONTENT => Ok("yes".into()),
            Ok(_) => Err("no: the data read back differs from what was written".into()),
            Err(StoreError::Refused { .. }) => Ok(REFUSED.into()),
            Err(error) => Err(error.to_string()),
        };
        self.note("read", read, false);
    }

    fn lists(&self, name: &str) -> Result<bool, StoreError> {
        let found = self.store.list(&format!("{ROOT}/probe"))?;
        Ok(found.iter().any(|found| found.name == name))
    }

    fn check_create_only(&mut self) {
        let again = match self.store.put(&self.name, "overwritten\n".into()) {
            Ok(Put::Exists) => Ok("yes, with conditional writes".into()),
            Ok(Put::Created) => {
                self.made(&self.name.clone());
                Err("no: the destination ignores If-None-Match".into())
            }
            Err(error) => Err(error.to_string()),
        };
        self.note("prevent overwrites", again, false);
    }

    fn check_damage(&mut self) {
        let damaged = format!("{}-damaged", self.name);
        let Some(written) = self.store.put_damaged(&damaged, CONTENT) else {
            return;
        };
        if written.is_ok() {
            self.made(&damaged);
        }
        let is_kept = written.is_ok() || self.lists(&damaged).unwrap_or_default();
        let notices = match is_kept {
            false => Ok("yes".into()),
            true => Err(
                "no: the destination does not reject uploads that are corrupted in transit. A \
                 backup damaged this way would be unusable, although `offsite fetch` would \
                 detect the corruption"
                    .into(),
            ),
        };
        self.note("verify checksums", notices, false);
        if is_kept {
            let _ = self.remove(&damaged);
        }
    }

    /// Returns what was locked, if anything.
    fn check_lock(&mut self) -> Option<(String, Locked)> {
        let name = format!("{}-locked", self.name);
        // Only for a moment, since nothing can remove it until then.
        let locked = self
            .store
            .put_locked(&name, CONTENT, self.now() + LOCKED_FOR);
        let (result, locked) = match locked {
            Some(Ok(locked)) if locked.is_shown => (Ok(LOCKS.into()), Some(locked)),
            Some(Ok(locked)) => {
                let unknown = "unknown: the destination does not report the lock status of objects";
                (Err(unknown.into()), Some(locked))
            }
            Some(Err(error)) => {
                // Some stores write the object before they refuse its lock.
                if self.lists(&name).unwrap_or_default() {
                    let _ = self.remove(&name);
                }
                let no = format!(
                    "no: the test object could not be locked ({error}). Without object lock, \
                     anyone with delete permission can delete backups before they expire. To \
                     prevent this, use a bucket created with object lock enabled"
                );
                (Err(no), None)
            }
            None => {
                let no = "no: anyone with delete permission can delete backups before they expire";
                (Err(no.into()), None)
            }
        };
        self.note("lock", result, false);
        locked.map(|locked| (name, locked))
    }

    /// By the clock of the store.
    fn now(&self) -> Timestamp {
        let now = Timestamp::now();
        let clock = self.store.clock();
        clock.map_or(now, |(theirs, ours)| theirs + now.duration_since(ours))
    }

    fn check_clock(&mut self) {
        let clock = match self.store.clock() {
            Some((theirs, ours)) => {
                let seconds = theirs.duration_since(ours).as_secs();
                match seconds.abs() <= 300 {
                    true => Ok(format!("offset from this machine: {seconds}s")),
                    false => Err(format!(
                        "offset from this machine: {seconds}s; uploads will fail until the \
                         offset is within 5 minutes"
                    )),
                }
            }
            None => Ok("same as this machine".into()),
        };
        self.note("clock", clock, true);
    }

    /// Does what somebody would do who has stolen the credentials, and cleans up with it.
    fn steal(&mut self, locked: Option<(String, Locked)>) -> Theft {
        let name = self.name.clone();
        let overwritten = self.store.overwrite(&name, "overwritten\n".into());
        let overwrites = Tried::of(&overwritten);
        if overwritten.is_ok() {
            self.made(&name);
        }
        let keeps_versions = !self.versions.is_empty();
        let removes = Tried::of(&self.remove(&name));
        let removed = match &removes {
            Tried::Possible => {
                "allowed, but nodes do not need this permission; only `offsite prune` does".into()
            }
            Tried::Unknown(problem) => {
                format!("unknown: {problem}; test object {name} was left behind")
            }
            Tried::Refused => format!("{REFUSED}; test object {name} was left behind"),
        };
        let removes_versions = self.remove_versions();
        let can_clean = removes_versions == Some(Tried::Possible);
        let ends_locks = locked.and_then(|(name, locked)| self.end_lock(&name, &locked, can_clean));
        self.note("delete", Ok(removed), false);
        let kept = match keeps_versions {
            true => "allowed: the previous version is kept",
            false => "allowed: the previous content is lost",
        };
        self.note_tried("overwrite", &overwrites, kept);
        if let Some(tried) = &removes_versions {
            self.note_tried("delete old versions", tried, "allowed");
        }
        if let Some(tried) = &ends_locks {
            self.note_tried("bypass a lock", tried, "allowed for governance-mode locks");
        }
        Theft {
            overwrites,
            removes,
            removes_versions,
            ends_locks,
        }
    }

    fn note_tried(&mut self, check: &'static str, tried: &Tried, possible: &str) {
        let result = match tried {
            Tried::Possible => possible.into(),
            Tried::Refused => REFUSED.into(),
            Tried::Unknown(problem) => format!("unknown: {problem}"),
        };
        self.note(check, Ok(result), false);
    }

    /// In a bucket with versions, this makes another one.
    fn remove(&mut self, name: &str) -> Result<(), StoreError> {
        let removed = self.store.remove(name);
        if removed.is_ok() {
            self.made(name);
        }
        removed
    }

    /// `None` if there are none.
    fn remove_versions(&mut self) -> Option<Tried> {
        let mut worst = None;
        for (name, version) in std::mem::take(&mut self.versions) {
            let removed = self.store.remove_version(&name, &version, false)?;
            let tried = Tried::of(&removed);
            if worst != Some(Tried::Possible) {
                worst = Some(tried);
            }
        }
        worst
    }

    /// `None` if the store does not hold its locks.
    fn end_lock(&mut self, name: &str, locked: &Locked, can_clean: bool) -> Option<Tried> {
        let Some(version) = &locked.version else {
            let _ = self.store.remove(name);
            return None;
        };
        let remove = |overrules| self.store.remove_version(name, version, overrules);
        if remove(false)?.is_ok() {
            return None;
        }
        let ended = Tried::of(&remove(true)?);
        if can_clean || ended == Tried::Possible {
            // Nothing else can have refused it.
            let locks = self.findings.iter_mut().find(|one| one.check == "lock");
            locks.into_iter().for_each(|one| one.result = LOCKS.into());
        }
        if can_clean && ended != Tried::Possible {
            std::thread::sleep(LOCKED_FOR.unsigned_abs());
            let _ = remove(false);
        }
        Some(ended)
    }
}
