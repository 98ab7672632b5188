//! Where copies go: an object store, or a directory. An object is written once, and never changed.

mod azure;
mod directory;
mod google;
mod http;
mod interface;
mod listed;
mod object_store;
mod open;
mod opening;
mod proxy;
mod s3;
mod s3_versions;
mod settings;
mod url;
mod variable;

pub use interface::{Expiration, Locked, Put, Store, StoreError, StoredObject};
pub use settings::{Lock, LockError, StoreSettings};
pub use url::{Protocol, StoreUrl, UrlError};
