//! Defines the options and errors that the client builders of all providers share.

use super::http::Connector;
use super::settings::{StoreSettings, Variables};

pub(super) struct Opening<'o> {
    pub(super) bucket: &'o str,
    pub(super) variables: &'o Variables,
    pub(super) settings: &'o StoreSettings,
    pub(super) connector: Connector,
}

pub(super) enum Unusable {
    NoCredentials,
    Setting(String),
}

impl From<::object_store::Error> for Unusable {
    fn from(error: ::object_store::Error) -> Self {
        Unusable::Setting(error.to_string())
    }
}
