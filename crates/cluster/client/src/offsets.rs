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
    /// Asks a partition's leader where an earlier epoch ended (KIP-320). `None` if its log does not know the epoch.
    #[env::boxed]
    pub async fn end_of_epoch(
        &self,
        topic: &str,
        partition: i32,
        epoch: LeaderEpoch,
    ) -> Result<Option<Offset>, ClientError> {
        let asked =
            OffsetForLeaderPartition { partition, current_leader_epoch: -1, leader_epoch: epoch.0 };
        let topics = vec![OffsetForLeaderTopic { topic: topic.into(), partitions: vec![asked] }];
        let connection = self.node(self.leader(topic, partition).await?.node).await?;
        let answer =
            connection.send(&OffsetForLeaderEpochRequest { replica_id: -1, topics }).await?;
        let found = answer.topics.iter().flat_map(|it| &it.partitions).next();
        let found = found.filter(|it| ErrorCode::from_wire(it.error_code) == ErrorCode::None);
        let found =
            found.ok_or_else(|| ClientError::NoLeader { topic: topic.to_owned(), partition })?;
        Ok(Some(Offset(found.end_offset)).filter(|it| it.0 >= 0))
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
    pub(crate) const fn number(self) -> i8 {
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
    pub place: TopicPartition,
    /// The offset. `None` if there is no such record.
    pub offset: Option<Offset>,
    /// Timestamp of the record, for lookups by time.
    pub timestamp: Option<Timestamp>,
    /// Leader epoch of the record, if known.
    pub leader_epoch: Option<LeaderEpoch>,
}

impl OffsetSpec {
    /// The timestamp that encodes this lookup in a request. `None` if no request is needed.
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
type Slots = [Option<Result<ListedOffset, ClientError>>];

/// Looks up offsets. The results are in the order of `wanted`.
#[env::boxed]
pub(crate) async fn list_offsets(
    cluster: &Cluster,
    isolation: Isolation,
    wanted: &[(TopicPartition, OffsetSpec)],
) -> Result<Vec<ListedOffset>, ClientError> {
    let mut slots = slots(wanted);
    let mut backoff = cluster.backoff();
    loop {
        ask_once(cluster, isolation, wanted, &mut slots).await;
        let mut retriable = None;
        for slot in &mut slots {
            match slot {
                Some(Err(error)) if !error.is_retriable() => return Err(error.clone()),
                Some(Err(_)) => retriable = slot.take().and_then(Result::err),
                Some(Ok(_)) | None => {}
            }
        }

        if let Some(error) = retriable {
            if !backoff.wait().await {
                return Err(error);
            }
        } else if slots.iter().all(Option::is_some) {
            return slots.into_iter().flatten().collect();
        }
    }
}

/// Like [`list_offsets`], but without retries: a partition that cannot answer now returns its
/// error.
pub(crate) async fn list_offsets_now(
    cluster: &Cluster,
    isolation: Isolation,
    wanted: &[(TopicPartition, OffsetSpec)],
) -> Vec<Result<ListedOffset, ClientError>> {
    let mut slots = slots(wanted);
    // Each round fills at least one slot for each partition.
    while slots.iter().any(Option::is_none) {
        ask_once(cluster, isolation, wanted, &mut slots).await;
    }
    slots.into_iter().flatten().collect()
}

/// Creates one result slot for each lookup. Exact offsets need no request, and are filled in at once.
fn slots(
    wanted: &[(TopicPartition, OffsetSpec)],
) -> Vec<Option<Result<ListedOffset, ClientError>>> {
    let slot = |(place, spec): &(TopicPartition, OffsetSpec)| match *spec {
        OffsetSpec::Exact(offset) => Some(Ok(ListedOffset {
            place: place.clone(),
            offset: Some(offset),
            timestamp: None,
            leader_epoch: None,
        })),
        _ => None,
    };
    wanted.iter().map(slot).collect()
}

/// Sends one round of requests for the empty slots. A partition that is looked up twice gets its
/// second result in another round.
async fn ask_once(
    cluster: &Cluster,
    isolation: Isolation,
    wanted: &[(TopicPartition, OffsetSpec)],
    slots: &mut Slots,
) {
    let mut by_node: BTreeMap<i32, Vec<usize>> = BTreeMap::new();
    for (index, ((place, _), slot)) in wanted.iter().zip(slots.iter_mut()).enumerate() {
        if slot.is_none() {
            match cluster.leader(&place.topic, place.partition).await {
                Ok(leader) => by_node.entry(leader.node).or_default().push(index),
                Err(error) => *slot = Some(Err(error)),
            }
        }
    }
    for (node, indexes) in by_node {
        // A broker rejects a request that names a partition twice.
        let mut asked: Vec<(usize, &(TopicPartition, OffsetSpec))> = Vec::new();
        for (index, question) in indexes.iter().filter_map(|&i| Some((i, wanted.get(i)?))) {
            if asked.iter().all(|(_, (place, _))| *place != question.0) {
                asked.push((index, question));
            }
        }

        let answers = ask_node(cluster, isolation, node, &asked).await;
        for (position, (index, (TopicPartition { topic, .. }, _))) in asked.iter().enumerate() {
            let answer = match &answers {
                Ok(answers) => answers.get(position).cloned(),
                Err(error) => Some(Err(error.clone())),
            };
            if !matches!(answer, Some(Ok(_))) {
                cluster.forget_topic(topic);
            }
            if let Some(slot) = slots.get_mut(*index) {
                *slot = answer;
            }
        }
    }
}

/// Sends one ListOffsets request to `node`. Returns a result for each lookup in `asked`, in order.
async fn ask_node(
    cluster: &Cluster,
    isolation: Isolation,
    node: i32,
    asked: &[(usize, &(TopicPartition, OffsetSpec))],
) -> Result<Vec<Result<ListedOffset, ClientError>>, ClientError> {
    let mut topics: Vec<ListOffsetsTopic> = Vec::new();
    for (_, (place, spec)) in asked {
        let partition = ListOffsetsPartition {
            partition_index: place.partition,
            timestamp: spec.timestamp().unwrap_or(-1),
            ..ListOffsetsPartition::default()
        };
        match topics.last_mut() {
            Some(topic) if *topic.name == *place.topic => topic.partitions.push(partition),
            _ => topics.push(ListOffsetsTopic {
                name: (&*place.topic).into(),
                partitions: vec![partition],
            }),
        }
    }

    let request = ListOffsetsRequest {
        replica_id: -1,
        isolation_level: isolation.number(),
        topics,
        ..ListOffsetsRequest::default()
    };

    let response = cluster.node(node).await?.send(&request).await?;
    let answer = |(_, (place, _)): &(usize, &(TopicPartition, OffsetSpec))| {
        let found = response
            .topics
            .iter()
            .filter(|topic| *topic.name == *place.topic)
            .flat_map(|topic| &topic.partitions)
            .find(|partition| partition.partition_index == place.partition);
        match found {
            Some(answer) => listed(answer, place),
            None => {
                let api = ListOffsetsRequest::KEY.name();
                Err(ClientError::Missing { api, subject: place.to_string() })
            }
        }
    };
    Ok(asked.iter().map(answer).collect())
}

/// Converts the ListOffsets answer for the partition `place`. Kafka's -1 for a missing value becomes `None`.
fn listed(
    answer: &ListOffsetsPartitionResponse,
    place: &TopicPartition,
) -> Result<ListedOffset, ClientError> {
    ErrorCode::from_wire(answer.error_code).ok().map_err(|code| {
        ClientError::broker(ListOffsetsRequest::KEY.name(), place.to_string(), code, None)
    })?;
    Ok(ListedOffset {
        place: place.clone(),
        offset: Some(Offset(answer.offset)).filter(|offset| offset.0 >= 0),
        timestamp: Some(Timestamp(answer.timestamp)).filter(|time| time.is_some()),
        leader_epoch: Some(LeaderEpoch(answer.leader_epoch)).filter(|epoch| epoch.0 >= 0),
    })
}
