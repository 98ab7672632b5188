//! Builds the clients for Google Cloud Storage.

use super::http::retry_config;
use super::object_store::BucketClients;
use super::proxy::BoxError;
use super::settings::StoreVariables;
use crate::store::http::{BucketClientError, BucketClientOptions};
use ::object_store::client::{
    ClientOptions, HttpClient, HttpConnector, HttpRequest, HttpRequestBody,
};
use ::object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};
use ::object_store::{CredentialProvider, Error};
use async_trait::async_trait;
use disk::regular_file::read_small;
use http_body_util::{BodyExt, Limited};
use serde::Deserialize;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const MAX_KEY_BYTES: u64 = 64 << 10;
const MAX_TOKEN_BYTES: usize = 64 << 10;
/// A token is refreshed this long before it expires.
const TOKEN_REFRESH_MARGIN: Duration = Duration::from_secs(300);

pub(super) fn clients(
    options: BucketClientOptions<'_>,
) -> Result<BucketClients, BucketClientError> {
    let builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(options.bucket)
        .with_retry(retry_config())
        .with_http_connector(options.connector.clone());
    let builder = match options.variables.get("STORAGE_EMULATOR_HOST") {
        Some(address) => builder.with_base_url(address.trim_end_matches('/')),
        None => builder,
    };
    // Require explicit credentials, because `object_store` would fall back to the home directory
    // and the metadata service.
    let builder = if let Some(key) = service_account(options.variables)? {
        builder.with_service_account_key(key)
    } else if let Some(host) = options.variables.get("GCE_METADATA_HOST") {
        let client = options.connector.connect(&ClientOptions::new())?;
        builder.with_credentials(Arc::new(GceMetadataCredentials {
            url: format!(
                "http://{host}/computeMetadata/v1/instance/service-accounts/default/token"
            ),
            client,
            token: Mutex::new(None),
        }))
    } else {
        return Err(BucketClientError::NoCredentials);
    };
    let standard = builder.clone().build()?;
    let corrupting = builder
        .with_http_connector(options.connector.corrupting())
        .build()?;
    Ok(BucketClients {
        standard: Arc::new(standard),
        corrupting: Arc::new(corrupting),
        locking: None,
        remover: None,
    })
}

/// Returns the service account key. The variable holds its path or, in a Secret, its content.
fn service_account(variables: &StoreVariables) -> Result<Option<String>, BucketClientError> {
    let Some(value) = variables.get("GOOGLE_APPLICATION_CREDENTIALS") else {
        return Ok(None);
    };
    let invalid = |problem: String| {
        BucketClientError::Setting(format!("GOOGLE_APPLICATION_CREDENTIALS: {problem}"))
    };
    let text = if value.starts_with('{') {
        value.to_string()
    } else {
        let bytes = read_small(Path::new(value), MAX_KEY_BYTES);
        let bytes = bytes.map_err(|error| invalid(format!("cannot read {value}: {error}")))?;
        String::from_utf8_lossy(&bytes).into_owned()
    };
    #[derive(Deserialize)]
    struct KeyFile {
        r#type: String,
    }
    // Validate here, because an `object_store` error would quote part of the key.
    match serde_json::from_str::<KeyFile>(&text) {
        Ok(file) if file.r#type == "service_account" => Ok(Some(text)),
        _ => Err(invalid("expected a service account key file".into())),
    }
}

/// Provides the credentials of a VM's service account or of GKE Workload Identity. The provider in
/// `object_store` would also query an address that the user did not configure.
#[derive(Debug)]
struct GceMetadataCredentials {
    url: String,
    client: HttpClient,
    token: Mutex<Option<(Arc<GcpCredential>, Instant)>>,
}

#[async_trait]
impl CredentialProvider for GceMetadataCredentials {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> ::object_store::Result<Arc<GcpCredential>> {
        let mut cached = self.token.lock().await;
        if let Some((token, until)) = &*cached
            && Instant::now() < *until
        {
            return Ok(token.clone());
        }
        let fetched = self.fetch_token().await.map_err(|problem| Error::Generic {
            store: "GCS",
            source: format!("cannot get credentials from {}: {problem}", self.url).into(),
        });
        let (token, lifetime) = fetched?;
        let until = Instant::now() + lifetime.saturating_sub(TOKEN_REFRESH_MARGIN);
        *cached = Some((token.clone(), until));
        Ok(token)
    }
}

impl GceMetadataCredentials {
    /// <https://cloud.google.com/compute/docs/access/authenticate-workloads>
    async fn fetch_token(&self) -> Result<(Arc<GcpCredential>, Duration), BoxError> {
        #[derive(Deserialize)]
        struct Token {
            access_token: String,
            expires_in: u64,
        }
        let request: HttpRequest = http::Request::get(&self.url)
            .header("Metadata-Flavor", "Google")
            .body(HttpRequestBody::empty())?;
        let response = self.client.execute(request).await?;
        if !response.status().is_success() {
            return Err(response.status().to_string().into());
        }
        let body = Limited::new(response.into_body(), MAX_TOKEN_BYTES);
        let body = body.collect().await?;
        let token: Token = serde_json::from_slice(&body.to_bytes())
            .map_err(|_| "the response contains no token")?;
        let lifetime = Duration::from_secs(token.expires_in.min(24 * 3600));
        let bearer = token.access_token;
        Ok((Arc::new(GcpCredential { bearer }), lifetime))
    }
}
