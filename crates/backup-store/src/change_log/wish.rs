//! Lets a command ask the running server for the newest changes, which it otherwise writes to disk only
//! once a minute.
//!
//! A wish is an empty file beside the segments. The server removes it when the log is up to date, or writes into it why it could not.

use super::directory::ChangeLog;
use crate::disk::durable_file;
use crate::repository::{Repository, Seat};
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const WISH: &str = ".wish-";
/// No command waits for so long.
const OLD: Duration = Duration::from_secs(600);
/// How often the command looks for the answer.
const LOOK_EVERY: Duration = Duration::from_millis(30);

/// Whether the log has the newest changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Newest {
    /// All that etcd had when it was asked.
    Known,
    /// No server keeps a log here.
    NoServer,
    /// Why they are not known.
    Unknown(String),
}

/// What commands have asked for.
#[derive(Debug, Default)]
pub struct Wishes(Vec<PathBuf>);

impl ChangeLog {
    /// Removes answers that nobody has read.
    pub(super) fn forget_old_wishes(&self) {
        let entries = std::fs::read_dir(self.dir()).into_iter().flatten();
        for entry in entries.flatten() {
            let name = entry.file_name();
            let age = entry.metadata().and_then(|wish| wish.modified());
            let age = age.ok().and_then(|at| at.elapsed().ok());
            if name.as_encoded_bytes().starts_with(WISH.as_bytes())
                && age.is_some_and(|age| age > OLD)
            {
                let _ = durable_file::remove_file(&entry.path());
            }
        }
    }

    /// Those that nobody has answered.
    #[must_use]
    pub fn wishes(&self) -> Wishes {
        let entries = std::fs::read_dir(self.dir()).into_iter().flatten();
        let wishes = entries.flatten().filter(|entry| {
            let name = entry.file_name();
            let is_wish = name.as_encoded_bytes().starts_with(WISH.as_bytes());
            is_wish && entry.metadata().is_ok_and(|wish| wish.len() == 0)
        });
        Wishes(wishes.map(|wish| wish.path()).collect())
    }

    /// Asks the server to read the newest changes, and waits for it.
    #[must_use]
    pub fn read_now(&self, repository: &Repository, within: Duration) -> Newest {
        let unknown = |error: &dyn std::error::Error| Newest::Unknown(error.to_string());
        match Seat::is_taken(repository.root()) {
            Ok(true) => {}
            Ok(false) => return Newest::NoServer,
            Err(error) => return unknown(&error),
        }
        let id = match crate::restore::random_id() {
            Ok(id) => id,
            Err(error) => return unknown(&error),
        };
        let wish = self.dir().join(format!("{WISH}{}", id.as_str()));
        match durable_file::create(&wish) {
            Ok(_) => {}
            // The first backup creates the log.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Newest::NoServer,
            Err(error) => return unknown(&error),
        }
        let asked = Instant::now();
        let answer = loop {
            match std::fs::read_to_string(&wish) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Newest::Known,
                Err(error) => break error.to_string(),
                Ok(problem) if !problem.is_empty() => break problem,
                Ok(_) if asked.elapsed() >= within => {
                    break format!("the server did not answer within {} s", within.as_secs());
                }
                Ok(_) => std::thread::sleep(LOOK_EVERY),
            }
        };
        let _ = durable_file::remove_file(&wish);
        Newest::Unknown(answer)
    }
}

impl Wishes {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The member was read, or could not be.
    pub fn answer(&self, problem: Option<&str>) {
        for wish in &self.0 {
            let written = problem.filter(|_| wish.exists()).map(|problem| {
                let mut wish = durable_file::open_to_append(wish)?;
                durable_file::append(&mut wish, problem.as_bytes())
            });
            // A full disk has no room for an answer. Then the log shows that it is old.
            if !matches!(written, Some(Ok(()))) {
                let _ = durable_file::remove_file(wish);
            }
        }
    }
}
