//! Decides which nodes are so much slower than the others that the cluster is better off without them. It does no I/O.
//!
//! Invariant: no node is left out unless those that are much quicker can carry on alone. So nobody is if all are slow.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::ids::NodeId;
use crate::latencies::{Latencies, Symptom};

/// An outlier takes at least so many times as long as the others.
const TIMES_SLOWER: u32 = 5;
/// A node is demoted when it has been an outlier for so long.
const DEMOTE_AFTER: Duration = Duration::from_secs(2);
/// A demotion ends when the node has been well for so long. Each relapse doubles that time, up to [`PROBATION_MAX`].
const PROBATION: Duration = Duration::from_secs(15);
const PROBATION_MAX: Duration = Duration::from_mins(16);

/// A node, as the quorum's leader sees it.
#[derive(Clone, Debug, Default)]
pub(super) struct Report {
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
pub(super) struct Comparison {
    pub reports: Vec<Report>,
    pub limits: Latencies,
}

impl Report {
    fn is_much_quicker(&self, than: Latencies, symptom: Symptom) -> bool {
        self.latencies.is_some_and(|own| own.of(symptom) <= than.of(symptom) / TIMES_SLOWER)
    }
}

impl Comparison {
    /// Whether a disk of this node hangs, while those of a majority work.
    pub(super) fn is_hung(&self, node: NodeId) -> bool {
        let own = self.reports.iter().find(|it| it.node == node).and_then(|it| it.latencies);
        own.is_some_and(|own| {
            own.is_hung(self.limits)
                && self.is_majority(|other| other.is_much_quicker(own, Symptom::HungDisk))
        })
    }

    /// The symptom that makes a node an outlier, if it is one. The latencies of a demoted node count double, so it has to do
    /// twice as well as any other to recover.
    fn symptom_of(&self, report: &Report) -> Option<Symptom> {
        let own =
            report.latencies.map(|own| if report.is_demoted { own.doubled() } else { own })?;
        own.symptoms(self.limits).find(|symptom| {
            self.can_spare(report, |other| other.is_much_quicker(own, *symptom))
                && (*symptom != Symptom::SlowNetwork || !self.is_in_one_of_two_racks(report))
        })
    }

    /// Whether the cluster can do without `spared`: the other serving nodes that pass `is_quick` are a majority of all nodes, and
    /// of the voters.
    fn can_spare(&self, spared: &Report, is_quick: impl Fn(&Report) -> bool) -> bool {
        let helps = |other: &Report| {
            other.node != spared.node && other.is_serving && !other.is_demoted && is_quick(other)
        };
        2 * self.reports.iter().filter(|other| helps(other)).count() > self.reports.len()
            && self.is_majority(helps)
    }

    /// Whether a majority of the voters passes `counts`.
    fn is_majority(&self, counts: impl Fn(&Report) -> bool) -> bool {
        let voters = || self.reports.iter().filter(|it| it.is_voter);
        2 * voters().filter(|voter| counts(voter)).count() > voters().count()
    }

    /// Whether the node is in a cluster with exactly two racks. Those may be two sites, which are far apart on purpose.
    fn is_in_one_of_two_racks(&self, report: &Report) -> bool {
        report.rack.is_some()
            && BTreeSet::from_iter(self.reports.iter().map(|it| &it.rack)).len() == 2
    }
}

/// What one leader remembers of the nodes.
#[derive(Debug, Default)]
pub(super) struct Outliers(BTreeMap<NodeId, History>);

#[derive(Debug)]
struct History {
    is_outlier: bool,
    since: Duration,
    is_demoted: bool,
    probation: Duration,
}

/// A demotion that begins, or ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub node: NodeId,
    pub symptom: Option<Symptom>,
}

impl Outliers {
    /// Updates each node's history, and returns one demotion that is due to begin or end. Only one, because the next verdict has
    /// to see its result.
    pub(super) fn judge(&mut self, all: &Comparison, now: Duration) -> Option<Verdict> {
        let first_probation = env::scheduler::limit(PROBATION, DEMOTE_AFTER);
        let mut verdict = None;

        for report in &all.reports {
            let symptom = all.symptom_of(report);
            let history = self.0.entry(report.node).or_insert(History {
                is_outlier: false,
                since: now,
                is_demoted: report.is_demoted,
                probation: first_probation,
            });
            if std::mem::replace(&mut history.is_outlier, symptom.is_some()) != history.is_outlier {
                history.since = now;
            }

            let lasted = now.saturating_sub(history.since);
            let was_demoted = std::mem::replace(&mut history.is_demoted, report.is_demoted);
            if was_demoted && !report.is_demoted && all.can_spare(report, |_| true) {
                history.probation = PROBATION_MAX.min(2 * history.probation);
            } else if !history.is_outlier && lasted > 2 * PROBATION_MAX {
                history.probation = first_probation;
            }

            let is_due = match symptom {
                Some(_) => !report.is_demoted && lasted >= DEMOTE_AFTER,
                None => {
                    report.is_demoted
                        && (lasted >= history.probation || !all.can_spare(report, |_| true))
                }
            };
            verdict = verdict.or(is_due.then_some(Verdict { node: report.node, symptom }));
        }
        verdict
    }
}

#[cfg(test)]
mod tests;
