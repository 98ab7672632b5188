//! Defines the options and errors that the client builders of all providers share.

use super::http::StoreConnector;
use super::settings::{StoreSettings, StoreVariables};

pub(super) struct BucketClientOptions<'o> {
    pub(super) bucket: &'o str,
    pub(super) variables: &'o StoreVariables,
    pub(super) settings: &'o StoreSettings,
    pub(super) connector: StoreConnector,
}

pub(super) enum BucketClientError {
    NoCredentials,
    Setting(String),
}

impl From<::object_store::Error> for BucketClientError {
    fn from(error: ::object_store::Error) -> Self {
        BucketClientError::Setting(error.to_string())
    }
}
