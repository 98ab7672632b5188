//! Writes metrics in the OpenMetrics format.

use jiff::Timestamp;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Registry;
use std::fmt;

pub(crate) const MEDIA_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(crate) fn encode_text(view: impl Collector) -> Result<String, fmt::Error> {
    let mut registry = Registry::with_prefix("etcd_lifeboat");
    registry.register_collector(Box::new(view));
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry)?;
    Ok(text)
}

/// Writes metrics in sequence. A gauge whose value is `None` is omitted.
pub(crate) struct MetricsWriter<'e>(pub(crate) DescriptorEncoder<'e>);

impl MetricsWriter<'_> {
    pub(crate) fn family<M: EncodeMetric + TypedMetric>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (impl EncodeLabelSet, M)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, M::TYPE)?;
        for (labels, value) in values {
            value.encode(metric.encode_family(&labels)?)?;
        }
        Ok(())
    }

    /// Writes a counter of successes and failures.
    pub(crate) fn outcomes(&mut self, name: &str, help: &str, counts: (u64, u64)) -> fmt::Result {
        let counter = |outcome, count| ([("outcome", outcome)], ConstCounter::new(count));
        let counters = [counter("success", counts.0), counter("failure", counts.1)];
        self.family(name, help, counters)
    }

    pub(crate) fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        let encoder = self
            .0
            .encode_descriptor(name, help, None, MetricType::Counter)?;
        ConstCounter::new(value).encode(encoder)
    }

    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: Option<f64>) -> fmt::Result {
        let Some(value) = value else {
            return Ok(());
        };
        let encoder = self
            .0
            .encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(value).encode(encoder)
    }

    pub(crate) fn time(&mut self, name: &str, help: &str, value: Option<Timestamp>) -> fmt::Result {
        self.gauge(name, help, value.map(seconds))
    }
}

pub(crate) fn seconds(time: Timestamp) -> f64 {
    time.as_millisecond() as f64 / 1000.0
}

pub(crate) fn flag(value: bool) -> Option<f64> {
    Some(f64::from(u8::from(value)))
}

pub(crate) fn number(value: u64) -> Option<f64> {
    Some(value as f64)
}
