//! Defines the flags and value parsers that several commands share.

pub(crate) mod etcd_connection;
#[cfg(feature = "kubernetes")]
pub(crate) mod kubectl_connection;
pub(crate) mod node;
#[cfg(feature = "offsite")]
pub(crate) mod offsite;
pub(crate) mod retention;
pub(crate) mod revision_bump;
#[cfg(feature = "kubernetes")]
pub(crate) mod secure_metrics;

use std::time::Duration;

pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let problem = || {
        format!(
            "{text:?} is not a valid duration: use a number with a unit, such as 90s, 10m or 1h"
        )
    };
    let duration: jiff::SignedDuration = text.parse().map_err(|_| problem())?;
    Duration::try_from(duration).map_err(|_| problem())
}
