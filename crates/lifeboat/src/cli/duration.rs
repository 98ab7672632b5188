//! Parses durations on the command line.

use std::time::Duration;

pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let problem = || {
        format!(
            "{text:?} is not a valid duration: use a number with a unit, such as 90s, 10m or 1h"
        )
    };
    let duration: jiff::SignedDuration = text.parse().map_err(|_| problem())?;
    Duration::try_from(duration).map_err(|_| problem())
}
