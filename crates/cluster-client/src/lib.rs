//! Accesses an installation through the Kubernetes API server, on behalf of the operator, the
//! backup server and the kubectl plugin.
//!
//! - [`mod@connect`]: an API client in which every request has a timeout.
//! - [`cluster_info`], [`api_group`], [`crd_compatibility`]: detect the platform and the installed CRDs.
//! - [`object_names`]: the names of objects, labels and service accounts.
//! - [`pods`]: finds backup server pods and runs commands in them.
//! - [`status`]: conditions, events and the overview that `status` prints.
//! - [`support_bundle`]: collects objects and logs for troubleshooting.
//! - [`watch`], [`leader_election`]: watches and leader election.

pub mod api_group;
pub mod backup_request_result;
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
pub mod pvc_check;
pub mod status;
pub mod support_bundle;
pub mod watch;

pub use connect::{ConnectError, InvalidClientConfig, connect, with_request_timeout};
pub use error::{ApiError, api_error_message};
