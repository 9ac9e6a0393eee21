//! One row of the table of metrics, the scrape that it reads, and the samples that it writes.

use std::fmt;
use std::sync::Arc;

use broker::Broker;
use broker::security::Caller;
use env::timings::{BUCKET_BOUNDS_US, TimingTotals};
use prometheus_client::encoding::{MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use crate::survey::Survey;

/// Which series a scrape has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScrapeView {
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

pub(super) type ReadSamples = fn(&Scrape, &mut Samples<'_>);

/// The definition of one metric.
#[derive(Debug)]
pub struct Metric {
    /// Without the `_total` of a counter.
    pub(super) name: &'static str,
    pub(super) kind: MetricType,
    pub(super) help: &'static str,
    /// The smallest view that includes it.
    pub(super) min_view: ScrapeView,
    pub(super) read_samples: ReadSamples,
    pub(super) strimzi_name: Option<&'static str>,
    /// The title of its dashboard panel, and the labels that tell the panel's lines apart.
    pub(super) panel: Option<(&'static str, &'static str)>,
    pub(super) alert: Option<Alert>,
}

#[derive(Debug)]
pub(super) struct Alert {
    pub(super) name: &'static str,
    pub(super) severity: &'static str,
    /// PromQL, with `$` for the metric.
    pub(super) expression: &'static str,
    pub(super) for_duration: &'static str,
    pub(super) advice: &'static str,
}

/// Defines a gauge, which every view includes. `read_samples` supplies its values during a scrape.
#[must_use]
pub const fn gauge(name: &'static str, help: &'static str, read_samples: ReadSamples) -> Metric {
    Metric {
        name,
        kind: MetricType::Gauge,
        help,
        min_view: ScrapeView::Node,
        read_samples,
        strimzi_name: None,
        panel: None,
        alert: None,
    }
}

/// Defines a counter. Its name gets `_total`.
#[must_use]
pub const fn counter(name: &'static str, help: &'static str, read_samples: ReadSamples) -> Metric {
    Metric {
        kind: MetricType::Counter,
        ..gauge(name, help, read_samples)
    }
}

pub(super) const fn histogram(
    name: &'static str,
    help: &'static str,
    read_samples: ReadSamples,
) -> Metric {
    Metric {
        kind: MetricType::Histogram,
        ..gauge(name, help, read_samples)
    }
}

impl Metric {
    pub(super) const fn min_view(self, view: ScrapeView) -> Metric {
        Metric {
            min_view: view,
            ..self
        }
    }

    pub(super) const fn strimzi_name(self, name: &'static str) -> Metric {
        Metric {
            strimzi_name: Some(name),
            ..self
        }
    }

    /// Shows the metric on the dashboard, with one line for each value of the labels `group_by`.
    #[must_use]
    pub const fn panel(self, title: &'static str, group_by: &'static str) -> Metric {
        Metric {
            panel: Some((title, group_by)),
            ..self
        }
    }

    /// Adds a Prometheus alert rule to the metric, with the `advice` for the operator. In the
    /// PromQL `expression`, `$` stands for the metric.
    #[must_use]
    pub const fn alert(
        self,
        [name, severity, expression, for_duration]: [&'static str; 4],
        advice: &'static str,
    ) -> Metric {
        Metric {
            alert: Some(Alert {
                name,
                severity,
                expression,
                for_duration,
                advice,
            }),
            ..self
        }
    }
}

/// Receives the samples of one metric.
pub struct Samples<'a> {
    pub(super) encoder: MetricEncoder<'a>,
    pub(super) kind: MetricType,
    pub(super) result: fmt::Result,
}

impl Samples<'_> {
    /// Adds the only sample.
    pub fn add_unlabeled(&mut self, value: impl TryInto<u64>) {
        self.add(&[], value);
    }

    /// Adds a sample with labels to a counter or a gauge. A negative value counts as 0.
    pub fn add(&mut self, labels: &[(&str, &str)], value: impl TryInto<u64>) {
        let kind = self.kind;
        let value: u64 = value.try_into().unwrap_or(0);
        self.write_sample(labels, &|encoder| match kind {
            MetricType::Counter => encoder.encode_counter::<NoLabelSet, _, u64>(&value, None),
            _ => encoder.encode_gauge(&value),
        });
    }

    /// Adds a sample with labels to a histogram of durations, converted from microseconds to
    /// seconds.
    pub(super) fn add_durations(&mut self, labels: &[(&str, &str)], totals: &TimingTotals) {
        let seconds = |us: u64| {
            if us == u64::MAX {
                f64::INFINITY
            } else {
                us as f64 / 1e6
            }
        };
        let buckets: Vec<_> = BUCKET_BOUNDS_US
            .into_iter()
            .map(seconds)
            .zip(totals.buckets)
            .collect();
        let sum = seconds(totals.sum_us);
        let count = totals.buckets.iter().sum();
        self.write_sample(labels, &|encoder| {
            encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
        });
    }

    /// Writes one sample through `encode`, with sanitized label values. The first error is retained
    /// in `result`.
    pub(super) fn write_sample(
        &mut self,
        labels: &[(&str, &str)],
        encode: &dyn Fn(&mut MetricEncoder<'_>) -> fmt::Result,
    ) {
        let sanitized = labels
            .iter()
            .map(|(name, value)| (*name, forms::text::escape_controls_multiline(value)));
        let labels: Vec<_> = sanitized.collect();
        let result = match labels[..] {
            [] => encode(&mut self.encoder),
            _ => self
                .encoder
                .encode_family(&labels)
                .and_then(|mut family| encode(&mut family)),
        };
        self.result = self.result.and(result);
    }
}

/// What a scrape reads from.
#[derive(Debug)]
pub struct Scrape {
    /// This node.
    pub(super) broker: Arc<Broker>,
    /// Recent statistics of the cluster.
    pub survey: Arc<Survey>,
    /// Topics and groups that this caller may not describe have no series.
    pub caller: Caller,
    /// Which series are wanted.
    pub view: ScrapeView,
    /// What a layer above has collected for its own metrics.
    pub collected: Option<Box<dyn std::any::Any + Send + Sync>>,
    /// The metrics of the protocols.
    pub(super) protocol_metrics: Vec<&'static Metric>,
}
