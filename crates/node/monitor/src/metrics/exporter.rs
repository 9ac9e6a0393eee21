//! The names and labels of kafka_exporter. Like that program, any one node reports the whole cluster.

use super::row::{Metric, Samples, Scrape, gauge};

#[rustfmt::skip]
pub(super) static METRICS: &[Metric] = &[
    gauge("kafka_brokers", "Live nodes.",
        |it, out| out.one(it.broker.image().brokers().filter(|node| !node.fenced).count())),
    gauge("kafka_broker_info", "1 for each live node. Dashboards find their clusters by it.", nodes),
    gauge("kafka_topic_partitions", "Partitions of a topic.",
        |it, out| it.topics().for_each(|topic| out.add(&[("topic", &topic.name)], topic.partitions.len()))),
    gauge("kafka_topic_partition_current_offset", "High watermark.",
        |it, out| it.partitions(out, |_, extent| Some(extent?.end))),
    gauge("kafka_topic_partition_oldest_offset", "Log start offset.",
        |it, out| it.partitions(out, |_, extent| Some(extent?.start))),
    gauge("kafka_topic_partition_replicas", "Replicas.",
        |it, out| it.partitions(out, |state, _| Some(state.replicas.len()))),
    gauge("kafka_topic_partition_in_sync_replica", "In-sync replicas.",
        |it, out| it.partitions(out, |state, _| Some(state.isr.len()))),
    gauge("kafka_topic_partition_leader", "Node id of the leader.",
        |it, out| it.partitions(out, |state, _| Some(state.leader?.0))),
    gauge("kafka_topic_partition_leader_is_preferred", "1 if the first replica leads.",
        |it, out| it.partitions(out, |state, _| Some(state.leader.as_ref() == state.replicas.first()))),
    gauge("kafka_topic_partition_under_replicated_partition", "1 if a replica is not in sync.",
        |it, out| it.partitions(out, |state, _| Some(state.isr.len() < state.replicas.len()))),
    gauge("kafka_consumergroup_members", "Members of a group.",
        |it, out| it.groups(out, |group| group.members)),
    gauge("kafka_consumergroup_current_offset", "Committed offset.",
        |it, out| it.group_partitions(out, |at| Some(at.offset))),
    gauge("kafka_consumergroup_current_offset_sum", "Sum of the committed offsets in a topic.",
        |it, out| it.group_topics(out, |at| Some(at.offset))),
    gauge("kafka_consumergroup_lag", "Lag in a partition.",
        |it, out| it.group_partitions(out, |at| at.lag)),
    gauge("kafka_consumergroup_lag_sum", "Lag in a topic.",
        |it, out| it.group_topics(out, |at| at.lag)),
];

fn nodes(scrape: &Scrape, out: &mut Samples<'_>) {
    for node in scrape.broker.image().brokers().filter(|node| !node.fenced) {
        let address = scrape.broker.member().address_of(node.id).unwrap_or_default();
        out.add(&[("id", &node.id.to_string()), ("address", &address)], 1);
    }
}
