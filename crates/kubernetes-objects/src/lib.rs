//! Decodes the keys and values that the API server stores in etcd. Performs no I/O.
//!
//! - `key`, `kind`, `values`, `lease`: map etcd keys and values to Kubernetes objects.
//! - [`stored`]: decodes values as `kubectl get -o json` shows them.
//! - [`selection`], `resource`, `selector`: resolve resource names and selectors.
//! - [`field_diff`]: compares two states of an object.
//! - [`encryption`], `decryption`: the API server's encryption at rest.
//! - `lost_objects`, `restore_review`, `attachments`: what a restore loses, and what to review.

mod attachments;
mod decryption;
pub mod encryption;
pub mod field_diff;
#[cfg(feature = "jsonpath")]
pub mod jsonpath;
mod key;
mod kind;
mod lease;
mod lost_objects;
mod resource;
mod restore_review;
pub mod selection;
mod selector;
pub mod stored;
mod values;
mod yaml;

pub use attachments::{VolumeAttachment, volume_attachments};
pub use decryption::{Keys, MARKER as ENCRYPTION_CONFIGURATION};
pub use field_diff::{FieldChange, difference};
pub use key::{Object, cluster_namespace_key, cluster_namespace_keys, object_of};
pub use kind::{label_of, type_of};
pub use lease::{NODE_LEASES, renewed_at_s};
pub use lost_objects::{is_changed_by_people, loss_rank, loss_text};
pub use resource::{Resource, built_in, kubectl_name};
pub use restore_review::{Attention, Concern, Detail};
pub use selector::{NotASelector, Selector};
pub use values::{
    created_at, is_terminating, last_writer, node_addresses, uid_of, volume_handle, written_at,
    written_by,
};
pub use yaml::or_default;
