//! Decides which nodes are so much slower than the others that the cluster is better off without
//! them. It does no I/O.
//!
//! Invariant: no node is left out unless those that are much quicker can carry on alone. So nobody
//! is if all are slow.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::ids::NodeId;
use crate::latencies::{Latencies, Symptom};

/// An outlier takes at least so many times as long as the others.
pub(super) const TIMES_SLOWER: u32 = 5;
/// A node is demoted when it has been an outlier for so long.
const DEMOTE_AFTER: Duration = Duration::from_secs(2);
/// A demotion ends when the node has been well for so long. Each relapse doubles that time, up to
/// [`PROBATION_MAX`].
const PROBATION: Duration = Duration::from_secs(15);
const PROBATION_MAX: Duration = Duration::from_mins(16);

/// A node, as the quorum's leader sees it.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeReport {
    pub node: NodeId,
    pub rack: Option<String>,
    pub is_voter: bool,
    /// It is alive, not drained, and has no full or failed disk.
    pub is_serving: bool,
    pub is_demoted: bool,
    /// `None` if it has not reported lately.
    pub latencies: Option<Latencies>,
}

/// All nodes at one moment.
#[derive(Debug)]
pub(super) struct LatencyComparison {
    pub reports: Vec<NodeReport>,
    pub limits: Latencies,
}

impl NodeReport {
    fn is_much_faster(&self, than: Latencies, symptom: Symptom) -> bool {
        self.latencies.is_some_and(|latencies| {
            latencies.for_symptom(symptom) <= than.for_symptom(symptom) / TIMES_SLOWER
        })
    }
}

impl LatencyComparison {
    /// Whether a disk of this node hangs, while those of a majority work.
    pub(super) fn is_hung(&self, node: NodeId) -> bool {
        let latencies = self
            .reports
            .iter()
            .find(|report| report.node == node)
            .and_then(|report| report.latencies);
        latencies.is_some_and(|latencies| {
            latencies.is_hung(self.limits)
                && self.is_majority(|other| other.is_much_faster(latencies, Symptom::HungDisk))
        })
    }

    /// The kind of latency in which a node is much slower than a majority of the others, if there
    /// is one. The latencies of a node that is demoted for slowness count double, so it has to be
    /// clearly faster again to recover.
    fn symptom_of(&self, report: &NodeReport) -> Option<Symptom> {
        let latencies = report.latencies.map(|latencies| {
            if report.is_demoted {
                latencies.doubled()
            } else {
                latencies
            }
        })?;
        latencies.symptoms(self.limits).find(|symptom| {
            self.can_spare(report, |other| other.is_much_faster(latencies, *symptom))
                // Two racks may be two sites, which are far apart on purpose.
                && (*symptom != Symptom::SlowNetwork || !self.is_in_one_of_two_racks(report))
        })
    }

    /// Whether the cluster can do without `spared`: the other serving nodes that pass `is_fast` are
    /// a majority of all nodes, and of the voters.
    fn can_spare(&self, spared: &NodeReport, is_fast: impl Fn(&NodeReport) -> bool) -> bool {
        let can_take_over = |other: &NodeReport| {
            other.node != spared.node && other.is_serving && !other.is_demoted && is_fast(other)
        };
        2 * self
            .reports
            .iter()
            .filter(|other| can_take_over(other))
            .count()
            > self.reports.len()
            && self.is_majority(can_take_over)
    }

    /// Whether a majority of the voters passes `counts`.
    fn is_majority(&self, counts: impl Fn(&NodeReport) -> bool) -> bool {
        let voters = || self.reports.iter().filter(|report| report.is_voter);
        2 * voters().filter(|voter| counts(voter)).count() > voters().count()
    }

    /// Whether the node is in a cluster with exactly two racks. Those may be two sites, which are
    /// far apart on purpose.
    fn is_in_one_of_two_racks(&self, report: &NodeReport) -> bool {
        report.rack.is_some()
            && BTreeSet::from_iter(self.reports.iter().map(|other| &other.rack)).len() == 2
    }
}

/// What one leader remembers of the nodes.
#[derive(Debug, Default)]
pub(super) struct OutlierDetector(BTreeMap<NodeId, NodeHistory>);

#[derive(Debug)]
struct NodeHistory {
    is_outlier: bool,
    since: Duration,
    is_demoted: bool,
    probation: Duration,
}

/// A demotion that begins, or ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DemotionChange {
    pub node: NodeId,
    pub symptom: Option<Symptom>,
}

impl OutlierDetector {
    /// Updates each node's history of slowness, and returns one demotion that is due to begin (with
    /// a symptom) or to end (without). A demoted node loses its leaderships. Only one change is
    /// returned, because the next decision has to see its result.
    ///
    /// A demotion ends after a *probation* without symptoms, which doubles with each relapse, or
    /// once the cluster needs the node.
    pub(super) fn next_demotion_change(
        &mut self,
        comparison: &LatencyComparison,
        now: Duration,
    ) -> Option<DemotionChange> {
        let first_probation = env::scheduler::limit_or_tiny(PROBATION, DEMOTE_AFTER);
        let mut change = None;

        for report in &comparison.reports {
            let symptom = comparison.symptom_of(report);
            let history = self.0.entry(report.node).or_insert(NodeHistory {
                is_outlier: false,
                since: now,
                is_demoted: report.is_demoted,
                probation: first_probation,
            });
            if history.is_outlier != symptom.is_some() {
                history.is_outlier = symptom.is_some();
                history.since = now;
            }

            let unchanged_for = now.saturating_sub(history.since);
            let was_demoted = std::mem::replace(&mut history.is_demoted, report.is_demoted);
            if was_demoted && !report.is_demoted && comparison.can_spare(report, |_| true) {
                history.probation = PROBATION_MAX.min(2 * history.probation);
            } else if !history.is_outlier && unchanged_for > 2 * PROBATION_MAX {
                history.probation = first_probation;
            }

            let is_due = match symptom {
                Some(_) => !report.is_demoted && unchanged_for >= DEMOTE_AFTER,
                None => {
                    report.is_demoted
                        && (unchanged_for >= history.probation
                            || !comparison.can_spare(report, |_| true))
                }
            };
            change = change.or(is_due.then_some(DemotionChange {
                node: report.node,
                symptom,
            }));
        }
        change
    }
}

#[cfg(test)]
mod tests;
