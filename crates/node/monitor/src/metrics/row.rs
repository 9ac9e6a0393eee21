//! One row of the table of metrics, the scrape that it reads, and the samples that it writes.

use std::fmt;
use std::sync::Arc;

use broker::Broker;
use broker::security::Caller;
use env::timings::{BOUNDS_US, Totals};
use prometheus_client::encoding::{MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use crate::survey::Survey;

/// Which series a scrape has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum View {
    /// Totals of the node, and one series for each disk and group.
    Node,
    /// Also series for each topic that has had records.
    Topics,
    /// Also series for each partition that has had records.
    Partitions,
    /// The names that Strimzi gives to Kafka's JMX metrics.
    Strimzi,
    /// The names of kafka_exporter, for the whole cluster.
    Exporter,
}

pub(super) type Read = fn(&Scrape, &mut Samples<'_>);

/// One row of the table.
#[derive(Debug)]
pub struct Metric {
    /// Without the `_total` of a counter.
    pub(super) name: &'static str,
    pub(super) kind: MetricType,
    pub(super) help: &'static str,
    /// The smallest view that has it.
    pub(super) view: View,
    pub(super) read: Read,
    pub(super) strimzi: Option<&'static str>,
    /// The title of its dashboard panel, and the labels that tell the panel's lines apart.
    pub(super) panel: Option<(&'static str, &'static str)>,
    pub(super) alert: Option<Alert>,
}

#[derive(Debug)]
pub(super) struct Alert {
    pub(super) name: &'static str,
    pub(super) severity: &'static str,
    /// PromQL, with `$` for the metric.
    pub(super) when: &'static str,
    pub(super) lasting: &'static str,
    pub(super) fix: &'static str,
}

/// A value that can fall.
#[must_use]
pub const fn gauge(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric {
        name,
        kind: MetricType::Gauge,
        help,
        view: View::Node,
        read,
        strimzi: None,
        panel: None,
        alert: None,
    }
}

/// A value that only grows. Its name gets `_total`.
#[must_use]
pub const fn counter(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { kind: MetricType::Counter, ..gauge(name, help, read) }
}

pub(super) const fn histogram(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { kind: MetricType::Histogram, ..gauge(name, help, read) }
}

impl Metric {
    pub(super) const fn only(self, view: View) -> Metric {
        Metric { view, ..self }
    }

    pub(super) const fn strimzi(self, name: &'static str) -> Metric {
        Metric { strimzi: Some(name), ..self }
    }

    /// Shows it on the dashboard, with one line for each value of the labels `by`.
    #[must_use]
    pub const fn panel(self, title: &'static str, by: &'static str) -> Metric {
        Metric { panel: Some((title, by)), ..self }
    }

    /// Adds an alert rule, and the advice that comes with it.
    #[must_use]
    pub const fn alert(
        self,
        [name, severity, when, lasting]: [&'static str; 4],
        fix: &'static str,
    ) -> Metric {
        Metric { alert: Some(Alert { name, severity, when, lasting, fix }), ..self }
    }
}

/// Receives the samples of one metric.
pub struct Samples<'a> {
    pub(super) encoder: MetricEncoder<'a>,
    pub(super) kind: MetricType,
    pub(super) outcome: fmt::Result,
}

impl Samples<'_> {
    /// Adds the only sample.
    pub fn one(&mut self, value: impl TryInto<u64>) {
        self.add(&[], value);
    }

    /// Adds a sample with labels.
    pub fn add(&mut self, labels: &[(&str, &str)], value: impl TryInto<u64>) {
        let kind = self.kind;
        let value: u64 = value.try_into().unwrap_or(0);
        self.write(labels, &|encoder| match kind {
            MetricType::Counter => encoder.encode_counter::<NoLabelSet, _, u64>(&value, None),
            _ => encoder.encode_gauge(&value),
        });
    }

    /// Adds a histogram of durations, in seconds.
    pub(super) fn durations(&mut self, labels: &[(&str, &str)], totals: &Totals) {
        let seconds = |us: u64| if us == u64::MAX { f64::INFINITY } else { us as f64 / 1e6 };
        let buckets: Vec<_> = BOUNDS_US.into_iter().map(seconds).zip(totals.buckets).collect();
        let sum = seconds(totals.sum_us);
        let count = totals.buckets.iter().sum();
        self.write(labels, &|encoder| {
            encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
        });
    }

    /// Writes one sample through `encode`, with sanitized label values. The first error is retained in `outcome`.
    pub(super) fn write(
        &mut self,
        labels: &[(&str, &str)],
        encode: &dyn Fn(&mut MetricEncoder<'_>) -> fmt::Result,
    ) {
        let harmless =
            labels.iter().map(|(name, value)| (*name, forms::text::harmless_lines(value)));
        let labels: Vec<_> = harmless.collect();
        let written = match labels[..] {
            [] => encode(&mut self.encoder),
            _ => self.encoder.encode_family(&labels).and_then(|mut family| encode(&mut family)),
        };
        self.outcome = self.outcome.and(written);
    }
}

/// What a scrape reads from.
#[derive(Debug)]
pub struct Scrape {
    /// This node.
    pub(super) broker: Arc<Broker>,
    /// Recent figures of the cluster.
    pub survey: Arc<Survey>,
    /// Topics and groups that this caller may not describe have no series.
    pub caller: Caller,
    /// Which series are wanted.
    pub view: View,
    /// What a layer above has collected for its own rows.
    pub collected: Option<Box<dyn std::any::Any + Send + Sync>>,
    /// The rows of the protocols.
    pub(super) more: Vec<&'static Metric>,
}
