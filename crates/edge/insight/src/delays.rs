//! Counts the delayed messages of each topic, also of those that have no reader yet.

use std::collections::BTreeMap;

use gateway::{Agent, PartitionId};

use crate::inspector::Inspector;
use crate::nodes::{NodeReply, NodeRequest, ask_all};

/// Counts the delayed messages of each topic that has any, over all nodes that answer. The caller checks who may see the counts.
pub(crate) async fn waiting(agent: &Agent) -> BTreeMap<String, i64> {
    let mut counts = BTreeMap::new();

    for (_, reply) in ask_all(agent, &NodeRequest::Delayed).await.replies {
        let NodeReply::Delayed(of_node) = reply else { continue };
        for (topic, count) in of_node {
            *counts.entry(topic).or_default() += count;
        }
    }
    counts
}

/// Counts the delayed messages in each partition that this node leads. Returns a topic name and a count for each that has any.
pub(crate) async fn led(here: &Inspector) -> Vec<(String, i64)> {
    let mut partitions = Vec::new();
    for topic in here.remote.node().image().topics() {
        let numbers = (0..).take(topic.partitions.len());
        let led = numbers.filter_map(|number| here.led(PartitionId::of(topic, number)));
        partitions.extend(led.filter(|partition| partition.delays_delivery()));
    }

    let mut counts = Vec::new();
    for partition in partitions {
        if let Ok(waiting) = here.remote.drivers.delays.waiting(&partition).await
            && waiting.count > 0
        {
            counts.push((partition.id().topic.to_string(), waiting.count));
        }
    }
    counts
}
