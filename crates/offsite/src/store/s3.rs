//! Builds the clients for Amazon S3 and compatible stores.

use super::http::{StoreConnector, retry_config};
use super::object_store::{BucketClients, LockingClientFactory, VersionRemover};
use super::settings::{ObjectLockMode, StoreVariables};
use super::url::BucketProtocol;
use crate::store::http::{BucketClientError, BucketClientOptions};
use ::object_store::aws::{
    AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, Checksum, S3ConditionalPut,
};
use ::object_store::client::{HttpConnector, HttpRequestBody};
use ::object_store::signer::{SignedUrlOptions, Signer};
use ::object_store::{ClientOptions, CredentialProvider, Error};
use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use http_body_util::{BodyExt, Limited};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const SIGNATURE_VALIDITY: Duration = Duration::from_secs(60);
const MAX_ERROR_BYTES: usize = 64 << 10;

/// The settings passed to `object_store`. Others, such as its built-in container credentials
/// address, would make it query servers that the user did not configure.
const FORWARDED_VARIABLES: [&str; 11] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT_URL_STS",
    "AWS_ROLE_SESSION_NAME",
    "AWS_SERVER_SIDE_ENCRYPTION",
    "AWS_SSE_KMS_KEY_ID",
    "AWS_SSE_BUCKET_KEY_ENABLED",
    "AWS_REQUEST_PAYER",
];

pub(super) fn clients(
    options: BucketClientOptions<'_>,
) -> Result<BucketClients, BucketClientError> {
    let BucketClientOptions {
        bucket,
        variables,
        settings,
        connector,
    } = options;
    // Disable the metadata service unless the user configures its address.
    let mut builder = AmazonS3Builder::new().with_metadata_endpoint("");
    for name in FORWARDED_VARIABLES {
        if let Some(value) = variables.get(name)
            && let Ok(key) = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>()
        {
            builder = builder.with_config(key, value);
        }
    }
    let endpoint = variables.get("AWS_ENDPOINT_URL_S3");
    let endpoint = endpoint.or_else(|| variables.get("AWS_ENDPOINT_URL"));
    let endpoint = endpoint.map(|endpoint| endpoint.trim_end_matches('/'));
    let is_virtual = match variables.get("AWS_VIRTUAL_HOSTED_STYLE_REQUEST") {
        Some(value) => value.eq_ignore_ascii_case("true"),
        // Amazon prefers virtual-hosted addressing, but its certificate does not cover bucket names
        // with dots: https://docs.aws.amazon.com/AmazonS3/latest/userguide/VirtualHosting.html
        None => endpoint.is_none() && !bucket.contains(['.', ':']),
    };
    let region = variables.get("AWS_REGION");
    let region = region.or_else(|| variables.get("AWS_DEFAULT_REGION"));
    let endpoint = endpoint.map(String::from);
    if let Some(endpoint) = endpoint.or_else(|| china_endpoint(region?)) {
        builder = builder.with_endpoint(if is_virtual {
            with_bucket(&endpoint, bucket)
        } else {
            endpoint
        });
    }
    let builder = builder
        .with_virtual_hosted_style_request(is_virtual)
        .with_bucket_name(bucket)
        // The store verifies the checksum on receipt.
        .with_checksum_algorithm(Checksum::SHA256)
        .with_conditional_put(S3ConditionalPut::ETagMatch)
        // Not every store supports bulk deletes, and only a single delete returns the version ID.
        .with_disable_bulk_delete(true)
        .with_retry(retry_config())
        .with_http_connector(connector.clone());
    let builder = with_identity(builder, variables, settings.credentials.clone());
    let builder = builder.ok_or(BucketClientError::NoCredentials)?;
    let standard = builder.clone().build()?;
    // All clients share one credential cache.
    let builder = builder.with_credentials(standard.credentials().clone());
    let corrupting = builder.clone().with_http_connector(connector.corrupting());
    let standard = Arc::new(standard);
    Ok(BucketClients {
        remover: Some(version_remover(standard.clone(), &connector)?),
        standard,
        corrupting: Arc::new(corrupting.build()?),
        locking: Some(locking_client_factory(builder)),
    })
}

/// Selects the credential source. Returns `None` if none is configured, because `object_store`
/// would fall back to the metadata service.
fn with_identity(
    builder: AmazonS3Builder,
    variables: &StoreVariables,
    dir: Option<PathBuf>,
) -> Option<AmazonS3Builder> {
    use AmazonS3ConfigKey as Config;
    let both = |first, second| Some((variables.get(first)?, variables.get(second)?));
    if both("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY").is_some() {
        return Some(match dir {
            Some(dir) => builder.with_credentials(Arc::new(RotatingCredentials(dir))),
            None => builder,
        });
    }
    if let Some((token, role)) = both("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN") {
        let builder = builder.with_config(Config::WebIdentityTokenFile, token);
        return Some(builder.with_config(Config::RoleArn, role));
    }
    if let Some((url, token)) = both(
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    ) {
        let builder = builder.with_config(Config::ContainerCredentialsFullUri, url);
        return Some(builder.with_config(Config::ContainerAuthorizationTokenFile, token));
    }
    let service = variables.get("AWS_EC2_METADATA_SERVICE_ENDPOINT")?;
    Some(builder.with_metadata_endpoint(service.trim_end_matches('/')))
}

/// Rereads the keys from a directory, because they can be rotated during an upload.
#[derive(Debug)]
struct RotatingCredentials(PathBuf);

#[async_trait]
impl CredentialProvider for RotatingCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> ::object_store::Result<Arc<AwsCredential>> {
        let variables = StoreVariables::read(Some(&self.0)).map_err(s3_error)?;
        variables.check(BucketProtocol::S3).map_err(s3_error)?;
        let get = |name| variables.get(name).map(String::from);
        Ok(Arc::new(AwsCredential {
            key_id: get("AWS_ACCESS_KEY_ID").unwrap_or_default(),
            secret_key: get("AWS_SECRET_ACCESS_KEY").unwrap_or_default(),
            token: get("AWS_SESSION_TOKEN"),
        }))
    }
}

/// Returns a factory that builds one client per lock time, because only a client's default headers
/// are signed.
fn locking_client_factory(builder: AmazonS3Builder) -> LockingClientFactory {
    Box::new(move |lock, until| {
        let mode = match lock {
            ObjectLockMode::Compliance => "COMPLIANCE",
            ObjectLockMode::Governance | ObjectLockMode::None => "GOVERNANCE",
        };
        let until = until.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let mut headers = HeaderMap::new();
        headers.insert("x-amz-object-lock-mode", HeaderValue::from_static(mode));
        // Object lock requires this header:
        // https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObject.html
        headers.insert(
            "x-amz-sdk-checksum-algorithm",
            HeaderValue::from_static("SHA256"),
        );
        if let Ok(until) = HeaderValue::from_str(&until) {
            headers.insert("x-amz-object-lock-retain-until-date", until);
        }
        let options = ClientOptions::new().with_default_headers(headers);
        let store = builder.clone().with_client_options(options).build()?;
        Ok(Arc::new(store) as _)
    })
}

/// Returns the endpoint of a China region, which `object_store` does not know.
/// <https://docs.amazonaws.cn/en_us/general/latest/gr/endpoints-arns.html>
fn china_endpoint(region: &str) -> Option<String> {
    let is_china = region.starts_with("cn-");
    is_china.then(|| format!("https://s3.{region}.amazonaws.com.cn"))
}

/// Prepends the bucket to the host name, unless the user already included it.
fn with_bucket(endpoint: &str, bucket: &str) -> String {
    match endpoint.split_once("://") {
        Some((scheme, host)) if !host.starts_with(&format!("{bucket}.")) => {
            format!("{scheme}://{bucket}.{host}")
        }
        _ => endpoint.into(),
    }
}

/// Signs the request by hand, because `object_store` cannot delete a version:
/// <https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteObject.html>
fn version_remover(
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

fn s3_error(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic {
        store: "S3",
        source: source.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_credentials_do_not_query_metadata_service() {
        let builder = AmazonS3Builder::new();
        assert!(with_identity(builder, &StoreVariables::default(), None).is_none());
    }

    #[test]
    fn regions_in_china_have_another_domain() {
        assert_eq!(china_endpoint("eu-central-1"), None);
        let endpoint = china_endpoint("cn-north-1").unwrap();
        assert_eq!(endpoint, "https://s3.cn-north-1.amazonaws.com.cn");
    }

    #[test]
    fn bucket_is_prepended_to_host_once() {
        for endpoint in [
            "https://oss.example:9000",
            "https://backups.oss.example:9000",
        ] {
            let with_bucket = with_bucket(endpoint, "backups");
            assert_eq!(with_bucket, "https://backups.oss.example:9000");
        }
    }
}
