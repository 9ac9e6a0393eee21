//! The recent past, for charts: a few totals, the lag of each group, and changes of leaders.
//!
//! Everything is in memory and bounded. A restart forgets it.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use broker::{Image, NodeId};

use crate::survey::Survey;

/// How far the charts go back.
const HISTORY_DURATION: Duration = Duration::from_secs(3600);

/// The shortest time between two points.
const POINT_INTERVAL_MIN: Duration = Duration::from_secs(9);

/// The lag values of all groups together, 4 MB. With many groups, the points are further apart.
const LAG_VALUES_MAX: u32 = 500_000;

const LEADER_CHANGES_MAX: usize = 200;

/// Pairs of a time in milliseconds and a value, oldest first.
pub type TimeSeries = Vec<(i64, f64)>;

/// A change of a leader, as this node saw it.
#[derive(Clone, Debug)]
pub struct LeaderChange {
    /// When this node noticed it.
    pub time_ms: i64,
    /// The topic and partition. `None` stands for the metadata quorum.
    pub topic_partition: Option<(Arc<str>, i32)>,
    /// The old leader.
    pub from: Option<NodeId>,
    /// The new leader.
    pub to: Option<NodeId>,
}

/// The totals of the cluster at one time.
#[derive(Debug)]
struct HistoryPoint {
    taken_at: Duration,
    time_ms: i64,
    records_written: i64,
    /// Records per second, bytes and lag.
    totals: [f64; 3],
}

/// The recent statistics and leader changes that a node retains for charts.
#[derive(Debug, Default)]
pub struct StatsHistory {
    points: VecDeque<HistoryPoint>,
    /// The last value of each group belongs to the last point. NaN marks an unknown value.
    lags: HashMap<Arc<str>, VecDeque<f64>>,
    leader_changes: VecDeque<LeaderChange>,
}

impl StatsHistory {
    /// Adds a point to the charts from `survey`, a snapshot of the cluster's statistics: the write
    /// rate, the size, and the lag of each group. Does nothing if the last point is recent. Drops
    /// what is older than an hour.
    pub fn record(&mut self, survey: &Survey) {
        let group_count = u32::try_from(survey.groups.len()).unwrap_or(u32::MAX);
        let age = |point: &HistoryPoint| survey.taken_at.saturating_sub(point.taken_at);
        let last_point = self.points.back();
        // With many groups, the points are further apart, which bounds the memory.
        if last_point.is_some_and(|point| {
            age(point) < POINT_INTERVAL_MIN.max(HISTORY_DURATION * group_count / LAG_VALUES_MAX)
        }) {
            return;
        }

        let records_written = survey.total.records_written;
        let records_per_second = last_point.map_or(0.0, |point| {
            (records_written - point.records_written) as f64 / age(point).as_secs_f64()
        });
        let totals = [
            records_per_second,
            survey.total.bytes as f64,
            survey.lag() as f64,
        ];
        self.points.push_back(HistoryPoint {
            taken_at: survey.taken_at,
            time_ms: survey.time_ms,
            records_written,
            totals,
        });
        self.points.retain(|point| age(point) <= HISTORY_DURATION);
        for group in &survey.groups {
            self.lags.entry(group.name.clone()).or_default();
        }

        self.lags.retain(|name, values| {
            let lag = survey.group(name).map(|group| group.lag as f64);
            // If a node did not respond, the lag may be incomplete, and the history gets a gap.
            values.push_back(if survey.missing_nodes.is_empty() {
                lag.unwrap_or(f64::NAN)
            } else {
                f64::NAN
            });
            values.drain(..values.len().saturating_sub(self.points.len()));
            // Forget a group that is gone, unless it may be absent only because its coordinator did
            // not respond.
            lag.is_some()
                || (!survey.missing_nodes.is_empty() && values.iter().any(|value| !value.is_nan()))
        });
    }

    /// The time series of the whole cluster: records per second, bytes and lag, in this order.
    #[must_use]
    pub fn totals(&self) -> [TimeSeries; 3] {
        std::array::from_fn(|index| {
            self.points
                .iter()
                .map(|point| (point.time_ms, point.totals[index]))
                .collect()
        })
    }

    /// The time series of a group's lag, without the times at which it was unknown.
    #[must_use]
    pub fn lag(&self, group: &str) -> TimeSeries {
        let Some(values) = self.lags.get(group) else {
            return TimeSeries::new();
        };
        let times = self
            .points
            .iter()
            .skip(self.points.len() - values.len())
            .map(|point| point.time_ms);
        times
            .zip(values.iter().copied())
            .filter(|(_, lag)| !lag.is_nan())
            .collect()
    }

    /// Records each change of a partition's leader, and of the controller, between two versions of
    /// the metadata. Only the newest `LEADER_CHANGES_MAX` are retained.
    pub fn record_leader_changes(&mut self, old: &Image, new: &Image, time_ms: i64) {
        let mut record_change = |topic_partition, from, to| {
            self.leader_changes.truncate(LEADER_CHANGES_MAX - 1);
            self.leader_changes.push_front(LeaderChange {
                time_ms,
                topic_partition,
                from,
                to,
            });
        };
        for topic in new.topics() {
            // Two versions of the metadata share the `Arc` of a topic that has not changed.
            let Some(old_topic) = old
                .topic_by_id(topic.id)
                .filter(|old_topic| !Arc::ptr_eq(old_topic, topic))
            else {
                continue;
            };
            for (partition_index, (old_partition, new_partition)) in
                (0..).zip(old_topic.partitions.iter().zip(&topic.partitions))
            {
                if old_partition.leader != new_partition.leader {
                    record_change(
                        Some((topic.name.clone(), partition_index)),
                        old_partition.leader,
                        new_partition.leader,
                    );
                }
            }
        }
        if old.controller() != new.controller() {
            record_change(None, old.controller(), new.controller());
        }
    }

    /// The last changes of leaders, newest first.
    pub fn leader_changes(&self) -> impl Iterator<Item = &LeaderChange> {
        self.leader_changes.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::GroupStats;

    fn survey(second: u32, groups: &[&str], missing: &[i32]) -> Survey {
        let mut survey = Survey::default();
        survey.taken_at = Duration::from_secs(second.into());
        survey.time_ms = second.into();
        survey.missing_nodes = missing.to_vec();
        survey.groups.extend(groups.iter().map(|&name| GroupStats {
            name: name.into(),
            kind: String::new(),
            state: String::new(),
            members: 0,
            coordinator: 1,
            topics: Vec::new(),
            lag: second.into(),
            interests: Default::default(),
        }));
        survey
    }

    #[test]
    fn lag_outlives_a_missing_node_but_not_its_group() {
        let mut history = StatsHistory::default();
        history.record(&survey(0, &[], &[]));
        history.record(&survey(10, &["a", "b"], &[]));
        history.record(&survey(11, &["a", "b"], &[]));
        history.record(&survey(20, &[], &[2]));
        history.record(&survey(30, &["a"], &[]));
        assert_eq!(history.lag("a"), [(10, 10.0), (30, 30.0)]);
        assert_eq!(history.lag("b"), []);
        history.record(&survey(3625, &["a"], &[]));
        assert_eq!(history.lag("a"), [(30, 30.0), (3625, 3625.0)]);
    }
}
