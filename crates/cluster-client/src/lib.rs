//! Accesses an installation through the Kubernetes API server, on behalf of the operator, the
//! backup server and the kubectl plugin.

pub mod api_group;
pub mod cluster_info;
pub mod connect;
pub mod crd_compatibility;
pub mod error;
pub mod host_mounts;
pub mod leader_election;
pub mod legacy_crd_ownership;
pub mod lenient_decode;
pub mod metrics_access;
pub mod node_backup_times;
pub mod object_names;
pub mod operator_namespace;
pub mod pods;
pub mod status;
pub mod support_bundle;
pub mod watch;

pub use connect::{ConnectError, InvalidClientConfig, connect, with_request_timeout};
pub use error::{ApiError, api_error_message};
