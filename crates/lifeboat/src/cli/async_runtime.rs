//! Builds the single-threaded async runtime and its stop signal.

use anyhow::Context;
use backup::stop_signal::StopSignal;
use tokio::runtime::{Builder, Runtime};

pub(crate) fn runtime() -> anyhow::Result<Runtime> {
    let built = Builder::new_current_thread().enable_all().build();
    built.context("cannot start the async runtime")
}

/// Installs the signal handlers. Must be called within the runtime.
pub(crate) fn stop_on_signals() -> anyhow::Result<StopSignal> {
    StopSignal::on_signals().context("cannot install signal handlers")
}
