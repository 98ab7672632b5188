//! Formats times for the user.

use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Formats a time in the system's time zone.
pub fn format_local(time: Timestamp) -> String {
    let time = time.to_zoned(TimeZone::system());
    time.strftime("%Y-%m-%d %H:%M:%S %Z").to_string()
}
