//! Where copies go: an object store, or a directory. An object is written once, and never changed.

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

pub use interface::{Expiration, Locked, Put, Store, StoreError, StoredObject};
pub use settings::{Lock, LockError, StoreSettings};
pub use url::{Protocol, StoreUrl, UrlError};
