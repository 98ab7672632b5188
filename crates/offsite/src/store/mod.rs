//! Provides the storage backends: S3, Azure Blob Storage, Google Cloud Storage and directories.
//!
//! [`StoreUrl::open`] returns a [`Store`]. Backup objects are written once and never modified.

mod azure;
mod directory;
mod env_validation;
mod google;
mod heartbeat;
mod http;
mod interface;
mod listing_sanitizer;
mod object_store;
mod open;
mod proxy;
mod s3;
mod settings;
mod url;

pub use heartbeat::{Heartbeat, HeartbeatError};
pub(crate) use interface::RULE_NAME_PREFIX;
pub use interface::{
    LifecycleExpiration, LockedPutOutcome, PutOutcome, Store, StoreError, StoredObject,
};
pub use settings::{ObjectLockMode, ParseObjectLockModeError, StoreSettings};
pub use url::{BucketProtocol, DestinationConfigError, StoreUrl};
