//! Decodes stored objects, decrypting them with the API server's keys. The keys are read on demand
//! from the control-plane archives, the newest first.

use crate::error::{QueryError, Result};
use crate::query::{QueryWarning, WarningHandler};
use disk::regular_file::{decode_text, read_small};
use kubernetes_objects::stored::{self, DecodedObject, EncryptedValuePrefix, ObjectDecodeError};
use kubernetes_objects::{DecryptionKeys, ENCRYPTION_CONFIGURATION};
use repository::directory::{Repository, RepositoryEntry, RepositoryError};
use restore::RestoreSource;
use std::cell::RefCell;
use std::collections::{HashSet, VecDeque};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const MAX_FILE_BYTES: u64 = 1 << 20;
/// Limits the distinct archives searched. They differ only when a control-plane file changes.
const MAX_ARCHIVES: usize = 100;
/// Limits the total search time. An archive takes milliseconds unless it contains large files.
const MAX_SEARCH_TIME: Duration = Duration::from_secs(30);
/// The provider whose keys are never available locally.
const KMS: &str = "kms";

/// The control-plane archives that have not been searched for keys yet.
#[derive(Default)]
pub(super) struct ArchiveQueue {
    /// The backups that contain the archives.
    pending: VecDeque<PathBuf>,
    read: usize,
    elapsed: Duration,
}

impl ArchiveQueue {
    /// Queues a node's distinct archives, newest first.
    pub(super) fn from_repository(repository: &Repository) -> Result<Self, RepositoryError> {
        let entries = repository.history_entries()?;
        let mut seen = HashSet::new();
        let distinct = entries.iter().filter(|entry| {
            let files = entry.metadata().map(|record| &record.sha256);
            let mut files = files.into_iter().flatten();
            let archive = files.find(|(name, _)| name.ends_with(".tar.gz"));
            archive.is_some_and(|(_, digest)| seen.insert(digest))
        });
        let path = |entry: &RepositoryEntry| repository.root().join(&entry.name);
        Ok(ArchiveQueue {
            pending: distinct.map(path).take(MAX_ARCHIVES).collect(),
            ..ArchiveQueue::default()
        })
    }

    /// Queues the archive of one backup. A bare snapshot has none.
    pub(super) fn from_backup(path: &Path) -> Self {
        let backup = path.is_dir().then(|| path.to_path_buf());
        ArchiveQueue {
            pending: backup.into_iter().collect(),
            ..ArchiveQueue::default()
        }
    }

    /// Adds the next archive's keys. Returns `false` if no archives or no time remain.
    fn read_next(&mut self, keys: &mut DecryptionKeys, warn: &WarningHandler) -> bool {
        let next = self
            .pending
            .pop_front()
            .filter(|_| self.elapsed < MAX_SEARCH_TIME);
        let Some(backup) = next else {
            return false;
        };
        let start = Instant::now();
        let files = RestoreSource::open(&backup)
            .and_then(|source| source.search_archived_files(ENCRYPTION_CONFIGURATION));
        match files {
            Ok(files) => {
                for content in files.into_values() {
                    keys.add(&decode_text(content));
                }
            }
            Err(error) => warn(QueryWarning::UnreadableArchive {
                backup,
                error: Box::new(error),
            }),
        }
        self.read += 1;
        self.elapsed += start.elapsed();
        true
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("{0}")]
    Unreadable(ObjectDecodeError),
    #[error(
        "the value is encrypted with {0}. KMS keys are not backed up, so the object can only be \
         read through an API server with access to the KMS"
    )]
    Kms(EncryptedValuePrefix),
    #[error(
        "the value is encrypted with {prefix}, but that key was not found in any control-plane \
         archive ({searched} searched). Run the command on a control-plane node, and use \
         --encryption-config to specify an EncryptionConfiguration file that contains the key"
    )]
    KeyNotFound {
        prefix: EncryptedValuePrefix,
        searched: usize,
    },
}

pub(super) struct ObjectDecoder {
    known: RefCell<(DecryptionKeys, ArchiveQueue)>,
    warn: WarningHandler,
}

impl ObjectDecoder {
    /// `config_file` is the file passed with `--encryption-config`.
    pub(super) fn new(
        config_file: Option<&Path>,
        archives: ArchiveQueue,
        warn: WarningHandler,
    ) -> Result<Self> {
        let mut keys = DecryptionKeys::default();
        if let Some(path) = config_file {
            let text = read_small(path, MAX_FILE_BYTES).map(decode_text);
            let text =
                text.map_err(|error| QueryError::ReadEncryptionConfig(path.into(), error))?;
            if !keys.add(&text) {
                return Err(QueryError::InvalidEncryptionConfig(path.into()));
            }
        }
        Ok(ObjectDecoder {
            known: RefCell::new((keys, archives)),
            warn,
        })
    }

    /// Decodes a value that was last modified at `revision`.
    pub(super) fn read(
        &self,
        key: &[u8],
        value: &[u8],
        revision: i64,
    ) -> Result<DecodedObject, DecodeError> {
        let read = match stored::read(value, revision) {
            Err(ObjectDecodeError::Encrypted(prefix)) => {
                let plain = self.decrypt(key, value, prefix)?;
                stored::read(&plain, revision)
            }
            read => read,
        };
        read.map_err(DecodeError::Unreadable)
    }

    fn decrypt(
        &self,
        key: &[u8],
        value: &[u8],
        prefix: EncryptedValuePrefix,
    ) -> Result<Vec<u8>, DecodeError> {
        if prefix.provider == KMS {
            return Err(DecodeError::Kms(prefix));
        }
        let (keys, archives) = &mut *self.known.borrow_mut();
        loop {
            if let Some(plain) = keys.decrypt(key, value) {
                return Ok(plain);
            }
            if !archives.read_next(keys, &self.warn) {
                return Err(DecodeError::KeyNotFound {
                    prefix,
                    searched: archives.read,
                });
            }
        }
    }
}
