//! Builds the `--version` string.

use std::env::consts::ARCH;
use std::sync::LazyLock;

/// Set only by `cargo xtask dist`, so that other builds are not invalidated by every commit.
const COMMIT: Option<&str> = option_env!("ETCD_LIFEBOAT_COMMIT");
const LIBC: &str = if cfg!(target_env = "musl") {
    "musl"
} else {
    "gnu"
};

/// The version, followed by the commit and target in parentheses.
pub(crate) static VERSION: LazyLock<String> = LazyLock::new(|| {
    let commit = COMMIT.map(|commit| format!("{commit}, "));
    let commit = commit.unwrap_or_default();
    format!(
        "{} ({commit}{ARCH}-unknown-linux-{LIBC})",
        env!("CARGO_PKG_VERSION")
    )
});
