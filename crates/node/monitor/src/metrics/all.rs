//! The list of all metrics.

use super::row::Metric;
use super::table;

/// All metrics: the node's own, and those of its protocols.
pub(super) fn all_metrics(protocol_metrics: &[&'static Metric]) -> Vec<&'static Metric> {
    table::TRAFFIC_METRICS
        .iter()
        .chain(protocol_metrics.iter().copied())
        .chain(table::CLUSTER_METRICS)
        .collect()
}

/// The names of all metrics and alerts, including `protocol_metrics`.
#[must_use]
pub fn metric_and_alert_names(protocol_metrics: &[&'static Metric]) -> Vec<&'static str> {
    let names_of = |metric: &'static Metric| {
        [
            Some(metric.name),
            metric.alert.as_ref().map(|alert| alert.name),
        ]
    };
    all_metrics(protocol_metrics)
        .into_iter()
        .flat_map(names_of)
        .flatten()
        .collect()
}
