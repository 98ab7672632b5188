//! Formats and filters API errors.

use std::time::Duration;

/// A failed request to the API server, as a message for the user.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    pub(crate) message: String,
    pub(crate) is_forbidden: bool,
}

impl ApiError {
    pub(crate) fn new(action: &str, error: &kube::Error) -> Self {
        ApiError {
            message: format!("cannot {action}: {}", api_error_message(error)),
            is_forbidden: is_forbidden(error),
        }
    }
}

impl From<kube::Error> for ApiError {
    fn from(error: kube::Error) -> Self {
        ApiError {
            message: api_error_message(&error),
            is_forbidden: is_forbidden(&error),
        }
    }
}

pub(crate) fn is_forbidden(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => status.code == 403,
        kube::Error::UpgradeConnection(kube::client::UpgradeConnectionError::ProtocolSwitch(
            code,
        )) => *code == 403,
        _ => false,
    }
}

/// Returns the message of an API error, without the repetition in kube's `Display` output.
#[must_use]
pub fn api_error_message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        kube::Error::Service(error) => with_causes(&**error),
        other => with_causes(other),
    }
}

/// Appends an error's sources, because kube's own message omits the root cause.
fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let reason = inner.to_string();
        if !text.contains(&reason) {
            text.push_str(": ");
            text.push_str(&reason);
        }
        cause = inner.source();
    }
    text
}

/// Runs a request with a shorter timeout than the client's.
pub async fn with_timeout<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, kube::Error> {
    let result = tokio::time::timeout(limit, request).await;
    result.unwrap_or_else(|_| {
        Err(kube::Error::Service(
            "the API server is not responding".into(),
        ))
    })
}

pub fn ignore_not_found<T>(result: Result<T, kube::Error>) -> Result<(), kube::Error> {
    match result {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        other => other.map(|_| ()),
    }
}

/// Maps a 403 response to `None`, so that the caller can continue without that information.
pub(crate) fn none_if_forbidden<T>(
    result: Result<T, kube::Error>,
) -> Result<Option<T>, kube::Error> {
    match result {
        Err(kube::Error::Api(status)) if status.code == 403 => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connection_error_includes_cause() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        drop(listener);
        let config = kube::Config::new(url.parse().unwrap());
        let client = kube::Client::try_from(config).unwrap();
        let error = client.apiserver_version().await.unwrap_err();
        let message = api_error_message(&error);
        assert!(message.contains("refused"), "{message}");
    }
}
