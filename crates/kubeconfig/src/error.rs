//! Defines the errors of this crate.
//!
//! No variant contains a token, a key, a proxy's credentials, the arguments or environment of a
//! credential plugin, or text from a file that could not be parsed.

use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read {subject} {}: {error}", path.display())]
    Read {
        subject: &'static str,
        path: PathBuf,
        error: io::Error,
    },
    #[error("{} is not a valid kubeconfig{}", path.display(), line.map(|line| format!(" (line {line})")).unwrap_or_default())]
    Syntax { path: PathBuf, line: Option<u64> },
    #[error("no kubeconfig found at {0}; set KUBECONFIG or use --kubeconfig")]
    NoKubeconfig(String),
    #[error("the kubeconfig has no current context; select one with --context")]
    NoContext,
    #[error("{kind} {name:?} not found in the kubeconfig")]
    NotFound { kind: &'static str, name: String },
    #[error("no server is defined for cluster {0:?} in the kubeconfig")]
    NoServer(String),
    #[error("invalid API server URL: expected https://{0}")]
    Server(String),
    #[error("invalid {field}: {problem}")]
    Invalid {
        field: &'static str,
        problem: &'static str,
    },
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] rustls::Error),
    #[error("credential plugin {command} {problem}")]
    Plugin { command: String, problem: String },
    #[error("cannot refresh the OIDC token: {0}")]
    Oidc(String),
    #[error(
        "auth-provider {0:?} is no longer supported; use a credential plugin such as \
         gke-gcloud-auth-plugin or kubelogin"
    )]
    AuthProvider(String),
}

impl Error {
    pub(crate) fn invalid(field: &'static str, problem: &'static str) -> Self {
        Error::Invalid { field, problem }
    }
}
