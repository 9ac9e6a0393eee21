//! The statistics of the whole cluster at one time, joined from the reports of its nodes. A survey
//! never changes.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use broker::{Broker, Image, NodeId, PartitionImage, TopicId, TopicImage, TopicRef};

use broker::counting::ConsumerPosition;
use records::Offset;

use crate::report::{DiskStats, GroupStats, NodeReport, PartitionOffsets};

/// The shortest time over which a rate is computed. A shorter one would make the rates erratic.
const RATE_WINDOW_MIN: Duration = Duration::from_secs(2);

/// A snapshot of the statistics of a cluster.
#[derive(Debug, Default)]
pub struct Survey {
    /// When the reports were requested, on the monotonic clock.
    pub taken_at: Duration,
    /// When it was complete, on the wall clock.
    pub time_ms: i64,
    /// The metadata at that time.
    pub image: Arc<Image>,
    /// All groups, sorted by name.
    pub groups: Vec<GroupStats>,
    /// All nodes.
    pub nodes: BTreeMap<NodeId, NodeStats>,
    /// Live nodes whose statistics are missing or incomplete.
    pub missing_nodes: Vec<i32>,
    /// The states of all partitions.
    pub partition_counts: PartitionCounts,
    /// The sum over all topics that are not internal. It lists no partitions.
    pub total: TopicStats,
    /// The number of replicas and committed offsets, which tells what a survey costs.
    pub item_count: usize,
    topics: HashMap<TopicId, TopicStats>,
    /// When the rates were last computed.
    rates_computed_at: Duration,
}

/// The statistics of a topic, without its followers.
#[derive(Debug, Default)]
pub struct TopicStats {
    /// The number of offsets between start and end.
    pub records: i64,
    /// The size of the segments.
    pub bytes: u64,
    /// How fast the end offsets grow.
    pub records_per_second: f64,
    /// In a dead-letter topic, the records that are neither redriven nor discarded.
    pub open_dead_letters: Option<i64>,
    /// How much the end offsets have grown since the first survey.
    pub(crate) records_written: i64,
    /// `records_written` when the rate was last computed.
    records_written_at_last_rate: i64,
    partitions: Vec<Option<PartitionOffsets>>,
}

/// The statistics of a node.
#[derive(Debug, Default)]
pub struct NodeStats {
    /// The states of the partitions that it leads.
    pub leader_partitions: PartitionCounts,
    /// The number of its replicas.
    pub replicas: usize,
    /// Its log directories, if it has responded.
    pub disks: Vec<DiskStats>,
}

/// Partitions, counted by their state.
#[derive(Clone, Copy, Debug, Default)]
pub struct PartitionCounts {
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

impl PartitionCounts {
    /// Counts one partition, under each state that it is in. One without a leader counts only as
    /// offline.
    fn add(&mut self, partition: &PartitionImage, replication_factor: usize, min_in_sync: usize) {
        self.partitions += 1;
        if partition.leader.is_none() {
            self.offline += 1;
            return;
        }
        self.under_replicated += usize::from(partition.isr.len() < replication_factor);
        self.under_min_in_sync += usize::from(partition.isr.len() < min_in_sync);
        self.at_min_in_sync += usize::from(partition.isr.len() == min_in_sync);
        self.not_preferred += usize::from(partition.leader.as_ref() != partition.replicas.first());
    }
}

impl TopicStats {
    /// The offsets and the size that the leader has reported for a partition.
    #[must_use]
    pub fn partition_offsets(&self, partition: i32) -> Option<PartitionOffsets> {
        *self.partitions.get(usize::try_from(partition).ok()?)?
    }

    /// Continues a topic's count of written records from the `previous` statistics, adding `growth`
    /// of its end offsets. Recomputes the write rate over `window`. Without a window, which means
    /// that too little time has passed, the rate stays as it was.
    fn update_write_rate(&mut self, previous: &TopicStats, growth: i64, window: Option<Duration>) {
        self.records_written = previous.records_written + growth;
        (self.records_per_second, self.records_written_at_last_rate) = match window {
            Some(window) => (
                (self.records_written - previous.records_written_at_last_rate) as f64
                    / window.as_secs_f64(),
                self.records_written,
            ),
            None => (
                previous.records_per_second,
                previous.records_written_at_last_rate,
            ),
        };
    }
}

impl Survey {
    /// Builds a snapshot of the cluster's statistics from the reports of the live nodes, which were
    /// requested at `taken_at`. A report is `None` if its node has not responded. The write rates
    /// are computed against the `previous` snapshot.
    #[must_use]
    pub fn from_reports(
        broker: &Broker,
        taken_at: Duration,
        reports: Vec<(NodeId, Option<NodeReport>)>,
        previous: &Survey,
    ) -> Survey {
        let image = broker.image();
        let time_ms = broker.env().clock.wall_ms();
        let nodes = image
            .brokers()
            .map(|node| (node.id, NodeStats::default()))
            .collect();
        let mut survey = Survey {
            taken_at,
            time_ms,
            image: image.clone(),
            nodes,
            ..Survey::default()
        };

        for (node, report) in reports {
            if report
                .as_ref()
                .is_none_or(|report| report.has_incomplete_groups)
            {
                survey.missing_nodes.push(node.0);
            }
            survey.add_report(node, report.unwrap_or_default());
        }

        image
            .topics()
            .for_each(|topic| survey.count_partitions(broker, topic));
        survey.compute_totals(previous);
        survey.compute_lags();
        survey
    }

    /// Corrects the groups' lags, which so far are differences of offsets, in partitions where some
    /// offsets are no messages, such as transaction markers. Requests the number of messages from
    /// their leaders.
    pub async fn count_lags_in_messages(&mut self, replicas: &Arc<broker::Replicas>) {
        let mut consumer_positions = Vec::new();
        let mut lags = Vec::new();
        for (topic, positions) in self.groups.iter_mut().flat_map(|group| &mut group.topics) {
            let Some(topic) = self.image.topic(topic).map(|topic_image| topic_image.id) else {
                continue;
            };
            for position in positions {
                let offsets = self
                    .topics
                    .get(&topic)
                    .and_then(|stats| stats.partition_offsets(position.partition));
                if let Some(lag @ 1..) = &mut position.lag
                    && offsets.is_some_and(|offsets| offsets.may_have_non_message_offsets)
                {
                    consumer_positions.push(ConsumerPosition {
                        topic,
                        partition: position.partition,
                        offset: Offset(position.offset),
                    });
                    lags.push(lag);
                }
            }
        }

        for (lag, count) in lags
            .into_iter()
            .zip(replicas.fetch_lags(&consumer_positions).await)
        {
            // The count can only lower a lag: a share group has finished some of the later
            // messages, and the log may have grown.
            *lag = count.map_or(*lag, |count| count.messages.min(*lag));
        }
        for group in &mut self.groups {
            group.lag = group
                .topics
                .iter()
                .flat_map(|(_, positions)| positions)
                .filter_map(|position| position.lag)
                .sum();
        }
    }

    /// Marks a topic as a dead-letter topic, so that [`Survey::count_open_dead_letters`] includes
    /// it.
    pub fn mark_dead_letter_topic(&mut self, id: TopicId) {
        self.topics.entry(id).or_default().open_dead_letters = Some(0);
    }

    /// Counts the dead letters that are neither redriven nor discarded, for each dead-letter topic
    /// and in total. `count_open` counts them among the offsets of one partition.
    pub fn count_open_dead_letters(
        &mut self,
        count_open: impl Fn(TopicId, i32, Range<i64>) -> i64,
    ) {
        for (id, stats) in self
            .topics
            .iter_mut()
            .filter(|(_, stats)| stats.open_dead_letters.is_some())
        {
            let partitions = (0..)
                .zip(&stats.partitions)
                .filter_map(|(partition_index, offsets)| Some((partition_index, (*offsets)?)));
            let count = partitions
                .map(|(partition_index, offsets)| {
                    count_open(*id, partition_index, offsets.start..offsets.end)
                })
                .sum();
            stats.open_dead_letters = Some(count);
            *self.total.open_dead_letters.get_or_insert(0) += count;
        }
    }

    /// The statistics of a topic. They are zero if the topic is newer than this snapshot.
    #[must_use]
    pub fn topic(&self, id: TopicId) -> &TopicStats {
        static EMPTY: TopicStats = TopicStats {
            records: 0,
            bytes: 0,
            records_per_second: 0.0,
            open_dead_letters: None,
            records_written: 0,
            records_written_at_last_rate: 0,
            partitions: Vec::new(),
        };
        self.topics.get(&id).unwrap_or(&EMPTY)
    }

    /// A group by its name.
    #[must_use]
    pub fn group(&self, name: &str) -> Option<&GroupStats> {
        self.groups.get(
            self.groups
                .binary_search_by(|group| (*group.name).cmp(name))
                .ok()?,
        )
    }

    /// The lag of all groups together.
    #[must_use]
    pub fn lag(&self) -> i64 {
        self.groups.iter().map(|group| group.lag).sum()
    }

    /// Merges one node's disks, groups and partition offsets into the cluster's statistics.
    fn add_report(&mut self, node: NodeId, report: NodeReport) {
        self.nodes.entry(node).or_default().disks = report.disks;
        self.groups.extend(report.groups);
        for (id, leader_partitions) in report.topics {
            let Some(topic) = self.image.topic_by_id(id) else {
                continue;
            };
            let partitions = &mut self.topics.entry(id).or_default().partitions;
            partitions.resize(topic.partitions.len(), None);
            for (partition_index, offsets) in leader_partitions {
                // During an election, two nodes may report a partition. The report with the higher
                // end offset wins.
                let slot = usize::try_from(partition_index)
                    .ok()
                    .and_then(|index| partitions.get_mut(index));
                if let Some(slot) =
                    slot.filter(|slot| slot.is_none_or(|reported| reported.end < offsets.end))
                {
                    *slot = Some(offsets);
                }
            }
        }
    }

    /// Adds a topic's partitions to the counts by state, such as offline or under-replicated, for
    /// the cluster and for each node. Also marks a dead-letter topic, so that its open dead letters
    /// are counted.
    fn count_partitions(&mut self, broker: &Broker, topic: &TopicImage) {
        let config = broker
            .topic(TopicRef::Id(topic.id))
            .ok()
            .map(|local_topic| local_topic.config());
        if config
            .as_ref()
            .is_some_and(|config| config.dead_letter_enabled)
        {
            self.topics.entry(topic.id).or_default().open_dead_letters = Some(0);
        }
        for (partition_index, partition) in (0..).zip(&topic.partitions) {
            let replication_factor = topic.replication_factor(partition_index);
            let min_in_sync = config
                .as_ref()
                .map_or(1, |config| config.min_in_sync(replication_factor));
            self.partition_counts
                .add(partition, replication_factor, min_in_sync);
            self.item_count += partition.replicas.len();
            for &node in partition.replicas.iter() {
                let node_stats = self.nodes.entry(node).or_default();
                node_stats.replicas += 1;
                if partition.leader == Some(node) {
                    node_stats
                        .leader_partitions
                        .add(partition, replication_factor, min_in_sync);
                }
            }
        }
    }

    /// Sums up records and bytes for each topic and for the cluster, whose total leaves out
    /// internal topics. Computes the write rates from the growth of the end offsets since the
    /// `previous` snapshot.
    fn compute_totals(&mut self, previous: &Survey) {
        let window = Some(self.taken_at.saturating_sub(previous.rates_computed_at))
            .filter(|elapsed| *elapsed >= RATE_WINDOW_MIN);
        self.rates_computed_at = if window.is_some() {
            self.taken_at
        } else {
            previous.rates_computed_at
        };
        let mut total_growth = 0;
        for (id, stats) in &mut self.topics {
            let previous_stats = previous.topic(*id);
            let mut growth = 0;
            // A topic that was created since the previous snapshot has grown from offset 0. Any
            // other partition without a previous end offset counts as not grown.
            let is_new_topic = previous.time_ms > 0 && previous.image.topic_by_id(*id).is_none();
            for (partition_index, offsets) in (0..).zip(&stats.partitions) {
                let Some(offsets) = offsets else { continue };
                stats.records += offsets.end - offsets.start;
                stats.bytes += offsets.bytes;
                let old_end = previous_stats
                    .partition_offsets(partition_index)
                    .map(|offsets| offsets.end)
                    .or(is_new_topic.then_some(0));
                growth += old_end.map_or(0, |previous_end| (offsets.end - previous_end).max(0));
            }

            stats.update_write_rate(previous_stats, growth, window);
            if self
                .image
                .topic_by_id(*id)
                .is_some_and(|topic| !topic.internal)
            {
                self.total.records += stats.records;
                self.total.bytes += stats.bytes;
                total_growth += growth;
            }
        }
        self.total
            .update_write_rate(&previous.total, total_growth, window);
    }

    /// Sorts the groups by name, removes duplicates, and fills in each lag that a coordinator has
    /// not reported from the partition's high watermark. Sums up the lag of each group.
    fn compute_lags(&mut self) {
        self.groups.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        self.groups.dedup_by(|a, b| a.name == b.name);
        for group in &mut self.groups {
            for (topic, positions) in &mut group.topics {
                let topic_stats = self
                    .image
                    .topic(topic)
                    .and_then(|topic_image| self.topics.get(&topic_image.id));
                self.item_count += positions.len();
                for position in positions {
                    let offsets =
                        topic_stats.and_then(|stats| stats.partition_offsets(position.partition));
                    position.lag = position
                        .lag
                        .or(offsets.map(|offsets| offsets.lag(position.offset)));
                    group.lag += position.lag.unwrap_or(0);
                }
            }
        }
    }
}
