//! Provides the flags and credentials that a backup server needs for off-site backups.
//!
//! The server reads the `OffsiteTarget` itself, so the operator's token cannot redirect uploads.

use super::optional_secret_mount::OptionalSecret;
use cluster_api::offsite_target::CREDENTIALS_SECRET;

pub(crate) const CREDENTIALS: OptionalSecret = OptionalSecret {
    secret: CREDENTIALS_SECRET,
    volume: "offsite-credentials",
    mount: "/offsite-credentials",
};

pub(crate) fn flags() -> [String; 2] {
    [
        "--follow-offsite-target".into(),
        format!("--offsite-credentials={}", CREDENTIALS.mount),
    ]
}
