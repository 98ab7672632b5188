//! Opens the store for a destination URL.

use super::directory::DirectoryStore;
use super::http::{LastResponse, StoreConnector};
use super::interface::Store;
use super::object_store::BucketStore;
use super::settings::{ObjectLockMode, StoreSettings, StoreVariables};
use super::url::{BucketProtocol, DestinationConfigError, StoreUrl};
use super::{azure, google, s3};
use crate::store::http::{BucketClientError, BucketClientOptions};

impl StoreUrl {
    /// Opens the store without sending a request. Each call rereads the credentials.
    pub fn open(
        &self,
        settings: &StoreSettings,
    ) -> Result<Box<dyn Store + Send>, DestinationConfigError> {
        self.open_for(false, settings)
    }

    /// Opens the store to read objects written by other tools.
    pub(crate) fn open_foreign(
        &self,
        settings: &StoreSettings,
    ) -> Result<Box<dyn Store + Send>, DestinationConfigError> {
        self.open_for(true, settings)
    }

    fn open_for(
        &self,
        is_foreign: bool,
        settings: &StoreSettings,
    ) -> Result<Box<dyn Store + Send>, DestinationConfigError> {
        let name = self.to_string();
        let can_lock = matches!(
            self,
            StoreUrl::Bucket {
                protocol: BucketProtocol::S3,
                ..
            }
        );
        if settings.lock != ObjectLockMode::None && !can_lock {
            return Err(DestinationConfigError::NoLock(name));
        }
        let (protocol, bucket, prefix) = match self {
            StoreUrl::Directory(path) => {
                let store = DirectoryStore::new(path, settings.max_bytes_per_s);
                return Ok(Box::new(store));
            }
            StoreUrl::Bucket {
                protocol,
                bucket,
                prefix,
            } => (*protocol, bucket, prefix),
        };
        let invalid = |problem: String| DestinationConfigError::Settings {
            url: name.clone(),
            problem,
        };
        let variables = StoreVariables::read(settings.credentials.as_deref())?;
        variables
            .check(protocol)
            .map_err(|error| invalid(error.0))?;
        let last_response = LastResponse::default();
        let options = BucketClientOptions {
            bucket,
            variables: &variables,
            settings,
            connector: StoreConnector::new(&variables, settings, &last_response)
                .map_err(|error| invalid(error.0))?,
        };
        let clients = match protocol {
            BucketProtocol::S3 => s3::clients(options),
            BucketProtocol::Azure => azure::clients(options),
            BucketProtocol::Google => google::clients(options),
        };
        let clients = clients.map_err(|error| match error {
            BucketClientError::Setting(problem) => invalid(problem),
            BucketClientError::NoCredentials => DestinationConfigError::NoCredentials {
                url: name.clone(),
                protocol,
            },
        })?;
        let objects = BucketStore::new(
            name.clone(),
            prefix,
            is_foreign,
            clients,
            settings.lock,
            last_response,
        );
        Ok(Box::new(
            objects.map_err(|error| invalid(error.to_string()))?,
        ))
    }
}
