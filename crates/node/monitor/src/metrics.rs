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

struct Metric {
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

struct Alert {
    name: &'static str,
    severity: &'static str,
    /// PromQL, with `$` for the metric.
    when: &'static str,
    lasting: &'static str,
    fix: &'static str,
}

const fn gauge(name: &'static str, help: &'static str, read: Read) -> Metric {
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

const fn counter(name: &'static str, help: &'static str, read: Read) -> Metric {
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

    const fn panel(self, title: &'static str, by: &'static str) -> Metric {
        Metric { panel: Some((title, by)), ..self }
    }

    const fn alert(
        self,
        [name, severity, when, lasting]: [&'static str; 4],
        fix: &'static str,
    ) -> Metric {
        Metric { alert: Some(Alert { name, severity, when, lasting, fix }), ..self }
    }
}

/// Receives the samples of one metric.
struct Samples<'a> {
    encoder: MetricEncoder<'a>,
    kind: MetricType,
    outcome: fmt::Result,
}

impl Samples<'_> {
    fn one(&mut self, value: impl TryInto<u64>) {
        self.add(&[], value);
    }

    fn add(&mut self, labels: &[(&str, &str)], value: impl TryInto<u64>) {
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

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let table = if self.view == View::Exporter { exporter::METRICS } else { table::METRICS };
        for metric in table.iter().filter(|metric| metric.view <= self.view) {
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

#[cfg(test)]
mod tests {
    #[test]
    fn the_guide_names_every_metric_and_alert() {
        let guide = include_str!("../../../../docs/guide/monitoring.md");
        let alerts = super::table::METRICS.iter().filter_map(|it| Some(it.alert.as_ref()?.name));
        let names = super::table::METRICS.iter().map(|it| it.name).chain(alerts);
        assert_eq!(names.filter(|name| !guide.contains(name)).collect::<Vec<_>>(), [""; 0]);
    }
}
