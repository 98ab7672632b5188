//! Errors of the API server.

use std::time::Duration;

/// A failed request to the API server, as a message for the user.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ApiError(pub(crate) String);

impl ApiError {
    pub(crate) fn new(action: &str, error: &kube::Error) -> Self {
        ApiError(format!("cannot {action}: {}", api_error_message(error)))
    }
}

/// The message of an error of the API server, without the repetitions in the library's text.
#[must_use]
pub fn api_error_message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        kube::Error::Service(error) => with_causes(&**error),
        other => with_causes(other),
    }
}

/// The library's own text ends before the reason.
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

/// Gives a request up earlier than the client does.
pub(crate) async fn answer_within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, kube::Error> {
    let answer = tokio::time::timeout(limit, request).await;
    answer.unwrap_or_else(|_| {
        Err(kube::Error::Service(
            "the API server is not responding".into(),
        ))
    })
}

/// Ignores the error that an object does not exist.
pub fn ignore_not_found<T>(written: Result<T, kube::Error>) -> Result<(), kube::Error> {
    match written {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        other => other.map(|_| ()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_api_server_that_cannot_be_reached_is_reported_with_the_reason() {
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
