//! Decodes the keys and values that the API server stores in etcd. Performs no I/O.
//!
//! - `key`, `kind`, `stored_fields`: map etcd keys and values to Kubernetes objects.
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
mod lost_objects;
mod resource;
mod restore_review;
pub mod selection;
mod selector;
pub mod stored;
mod stored_fields;
mod yaml;

pub use attachments::{VolumeAttachment, volume_attachments};
pub use decryption::{DecryptionKeys, ENCRYPTION_CONFIGURATION};
pub use field_diff::{FieldChange, diff_fields};
pub use key::{ObjectIdentity, cluster_namespace_key, cluster_namespace_keys, parse_object_key};
pub use kind::{kind_label, parse_type_meta};
pub use lost_objects::{describe_loss, is_user_change, loss_rank};
pub use resource::{ResourceType, built_in_resources, kubectl_name};
pub use restore_review::{RestoreReview, ReviewConcern, ReviewRecordRef};
pub use selector::{InvalidSelector, Selector};
pub use stored_fields::{
    NODE_LEASE_PREFIXES, created_at, is_terminating, last_writer, node_addresses, object_uid,
    renewed_at_s, volume_handle, written_at, written_by,
};
pub use yaml::null_as_default;
