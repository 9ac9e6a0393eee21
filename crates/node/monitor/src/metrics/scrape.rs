//! The methods with which metrics read their samples from a scrape.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use broker::access::{Action, Resource};
use broker::coordinator::Machine;
use broker::queues::{Reader, SHARE_STATE_TOPIC};
use broker::security::Caller;
use broker::{Broker, PartitionImage, TopicImage, Traffic};

use super::row::{Metric, Samples, Scrape, View};
use crate::report::{Disk, Extent, Group, Position};
use crate::survey::{NodeFigures, Survey};

type Counter = fn(&Traffic) -> &AtomicU64;

impl Scrape {
    /// Creates a scrape for `caller`. `more` are the metrics of the protocols. The broker is not exposed, so a front end can hold a
    /// scrape.
    #[must_use]
    pub fn new(
        broker: Arc<Broker>,
        survey: Arc<Survey>,
        caller: Caller,
        view: View,
        more: Vec<&'static Metric>,
    ) -> Scrape {
        Scrape { broker, survey, caller, view, collected: None, more }
    }

    /// Calls `look` with each state machine of one kind that this node runs.
    pub fn look<M: Machine>(&self, look: impl FnMut(&M)) {
        self.broker.drivers().look(look);
    }

    /// Adds the counts of waiting records that one kind of reader has lost, by reason.
    pub fn waiting_dropped(&self, out: &mut Samples<'_>, reader: Reader) {
        // A cluster without queues needs no row of zeros for them.
        let has_queues = self.broker.image().topic(SHARE_STATE_TOPIC).is_some();
        let is_shown = |&(_, total): &(_, u64)| has_queues || reader == Reader::Timer || total > 0;
        for (label, total) in self.broker.drivers().drops.totals(reader).filter(is_shown) {
            out.add(&[("reason", label)], total);
        }
    }

    fn sees(&self, resource: Resource<'_>) -> bool {
        self.broker.guard().permits(&self.caller, Action::Describe, resource)
    }

    /// Whether this scrape includes what `node` leads or coordinates. The exporter's view has all nodes, the others only this one.
    fn reports_for(&self, node: Option<i32>) -> bool {
        self.view == View::Exporter || node == Some(self.broker.node().0)
    }

    fn group_label(&self) -> &'static str {
        if self.view == View::Exporter { "consumergroup" } else { "group" }
    }

    pub(super) fn node(&self, value: fn(&NodeFigures) -> usize) -> usize {
        self.survey.nodes.get(&self.broker.node()).map_or(0, value)
    }

    /// Returns `value`, a figure of the whole cluster, on the controller and 0 elsewhere, so that a sum over all nodes counts it once.
    pub(super) fn as_controller(&self, value: usize) -> usize {
        let leads = self.broker.member().quorum_status().leader == Some(self.broker.node());
        if leads && !self.broker.member().is_cut_off() { value } else { 0 }
    }

    /// Adds a sample for each of this node's disks for which `value` has one.
    pub(super) fn disks(&self, out: &mut Samples<'_>, value: fn(&Disk) -> Option<u64>) {
        for disk in self.survey.nodes.get(&self.broker.node()).iter().flat_map(|it| &it.disks) {
            if let Some(value) = value(disk) {
                out.add(&[("dir", &disk.path)], value);
            }
        }
    }

    pub(super) fn backup_age(&self, out: &mut Samples<'_>) {
        if let Some(time_ms) = self.broker.image().backed_up_ms() {
            out.one(self.broker.member().env.clock.wall_ms().saturating_sub(time_ms) / 1_000);
        }
    }

    /// Adds a sample from the counters of the bucket. A node without a bucket has no sample.
    pub(super) fn bucket(
        &self,
        out: &mut Samples<'_>,
        value: impl Fn(&broker::bucket::Traffic) -> u64,
    ) {
        if let Some(bucket) = self.broker.replicas().downloads.bucket() {
            out.one(value(bucket.traffic()));
        }
    }

    pub(super) fn traffic(&self, counter: Counter) -> u64 {
        self.broker.log_dirs().online().iter().map(|it| counter(&it.traffic).load(Relaxed)).sum()
    }

    /// Adds the sum of `counter` for each topic that has had traffic, and that the caller may describe.
    pub(super) fn topic_traffic(&self, out: &mut Samples<'_>, counter: Counter) {
        for topic in self.broker.topics() {
            let sum: u64 =
                topic.partitions().iter().map(|it| counter(it.traffic()).load(Relaxed)).sum();
            if sum > 0 && self.sees(Resource::topic(&topic.name)) {
                out.add(&[("topic", &topic.name)], sum);
            }
        }
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        self.survey.image.topics().filter(|topic| self.sees(Resource::topic(&topic.name)))
    }

    /// The partitions of `topic` that this scrape reports: all for the exporter's view, otherwise those with records that this node
    /// leads.
    pub(super) fn led<'a>(
        &'a self,
        topic: &'a TopicImage,
    ) -> impl Iterator<Item = (i32, &'a PartitionImage, Option<Extent>)> {
        let figures = self.survey.topic(topic.id);
        let all =
            (0..).zip(&topic.partitions).map(|(number, it)| (number, it, figures.extent(number)));
        all.filter(|(_, partition, extent)| {
            let is_used = self.view == View::Exporter || extent.is_some_and(|it| it.end > 0);
            is_used && self.reports_for(partition.leader.map(|it| it.0))
        })
    }

    /// Adds a sample for each reported partition for which `value` has one.
    pub(super) fn partitions<T: TryInto<u64>>(
        &self,
        out: &mut Samples<'_>,
        value: fn(&PartitionImage, Option<Extent>) -> Option<T>,
    ) {
        for topic in self.topics() {
            for (number, partition, extent) in self.led(topic) {
                if let Some(value) = value(partition, extent) {
                    out.add(&[("topic", &topic.name), ("partition", &number.to_string())], value);
                }
            }
        }
    }

    fn coordinated(&self) -> impl Iterator<Item = &Group> {
        let here = self.survey.groups.iter().filter(|it| self.reports_for(Some(it.coordinator)));
        here.filter(|group| self.sees(Resource::group(&group.name)))
    }

    pub(super) fn groups<T: TryInto<u64>>(&self, out: &mut Samples<'_>, value: fn(&Group) -> T) {
        self.coordinated()
            .for_each(|group| out.add(&[(self.group_label(), &group.name)], value(group)));
    }

    /// The labels and the positions of each pair of a reported group and a topic that the caller may describe.
    fn subscriptions(&self) -> impl Iterator<Item = ([(&str, &str); 2], &[Position])> {
        self.coordinated().flat_map(|group| {
            let topics = group.topics.iter().filter(|(topic, _)| self.sees(Resource::topic(topic)));
            topics.map(|(topic, positions)| {
                ([(self.group_label(), &*group.name), ("topic", &**topic)], &positions[..])
            })
        })
    }

    pub(super) fn group_topics(&self, out: &mut Samples<'_>, value: fn(&Position) -> Option<i64>) {
        for (labels, positions) in self.subscriptions() {
            out.add(&labels, positions.iter().filter_map(value).fold(0, i64::saturating_add));
        }
    }

    /// Adds a sample for each group and partition for which `value` has one.
    pub(super) fn group_partitions(
        &self,
        out: &mut Samples<'_>,
        value: fn(&Position) -> Option<i64>,
    ) {
        for ([group, topic], positions) in self.subscriptions() {
            for (number, value) in
                positions.iter().filter_map(|it| Some((it.partition, value(it)?)))
            {
                out.add(&[group, topic, ("partition", &number.to_string())], value);
            }
        }
    }
}
