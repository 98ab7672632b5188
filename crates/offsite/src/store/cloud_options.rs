//! What the object stores of all clouds have in common until they are open.

use super::http::Connector;
use super::settings::{StoreSettings, Variables};

/// What the clients of a bucket are made from.
pub(super) struct Opening<'o> {
    pub(super) bucket: &'o str,
    pub(super) variables: &'o Variables,
    pub(super) settings: &'o StoreSettings,
    pub(super) connector: Connector,
}

/// Why a bucket has no clients.
pub(super) enum Unusable {
    NoCredentials,
    Setting(String),
}

impl From<::object_store::Error> for Unusable {
    fn from(error: ::object_store::Error) -> Self {
        Unusable::Setting(error.to_string())
    }
}
