//! Opens the store for a destination URL.

use super::directory::Directory;
use super::http::{Connector, LastAnswer};
use super::interface::Store;
use super::object_store::{Clients, Objects};
use super::settings::{Lock, StoreSettings, Variables};
use super::url::{Protocol, StoreUrl, UrlError};
use super::{azure, google, s3};
use crate::store::cloud_options::{Opening, Unusable};

impl StoreUrl {
    /// Opens the store without sending a request. Each call rereads the credentials.
    pub fn open(&self, settings: &StoreSettings) -> Result<Box<dyn Store + Send>, UrlError> {
        self.open_for(false, settings)
    }

    /// Opens the store to read objects written by other tools.
    pub(crate) fn open_foreign(
        &self,
        settings: &StoreSettings,
    ) -> Result<Box<dyn Store + Send>, UrlError> {
        self.open_for(true, settings)
    }

    fn open_for(
        &self,
        is_foreign: bool,
        settings: &StoreSettings,
    ) -> Result<Box<dyn Store + Send>, UrlError> {
        let name = self.to_string();
        let can_lock = matches!(
            self,
            StoreUrl::Bucket {
                protocol: Protocol::S3,
                ..
            }
        );
        if settings.lock != Lock::None && !can_lock {
            return Err(UrlError::NoLock(name));
        }
        let (protocol, bucket, prefix) = match self {
            StoreUrl::Directory(path) => {
                return Ok(Box::new(Directory::new(path, settings.max_bytes_per_s)));
            }
            StoreUrl::Bucket {
                protocol,
                bucket,
                prefix,
            } => (*protocol, bucket, prefix),
        };
        let wrong = |problem: String| UrlError::Settings {
            place: name.clone(),
            problem,
        };
        let variables = Variables::read(settings.credentials.as_deref())?;
        variables.check(protocol).map_err(|error| wrong(error.0))?;
        let answer = LastAnswer::default();
        let opening = Opening {
            bucket,
            variables: &variables,
            settings,
            connector: Connector::new(&variables, settings, &answer)
                .map_err(|error| wrong(error.0))?,
        };
        let clients: Result<Clients, Unusable> = match protocol {
            Protocol::S3 => s3::clients(opening),
            Protocol::Azure => azure::clients(opening),
            Protocol::Google => google::clients(opening),
        };
        let clients = clients.map_err(|error| match error {
            Unusable::Setting(problem) => wrong(problem),
            Unusable::NoCredentials => UrlError::NoCredentials {
                place: name.clone(),
                protocol,
            },
        })?;
        let objects = Objects::new(name.clone(), prefix, clients, settings.lock, answer);
        let objects = objects.map_err(|error| wrong(error.to_string()))?;
        Ok(Box::new(objects.foreign(is_foreign)))
    }
}
