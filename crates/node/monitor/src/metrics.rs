//! Metrics as rows of a table. The OpenMetrics text, the dashboard and the alert rules all come from these rows.
//!
//! A row has a function that reads its samples during a scrape, so no series is stored. A node reports the
//! partitions that it leads and the groups that it coordinates, so a sum over all nodes counts everything once.

mod exporter;
mod generated;
mod scrape;
mod table;

use std::fmt;

use env::timings::{BOUNDS_US, Totals};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

pub use self::generated::{alert_rules, dashboard};
pub use self::scrape::Scrape;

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

type Read = fn(&Scrape, &mut Samples<'_>);

/// One row of the table.
#[derive(Debug)]
pub struct Metric {
    /// Without the `_total` of a counter.
    name: &'static str,
    kind: MetricType,
    help: &'static str,
    /// The smallest view that has it.
    view: View,
    read: Read,
    strimzi: Option<&'static str>,
    /// The title of its dashboard panel, and the labels that tell the panel's lines apart.
    panel: Option<(&'static str, &'static str)>,
    alert: Option<Alert>,
}

#[derive(Debug)]
struct Alert {
    name: &'static str,
    severity: &'static str,
    /// PromQL, with `$` for the metric.
    when: &'static str,
    lasting: &'static str,
    fix: &'static str,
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

const fn histogram(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { kind: MetricType::Histogram, ..gauge(name, help, read) }
}

impl Metric {
    const fn only(self, view: View) -> Metric {
        Metric { view, ..self }
    }

    const fn strimzi(self, name: &'static str) -> Metric {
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
    encoder: MetricEncoder<'a>,
    kind: MetricType,
    outcome: fmt::Result,
}

impl Samples<'_> {
    /// Adds the only sample.
    pub fn one(&mut self, value: impl TryInto<u64>) {
        self.add(&[], value);
    }

    /// Adds a sample with labels.
    pub fn add(&mut self, labels: &[(&str, &str)], value: impl TryInto<u64>) {
        let (kind, value): (_, u64) = (self.kind, value.try_into().unwrap_or(0));
        self.write(labels, &|encoder| match kind {
            MetricType::Counter => encoder.encode_counter::<NoLabelSet, _, u64>(&value, None),
            _ => encoder.encode_gauge(&value),
        });
    }

    fn durations(&mut self, labels: &[(&str, &str)], totals: &Totals) {
        let seconds = |us: u64| if us == u64::MAX { f64::INFINITY } else { us as f64 / 1e6 };
        let buckets: Vec<_> = BOUNDS_US.into_iter().map(seconds).zip(totals.buckets).collect();
        let (sum, count) = (seconds(totals.sum_us), totals.buckets.iter().sum());
        self.write(labels, &|encoder| {
            encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
        });
    }

    fn write(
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

/// The node's own rows, and those of its protocols.
fn all(more: &[&'static Metric]) -> Vec<&'static Metric> {
    table::TRAFFIC.iter().chain(more.iter().copied()).chain(table::CLUSTER).collect()
}

/// The names of all metrics and alerts, given the rows of the protocols.
#[must_use]
pub fn names(more: &[&'static Metric]) -> Vec<&'static str> {
    let of_row = |it: &'static Metric| [Some(it.name), it.alert.as_ref().map(|it| it.name)];
    all(more).into_iter().flat_map(of_row).flatten().collect()
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let table = match self.view {
            View::Exporter => exporter::METRICS.iter().collect(),
            _ => all(&self.more),
        };
        for metric in table.into_iter().filter(|metric| metric.view <= self.view) {
            let name = if self.view == View::Strimzi { metric.strimzi } else { Some(metric.name) };
            let Some(name) = name else { continue };
            let encoder = encoder.encode_descriptor(name, metric.help, None, metric.kind)?;
            let mut samples = Samples { encoder, kind: metric.kind, outcome: Ok(()) };
            (metric.read)(self, &mut samples);
            samples.outcome?;
        }
        Ok(())
    }
}

impl Scrape {
    /// The metrics as OpenMetrics text. With many partitions, this takes too long for a thread that serves
    /// connections.
    pub fn render(self) -> Result<String, fmt::Error> {
        let (mut registry, mut output) = (Registry::default(), String::new());
        registry.register_collector(Box::new(self));
        text::encode(&mut output, &registry).map(|()| output)
    }
}
