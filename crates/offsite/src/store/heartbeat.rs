//! Calls the heartbeat URL, with the same proxy and certificate settings as uploads.
//!
//! The URL is a credential that can suppress the alert, so error messages must not contain it.

use super::http::{LastResponse, StoreConnector};
use super::proxy::root_cause;
use super::settings::{StoreSettings, StoreVariables};
use ::object_store::client::{
    ClientOptions, HttpClient, HttpConnector, HttpRequest, HttpRequestBody,
};
use http::{StatusCode, Uri};
use std::path::Path;

const VARIABLE: &str = "HEARTBEAT_URL";

#[derive(Debug, thiserror::Error)]
pub enum HeartbeatError {
    #[error(
        "{VARIABLE} must be a single http:// or https:// URL without quotes, a user name or a password"
    )]
    InvalidUrl,
    #[error("cannot call {VARIABLE}: {0}")]
    Failed(String),
    #[error("{VARIABLE} responded with {0}; check the URL (redirects are not followed)")]
    Rejected(StatusCode),
}

pub struct Heartbeat {
    url: Uri,
    client: HttpClient,
}

impl Heartbeat {
    /// Reads the URL from the credentials directory or the environment, if it is set.
    pub fn load(credentials: Option<&Path>) -> Result<Option<Self>, HeartbeatError> {
        let variables = StoreVariables::read(credentials.filter(|dir| dir.exists()));
        let variables = variables.map_err(|error| HeartbeatError::Failed(error.to_string()))?;
        let Some(url) = variables.get(VARIABLE) else {
            return Ok(None);
        };
        let url = url.parse::<Uri>().ok().filter(|url| {
            matches!(url.scheme_str(), Some("http" | "https"))
                && url
                    .authority()
                    .is_some_and(|own| !own.as_str().contains('@'))
        });
        let connector = StoreConnector::new(
            &variables,
            &StoreSettings::default(),
            &LastResponse::default(),
        );
        let client = connector
            .map_err(|error| HeartbeatError::Failed(error.0))?
            .connect(&ClientOptions::new());
        Ok(Some(Heartbeat {
            url: url.ok_or(HeartbeatError::InvalidUrl)?,
            client: client.map_err(|error| HeartbeatError::Failed(error.to_string()))?,
        }))
    }

    pub async fn send(&self) -> Result<(), HeartbeatError> {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = self.url.clone();
        request.headers_mut().insert(
            http::header::USER_AGENT,
            http::HeaderValue::from_static("etcd-lifeboat"),
        );
        // A certificate error names the host.
        let redact = |cause: String| cause.replace(self.url.host().unwrap_or(VARIABLE), "HOST");
        let response = self.client.execute(request).await;
        match response
            .map_err(|error| HeartbeatError::Failed(redact(root_cause(&error))))?
            .status()
        {
            status if status.is_success() => Ok(()),
            status => Err(HeartbeatError::Rejected(status)),
        }
    }
}
