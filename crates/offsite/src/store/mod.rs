//! Provides the storage backends: S3, Azure Blob Storage, Google Cloud Storage and directories.
//!
//! [`StoreUrl::open`] returns a [`Store`]. Backup objects are written once and never modified.

mod azure;
mod cloud_options;
mod directory;
mod env_values;
mod google;
mod http;
mod interface;
mod list_response;
mod object_store;
mod open;
mod proxy;
mod s3;
mod s3_versions;
mod settings;
mod url;

pub use interface::{
    LifecycleExpiration, LockedObject, PutOutcome, Store, StoreError, StoredObject,
};
pub use settings::{ObjectLockMode, ParseObjectLockModeError, StoreSettings};
pub use url::{BucketProtocol, DestinationError, StoreUrl};
