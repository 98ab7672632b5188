//! Builds the clients for Azure Blob Storage.

use super::http::retry_config;
use super::object_store::BucketClients;
use super::settings::StoreVariables;
use crate::store::env_validation::check_url;
use crate::store::http::{BucketClientError, BucketClientOptions};
use ::object_store::azure::{AzureConfigKey as Config, MicrosoftAzureBuilder};
use std::sync::Arc;

pub(super) fn clients(
    options: BucketClientOptions<'_>,
) -> Result<BucketClients, BucketClientError> {
    let account = Account::from_variables(options.variables)?;
    let builder = MicrosoftAzureBuilder::new()
        .with_container_name(options.bucket)
        .with_account(account.name)
        .with_retry(retry_config())
        .with_http_connector(options.connector.clone());
    let builder = match account.endpoint {
        Some(endpoint) => builder.with_endpoint(endpoint.trim_end_matches('/').into()),
        None => builder,
    };
    let identity = account.identity.into_iter();
    let builder = identity.fold(builder, |builder, (key, value)| {
        builder.with_config(key, value)
    });
    let standard = builder.clone().build()?;
    // Both clients share one credential cache.
    let corrupting = builder
        .with_credentials(standard.credentials().clone())
        .with_http_connector(options.connector.corrupting());
    Ok(BucketClients {
        standard: Arc::new(standard),
        corrupting: Arc::new(corrupting.build()?),
        locking: None,
        remover: None,
    })
}

/// A storage account and its credentials.
#[derive(Debug, PartialEq)]
struct Account {
    name: String,
    endpoint: Option<String>,
    identity: Vec<(Config, String)>,
}

impl Account {
    /// Reads the variables of the Azure CLI, and those that Azure sets for pods and VMs. Requires
    /// explicit credentials, because `object_store` would fall back to the metadata service.
    fn from_variables(variables: &StoreVariables) -> Result<Self, BucketClientError> {
        let any = |names: &[&str]| names.iter().find_map(|name| variables.get(name));
        if let Some(text) = variables.get("AZURE_STORAGE_CONNECTION_STRING") {
            return Self::from_connection_string(text);
        }
        let name = any(&["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"]);
        let name = name.ok_or(BucketClientError::NoCredentials)?;
        let choices: [&[(Config, &[&str])]; 5] = [
            &[(
                Config::AccessKey,
                &["AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"],
            )],
            &[(Config::SasKey, &["AZURE_STORAGE_SAS_TOKEN"])],
            &[
                (Config::ClientId, &["AZURE_CLIENT_ID"]),
                (Config::AuthorityId, &["AZURE_TENANT_ID"]),
                (Config::FederatedTokenFile, &["AZURE_FEDERATED_TOKEN_FILE"]),
            ],
            &[
                (Config::ClientId, &["AZURE_CLIENT_ID"]),
                (Config::AuthorityId, &["AZURE_TENANT_ID"]),
                (Config::ClientSecret, &["AZURE_CLIENT_SECRET"]),
            ],
            &[(Config::MsiEndpoint, &["IDENTITY_ENDPOINT"])],
        ];
        let complete = choices.into_iter().find_map(|choice| {
            let settings = choice.iter();
            let settings = settings.map(|(key, names)| Some((*key, any(names)?.to_string())));
            settings.collect::<Option<Vec<_>>>()
        });
        let mut identity = complete.ok_or(BucketClientError::NoCredentials)?;
        for (key, name) in [
            (Config::AuthorityHost, "AZURE_AUTHORITY_HOST"),
            // A machine can have several identities.
            (Config::ClientId, "AZURE_CLIENT_ID"),
        ] {
            if let Some(value) = variables.get(name) {
                // The authority host that pods receive ends with a slash.
                identity.push((key, value.trim_end_matches('/').into()));
            }
        }
        Ok(Account {
            name: name.into(),
            endpoint: variables.get("AZURE_STORAGE_ENDPOINT").map(String::from),
            identity,
        })
    }

    /// <https://learn.microsoft.com/azure/storage/common/storage-configure-connection-string>
    fn from_connection_string(text: &str) -> Result<Self, BucketClientError> {
        let get = |field: &str| {
            let mut parts = text.split(';').filter_map(|part| part.split_once('='));
            let pair = parts.find(|(name, _)| name.trim().eq_ignore_ascii_case(field));
            pair.map(|(_, value)| value.trim().to_string())
        };
        let incomplete = |missing: &str| {
            // Do not show the string, which contains a secret.
            BucketClientError::Setting(format!(
                "AZURE_STORAGE_CONNECTION_STRING is missing {missing}"
            ))
        };
        let endpoint = get("BlobEndpoint");
        let host = endpoint.as_deref().and_then(|url| url.split_once("://"));
        let name = get("AccountName").or_else(|| Some(host?.1.split_once('.')?.0.to_string()));
        let name = name.ok_or_else(|| incomplete("AccountName"))?;
        let key = get("AccountKey").map(|key| (Config::AccessKey, key));
        let sas = || get("SharedAccessSignature").map(|sas| (Config::SasKey, sas));
        let identity = key.or_else(sas);
        let identity = identity.ok_or_else(|| incomplete("AccountKey"))?;
        let default_endpoint = || {
            let protocol = get("DefaultEndpointsProtocol").unwrap_or("https".into());
            Some(format!(
                "{protocol}://{name}.blob.{}",
                get("EndpointSuffix")?
            ))
        };
        let endpoint = endpoint.or_else(default_endpoint);
        if let Some(endpoint) = &endpoint {
            check_url("the endpoint in AZURE_STORAGE_CONNECTION_STRING", endpoint)
                .map_err(|error| BucketClientError::Setting(error.0))?;
        }
        Ok(Account {
            endpoint,
            name,
            identity: vec![identity],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(text: &str) -> Option<(String, Option<String>, String)> {
        let account = Account::from_connection_string(text).ok()?;
        let (_, secret) = account.identity.into_iter().next()?;
        Some((account.name, account.endpoint, secret))
    }

    #[test]
    fn parses_portal_connection_strings() {
        let standard = "DefaultEndpointsProtocol=https;AccountName=a;AccountKey=a2V5==;EndpointSuffix=core.example";
        let endpoint = Some("https://a.blob.core.example".to_string());
        let (name, key) = ("a".to_string(), "a2V5==".to_string());
        assert_eq!(account(standard), Some((name, endpoint, key)));
        let shared =
            "BlobEndpoint=https://b.blob.core.example/;SharedAccessSignature=sv=1&sig=x%3D";
        let (name, endpoint, secret) = account(shared).unwrap();
        assert_eq!((name.as_str(), secret.as_str()), ("b", "sv=1&sig=x%3D"));
        assert_eq!(endpoint.unwrap(), "https://b.blob.core.example/");
        assert!(account("geheim").is_none());
    }

    #[test]
    fn missing_credentials_do_not_query_metadata_service() {
        let named = StoreVariables::from_pairs(&[("AZURE_STORAGE_ACCOUNT", "a")]);
        for variables in [StoreVariables::default(), named] {
            let account = Account::from_variables(&variables);
            assert!(matches!(account, Err(BucketClientError::NoCredentials)));
        }
    }
}
