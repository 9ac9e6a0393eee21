//! The list of all metrics.

use super::row::Metric;
use super::table;

/// All metrics: the node's own, and `more`, which are those of its protocols.
pub(super) fn all(more: &[&'static Metric]) -> Vec<&'static Metric> {
    table::TRAFFIC.iter().chain(more.iter().copied()).chain(table::CLUSTER).collect()
}

/// The names of all metrics and alerts, given the rows of the protocols.
#[must_use]
pub fn names(more: &[&'static Metric]) -> Vec<&'static str> {
    let of_row = |it: &'static Metric| [Some(it.name), it.alert.as_ref().map(|it| it.name)];
    all(more).into_iter().flat_map(of_row).flatten().collect()
}
