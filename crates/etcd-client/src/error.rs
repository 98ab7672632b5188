//! Defines and classifies the errors of requests to a member.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// A stream that is idle for this long is considered dead. A frozen member keeps its connections
/// open.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    #[error("endpoint {endpoint:?}: {problem}")]
    Endpoint { endpoint: String, problem: String },
    #[error("cannot read {path}: {source}")]
    File { path: PathBuf, source: io::Error },
    #[error("cannot connect to {endpoint}: {problem}")]
    Dial {
        endpoint: String,
        problem: String,
        refused: bool,
    },
    #[error(
        "{endpoint} did not respond to {request} within {}s; the member or its disk may be hung", .within.as_secs()
    )]
    Timeout {
        endpoint: String,
        /// The request, such as `the status request`.
        request: &'static str,
        within: Duration,
    },
    #[error("{endpoint} closed the connection without responding: {problem}{hint}")]
    Closed {
        endpoint: String,
        problem: String,
        /// A likely cause, starting with a semicolon, or empty.
        hint: &'static str,
    },
    #[error("no data received from {endpoint} for {}s; the member or its disk may be hung", STALL_TIMEOUT.as_secs())]
    Stalled { endpoint: String },
    /// A server whose disk fails during a snapshot sends empty chunks forever.
    #[error(
        "{endpoint} stopped sending data with {remaining_bytes} bytes remaining. The member \
         probably cannot read its own database. Check its disk and logs"
    )]
    EmptyChunks {
        endpoint: String,
        remaining_bytes: u64,
    },
    #[error("{endpoint} returned an error: {} ({:?}){}", .status.message(), .status.code(), auth_hint(.status.message()))]
    Refused {
        endpoint: String,
        status: Box<tonic::Status>,
    },
}

impl MemberError {
    /// Returns true if nothing listens at the endpoint, which means that etcd is not running.
    pub fn is_refused_connection(&self) -> bool {
        matches!(self, MemberError::Dial { refused: true, .. })
    }

    /// Returns true if the request timed out, so the member may merely be slow.
    pub fn is_timeout(&self) -> bool {
        matches!(
            self,
            MemberError::Timeout { .. } | MemberError::Stalled { .. }
        )
    }

    /// Returns true if the connection failed or broke, as it does when the member restarts.
    pub fn is_disconnection(&self) -> bool {
        use tonic::Code::{Cancelled, Unavailable};
        match self {
            MemberError::Dial { .. } | MemberError::Closed { .. } => true,
            // Transport errors have a source; errors returned by etcd do not.
            MemberError::Refused { status, .. } => {
                matches!(status.code(), Cancelled | Unavailable) || status.source().is_some()
            }
            _ => false,
        }
    }

    pub fn is_full_disk(&self) -> bool {
        self.message_contains("no space left on device")
    }

    /// Returns true if the cluster rejects a new member because an existing one is disconnected or
    /// connected too recently (etcd-io/etcd: `api/v3rpc/rpctypes/error.go`).
    pub fn is_unhealthy_cluster(&self) -> bool {
        self.message_contains("etcdserver: unhealthy cluster")
    }

    /// Returns true if authentication is enabled and no user was given (`ErrGRPCUserEmpty`).
    pub fn needs_user(&self) -> bool {
        self.message_contains("etcdserver: user name is empty")
    }

    /// Returns true if the user is unknown or the password is wrong (`ErrGRPCAuthFailed`).
    pub fn is_wrong_password(&self) -> bool {
        self.message_contains("etcdserver: authentication failed")
    }

    fn message_contains(&self, text: &str) -> bool {
        matches!(self, MemberError::Refused { status, .. } if status.message().contains(text))
    }
}

/// Suggests why a member closed the connection. With TLS 1.3, a server rejects a client certificate
/// after the handshake, so the client sees only a broken connection.
pub(crate) fn closed_connection_hint(endpoint: &str, had_certificate: bool) -> &'static str {
    match (endpoint.starts_with("https://"), had_certificate) {
        (false, _) => "; if the member uses TLS, specify an https:// endpoint and --cacert",
        (true, false) => "; if the member requires a client certificate, use --cert and --key",
        (true, true) => {
            "; the member may have rejected the client certificate. Check the certificate's \
             issuer and expiration date"
        }
    }
}

/// Suggests a fix for an authentication error (etcd-io/etcd: `api/v3rpc/rpctypes/error.go`).
fn auth_hint(message: &str) -> &'static str {
    // Without --user, the common name of the client certificate is the user.
    const UNKNOWN: [&str; 3] = [
        "user name is empty",
        "user name not found",
        "user not found",
    ];
    if UNKNOWN.iter().any(|text| message.contains(text)) {
        ". Authentication is enabled in etcd; specify a user with --user"
    } else if message.contains("permission denied") {
        ". Backups require an etcd user with the root role; specify one with --user"
    } else {
        ""
    }
}

/// Awaits `pending` for at most `within`. `request` names it in the error.
pub(crate) async fn with_timeout<T>(
    endpoint: &str,
    request: &'static str,
    within: Duration,
    pending: impl Future<Output = T>,
) -> Result<T, MemberError> {
    let result = tokio::time::timeout(within, pending).await;
    result.map_err(|_| MemberError::Timeout {
        endpoint: endpoint.into(),
        request,
        within,
    })
}

/// Returns the direct and indirect sources of an error.
pub(crate) fn causes(error: &dyn Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}
