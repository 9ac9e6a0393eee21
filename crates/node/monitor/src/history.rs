//! The recent past, for charts: a few totals, the lag of each group, and changes of leaders.
//!
//! Everything is in memory and bounded. A restart forgets it.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use broker::{Image, NodeId};

use crate::survey::Survey;

/// How far the charts go back.
const SPAN: Duration = Duration::from_secs(3600);

/// The shortest time between two points.
const STEP: Duration = Duration::from_secs(9);

/// The lag values of all groups together, 4 MB. With many groups, the points are further apart.
const VALUES_MAX: u32 = 500_000;

const ELECTIONS_MAX: usize = 200;

/// Pairs of a time in milliseconds and a value, oldest first.
pub type Series = Vec<(i64, f64)>;

/// A change of a leader, as this node saw it.
#[derive(Clone, Debug)]
pub struct Election {
    /// When this node noticed it.
    pub time_ms: i64,
    /// The topic and partition. `None` stands for the metadata quorum.
    pub place: Option<(Arc<str>, i32)>,
    /// The old leader.
    pub from: Option<NodeId>,
    /// The new leader.
    pub to: Option<NodeId>,
}

#[derive(Debug)]
struct Point {
    taken: Duration,
    time_ms: i64,
    written: i64,
    /// Records per second, bytes and lag.
    totals: [f64; 3],
}

/// The recent figures and elections that a node retains for charts.
#[derive(Debug, Default)]
pub struct History {
    points: VecDeque<Point>,
    /// The last value of each group belongs to the last point. NaN marks an unknown value.
    lags: HashMap<Arc<str>, VecDeque<f64>>,
    elections: VecDeque<Election>,
}

impl History {
    /// Adds a point, unless the last one is recent.
    pub fn record(&mut self, survey: &Survey) {
        let groups = u32::try_from(survey.groups.len()).unwrap_or(u32::MAX);
        let age = |point: &Point| survey.taken.saturating_sub(point.taken);
        let last = self.points.back();
        if last.is_some_and(|it| age(it) < STEP.max(SPAN * groups / VALUES_MAX)) {
            return;
        }

        let written = survey.total.written;
        let rate = last.map_or(0.0, |it| (written - it.written) as f64 / age(it).as_secs_f64());
        let totals = [rate, survey.total.bytes as f64, survey.lag() as f64];
        self.points.push_back(Point {
            taken: survey.taken,
            time_ms: survey.time_ms,
            written,
            totals,
        });
        self.points.retain(|point| age(point) <= SPAN);
        for group in &survey.groups {
            self.lags.entry(group.name.clone()).or_default();
        }

        self.lags.retain(|name, values| {
            let lag = survey.group(name).map(|group| group.lag as f64);
            // If a node did not answer, the lag may be incomplete, and the history gets a gap.
            values.push_back(if survey.missing.is_empty() {
                lag.unwrap_or(f64::NAN)
            } else {
                f64::NAN
            });
            values.drain(..values.len().saturating_sub(self.points.len()));
            // A group may be absent only because its coordinator did not answer.
            lag.is_some() || (!survey.missing.is_empty() && values.iter().any(|it| !it.is_nan()))
        });
    }

    /// Records per second, bytes and lag of the whole cluster.
    #[must_use]
    pub fn totals(&self) -> [Series; 3] {
        std::array::from_fn(|at| self.points.iter().map(|it| (it.time_ms, it.totals[at])).collect())
    }

    /// The lag of a group.
    #[must_use]
    pub fn lag(&self, group: &str) -> Series {
        let Some(values) = self.lags.get(group) else { return Series::new() };
        let times = self.points.iter().skip(self.points.len() - values.len()).map(|it| it.time_ms);
        times.zip(values.iter().copied()).filter(|(_, lag)| !lag.is_nan()).collect()
    }

    /// Records an election for each partition whose leader differs between two images, and for the quorum's leader.
    pub fn compare(&mut self, old: &Image, new: &Image, time_ms: i64) {
        let mut note = |place, from, to| {
            self.elections.truncate(ELECTIONS_MAX - 1);
            self.elections.push_front(Election { time_ms, place, from, to });
        };
        for topic in new.topics() {
            let Some(before) = old.topic_by_id(topic.id).filter(|it| !Arc::ptr_eq(it, topic))
            else {
                continue;
            };
            for (number, (was, is)) in (0..).zip(before.partitions.iter().zip(&topic.partitions)) {
                if was.leader != is.leader {
                    note(Some((topic.name.clone(), number)), was.leader, is.leader);
                }
            }
        }
        if old.controller() != new.controller() {
            note(None, old.controller(), new.controller());
        }
    }

    /// The last changes of leaders, newest first.
    pub fn elections(&self) -> impl Iterator<Item = &Election> {
        self.elections.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Group;

    fn survey(second: u32, groups: &[&str], missing: &[i32]) -> Survey {
        let mut survey = Survey::default();
        survey.taken = Duration::from_secs(second.into());
        survey.time_ms = second.into();
        survey.missing = missing.to_vec();
        survey.groups.extend(groups.iter().map(|&name| Group {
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
        let mut history = History::default();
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
