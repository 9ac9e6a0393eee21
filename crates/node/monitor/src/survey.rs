//! The figures of the whole cluster at one time, joined from the reports of its nodes. A survey never changes.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use broker::{Broker, Image, NodeId, PartitionImage, TopicId, TopicImage, TopicRef};

use broker::counting::Cursor;
use records::Offset;

use crate::report::{Disk, Extent, Group, Report};

/// The shortest time over which a rate is computed. A shorter one would make the rates erratic.
const RATE_WINDOW_MIN: Duration = Duration::from_secs(2);

/// The figures of a cluster.
#[derive(Debug, Default)]
pub struct Survey {
    /// When the reports were requested, on the monotonic clock.
    pub taken: Duration,
    /// When it was complete, on the wall clock.
    pub time_ms: i64,
    /// The metadata at that time.
    pub image: Arc<Image>,
    /// All groups, sorted by name.
    pub groups: Vec<Group>,
    /// All nodes.
    pub nodes: BTreeMap<NodeId, NodeFigures>,
    /// Live nodes whose figures are missing or incomplete.
    pub missing: Vec<i32>,
    /// The states of all partitions.
    pub counts: ReplicaCounts,
    /// The sum over all topics that are not internal. It lists no partitions.
    pub total: TopicFigures,
    /// The number of replicas and committed offsets, which tells what a survey costs.
    pub size: usize,
    topics: HashMap<TopicId, TopicFigures>,
    /// When the rates were last computed.
    rated: Duration,
}

/// The figures of a topic, without its followers.
#[derive(Debug, Default)]
pub struct TopicFigures {
    /// The number of offsets between start and end.
    pub records: i64,
    /// The size of the segments.
    pub bytes: u64,
    /// How fast the end offsets grow.
    pub records_per_second: f64,
    /// In a dead-letter topic, the records that are neither redriven nor discarded.
    pub open_letters: Option<i64>,
    /// How much the end offsets have grown since the first survey.
    pub(crate) written: i64,
    written_when_rated: i64,
    partitions: Vec<Option<Extent>>,
}

/// The figures of a node.
#[derive(Debug, Default)]
pub struct NodeFigures {
    /// The states of the partitions that it leads.
    pub led: ReplicaCounts,
    /// The number of its replicas.
    pub replicas: usize,
    /// Its log directories, if it has answered.
    pub disks: Vec<Disk>,
}

/// Partitions, counted by their state.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicaCounts {
    /// All of them.
    pub partitions: usize,
    /// Without a leader.
    pub offline: usize,
    /// With a replica that is not in sync.
    pub under_replicated: usize,
    /// With fewer in-sync replicas than `min.insync.replicas`.
    pub under_min_in_sync: usize,
    /// With exactly that many.
    pub at_min_in_sync: usize,
    /// Led by another node than the preferred one.
    pub not_preferred: usize,
}

impl ReplicaCounts {
    fn add(&mut self, partition: &PartitionImage, factor: usize, min_in_sync: usize) {
        self.partitions += 1;
        if partition.leader.is_none() {
            self.offline += 1;
            return;
        }
        self.under_replicated += usize::from(partition.isr.len() < factor);
        self.under_min_in_sync += usize::from(partition.isr.len() < min_in_sync);
        self.at_min_in_sync += usize::from(partition.isr.len() == min_in_sync);
        self.not_preferred += usize::from(partition.leader.as_ref() != partition.replicas.first());
    }
}

impl TopicFigures {
    /// What the leader has reported about a partition.
    #[must_use]
    pub fn extent(&self, partition: i32) -> Option<Extent> {
        *self.partitions.get(usize::try_from(partition).ok()?)?
    }

    /// Adds the growth since the last survey. The rate stays as it was if there is no `window`.
    fn continue_from(&mut self, before: &TopicFigures, growth: i64, window: Option<Duration>) {
        self.written = before.written + growth;
        (self.records_per_second, self.written_when_rated) = match window {
            Some(window) => (
                (self.written - before.written_when_rated) as f64 / window.as_secs_f64(),
                self.written,
            ),
            None => (before.records_per_second, before.written_when_rated),
        };
    }
}

impl Survey {
    /// Joins the reports of the live nodes, which were requested at `taken`.
    #[must_use]
    pub fn join(
        broker: &Broker,
        taken: Duration,
        reports: Vec<(NodeId, Option<Report>)>,
        before: &Survey,
    ) -> Survey {
        let image = broker.image();
        let time_ms = broker.env().clock.wall_ms();
        let nodes = image.brokers().map(|node| (node.id, NodeFigures::default())).collect();
        let mut survey =
            Survey { taken, time_ms, image: image.clone(), nodes, ..Survey::default() };

        for (node, report) in reports {
            if report.as_ref().is_none_or(|it| it.lacks_groups) {
                survey.missing.push(node.0);
            }
            survey.add_report(node, report.unwrap_or_default());
        }

        image.topics().for_each(|topic| survey.count_replicas(broker, topic));
        survey.add_up(before);
        survey.compute_lags();
        survey
    }

    /// Lowers the lags in partitions where some offsets are no messages. It asks their leaders.
    pub async fn count_lags_in_messages(&mut self, replicas: &Arc<broker::Replicas>) {
        let mut cursors = Vec::new();
        let mut lags = Vec::new();
        for (topic, positions) in self.groups.iter_mut().flat_map(|group| &mut group.topics) {
            let Some(topic) = self.image.topic(topic).map(|it| it.id) else { continue };
            for position in positions {
                let extent = self.topics.get(&topic).and_then(|it| it.extent(position.partition));
                if let Some(lag @ 1..) = &mut position.lag
                    && extent.is_some_and(|it| it.has_bookkeeping)
                {
                    cursors.push(Cursor {
                        topic,
                        partition: position.partition,
                        offset: Offset(position.offset),
                    });
                    lags.push(lag);
                }
            }
        }

        for (lag, count) in lags.into_iter().zip(replicas.lags(&cursors).await) {
            // A share group has finished some of the later messages, and the log may have grown.
            *lag = count.map_or(*lag, |count| count.messages.min(*lag));
        }
        for group in &mut self.groups {
            group.lag = group
                .topics
                .iter()
                .flat_map(|(_, positions)| positions)
                .filter_map(|it| it.lag)
                .sum();
        }
    }

    /// Marks a topic as a dead-letter topic, so that [`Survey::count_open_letters`] includes it.
    pub fn mark_letters(&mut self, id: TopicId) {
        self.topics.entry(id).or_default().open_letters = Some(0);
    }

    /// Counts the dead letters that are neither redriven nor discarded, in all dead-letter topics. `open` counts them for the offsets
    /// of one partition.
    pub fn count_open_letters(&mut self, open: impl Fn(TopicId, i32, Range<i64>) -> i64) {
        for (id, figures) in
            self.topics.iter_mut().filter(|(_, figures)| figures.open_letters.is_some())
        {
            let held =
                (0..).zip(&figures.partitions).filter_map(|(number, it)| Some((number, (*it)?)));
            let count = held.map(|(number, it)| open(*id, number, it.start..it.end)).sum();
            figures.open_letters = Some(count);
            *self.total.open_letters.get_or_insert(0) += count;
        }
    }

    /// The figures of a topic. They are zero if the topic is newer than the survey.
    #[must_use]
    pub fn topic(&self, id: TopicId) -> &TopicFigures {
        static NONE: TopicFigures = TopicFigures {
            records: 0,
            bytes: 0,
            records_per_second: 0.0,
            open_letters: None,
            written: 0,
            written_when_rated: 0,
            partitions: Vec::new(),
        };
        self.topics.get(&id).unwrap_or(&NONE)
    }

    /// A group by its name.
    #[must_use]
    pub fn group(&self, name: &str) -> Option<&Group> {
        self.groups.get(self.groups.binary_search_by(|group| (*group.name).cmp(name)).ok()?)
    }

    /// The lag of all groups together.
    #[must_use]
    pub fn lag(&self) -> i64 {
        self.groups.iter().map(|group| group.lag).sum()
    }

    /// Merges one node's disks, groups and partition offsets into the survey.
    fn add_report(&mut self, node: NodeId, report: Report) {
        self.nodes.entry(node).or_default().disks = report.disks;
        self.groups.extend(report.groups);
        for (id, led) in report.topics {
            let Some(topic) = self.image.topic_by_id(id) else { continue };
            let extents = &mut self.topics.entry(id).or_default().partitions;
            extents.resize(topic.partitions.len(), None);
            for (number, extent) in led {
                // During an election, two nodes may report a partition. The report with the higher end offset wins.
                let known = usize::try_from(number).ok().and_then(|at| extents.get_mut(at));
                if let Some(known) =
                    known.filter(|known| known.is_none_or(|it| it.end < extent.end))
                {
                    *known = Some(extent);
                }
            }
        }
    }

    /// Adds a topic's partitions to the counts by state, for the cluster and for each node.
    fn count_replicas(&mut self, broker: &Broker, topic: &TopicImage) {
        let config = broker.topic(TopicRef::Id(topic.id)).ok().map(|it| it.config());
        if config.as_ref().is_some_and(|it| it.dead_letter_enabled) {
            self.topics.entry(topic.id).or_default().open_letters = Some(0);
        }
        for (number, partition) in (0..).zip(&topic.partitions) {
            let factor = topic.factor(number);
            let min_in_sync = config.as_ref().map_or(1, |it| it.min_in_sync(factor));
            self.counts.add(partition, factor, min_in_sync);
            self.size += partition.replicas.len();
            for &node in partition.replicas.iter() {
                let figures = self.nodes.entry(node).or_default();
                figures.replicas += 1;
                if partition.leader == Some(node) {
                    figures.led.add(partition, factor, min_in_sync);
                }
            }
        }
    }

    /// Sums up records and bytes for each topic and for the cluster, and computes the write rates since the survey `before`.
    fn add_up(&mut self, before: &Survey) {
        let window =
            Some(self.taken.saturating_sub(before.rated)).filter(|it| *it >= RATE_WINDOW_MIN);
        self.rated = if window.is_some() { self.taken } else { before.rated };
        let mut total_growth = 0;
        for (id, figures) in &mut self.topics {
            let earlier = before.topic(*id);
            let mut growth = 0;
            let is_new = before.time_ms > 0 && before.image.topic_by_id(*id).is_none();
            for (number, extent) in (0..).zip(&figures.partitions) {
                let Some(extent) = extent else { continue };
                figures.records += extent.end - extent.start;
                figures.bytes += extent.bytes;
                let old_end = earlier.extent(number).map(|it| it.end).or(is_new.then_some(0));
                growth += old_end.map_or(0, |old| (extent.end - old).max(0));
            }

            figures.continue_from(earlier, growth, window);
            if self.image.topic_by_id(*id).is_some_and(|topic| !topic.internal) {
                self.total.records += figures.records;
                self.total.bytes += figures.bytes;
                total_growth += growth;
            }
        }
        self.total.continue_from(&before.total, total_growth, window);
    }

    /// Sorts the groups by name, removes duplicates, and fills in each lag that its coordinator has not reported.
    fn compute_lags(&mut self) {
        self.groups.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        self.groups.dedup_by(|a, b| a.name == b.name);
        for group in &mut self.groups {
            for (topic, positions) in &mut group.topics {
                let figures = self.image.topic(topic).and_then(|it| self.topics.get(&it.id));
                self.size += positions.len();
                for position in positions {
                    let extent = figures.and_then(|it| it.extent(position.partition));
                    position.lag = position.lag.or(extent.map(|it| it.lag(position.offset)));
                    group.lag += position.lag.unwrap_or(0);
                }
            }
        }
    }
}
