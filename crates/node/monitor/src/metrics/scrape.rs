//! The methods with which metrics read their samples from a scrape.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use broker::access::{Action, Resource};
use broker::coordinator::Machine;
use broker::queues::{ConsumerKind, SHARE_STATE_TOPIC};
use broker::security::Caller;
use broker::{Broker, ClientTraffic, PartitionImage, TopicImage};

use super::row::{Metric, Samples, Scrape, ScrapeView};
use crate::report::{DiskStats, GroupPosition, GroupStats, PartitionOffsets};
use crate::survey::{NodeStats, Survey};

type TrafficCounter = fn(&ClientTraffic) -> &AtomicU64;

impl Scrape {
    /// Creates one scrape of the metrics for `caller`. `survey` is a recent snapshot of the
    /// cluster's statistics, and `view` selects the series. The broker is not exposed, so a front
    /// end can hold a scrape.
    #[must_use]
    pub fn new(
        broker: Arc<Broker>,
        survey: Arc<Survey>,
        caller: Caller,
        view: ScrapeView,
        protocol_metrics: Vec<&'static Metric>,
    ) -> Scrape {
        Scrape {
            broker,
            survey,
            caller,
            view,
            collected: None,
            protocol_metrics,
        }
    }

    /// Calls `visit` with each state machine of one kind that this node runs.
    pub fn for_each_machine<M: Machine>(&self, visit: impl FnMut(&M)) {
        self.broker.drivers().for_each_machine(visit);
    }

    /// Adds a sample for each reason why messages were deleted before one kind of `reader`, such as
    /// a share group, had got them.
    pub fn add_dropped_counts(&self, out: &mut Samples<'_>, reader: ConsumerKind) {
        // A cluster without queues needs no series of zeros for them.
        let has_queues = self.broker.image().topic(SHARE_STATE_TOPIC).is_some();
        let is_shown =
            |&(_, total): &(_, u64)| has_queues || reader == ConsumerKind::Timer || total > 0;
        for (reason, total) in self.broker.drivers().drops.totals(reader).filter(is_shown) {
            out.add(&[("reason", reason)], total);
        }
    }

    fn may_describe(&self, resource: Resource<'_>) -> bool {
        self.broker
            .guard()
            .permits(&self.caller, Action::Describe, resource)
    }

    /// Whether this scrape includes what `node` leads or coordinates. The exporter's view has all
    /// nodes, the others only this one.
    fn reports_for(&self, node: Option<i32>) -> bool {
        self.view == ScrapeView::Exporter || node == Some(self.broker.node_id().0)
    }

    fn group_label(&self) -> &'static str {
        if self.view == ScrapeView::Exporter {
            "consumergroup"
        } else {
            "group"
        }
    }

    pub(super) fn local_node_stat(&self, value: fn(&NodeStats) -> usize) -> usize {
        self.survey
            .nodes
            .get(&self.broker.node_id())
            .map_or(0, value)
    }

    /// Returns `value`, a statistic of the whole cluster, on the controller and 0 elsewhere, so
    /// that a sum over all nodes counts it once.
    pub(super) fn only_on_controller(&self, value: usize) -> usize {
        let is_controller =
            self.broker.local_node().quorum_status().leader == Some(self.broker.node_id());
        if is_controller && !self.broker.local_node().is_cut_off_from_quorum() {
            value
        } else {
            0
        }
    }

    /// Adds a sample for each of this node's disks for which `value_of` has one.
    pub(super) fn add_per_disk(
        &self,
        out: &mut Samples<'_>,
        value_of: fn(&DiskStats) -> Option<u64>,
    ) {
        for disk in self
            .survey
            .nodes
            .get(&self.broker.node_id())
            .iter()
            .flat_map(|node| &node.disks)
        {
            if let Some(value) = value_of(disk) {
                out.add(&[("dir", &disk.path)], value);
            }
        }
    }

    pub(super) fn add_backup_age(&self, out: &mut Samples<'_>) {
        if let Some(time_ms) = self.broker.image().backed_up_ms() {
            out.add_unlabeled(
                self.broker
                    .local_node()
                    .env
                    .clock
                    .wall_ms()
                    .saturating_sub(time_ms)
                    / 1_000,
            );
        }
    }

    /// Adds a sample that `value_of` takes from the traffic counters of tiered storage. A node
    /// without a bucket has no sample.
    pub(super) fn add_bucket_stat(
        &self,
        out: &mut Samples<'_>,
        value_of: impl Fn(&broker::bucket::BucketTraffic) -> u64,
    ) {
        if let Some(bucket) = self.broker.replicas().downloads.bucket() {
            out.add_unlabeled(value_of(bucket.traffic()));
        }
    }

    pub(super) fn total_traffic(&self, counter: TrafficCounter) -> u64 {
        self.broker
            .log_dirs()
            .online()
            .iter()
            .map(|storage| counter(&storage.traffic).load(Relaxed))
            .sum()
    }

    /// Adds the sum of `counter` for each topic that has had traffic, and that the caller may
    /// describe.
    pub(super) fn add_topic_traffic(&self, out: &mut Samples<'_>, counter: TrafficCounter) {
        for topic in self.broker.topics() {
            let sum: u64 = topic
                .local_partitions()
                .iter()
                .map(|partition| counter(partition.traffic()).load(Relaxed))
                .sum();
            if sum > 0 && self.may_describe(Resource::topic(&topic.name)) {
                out.add(&[("topic", &topic.name)], sum);
            }
        }
    }

    pub(super) fn visible_topics(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        self.survey
            .image
            .topics()
            .filter(|topic| self.may_describe(Resource::topic(&topic.name)))
    }

    /// The partitions of `topic` that this scrape reports, each with its index, its metadata and
    /// the offsets that its leader has reported. The view that imitates kafka_exporter has all. The
    /// others have those with records that this node leads.
    pub(super) fn reported_partitions<'a>(
        &'a self,
        topic: &'a TopicImage,
    ) -> impl Iterator<Item = (i32, &'a PartitionImage, Option<PartitionOffsets>)> {
        let topic_stats = self.survey.topic(topic.id);
        let partitions = (0..)
            .zip(&topic.partitions)
            .map(|(partition_index, partition)| {
                (
                    partition_index,
                    partition,
                    topic_stats.partition_offsets(partition_index),
                )
            });
        partitions.filter(|(_, partition, offsets)| {
            let is_included =
                self.view == ScrapeView::Exporter || offsets.is_some_and(|offsets| offsets.end > 0);
            is_included && self.reports_for(partition.leader.map(|leader| leader.0))
        })
    }

    /// Adds a sample for each partition that this scrape reports, and for which `value_of` has one.
    pub(super) fn add_per_partition<T: TryInto<u64>>(
        &self,
        out: &mut Samples<'_>,
        value_of: fn(&PartitionImage, Option<PartitionOffsets>) -> Option<T>,
    ) {
        for topic in self.visible_topics() {
            for (partition_index, partition, offsets) in self.reported_partitions(topic) {
                if let Some(value) = value_of(partition, offsets) {
                    out.add(
                        &[
                            ("topic", &topic.name),
                            ("partition", &partition_index.to_string()),
                        ],
                        value,
                    );
                }
            }
        }
    }

    /// The groups that this scrape reports: those that the caller may describe and, except in the
    /// exporter's view, this node coordinates.
    fn reported_groups(&self) -> impl Iterator<Item = &GroupStats> {
        let groups = self
            .survey
            .groups
            .iter()
            .filter(|group| self.reports_for(Some(group.coordinator)));
        groups.filter(|group| self.may_describe(Resource::group(&group.name)))
    }

    pub(super) fn add_per_group<T: TryInto<u64>>(
        &self,
        out: &mut Samples<'_>,
        value_of: fn(&GroupStats) -> T,
    ) {
        self.reported_groups()
            .for_each(|group| out.add(&[(self.group_label(), &group.name)], value_of(group)));
    }

    /// The labels and the positions of each pair of a reported consumer group and a topic that the
    /// caller may describe.
    fn subscriptions(&self) -> impl Iterator<Item = ([(&str, &str); 2], &[GroupPosition])> {
        self.reported_groups().flat_map(|group| {
            let topics = group
                .topics
                .iter()
                .filter(|(topic, _)| self.may_describe(Resource::topic(topic)));
            topics.map(|(topic, positions)| {
                (
                    [(self.group_label(), &*group.name), ("topic", &**topic)],
                    &positions[..],
                )
            })
        })
    }

    /// Adds a sample for each group and topic: the sum of `value_of` over the group's positions in
    /// that topic.
    pub(super) fn add_per_group_topic(
        &self,
        out: &mut Samples<'_>,
        value_of: fn(&GroupPosition) -> Option<i64>,
    ) {
        for (labels, positions) in self.subscriptions() {
            out.add(
                &labels,
                positions
                    .iter()
                    .filter_map(value_of)
                    .fold(0, i64::saturating_add),
            );
        }
    }

    /// Adds a sample for each consumer group and partition for which `value_of` has one.
    pub(super) fn add_per_group_partition(
        &self,
        out: &mut Samples<'_>,
        value_of: fn(&GroupPosition) -> Option<i64>,
    ) {
        for ([group, topic], positions) in self.subscriptions() {
            for (partition_index, value) in positions
                .iter()
                .filter_map(|position| Some((position.partition, value_of(position)?)))
            {
                out.add(
                    &[group, topic, ("partition", &partition_index.to_string())],
                    value,
                );
            }
        }
    }
}
