//! Sets up logging to standard error, the single-threaded async runtime and its stop signal.

use anyhow::Context;
use backup::stop_signal::StopSignal;
use clap::ValueEnum;
use tokio::runtime::{Builder, Runtime};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::registry;
use tracing_subscriber::util::SubscriberInitExt;

/// Format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Plain text.
    Text,
    /// One JSON object per line.
    Json,
}

pub(crate) fn start_logging(format: LogFormat) {
    let layer = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        .with_target(false)
        .with_ansi(false);
    let layer = match format {
        LogFormat::Text => layer.boxed(),
        LogFormat::Json => layer.json().flatten_event(true).boxed(),
    };
    // Every layer of the Kubernetes client logs the same failure; etcd-lifeboat logs it once.
    let filter = Targets::new()
        .with_default(LevelFilter::INFO)
        .with_target("kube", LevelFilter::OFF)
        .with_target("kube_client", LevelFilter::OFF)
        .with_target("kube_runtime", LevelFilter::OFF);
    registry().with(layer.with_filter(filter)).init();
}

pub(crate) fn runtime() -> anyhow::Result<Runtime> {
    let built = Builder::new_current_thread().enable_all().build();
    built.context("cannot start the async runtime")
}

/// Installs the signal handlers. Must be called within the runtime.
pub(crate) fn stop_on_signals() -> anyhow::Result<StopSignal> {
    StopSignal::on_signals().context("cannot install signal handlers")
}
