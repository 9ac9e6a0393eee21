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
const FETCH_BY_NAME: i16 = 12;

/// Reads partitions.
#[derive(Debug)]
pub struct Consumer {
    cluster: Cluster,
    options: ConsumerOptions,
    partitions: BTreeMap<TopicPartition, PartitionState>,
    /// Increases with each poll, so that a different partition comes first each time.
    round: usize,
}

/// The fetch for one node.
struct NodeRequest {
    topics: Vec<(Arc<Topic>, Vec<FetchPartition>)>,
}

impl Consumer {
    /// A consumer without partitions.
    #[must_use]
    pub fn new(cluster: &Cluster, options: ConsumerOptions) -> Self {
        // A fetch waits at the broker, so it must not block a connection that others use.
        let cluster = cluster.with_own_connections();
        Consumer { cluster, options, partitions: BTreeMap::new(), round: 0 }
    }

    /// Reads these partitions from now on, and no others.
    ///
    /// A time after the last record stands for the end of the partition.
    pub async fn assign(
        &mut self,
        wanted: impl IntoIterator<Item = (TopicPartition, OffsetSpec)>,
    ) -> Result<(), ClientError> {
        let wanted: Vec<_> = wanted.into_iter().collect();
        let isolation = self.options.isolation;
        let found = offsets::list_offsets(&self.cluster, isolation, &wanted).await?;
        let missing: Vec<_> = found
            .iter()
            .filter(|listed| listed.offset.is_none())
            .map(|listed| (listed.place.clone(), OffsetSpec::Latest))
            .collect();
        let ends = offsets::list_offsets(&self.cluster, isolation, &missing).await?;
        self.partitions.clear();

        for listed in found.into_iter().chain(ends) {
            if let Some(position) = listed.offset {
                self.partitions.insert(listed.place, PartitionState::at(position));
            }
        }
        Ok(())
    }

    /// Reads all partitions of a topic, each from `from`.
    pub async fn assign_topic(&mut self, topic: &str, from: OffsetSpec) -> Result<(), ClientError> {
        let topic = self.cluster.topic(topic).await?;
        let places = topic
            .partitions
            .iter()
            .map(|partition| (TopicPartition::new(topic.name.clone(), partition.id), from));
        self.assign(places).await
    }

    /// The assigned partitions and their states.
    pub fn partitions(&self) -> impl Iterator<Item = (&TopicPartition, &PartitionState)> {
        self.partitions.iter()
    }

    /// The state of a partition, if it is assigned.
    #[must_use]
    pub fn state(&self, place: &TopicPartition) -> Option<&PartitionState> {
        self.partitions.get(place)
    }

    /// Moves the position of a partition. Returns false if it is not assigned.
    pub fn seek(&mut self, place: &TopicPartition, position: Offset) -> bool {
        match self.partitions.get_mut(place) {
            Some(state) => {
                state.position = position;
                state.checked_in = None;
                true
            }
            None => false,
        }
    }

    /// Pauses or resumes a partition. Returns false if it is not assigned.
    pub fn pause(&mut self, place: &TopicPartition, paused: bool) -> bool {
        match self.partitions.get_mut(place) {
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

    /// The partitions in which open transactions block this consumer before the end, each with its position. `None` while any
    /// partition has more to read.
    #[must_use]
    pub fn held_up(&self) -> Option<Vec<(&TopicPartition, Offset)>> {
        let unread = self.partitions.iter().filter(|(_, state)| state.lag() != Some(0));
        let waits = |state: &PartitionState| {
            self.options.isolation == offsets::Isolation::ReadCommitted
                && state.stable_end.is_some_and(|end| end <= state.position)
        };
        unread.map(|(place, state)| waits(state).then_some((place, state.position))).collect()
    }

    /// The next records, in order within each partition. Returns none if none arrive within `wait`.
    pub async fn poll(&mut self, wait: Duration) -> Result<Vec<ConsumedRecord>, ClientError> {
        let mut by_node = match self.plan().await {
            Ok(by_node) => by_node,
            Err(error) => return self.after_failure(error, wait).await,
        };
        if by_node.is_empty() {
            env::clock::sleep(wait).await;
            return Ok(Vec::new());
        }

        self.round = self.round.wrapping_add(1);
        let mut asking = JoinSet::new();
        while let Some((node, request)) = by_node.pop_first() {
            let cluster = self.cluster.clone();
            let options = self.options.clone();
            asking.spawn(async move {
                let answer = fetch(&cluster, &options, node, &request, wait).await;
                (request, answer)
            });
        }

        let mut records = Vec::new();
        let mut failure = None;
        let mut answers = Vec::new();
        while let Some(joined) = asking.join_next().await {
            // A task that panicked has no response. The next poll asks again.
            answers.extend(joined);
        }

        // No await from here on: either positions move and records are returned, or neither.
        let mut resets = Vec::new();
        for (request, answer) in answers {
            let result =
                answer.and_then(|answer| self.take(&request, &answer, &mut records, &mut resets));
            if let Err(error) = result {
                for (topic, _) in &request.topics {
                    self.cluster.forget_topic(&topic.name);
                }
                failure = Some(error);
            }
        }

        match failure {
            Some(error) if records.is_empty() => self.after_failure(error, wait).await,
            _ if records.is_empty() && !resets.is_empty() => {
                self.reset(resets).await.map(|()| records)
            }
            // An error that persists will show up in the next poll.
            _ => Ok(records),
        }
    }

    /// Sleeps after a retriable error. Returns any other error.
    async fn after_failure(
        &self,
        error: ClientError,
        wait: Duration,
    ) -> Result<Vec<ConsumedRecord>, ClientError> {
        if !error.is_retriable() {
            return Err(error);
        }
        tracing::warn!(%error, "fetch failed, trying again");
        env::clock::sleep(wait.min(self.cluster.options().backoff_max)).await;
        Ok(Vec::new())
    }

    /// Builds one fetch request for each leader of the partitions that are not paused. Moves a position back if a new leader's
    /// log was truncated below it.
    async fn plan(&mut self) -> Result<BTreeMap<i32, NodeRequest>, ClientError> {
        let mut by_node: BTreeMap<i32, NodeRequest> = BTreeMap::new();
        let mut active: Vec<_> =
            self.partitions.iter_mut().filter(|(_, state)| !state.paused).collect();
        let first = self.round.checked_rem(active.len()).unwrap_or(0);
        active.rotate_left(first);

        for (place, state) in active {
            let leader = self.cluster.leader(&place.topic, place.partition).await?;
            let epoch = leader.partition.leader_epoch.unwrap_or(LeaderEpoch::NONE);
            if let Some(checked_epoch) = state.checked_in.filter(|it| *it < epoch)
                && self.options.reset != OffsetReset::Fail
            {
                let asking =
                    self.cluster.end_of_epoch(&place.topic, place.partition, checked_epoch);
                let end = asking.await.inspect_err(|_| self.cluster.forget_topic(&place.topic))?;
                if let Some(end) = end.filter(|it| *it < state.position) {
                    tracing::warn!(partition = %place, from = %state.position, to = %end, "the log has lost its end; going back");
                    state.position = end;
                    state.leader_epoch = None;
                }
            }

            state.checked_in = state.checked_in.map(|it| it.max(epoch));
            let partition = FetchPartition {
                partition: place.partition,
                current_leader_epoch: epoch.0,
                fetch_offset: state.position.0,
                partition_max_bytes: self.options.partition_max_bytes,
                ..FetchPartition::default()
            };

            let node = by_node.entry(leader.node).or_insert(NodeRequest { topics: Vec::new() });
            match node.topics.iter_mut().find(|(topic, _)| topic.name == leader.topic.name) {
                Some((_, partitions)) => partitions.push(partition),
                None => node.topics.push((leader.topic, vec![partition])),
            }
        }
        Ok(by_node)
    }

    /// Appends the records of a response to `records`, and moves the positions. Adds partitions whose offset is out of range to
    /// `resets`, unless the options say to fail.
    fn take(
        &mut self,
        request: &NodeRequest,
        answer: &FetchResponse,
        records: &mut Vec<ConsumedRecord>,
        resets: &mut Vec<TopicPartition>,
    ) -> Result<(), ClientError> {
        let api = FetchRequest::KEY.name();
        ErrorCode::from_wire(answer.error_code)
            .ok()
            .map_err(|code| ClientError::broker(api, "these partitions", code, None))?;

        let mut result = Ok(());
        for response in &answer.responses {
            let asked = request.topics.iter().find(|(topic, _)| {
                *response.topic == *topic.name
                    || (!response.topic_id.is_nil() && Some(response.topic_id) == topic.id)
            });
            let Some((topic, asked)) = asked else { continue };
            for data in &response.partitions {
                let place = TopicPartition::new(topic.name.clone(), data.partition_index);
                let Some(state) = self.partitions.get_mut(&place) else { continue };
                // The cached epoch counts only once its leader has confirmed it.
                if data.error_code == 0 {
                    let sent = asked.iter().find(|it| it.partition == data.partition_index);
                    state.checked_in =
                        sent.map(|it| LeaderEpoch(it.current_leader_epoch)).filter(|it| it.0 >= 0);
                }

                match take_partition(&self.options, &place, state, data, records) {
                    Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                        match self.options.reset {
                            OffsetReset::Fail => result = Err(error),
                            OffsetReset::Earliest | OffsetReset::Latest => resets.push(place),
                        }
                    }
                    taken => result = result.and(taken),
                }
            }
        }
        result
    }

    /// Moves positions that are out of range to where [`ConsumerOptions::reset`] says.
    async fn reset(&mut self, places: Vec<TopicPartition>) -> Result<(), ClientError> {
        let to = match self.options.reset {
            OffsetReset::Latest => OffsetSpec::Latest,
            OffsetReset::Earliest | OffsetReset::Fail => OffsetSpec::Earliest,
        };
        let wanted: Vec<_> = places.into_iter().map(|place| (place, to)).collect();
        let isolation = self.options.isolation;

        for listed in offsets::list_offsets(&self.cluster, isolation, &wanted).await? {
            if let Some(position) = listed.offset {
                tracing::info!(partition = %listed.place, %position, "position did not exist, moved");
                self.seek(&listed.place, position);
            }
        }
        Ok(())
    }
}

/// Updates a partition's state from its part of a fetch response, and appends its records to `records`.
fn take_partition(
    options: &ConsumerOptions,
    place: &TopicPartition,
    state: &mut PartitionState,
    data: &PartitionData,
    records: &mut Vec<ConsumedRecord>,
) -> Result<(), ClientError> {
    let api = FetchRequest::KEY.name();
    ErrorCode::from_wire(data.error_code)
        .ok()
        .map_err(|code| ClientError::broker(api, place.to_string(), code, None))?;

    let valid_offset = |offset: i64| Some(Offset(offset)).filter(|offset| offset.0 >= 0);
    state.high_watermark = valid_offset(data.high_watermark).or(state.high_watermark);
    state.stable_end = valid_offset(data.last_stable_offset);
    state.log_start = valid_offset(data.log_start_offset).or(state.log_start);
    let bytes = data.records.as_ref().and_then(wire::Records::to_bytes).unwrap_or_default();
    let aborted = data.aborted_transactions.as_deref().unwrap_or_default();
    decode::take_batches(options, place, state, &bytes, aborted, records)
}

/// Sends one Fetch to `node`, which may wait up to `wait` for records. Names topics by id if all have one.
async fn fetch(
    cluster: &Cluster,
    options: &ConsumerOptions,
    node: i32,
    request: &NodeRequest,
    wait: Duration,
) -> Result<FetchResponse, ClientError> {
    let connection = cluster.node(node).await?;
    let newest = connection.version::<FetchRequest>()?;
    let by_id = request.topics.iter().all(|(topic, _)| topic.id.is_some());
    let version = if by_id { newest } else { newest.min(FETCH_BY_NAME) };
    let topics = request.topics.iter().map(|(topic, partitions)| FetchTopic {
        topic: (&*topic.name).into(),
        topic_id: topic.id.unwrap_or_default(),
        partitions: partitions.clone(),
    });
    let wire_request = FetchRequest {
        max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
        min_bytes: options.min_bytes,
        max_bytes: options.max_bytes,
        isolation_level: options.isolation.number(),
        topics: topics.collect(),
        ..FetchRequest::default()
    };
    let within = wait.saturating_add(cluster.options().request_timeout);
    connection.send_version(&wire_request, version, within).await
}

#[cfg(test)]
mod tests;
