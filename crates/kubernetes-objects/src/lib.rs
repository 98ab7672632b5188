//! Decodes the keys and values that the API server stores in etcd. Performs no I/O.

mod decryption;
pub mod encryption_config;
pub mod field_diff;
#[cfg(feature = "jsonpath")]
pub mod jsonpath;
mod label_selector;
mod loss_ranking;
mod object_key;
pub mod object_selection;
mod post_restore_review;
mod read_object_fields;
mod resource_types;
pub mod secrets;
mod status_update;
pub mod stored;
mod volume_attachments;

pub use decryption::{CBOR_PREFIX, DecryptionKeys, ENCRYPTION_CONFIGURATION};
pub use encryption_config::null_as_default;
pub use field_diff::{FieldChange, diff_fields};
pub use label_selector::{InvalidLabelSelector, LabelSelector};
pub use loss_ranking::{describe_loss, is_user_change, loss_rank};
pub use object_key::{
    ObjectIdentity, cluster_namespace_key, cluster_namespace_keys, parse_object_key,
};
pub use post_restore_review::{PostRestoreConcern, PostRestoreReview, ReviewObjectKey};
pub use read_object_fields::{
    NODE_LEASE_PREFIXES, created_at, is_terminating, kind_label, last_writer, node_addresses,
    object_uid, parse_type_meta, renewed_at_s, volume_handle, written_at, written_by,
};
pub use resource_types::{ResourceType, built_in_resources, kubectl_name};
pub use status_update::is_status_update;
pub use volume_attachments::{VolumeAttachment, volume_attachments};
