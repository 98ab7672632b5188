//! Deletes individual object versions from an S3-compatible store.

use super::http::StoreConnector;
use super::object_store::VersionRemover;
use ::object_store::Error;
use ::object_store::aws::AmazonS3;
use ::object_store::client::{ClientOptions, HttpConnector, HttpRequestBody};
use ::object_store::signer::{SignedUrlOptions, Signer};
use bytes::Bytes;
use futures::FutureExt;
use http::{HeaderName, HeaderValue, Method};
use http_body_util::{BodyExt, Limited};
use std::sync::Arc;
use std::time::Duration;

const SIGNATURE_VALIDITY: Duration = Duration::from_secs(60);
const MAX_ERROR_BYTES: usize = 64 << 10;

/// Signs the request by hand, because `object_store` cannot delete a version:
/// <https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteObject.html>
pub(super) fn version_remover(
    store: Arc<AmazonS3>,
    connector: &StoreConnector,
) -> Result<VersionRemover, Error> {
    let client = connector.connect(&ClientOptions::new())?;
    Ok(Box::new(move |path, version, bypass_lock| {
        let (store, client) = (store.clone(), client.clone());
        async move {
            let mut options = SignedUrlOptions::new().with_query([("versionId", version)]);
            let mut request = http::Request::delete("/");
            if bypass_lock {
                let name = HeaderName::from_static("x-amz-bypass-governance-retention");
                let value = HeaderValue::from_static("true");
                request = request.header(&name, &value);
                options = options.with_signed_header(name, value);
            }
            let url = store.signed_url_opts(Method::DELETE, &path, SIGNATURE_VALIDITY, &options);
            let request = request.uri(url.await?.as_str());
            let request = request.body(HttpRequestBody::empty()).map_err(s3_error)?;
            let response = client.execute(request).await.map_err(s3_error)?;
            let status = response.status();
            if status.is_success() {
                return Ok(());
            }
            let body = Limited::new(response.into_body(), MAX_ERROR_BYTES).collect();
            let body = body
                .await
                .map_or_else(|_| Bytes::new(), |body| body.to_bytes());
            let message = String::from_utf8_lossy(&body);
            // Match the format of `object_store` errors.
            Err(s3_error(format!("status code: {status}: {message}")))
        }
        .boxed()
    }))
}

pub(super) fn s3_error(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic {
        store: "S3",
        source: source.into(),
    }
}
