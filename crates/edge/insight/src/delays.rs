//! Counts the delayed messages of each topic, also of those that have no reader yet.

use std::collections::BTreeMap;

use gateway::{Agent, PartitionId};

use crate::inspector::Inspector;
use crate::nodes::{NodeRequest, NodeResponse, call_all_nodes};

/// Counts the delayed messages that are not due yet in each topic that has any, over all nodes that
/// respond. Checks no permissions, so the calling code must filter the result.
pub(crate) async fn count_in_cluster(agent: &Agent) -> BTreeMap<String, i64> {
    let mut counts = BTreeMap::new();

    for (_, reply) in call_all_nodes(agent, &NodeRequest::DelayedCounts)
        .await
        .by_node
    {
        let NodeResponse::DelayedCounts(partition_counts) = reply else {
            continue;
        };
        for (topic, count) in partition_counts {
            *counts.entry(topic).or_default() += count;
        }
    }
    counts
}

/// Counts the delayed messages that are not due yet in each partition that this node leads. Returns
/// a topic name and a count for each partition that has any, and skips one that fails.
pub(crate) async fn count_in_leader_partitions(inspector: &Inspector) -> Vec<(String, i64)> {
    let mut partitions = Vec::new();
    for topic in inspector.internal_client.node().image().topics() {
        let partition_indexes = (0..).take(topic.partitions.len());
        let leader_partitions = partition_indexes
            .filter_map(|index| inspector.leader_partition(PartitionId::of(topic, index)));
        partitions.extend(leader_partitions.filter(|partition| partition.delays_delivery()));
    }

    let mut counts = Vec::new();
    for partition in partitions {
        if let Ok(waiting) = inspector
            .internal_client
            .drivers
            .delays
            .delayed_backlog(&partition)
            .await
            && waiting.count > 0
        {
            counts.push((partition.id().topic.to_string(), waiting.count));
        }
    }
    counts
}
