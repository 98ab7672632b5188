//! Accesses an installation through the Kubernetes API server, on behalf of the operator, the
//! backup server and the kubectl plugin.
//!
//! - [`mod@connect`]: an API client in which every request has a timeout.
//! - [`cluster_info`], [`api_group`], [`crd_schema`]: detect the platform and the installed CRDs.
//! - [`names`]: the names of objects, labels and service accounts.
//! - [`pods`]: finds backup server pods and runs commands in them.
//! - [`status`]: conditions, events and the overview that `status` prints.
//! - [`support_bundle`]: collects objects and logs for troubleshooting.
//! - [`watch`], [`lease`]: watches and leader election.

pub mod api_group;
pub mod cluster_info;
pub mod connect;
pub mod crd_schema;
mod env_settings;
pub mod error;
pub mod lease;
pub mod legacy_crds;
pub mod lenient_decode;
pub mod metrics_access;
pub mod names;
pub mod node_backups;
pub mod node_layout;
pub mod operator_namespace;
pub mod pods;
pub mod pvc;
pub mod request_result;
pub mod status;
pub mod support_bundle;
pub mod watch;

pub use connect::{ConnectError, connect, with_request_timeout};
pub use env_settings::InvalidClientConfig;
pub use error::{ApiError, api_error_message};
