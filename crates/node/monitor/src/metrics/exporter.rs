//! The names and labels of kafka_exporter. Like that program, any one node reports the whole
//! cluster.

use super::row::{Metric, Samples, Scrape, gauge};

#[rustfmt::skip]
pub(super) static METRICS: &[Metric] = &[
    gauge("kafka_brokers", "Live nodes.",
        |scrape, out| out.add_unlabeled(scrape.broker.image().brokers().filter(|node| !node.fenced).count())),
    gauge("kafka_broker_info", "1 for each live node. Dashboards find their clusters by it.", add_broker_info),
    gauge("kafka_topic_partitions", "Partitions of a topic.",
        |scrape, out| scrape.visible_topics().for_each(|topic| out.add(&[("topic", &topic.name)], topic.partitions.len()))),
    gauge("kafka_topic_partition_current_offset", "High watermark.",
        |scrape, out| scrape.add_per_partition(out, |_, offsets| Some(offsets?.end))),
    gauge("kafka_topic_partition_oldest_offset", "Log start offset.",
        |scrape, out| scrape.add_per_partition(out, |_, offsets| Some(offsets?.start))),
    gauge("kafka_topic_partition_replicas", "Replicas.",
        |scrape, out| scrape.add_per_partition(out, |partition, _| Some(partition.replicas.len()))),
    gauge("kafka_topic_partition_in_sync_replica", "In-sync replicas.",
        |scrape, out| scrape.add_per_partition(out, |partition, _| Some(partition.isr.len()))),
    gauge("kafka_topic_partition_leader", "Node id of the leader.",
        |scrape, out| scrape.add_per_partition(out, |partition, _| Some(partition.leader?.0))),
    gauge("kafka_topic_partition_leader_is_preferred", "1 if the first replica leads.",
        |scrape, out| scrape.add_per_partition(out, |partition, _| Some(partition.leader.as_ref() == partition.replicas.first()))),
    gauge("kafka_topic_partition_under_replicated_partition", "1 if a replica is not in sync.",
        |scrape, out| scrape.add_per_partition(out, |partition, _| Some(partition.isr.len() < partition.replicas.len()))),
    gauge("kafka_consumergroup_members", "Members of a group.",
        |scrape, out| scrape.add_per_group(out, |group| group.members)),
    gauge("kafka_consumergroup_current_offset", "Committed offset.",
        |scrape, out| scrape.add_per_group_partition(out, |position| Some(position.offset))),
    gauge("kafka_consumergroup_current_offset_sum", "Sum of the committed offsets in a topic.",
        |scrape, out| scrape.add_per_group_topic(out, |position| Some(position.offset))),
    gauge("kafka_consumergroup_lag", "Lag in a partition.",
        |scrape, out| scrape.add_per_group_partition(out, |position| position.lag)),
    gauge("kafka_consumergroup_lag_sum", "Lag in a topic.",
        |scrape, out| scrape.add_per_group_topic(out, |position| position.lag)),
];

fn add_broker_info(scrape: &Scrape, out: &mut Samples<'_>) {
    for node in scrape.broker.image().brokers().filter(|node| !node.fenced) {
        let address = scrape
            .broker
            .local_node()
            .address_of(node.id)
            .unwrap_or_default();
        out.add(&[("id", &node.id.to_string()), ("address", &address)], 1);
    }
}
