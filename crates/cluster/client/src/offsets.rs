//! Looks up offsets: the first, the last, or the one for a timestamp.
//!
//! Groups partitions by leader, sends one request to each node, and retries where a leader moved.

use std::collections::BTreeMap;

use records::{LeaderEpoch, Offset, Timestamp};
use wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsTopic,
};
use wire::messages::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use wire::{ErrorCode, Request};

use crate::cluster::Cluster;
use crate::error::ClientError;
use crate::metadata::TopicPartition;

impl Cluster {
    /// Requests from a partition's leader the end offset of an earlier leader epoch (KIP-320).
    /// `None` if its log does not know the epoch.
    #[env::boxed]
    pub async fn end_offset_for_epoch(
        &self,
        topic: &str,
        partition: i32,
        epoch: LeaderEpoch,
    ) -> Result<Option<Offset>, ClientError> {
        // An epoch of -1 skips the check of the current leader epoch. The replica id -1 below
        // stands for a consumer.
        let request_partition = OffsetForLeaderPartition {
            partition,
            current_leader_epoch: -1,
            leader_epoch: epoch.0,
        };
        let topics = vec![OffsetForLeaderTopic {
            topic: topic.into(),
            partitions: vec![request_partition],
        }];
        let connection = self
            .connect_to_node(self.leader(topic, partition).await?.node)
            .await?;
        let response = connection
            .send(&OffsetForLeaderEpochRequest {
                replica_id: -1,
                topics,
            })
            .await?;
        let result = response
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .next();
        let result = result
            .filter(|epoch_end| ErrorCode::from_wire(epoch_end.error_code) == ErrorCode::None);
        // Every partition error becomes the retriable `NoLeader`.
        let result = result.ok_or_else(|| ClientError::NoLeader {
            topic: topic.to_owned(),
            partition,
        })?;
        Ok(Some(Offset(result.end_offset)).filter(|offset| offset.0 >= 0))
    }
}

/// Which records a reader sees.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Isolation {
    /// All records, including those of open and aborted transactions.
    #[default]
    ReadUncommitted,
    /// Only records of committed transactions and records outside of transactions.
    ReadCommitted,
}

impl Isolation {
    pub(crate) const fn wire_code(self) -> i8 {
        match self {
            Isolation::ReadUncommitted => 0,
            Isolation::ReadCommitted => 1,
        }
    }
}

/// An offset to look up in a partition.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest,
    /// The log end offset.
    Latest,
    /// The record with the largest timestamp.
    MaxTimestamp,
    /// The first record with at least this timestamp.
    At(Timestamp),
    /// This offset.
    Exact(Offset),
}

/// The result of a lookup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedOffset {
    /// Topic and partition.
    pub topic_partition: TopicPartition,
    /// The offset. `None` if there is no such record.
    pub offset: Option<Offset>,
    /// Timestamp of the record, for lookups by time.
    pub timestamp: Option<Timestamp>,
    /// Leader epoch of the record, if known.
    pub leader_epoch: Option<LeaderEpoch>,
}

impl OffsetSpec {
    /// The value of ListOffsets' timestamp field for this lookup. The negative ones are Kafka's
    /// special values. `None` if no request is needed.
    const fn timestamp(self) -> Option<i64> {
        match self {
            OffsetSpec::Latest => Some(-1),
            OffsetSpec::Earliest => Some(-2),
            OffsetSpec::MaxTimestamp => Some(-3),
            OffsetSpec::At(timestamp) => Some(timestamp.0),
            OffsetSpec::Exact(_) => None,
        }
    }
}

/// The result of each lookup. `None` where a request is still to be sent.
type LookupResults = [Option<Result<ListedOffset, ClientError>>];

/// Looks up offsets with ListOffsets. The results are in the order of `lookups`. Repeats the
/// lookups that fail with a retriable error until the request timeout.
#[env::boxed]
pub(crate) async fn list_offsets(
    cluster: &Cluster,
    isolation: Isolation,
    lookups: &[(TopicPartition, OffsetSpec)],
) -> Result<Vec<ListedOffset>, ClientError> {
    let mut slots = result_slots(lookups);
    let mut backoff = cluster.backoff();
    loop {
        fill_empty_slots(cluster, isolation, lookups, &mut slots).await;
        let mut retriable_error = None;
        for slot in &mut slots {
            match slot {
                Some(Err(error)) if !error.is_retriable() => return Err(error.clone()),
                // Emptying the slot makes the next iteration repeat this lookup.
                Some(Err(_)) => retriable_error = slot.take().and_then(Result::err),
                Some(Ok(_)) | None => {}
            }
        }

        if let Some(error) = retriable_error {
            if !backoff.wait().await {
                return Err(error);
            }
        } else if slots.iter().all(Option::is_some) {
            return slots.into_iter().flatten().collect();
        }
    }
}

/// Looks up offsets with ListOffsets, without retries. Returns an offset or an error for each of
/// `lookups`, in order.
pub(crate) async fn try_list_offsets(
    cluster: &Cluster,
    isolation: Isolation,
    lookups: &[(TopicPartition, OffsetSpec)],
) -> Vec<Result<ListedOffset, ClientError>> {
    let mut slots = result_slots(lookups);
    // Each iteration fills at least one slot for each partition.
    while slots.iter().any(Option::is_none) {
        fill_empty_slots(cluster, isolation, lookups, &mut slots).await;
    }
    slots.into_iter().flatten().collect()
}

/// Creates one result slot for each lookup. Exact offsets need no request, and are filled in at
/// once.
fn result_slots(
    lookups: &[(TopicPartition, OffsetSpec)],
) -> Vec<Option<Result<ListedOffset, ClientError>>> {
    let slot = |(topic_partition, spec): &(TopicPartition, OffsetSpec)| match *spec {
        OffsetSpec::Exact(offset) => Some(Ok(ListedOffset {
            topic_partition: topic_partition.clone(),
            offset: Some(offset),
            timestamp: None,
            leader_epoch: None,
        })),
        _ => None,
    };
    lookups.iter().map(slot).collect()
}

/// Sends one ListOffsets request to each leader, for the `lookups` whose result slot is still
/// empty, and fills those slots. If a partition is looked up twice, its second slot stays empty
/// until the next call.
async fn fill_empty_slots(
    cluster: &Cluster,
    isolation: Isolation,
    lookups: &[(TopicPartition, OffsetSpec)],
    slots: &mut LookupResults,
) {
    let mut by_node: BTreeMap<i32, Vec<usize>> = BTreeMap::new();
    for (index, ((topic_partition, _), slot)) in lookups.iter().zip(slots.iter_mut()).enumerate() {
        if slot.is_none() {
            match cluster
                .leader(&topic_partition.topic, topic_partition.partition)
                .await
            {
                Ok(leader) => by_node.entry(leader.node).or_default().push(index),
                Err(error) => *slot = Some(Err(error)),
            }
        }
    }
    for (node, indexes) in by_node {
        // A broker rejects a request that names a partition twice.
        let mut node_lookups: Vec<(usize, &(TopicPartition, OffsetSpec))> = Vec::new();
        for (index, lookup) in indexes.iter().filter_map(|&i| Some((i, lookups.get(i)?))) {
            if node_lookups
                .iter()
                .all(|(_, (topic_partition, _))| *topic_partition != lookup.0)
            {
                node_lookups.push((index, lookup));
            }
        }

        let results = list_offsets_on_node(cluster, isolation, node, &node_lookups).await;
        for (position, (index, (TopicPartition { topic, .. }, _))) in
            node_lookups.iter().enumerate()
        {
            let result = match &results {
                Ok(results) => results.get(position).cloned(),
                Err(error) => Some(Err(error.clone())),
            };
            if !matches!(result, Some(Ok(_))) {
                // The leader may have moved.
                cluster.invalidate_topic(topic);
            }
            if let Some(slot) = slots.get_mut(*index) {
                *slot = result;
            }
        }
    }
}

/// Sends one ListOffsets request to `node`. Returns a result for each of `lookups`, in order. The
/// index that comes with each lookup is only for the caller.
async fn list_offsets_on_node(
    cluster: &Cluster,
    isolation: Isolation,
    node: i32,
    lookups: &[(usize, &(TopicPartition, OffsetSpec))],
) -> Result<Vec<Result<ListedOffset, ClientError>>, ClientError> {
    let mut topics: Vec<ListOffsetsTopic> = Vec::new();
    for (_, (topic_partition, spec)) in lookups {
        let partition = ListOffsetsPartition {
            partition_index: topic_partition.partition,
            timestamp: spec.timestamp().unwrap_or(-1),
            ..ListOffsetsPartition::default()
        };
        match topics.last_mut() {
            Some(topic) if *topic.name == *topic_partition.topic => {
                topic.partitions.push(partition);
            }
            _ => topics.push(ListOffsetsTopic {
                name: (&*topic_partition.topic).into(),
                partitions: vec![partition],
            }),
        }
    }

    let request = ListOffsetsRequest {
        replica_id: -1,
        isolation_level: isolation.wire_code(),
        topics,
        ..ListOffsetsRequest::default()
    };

    let response = cluster.connect_to_node(node).await?.send(&request).await?;
    let result_of = |(_, (topic_partition, _)): &(usize, &(TopicPartition, OffsetSpec))| {
        let entry = response
            .topics
            .iter()
            .filter(|topic| *topic.name == *topic_partition.topic)
            .flat_map(|topic| &topic.partitions)
            .find(|partition| partition.partition_index == topic_partition.partition);
        match entry {
            Some(partition_response) => parse_listed_offset(partition_response, topic_partition),
            None => {
                let api = ListOffsetsRequest::KEY.name();
                Err(ClientError::MissingInResponse {
                    api,
                    subject: topic_partition.to_string(),
                })
            }
        }
    };
    Ok(lookups.iter().map(result_of).collect())
}

/// Converts one partition's ListOffsets response. Kafka's -1 for a missing value becomes `None`.
fn parse_listed_offset(
    response: &ListOffsetsPartitionResponse,
    topic_partition: &TopicPartition,
) -> Result<ListedOffset, ClientError> {
    ErrorCode::from_wire(response.error_code)
        .ok()
        .map_err(|code| {
            ClientError::broker(
                ListOffsetsRequest::KEY.name(),
                topic_partition.to_string(),
                code,
                None,
            )
        })?;
    Ok(ListedOffset {
        topic_partition: topic_partition.clone(),
        offset: Some(Offset(response.offset)).filter(|offset| offset.0 >= 0),
        timestamp: Some(Timestamp(response.timestamp)).filter(|time| time.is_some()),
        leader_epoch: Some(LeaderEpoch(response.leader_epoch)).filter(|epoch| epoch.0 >= 0),
    })
}
