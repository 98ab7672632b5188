//! Determines whether users, roles or authentication have changed since a backup. A watch does not
//! deliver these changes, so only a new backup preserves them.
//!
//! The member is not asked: `AuthStatus` and `UserList` are Raft proposals (etcd:
//! `server/etcdserver/v3_server.go`), and `Authenticate` fails while authentication is off. Its
//! metrics have the auth store's revision, which every change advances except for `AuthEnable`
//! (`server/auth/store.go`).

use change_log::IngestError;
use disk::regular_file::RegularFile;
use etcd_client::AuthMetrics;
use etcd_file::bolt::BoltFile;
use repository::change_log::ChangeLogError;
use std::path::Path;

/// The revision of an auth store that was never changed (`NewAuthStore`).
const INITIAL_REVISION: u64 = 1;

/// The state of the auth store in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredAuth {
    revision: u64,
    is_enabled: bool,
    has_root: bool,
}

impl StoredAuth {
    pub const UNUSED: Self = StoredAuth {
        revision: INITIAL_REVISION,
        is_enabled: false,
        has_root: false,
    };

    pub fn read(snapshot: &Path) -> Result<Self, ChangeLogError> {
        let file = RegularFile::open(snapshot).map_err(|error| error.into_io_error());
        let file = file.map_err(ChangeLogError::io("read", snapshot))?;
        os::storage::disable_readahead(file.as_file());
        let bolt = BoltFile::open(&file).map_err(IngestError::from)?;
        let get = |bucket: &[u8], key: &[u8]| -> Result<Option<Vec<u8>>, IngestError> {
            let Some(mut cursor) = bolt.cursor(bucket)? else {
                return Ok(None);
            };
            let item = cursor.find(key)?;
            Ok(item.map(|item| item.value.in_memory().unwrap_or_default().to_vec()))
        };
        let revision = get(b"auth", b"authRevision")?.and_then(|bytes| bytes.try_into().ok());
        Ok(StoredAuth {
            revision: revision.map_or(0, u64::from_be_bytes).max(INITIAL_REVISION),
            is_enabled: get(b"auth", b"authEnabled")?.is_some_and(|value| value == [1]),
            has_root: get(b"authUsers", b"root")?.is_some(),
        })
    }

    /// Returns whether the member's auth store may differ from this one. `before` is the previous
    /// reading, unless the watch has been interrupted since: a restart of etcd resets its counters.
    pub fn may_be_outdated(&self, before: Option<AuthMetrics>, now: AuthMetrics) -> bool {
        // etcd refuses to enable authentication without a root user.
        let can_be_enabled = self.has_root && !self.is_enabled;
        before != Some(now) && (now.revision != self.revision || can_be_enabled)
    }
}
