//! Handles tests whose prerequisites are missing.
//!
//! Under `cargo xtask test`, such a test is skipped and listed at the end. Plain `cargo test` would
//! hide the skip, so there the test fails and explains what to install.

use std::io::Write;

/// Environment variable: the file that lists skipped tests. `cargo xtask test` sets it.
pub const SKIPS_FILE: &str = "LIFEBOAT_TEST_SKIPS_FILE";

/// Environment variable: the image for nodes with kubelets. `cargo xtask test --all` sets it to the
/// release image. By default, the image contains the test build.
pub const IMAGE: &str = "LIFEBOAT_TEST_IMAGE";
/// The environment variable with the path of the Windows build of the kubectl plugin.
pub const WINDOWS_PLUGIN: &str = "LIFEBOAT_TEST_WINDOWS_PLUGIN";

/// Environment variable: a factor for timeouts on a slow host, such as `10` under emulation.
pub const SLOWNESS: &str = "LIFEBOAT_TEST_SLOWNESS";

/// Scales a timeout by [`SLOWNESS`].
#[must_use]
pub fn scaled_timeout(usual: std::time::Duration) -> std::time::Duration {
    let slowness = std::env::var(SLOWNESS).ok();
    usual * slowness.and_then(|times| times.parse().ok()).unwrap_or(1)
}

/// Skips or fails the current test, as described above. The caller must then return.
pub fn skip(missing: &str) {
    let test = std::thread::current()
        .name()
        .unwrap_or("a test")
        .to_string();
    match std::env::var_os(SKIPS_FILE) {
        Some(path) => {
            let mut file = std::fs::OpenOptions::new()
                .append(true)
                .create(true)
                .open(path)
                .expect("open the list of skipped tests");
            writeln!(file, "{test}: {missing}").expect("write down a skipped test");
        }
        None => panic!(
            "{missing}\n`cargo xtask test` gets what it can and skips, by name, what it can't"
        ),
    }
}
