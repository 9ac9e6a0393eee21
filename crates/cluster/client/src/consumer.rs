//! Reads records from partitions that the caller names. For groups see [`crate::GroupConsumer`].
//!
//! [`Consumer::poll`] sends one fetch to each leader, all at the same time, and returns the records
//! that arrive. A position moves only when its records are returned, so dropping the future of a
//! poll loses nothing. Keys and values are slices of the received or decompressed bytes.
//!
//! Invariant: a position is the offset of the next record to return, or lies in a gap before that
//! record. Compaction, transaction markers and aborted transactions leave such gaps.

mod decode;
pub(crate) mod options;
pub(crate) mod partition;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use records::{LeaderEpoch, Offset};
use wire::messages::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData,
};
use wire::{ErrorCode, Request};

pub use self::decode::AbortFilter;
use self::options::{ConsumerOptions, OffsetReset};
use self::partition::{ConsumedRecord, PartitionState};
use crate::cluster::Cluster;
use crate::error::ClientError;
use crate::metadata::{Topic, TopicPartition};
use crate::offsets::{self, OffsetSpec};

/// The last version of Fetch that identifies topics by name. Later versions use ids.
const FETCH_TOPIC_NAMES_MAX_VERSION: i16 = 12;

/// Reads partitions.
#[derive(Debug)]
pub struct Consumer {
    cluster: Cluster,
    options: ConsumerOptions,
    partitions: BTreeMap<TopicPartition, PartitionState>,
    /// Increases with each poll, so that a different partition comes first each time.
    poll_count: usize,
}

/// The fetch for one node.
struct NodeFetch {
    topics: Vec<(Arc<Topic>, Vec<FetchPartition>)>,
}

impl Consumer {
    /// A consumer without partitions.
    #[must_use]
    pub fn new(cluster: &Cluster, options: ConsumerOptions) -> Self {
        // A fetch waits at the broker, so it must not block a connection that others use.
        let cluster = cluster.with_separate_connections();
        Consumer {
            cluster,
            options,
            partitions: BTreeMap::new(),
            poll_count: 0,
        }
    }

    /// Replaces the assignment: reads these partitions from now on, each from the offset that its
    /// spec resolves to.
    ///
    /// A timestamp after the last record stands for the end of the partition.
    pub async fn assign(
        &mut self,
        assignment: impl IntoIterator<Item = (TopicPartition, OffsetSpec)>,
    ) -> Result<(), ClientError> {
        let assignment: Vec<_> = assignment.into_iter().collect();
        let isolation = self.options.isolation;
        let start_offsets = offsets::list_offsets(&self.cluster, isolation, &assignment).await?;
        let past_end: Vec<_> = start_offsets
            .iter()
            .filter(|listed| listed.offset.is_none())
            .map(|listed| (listed.topic_partition.clone(), OffsetSpec::Latest))
            .collect();
        let end_offsets = offsets::list_offsets(&self.cluster, isolation, &past_end).await?;
        self.partitions.clear();

        for listed in start_offsets.into_iter().chain(end_offsets) {
            if let Some(position) = listed.offset {
                self.partitions.insert(
                    listed.topic_partition,
                    PartitionState::starting_at(position),
                );
            }
        }
        Ok(())
    }

    /// Reads all partitions of a topic, each from `from`.
    pub async fn assign_topic(&mut self, topic: &str, from: OffsetSpec) -> Result<(), ClientError> {
        let topic = self.cluster.topic(topic).await?;
        let assignment = topic
            .partitions
            .iter()
            .map(|partition| (TopicPartition::new(topic.name.clone(), partition.id), from));
        self.assign(assignment).await
    }

    /// The assigned partitions and their states.
    pub fn partitions(&self) -> impl Iterator<Item = (&TopicPartition, &PartitionState)> {
        self.partitions.iter()
    }

    /// The state of a partition, if it is assigned.
    #[must_use]
    pub fn state(&self, topic_partition: &TopicPartition) -> Option<&PartitionState> {
        self.partitions.get(topic_partition)
    }

    /// Moves the position of a partition. Returns false if it is not assigned.
    pub fn seek(&mut self, topic_partition: &TopicPartition, position: Offset) -> bool {
        match self.partitions.get_mut(topic_partition) {
            Some(state) => {
                state.position = position;
                // The caller has chosen the position, so there is no leader epoch to check it
                // against for truncation.
                state.validated_epoch = None;
                true
            }
            None => false,
        }
    }

    /// Pauses or resumes a partition. Returns false if it is not assigned.
    pub fn pause(&mut self, topic_partition: &TopicPartition, paused: bool) -> bool {
        match self.partitions.get_mut(topic_partition) {
            Some(state) => {
                state.paused = paused;
                true
            }
            None => false,
        }
    }

    /// Whether every assigned partition was read to its high watermark, as last reported.
    #[must_use]
    pub fn is_at_end(&self) -> bool {
        self.partitions.values().all(|state| state.lag() == Some(0))
    }

    /// The partitions in which an open transaction blocks this `read_committed` consumer before the
    /// high watermark, each with its position. `None` while any partition has more to read.
    #[must_use]
    pub fn blocked_by_transactions(&self) -> Option<Vec<(&TopicPartition, Offset)>> {
        let lagging = self
            .partitions
            .iter()
            .filter(|(_, state)| state.lag() != Some(0));
        let is_blocked = |state: &PartitionState| {
            self.options.isolation == offsets::Isolation::ReadCommitted
                && state
                    .last_stable_offset
                    .is_some_and(|end| end <= state.position)
        };
        lagging
            .map(|(topic_partition, state)| {
                is_blocked(state).then_some((topic_partition, state.position))
            })
            .collect()
    }

    /// Fetches from all leaders at once, and returns the next records, in order within each
    /// partition. The result is empty if none arrive within `max_wait`, or after a retriable error.
    /// Cancelling the future loses no records.
    pub async fn poll(&mut self, max_wait: Duration) -> Result<Vec<ConsumedRecord>, ClientError> {
        let mut by_node = match self.plan_fetches().await {
            Ok(by_node) => by_node,
            Err(error) => return self.handle_fetch_error(error, max_wait).await,
        };
        if by_node.is_empty() {
            env::clock::sleep(max_wait).await;
            return Ok(Vec::new());
        }

        self.poll_count = self.poll_count.wrapping_add(1);
        let mut fetches = JoinSet::new();
        while let Some((node, request)) = by_node.pop_first() {
            let cluster = self.cluster.clone();
            let options = self.options.clone();
            fetches.spawn(async move {
                let response = fetch(&cluster, &options, node, &request, max_wait).await;
                (request, response)
            });
        }

        let mut records = Vec::new();
        let mut last_error = None;
        let mut responses = Vec::new();
        while let Some(joined) = fetches.join_next().await {
            // A task that panicked has no response. The next poll asks again.
            responses.extend(joined);
        }

        // No await from here on: either positions move and records are returned, or neither.
        let mut out_of_range = Vec::new();
        for (request, response) in responses {
            let result = response.and_then(|response| {
                self.process_fetch_response(&request, &response, &mut records, &mut out_of_range)
            });
            if let Err(error) = result {
                for (topic, _) in &request.topics {
                    self.cluster.invalidate_topic(&topic.name);
                }
                last_error = Some(error);
            }
        }

        match last_error {
            Some(error) if records.is_empty() => self.handle_fetch_error(error, max_wait).await,
            _ if records.is_empty() && !out_of_range.is_empty() => {
                self.reset_positions(out_of_range).await.map(|()| records)
            }
            // An error that persists will show up in the next poll.
            _ => Ok(records),
        }
    }

    /// Handles a failed fetch. After a retriable error, sleeps briefly and returns no records, so
    /// that the next poll retries. Returns any other error.
    async fn handle_fetch_error(
        &self,
        error: ClientError,
        max_wait: Duration,
    ) -> Result<Vec<ConsumedRecord>, ClientError> {
        if !error.is_retriable() {
            return Err(error);
        }
        tracing::warn!(%error, "fetch failed, trying again");
        env::clock::sleep(max_wait.min(self.cluster.options().backoff_max)).await;
        Ok(Vec::new())
    }

    /// Builds one fetch request for each leader of the partitions that are not paused, by node id.
    /// Moves a position back if a new leader's log was truncated below it.
    async fn plan_fetches(&mut self) -> Result<BTreeMap<i32, NodeFetch>, ClientError> {
        let mut by_node: BTreeMap<i32, NodeFetch> = BTreeMap::new();
        let mut active: Vec<_> = self
            .partitions
            .iter_mut()
            .filter(|(_, state)| !state.paused)
            .collect();
        // Start with another partition in each poll, so that the size limit of a response starves
        // none.
        let first = self.poll_count.checked_rem(active.len()).unwrap_or(0);
        active.rotate_left(first);

        for (topic_partition, state) in active {
            let leader = self
                .cluster
                .leader(&topic_partition.topic, topic_partition.partition)
                .await?;
            let epoch = leader.partition.leader_epoch.unwrap_or(LeaderEpoch::NONE);
            // The leader has changed: check for truncation (KIP-320). With `OffsetReset::Fail`, the
            // position is never moved.
            if let Some(checked_epoch) = state
                .validated_epoch
                .filter(|validated_epoch| *validated_epoch < epoch)
                && self.options.reset != OffsetReset::Fail
            {
                let request = self.cluster.end_offset_for_epoch(
                    &topic_partition.topic,
                    topic_partition.partition,
                    checked_epoch,
                );
                let end = request
                    .await
                    .inspect_err(|_| self.cluster.invalidate_topic(&topic_partition.topic))?;
                if let Some(end) = end.filter(|end| *end < state.position) {
                    tracing::warn!(partition = %topic_partition, from = %state.position, to = %end, "the log has lost its end; going back");
                    state.position = end;
                    state.leader_epoch = None;
                }
            }

            // The position now holds in the current epoch. One that was never validated stays so
            // until a fetch succeeds.
            state.validated_epoch = state
                .validated_epoch
                .map(|validated_epoch| validated_epoch.max(epoch));
            let partition = FetchPartition {
                partition: topic_partition.partition,
                current_leader_epoch: epoch.0,
                fetch_offset: state.position.0,
                partition_max_bytes: self.options.partition_max_bytes,
                ..FetchPartition::default()
            };

            let node_fetch = by_node
                .entry(leader.node)
                .or_insert(NodeFetch { topics: Vec::new() });
            match node_fetch
                .topics
                .iter_mut()
                .find(|(topic, _)| topic.name == leader.topic.name)
            {
                Some((_, partitions)) => partitions.push(partition),
                None => node_fetch.topics.push((leader.topic, vec![partition])),
            }
        }
        Ok(by_node)
    }

    /// Appends the records of a Fetch response to `records`, and advances the positions. Adds
    /// partitions whose position is out of range to `out_of_range`, unless the reset policy is to
    /// fail. A partition's error does not stop the others.
    fn process_fetch_response(
        &mut self,
        request: &NodeFetch,
        response: &FetchResponse,
        records: &mut Vec<ConsumedRecord>,
        out_of_range: &mut Vec<TopicPartition>,
    ) -> Result<(), ClientError> {
        let api = FetchRequest::KEY.name();
        ErrorCode::from_wire(response.error_code)
            .ok()
            .map_err(|code| ClientError::broker(api, "these partitions", code, None))?;

        let mut result = Ok(());
        for topic_response in &response.responses {
            let requested = request.topics.iter().find(|(topic, _)| {
                *topic_response.topic == *topic.name
                    || (!topic_response.topic_id.is_nil()
                        && Some(topic_response.topic_id) == topic.id)
            });
            let Some((topic, requested_partitions)) = requested else {
                continue;
            };
            for data in &topic_response.partitions {
                let topic_partition = TopicPartition::new(topic.name.clone(), data.partition_index);
                let Some(state) = self.partitions.get_mut(&topic_partition) else {
                    continue;
                };
                // The cached epoch counts only once its leader has confirmed it.
                if data.error_code == 0 {
                    let fetch_partition = requested_partitions
                        .iter()
                        .find(|partition| partition.partition == data.partition_index);
                    state.validated_epoch = fetch_partition
                        .map(|partition| LeaderEpoch(partition.current_leader_epoch))
                        .filter(|epoch| epoch.0 >= 0);
                }

                match process_partition_data(&self.options, &topic_partition, state, data, records)
                {
                    Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                        match self.options.reset {
                            OffsetReset::Fail => result = Err(error),
                            OffsetReset::Earliest | OffsetReset::Latest => {
                                out_of_range.push(topic_partition);
                            }
                        }
                    }
                    partition_result => result = result.and(partition_result),
                }
            }
        }
        result
    }

    /// Moves positions that are out of range to where [`ConsumerOptions::reset`] says.
    async fn reset_positions(
        &mut self,
        topic_partitions: Vec<TopicPartition>,
    ) -> Result<(), ClientError> {
        let spec = match self.options.reset {
            OffsetReset::Latest => OffsetSpec::Latest,
            OffsetReset::Earliest | OffsetReset::Fail => OffsetSpec::Earliest,
        };
        let lookups: Vec<_> = topic_partitions
            .into_iter()
            .map(|topic_partition| (topic_partition, spec))
            .collect();
        let isolation = self.options.isolation;

        for listed in offsets::list_offsets(&self.cluster, isolation, &lookups).await? {
            if let Some(position) = listed.offset {
                tracing::info!(partition = %listed.topic_partition, %position, "position did not exist, moved");
                self.seek(&listed.topic_partition, position);
            }
        }
        Ok(())
    }
}

/// Updates a partition's state from its part of a fetch response, and appends its records to
/// `records`.
fn process_partition_data(
    options: &ConsumerOptions,
    topic_partition: &TopicPartition,
    state: &mut PartitionState,
    data: &PartitionData,
    records: &mut Vec<ConsumedRecord>,
) -> Result<(), ClientError> {
    let api = FetchRequest::KEY.name();
    ErrorCode::from_wire(data.error_code)
        .ok()
        .map_err(|code| ClientError::broker(api, topic_partition.to_string(), code, None))?;

    let valid_offset = |offset: i64| Some(Offset(offset)).filter(|offset| offset.0 >= 0);
    state.high_watermark = valid_offset(data.high_watermark).or(state.high_watermark);
    state.last_stable_offset = valid_offset(data.last_stable_offset);
    state.log_start = valid_offset(data.log_start_offset).or(state.log_start);
    let bytes = data
        .records
        .as_ref()
        .and_then(wire::Records::to_bytes)
        .unwrap_or_default();
    let aborted = data.aborted_transactions.as_deref().unwrap_or_default();
    decode::decode_batches(options, topic_partition, state, &bytes, aborted, records)
}

/// Sends one Fetch to `node`, which may wait up to `max_wait` for records. Names topics by id if
/// all have one.
async fn fetch(
    cluster: &Cluster,
    options: &ConsumerOptions,
    node: i32,
    request: &NodeFetch,
    max_wait: Duration,
) -> Result<FetchResponse, ClientError> {
    let connection = cluster.connect_to_node(node).await?;
    let max_version = connection.version::<FetchRequest>()?;
    let by_id = request.topics.iter().all(|(topic, _)| topic.id.is_some());
    let version = if by_id {
        max_version
    } else {
        max_version.min(FETCH_TOPIC_NAMES_MAX_VERSION)
    };
    let topics = request.topics.iter().map(|(topic, partitions)| FetchTopic {
        topic: (&*topic.name).into(),
        topic_id: topic.id.unwrap_or_default(),
        partitions: partitions.clone(),
    });
    let wire_request = FetchRequest {
        max_wait_ms: i32::try_from(max_wait.as_millis()).unwrap_or(i32::MAX),
        min_bytes: options.min_bytes,
        max_bytes: options.max_bytes,
        isolation_level: options.isolation.wire_code(),
        topics: topics.collect(),
        ..FetchRequest::default()
    };
    let timeout = max_wait.saturating_add(cluster.options().request_timeout);
    connection
        .send_version(&wire_request, version, timeout)
        .await
}

#[cfg(test)]
mod tests;
