//! Fetches from all leaders, with one request in flight for each, and feeds the sink.
//!
//! It never skips records silently: an offset that the log no longer has is an error. Before it
//! fetches from a leader in a new epoch, it asks whether that leader still has what was read. On
//! each new connection, [`truncation`] also compares the records, because a restored node can stay
//! in its epoch.

mod requests;
mod truncation;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use client::{
    Admin, ClientError, Cluster, Connection, Isolation, ListedOffset, OffsetSpec, Topic,
    TopicPartition,
};
use env::JoinSet;
use env::clock::{Deadline, sleep, timeout};
use wire::ErrorCode;
use wire::messages::fetch::{FetchPartition, PartitionData};
use wire::messages::offset_for_leader_epoch::OffsetForLeaderPartition;

use self::requests::{LeaderResponse, check_error_code};
use crate::cursor::Cursor;
use crate::error::ExportError;
use crate::limits::{
    FETCH_PARTITION_BYTES, METADATA_EVERY, PAUSE_COUNTS_FOR, STUCK_AFTER, UNKNOWN_TOPIC_FOR, WAIT,
};
use crate::options::{Options, Progress, SchemaSource};
use crate::sink::FileSink;

/// The fetch state of one partition.
#[derive(Clone, Default)]
struct FetchState {
    /// The leader epoch in which the cursor was found valid.
    validated_epoch: Option<i32>,
    /// Whether a request for this partition is in flight.
    is_in_flight: bool,
    /// Whether the log is known to reach the cursor.
    log_reaches_cursor: bool,
    /// Whether the log was verified to be the one that was read before.
    is_log_verified: bool,
    /// Whether the request in flight serves that verification.
    is_verifying: bool,
    /// The node that got the last request, unless that connection has failed since.
    last_node: Option<i32>,
    /// The value of `fetch_sequence` when it last returned records. Requests list the lowest first,
    /// because a response fills up in that order.
    last_served: u64,
}

/// A node, the requested partitions with their leader epochs, and its response.
type CompletedRequest = (
    i32,
    BTreeMap<usize, i32>,
    Result<(Connection, LeaderResponse), ClientError>,
);

pub(crate) struct TopicReader {
    pub(crate) sink: FileSink,
    cluster: Cluster,
    options: Options,
    topic: Arc<Topic>,
    states: Vec<FetchState>,
    in_flight: JoinSet<CompletedRequest>,
    busy_nodes: HashSet<i32>,
    /// One connection for each node. Each is used until it fails, so that no restart of a node goes
    /// unnoticed.
    connections: HashMap<i32, Connection>,
    /// `--rate` allows the next request at this time.
    rate_limited_until: Duration,
    /// The nodes whose last response had a throttle time, and when that ends.
    throttling_nodes: HashMap<i32, Duration>,
    fetch_sequence: u64,
    metadata_deadline: Deadline,
    unknown_topic_deadline: Option<Deadline>,
}

fn record_bytes(data: &PartitionData) -> bytes::Bytes {
    data.records
        .as_ref()
        .and_then(wire::Records::to_bytes)
        .unwrap_or_default()
}

/// The listed offset, or `i64::MAX` if there is none, as for a time after the last record.
fn offset_or_max(listed: &ListedOffset) -> i64 {
    listed.offset.map_or(i64::MAX, |offset| offset.0)
}

impl TopicReader {
    /// Locks the output directory, and finds the offset at which the export of each partition
    /// starts. Unless the export follows the topic, also fixes where each ends. A first run stores
    /// its start offsets in the directory.
    pub(crate) async fn open(
        cluster: &Cluster,
        options: &Options,
    ) -> Result<TopicReader, ExportError> {
        let topic = cluster.topic(&options.topic).await?;
        let topic_id = topic.id.unwrap_or_default();
        let partition_count = topic.partitions.len();
        let mut reader = TopicReader {
            sink: FileSink::open(cluster.env(), options)?,
            cluster: cluster.with_separate_connections(),
            options: options.clone(),
            topic,
            states: vec![FetchState::default(); partition_count],
            in_flight: JoinSet::new(),
            busy_nodes: HashSet::new(),
            connections: HashMap::new(),
            rate_limited_until: Duration::ZERO,
            throttling_nodes: HashMap::new(),
            fetch_sequence: 0,
            metadata_deadline: Deadline::after(METADATA_EVERY),
            unknown_topic_deadline: None,
        };

        let end_offsets = reader
            .list_offsets(
                0..partition_count,
                OffsetSpec::Latest,
                Isolation::ReadCommitted,
            )
            .await?;
        reader.sink.progress.was_continued = !reader.sink.output_dir.is_new()?;
        if !reader.sink.progress.was_continued {
            let find_offsets = |spec| {
                reader.list_offset_values(0..partition_count, spec, Isolation::ReadCommitted)
            };
            let log_start_offsets = find_offsets(OffsetSpec::Earliest).await?;
            let requested = find_offsets(options.from).await?;
            let starts = requested
                .iter()
                .zip(log_start_offsets)
                .zip(&end_offsets)
                .zip(reader.max_timestamps().await?);
            let starts = starts.map(|(((requested, log_start), end), max_timestamp_ms)| {
                let next_offset = log_start.max(offset_or_max(end).min(*requested));
                // This epoch ends at `next_offset` or later, unless the log is truncated.
                let epoch = if next_offset > 0 {
                    end.leader_epoch.map(|epoch| epoch.0)
                } else {
                    None
                };
                Cursor {
                    leader_epoch: epoch,
                    ..Cursor::new(next_offset, max_timestamp_ms, topic_id)
                }
            });
            reader
                .sink
                .output_dir
                .initialize(&starts.collect::<Vec<_>>())?;
        }

        reader.sink.add_partitions(partition_count, topic_id)?;
        if !options.follows {
            let mut total_offsets = 0;
            for ((output, state), end) in reader
                .sink
                .partitions
                .iter_mut()
                .zip(&mut reader.states)
                .zip(end_offsets.iter().map(offset_or_max))
            {
                output.end_offset = end;
                state.log_reaches_cursor = output.cursor.next_offset <= end;
                total_offsets += end
                    .saturating_sub(output.cursor.next_offset)
                    .max(0)
                    .unsigned_abs();
            }
            reader.sink.progress.offsets_total = Some(total_offsets);
        }
        Ok(reader)
    }

    fn topic_partition(&self, partition: usize) -> TopicPartition {
        TopicPartition::new(
            self.topic.name.clone(),
            i32::try_from(partition).unwrap_or(i32::MAX),
        )
    }

    async fn list_offsets(
        &self,
        partitions: std::ops::Range<usize>,
        spec: OffsetSpec,
        isolation: Isolation,
    ) -> Result<Vec<ListedOffset>, ClientError> {
        let queries: Vec<_> = partitions
            .map(|partition| (self.topic_partition(partition), spec))
            .collect();
        Admin::new(&self.cluster)
            .list_offsets(isolation, &queries)
            .await
    }

    async fn list_offset_values(
        &self,
        partitions: std::ops::Range<usize>,
        spec: OffsetSpec,
        isolation: Isolation,
    ) -> Result<Vec<i64>, ClientError> {
        Ok(self
            .list_offsets(partitions, spec, isolation)
            .await?
            .iter()
            .map(offset_or_max)
            .collect())
    }

    fn rate_limit_delay(&self) -> Duration {
        self.rate_limited_until
            .saturating_sub(self.cluster.env().clock.monotonic())
    }

    /// Records how long to delay the next fetch, after `node` has returned `bytes` with a
    /// `throttle_time`. The option `--rate` adds a delay of its own.
    ///
    /// While any node throttles, the disk writes are slowed too, since that node may share the
    /// disk.
    fn update_throttling(&mut self, node: i32, bytes: usize, throttle_time: Duration) {
        let now = self.cluster.env().clock.monotonic();
        if let Some(rate) = self.options.rate {
            self.rate_limited_until =
                now + Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
        }
        // This response replaces the node's entry. Other entries expire after a while, because a
        // node without more records may never respond again.
        self.throttling_nodes
            .retain(|node_id, end| *node_id != node && now < *end + PAUSE_COUNTS_FOR);
        if !throttle_time.is_zero() {
            self.throttling_nodes.insert(node, now + throttle_time);
        }
        self.sink.set_throttled(!self.throttling_nodes.is_empty());
    }

    /// Whether a partition is exported up to its end offset, and all checks for a truncation of its
    /// log have passed. The cursor is the export's position in the partition.
    fn is_done(&self, partition: usize) -> bool {
        let output = &self.sink.partitions[partition];
        let state = &self.states[partition];
        // Without a leader epoch, OffsetForLeaderEpoch has nothing to check.
        let is_epoch_validated =
            output.cursor.leader_epoch.is_none() || state.validated_epoch.is_some();
        // At offset 0, nothing was exported that the log could have lost.
        let is_log_verified = state.is_log_verified || output.cursor.next_offset == 0;
        output.cursor.next_offset >= output.end_offset
            && state.log_reaches_cursor
            && is_epoch_validated
            && is_log_verified
    }

    /// Fetches until all partitions are exported, and retries transient failures. Unless the export
    /// follows the topic, fails after [`STUCK_AFTER`] without progress.
    pub(crate) async fn run(
        &mut self,
        schemas: &impl SchemaSource,
        report: &mut dyn FnMut(&Progress),
    ) -> Result<(), ExportError> {
        let mut stuck_deadline = Deadline::after(STUCK_AFTER);
        let mut next_warning = Deadline::after(WAIT);
        let mut last_error = None::<ExportError>;
        while let Some(partition) = (0..self.states.len()).find(|index| !self.is_done(*index)) {
            if !self.options.follows && stuck_deadline.has_passed() {
                let next_offset = self.sink.partitions[partition].cursor.next_offset;
                return Err(last_error.unwrap_or(ExportError::Stuck {
                    place: self.topic_partition(partition),
                    next: next_offset,
                }));
            }

            let offsets_before = self.sink.progress.offsets;
            let result = self.poll_once(schemas).await;
            // Waiting for the user's rate limit does not count as being stuck.
            let has_progressed =
                self.sink.progress.offsets > offsets_before || !self.rate_limit_delay().is_zero();
            if has_progressed {
                last_error = None;
            }
            match result {
                Err(error) if error.is_retriable() => {
                    if next_warning.has_passed() {
                        tracing::warn!(%error, "reading failed, trying again");
                        next_warning = Deadline::after(METADATA_EVERY);
                    }
                    self.metadata_deadline = Deadline::after(Duration::ZERO);
                    last_error = Some(error);
                    sleep(WAIT).await;
                }
                other => other?,
            }

            self.sink.complete_due_files(self.options.file_age).await?;
            // The deadline is renewed only now, because completing the files may have waited for a
            // slow bucket.
            if has_progressed {
                stuck_deadline = Deadline::after(STUCK_AFTER);
            }
            report(&self.sink.progress);
        }
        Ok(())
    }

    /// Runs one iteration of the fetch loop: refreshes the metadata if that is due, sends requests
    /// to the idle leaders, and handles at most one response. While the export is rate limited or
    /// throttled, it only sleeps.
    ///
    /// Fails if an epoch check shows that a log was truncated below the exported records.
    async fn poll_once(&mut self, schemas: &impl SchemaSource) -> Result<(), ExportError> {
        if self.metadata_deadline.has_passed() {
            self.refresh_metadata().await?;
        }

        // Unlike a delay for `--rate`, a node's throttle does not count as progress of the run.
        let throttled_until = self
            .throttling_nodes
            .values()
            .max()
            .copied()
            .unwrap_or_default();
        let throttle = throttled_until.saturating_sub(self.cluster.env().clock.monotonic());
        let delay = self.rate_limit_delay().max(throttle);
        if !delay.is_zero() {
            sleep(delay.min(WAIT)).await;
            return Ok(());
        }

        self.send_requests();
        let (node, requested_epochs, response) =
            match timeout(2 * WAIT, self.in_flight.join_next()).await {
                None => return Ok(()),
                Some(Some(Ok(reply))) => reply,
                Some(Some(Err(error))) => std::panic::resume_unwind(error.into_panic()),
                // No request is in flight, so no unfinished partition has a leader.
                Some(None) => {
                    let unfinished = (0..self.states.len()).find(|index| !self.is_done(*index));
                    let TopicPartition { topic, partition } =
                        self.topic_partition(unfinished.unwrap_or(0));
                    return Err(ClientError::NoLeader {
                        topic: topic.to_string(),
                        partition,
                    }
                    .into());
                }
            };

        self.busy_nodes.remove(&node);
        requested_epochs
            .keys()
            .for_each(|index| self.states[*index].is_in_flight = false);
        let requested_partition = |partition_index: i32| {
            requested_epochs.get_key_value(&usize::try_from(partition_index).ok()?)
        };

        // One partition that fails must not hold up the others.
        let mut result = Ok(());
        let mut defer_retriable = |outcome: Result<(), ExportError>| match outcome {
            Err(error) if error.is_retriable() => {
                result = Err(error);
                Ok(())
            }
            other => other,
        };
        // The node may have restarted, so its logs are verified again on the next connection.
        if response.is_err() {
            self.states
                .iter_mut()
                .for_each(|state| _ = state.last_node.take_if(|last_node| *last_node == node));
        }

        let (connection, response) = response?;
        self.connections.insert(node, connection);
        match response {
            LeaderResponse::EpochsUnsupported => {
                requested_epochs
                    .iter()
                    .for_each(|(index, epoch)| self.states[*index].validated_epoch = Some(*epoch));
            }
            LeaderResponse::Epochs(epoch_ends) => {
                for end in epoch_ends {
                    let Some((&partition, &epoch)) = requested_partition(end.partition) else {
                        continue;
                    };
                    let status = check_error_code(
                        "OffsetForLeaderEpoch",
                        &self.topic_partition(partition),
                        end.error_code,
                    );
                    if status.is_ok() {
                        let cursor = self.sink.partitions[partition].cursor;
                        // A leader knows no end for an epoch that it has not reached.
                        if end.end_offset < 0 && epoch >= 0 && cursor.leader_epoch > Some(epoch) {
                            return Err(self
                                .truncation_error(partition, cursor.next_offset - 1)
                                .await);
                        }
                        if (0..cursor.next_offset).contains(&end.end_offset) {
                            return Err(self.truncation_error(partition, end.end_offset).await);
                        }
                        self.states[partition].validated_epoch = Some(epoch);
                    }
                    defer_retriable(status.map_err(Into::into))?;
                }
            }
            LeaderResponse::Records(partitions, delay) => {
                let bytes: usize = partitions.iter().map(|data| record_bytes(data).len()).sum();
                self.update_throttling(node, bytes, delay);
                for data in partitions {
                    let Some((&partition, &epoch)) = requested_partition(data.partition_index)
                    else {
                        continue;
                    };
                    self.states[partition].validated_epoch = Some(epoch);
                    let outcome = self
                        .handle_partition_data(partition, &data, bytes == 0, schemas)
                        .await;
                    let is_registry_error = matches!(outcome, Err(ExportError::Registry(_)));
                    defer_retriable(outcome)?;
                    if is_registry_error {
                        break;
                    }
                }
            }
        }
        result
    }

    /// Refreshes the topic's leaders. If the export keeps waiting for new records
    /// (`options.follows`), also adds new partitions. Fails if the topic was recreated.
    async fn refresh_metadata(&mut self) -> Result<(), ExportError> {
        self.cluster.uncache_topic(&self.topic.name);
        let topic = match self.cluster.topic(&self.topic.name).await {
            Err(error @ ClientError::UnknownTopic { .. }) => {
                // A node that has just started may not know the topic yet, so the error is
                // tolerated for a while.
                let deadline = self
                    .unknown_topic_deadline
                    .get_or_insert(Deadline::after(UNKNOWN_TOPIC_FOR));
                return if deadline.has_passed() {
                    Err(error.into())
                } else {
                    Ok(())
                };
            }
            result => result?,
        };
        if topic.id != self.topic.id {
            return Err(ExportError::TopicIdMismatch(
                self.sink.output_dir.dir.clone(),
            ));
        }
        if self.options.follows {
            self.sink
                .add_partitions(topic.partitions.len(), topic.id.unwrap_or_default())?;
            self.states
                .resize(self.sink.partitions.len(), FetchState::default());
        }

        let all_have_leaders = topic
            .partitions
            .iter()
            .all(|partition| partition.leader.is_some());
        // An election is in progress if a leader is missing, so the next refresh comes sooner.
        self.metadata_deadline = Deadline::after(if all_have_leaders {
            METADATA_EVERY
        } else {
            WAIT
        });
        self.topic = topic;
        self.unknown_topic_deadline = None;
        Ok(())
    }

    /// Sends a request to each leader that has none in flight: OffsetForLeaderEpoch if one of its
    /// partitions has a new leader epoch, and Fetch otherwise.
    ///
    /// On a new connection, the fetch starts at the last exported record, to verify that the log
    /// still has it.
    fn send_requests(&mut self) {
        let mut by_node: BTreeMap<i32, Vec<(usize, i32, i32)>> = BTreeMap::new();
        for (index, partition) in self
            .topic
            .partitions
            .iter()
            .take(self.states.len())
            .enumerate()
        {
            if let Some(node) = partition
                .leader
                .filter(|leader| !self.busy_nodes.contains(leader))
                && !self.states[index].is_in_flight
                && !self.is_done(index)
            {
                let epoch = partition.leader_epoch.map_or(-1, |epoch| epoch.0);
                by_node
                    .entry(node)
                    .or_default()
                    .push((index, partition.id, epoch));
            }
        }
        for (node, mut partitions) in by_node {
            // A response fills up in the order of the request, so the least recently served
            // partition comes first.
            partitions.sort_by_key(|&(index, ..)| self.states[index].last_served);
            let mut epoch_checks = Vec::new();
            let mut fetches = Vec::new();
            for &(index, partition, current_leader_epoch) in &partitions {
                let cursor = self.sink.partitions[index].cursor;
                let state = &mut self.states[index];
                let previous_node = state.last_node.replace(node);
                state.is_log_verified &= previous_node == Some(node);
                let last_exported = if state.is_log_verified {
                    None
                } else {
                    cursor.last_record.map(|(offset, _)| offset)
                };
                state.is_verifying = !state.is_log_verified;

                match cursor.leader_epoch {
                    Some(leader_epoch)
                        if self.states[index].validated_epoch != Some(current_leader_epoch) =>
                    {
                        epoch_checks.push(OffsetForLeaderPartition {
                            partition,
                            current_leader_epoch,
                            leader_epoch,
                        });
                    }
                    _ => fetches.push(FetchPartition {
                        partition,
                        current_leader_epoch,
                        fetch_offset: last_exported.unwrap_or(cursor.next_offset),
                        partition_max_bytes: FETCH_PARTITION_BYTES,
                        ..FetchPartition::default()
                    }),
                }
                self.states[index].is_in_flight = true;
            }

            self.busy_nodes.insert(node);
            let cluster = self.cluster.clone();
            let topic = self.topic.clone();
            let mode = requests::FetchMode {
                is_following: self.options.follows,
                is_throttled: self.throttling_nodes.contains_key(&node),
            };
            let is_verifying = partitions
                .iter()
                .any(|&(index, ..)| self.states[index].is_verifying);
            let max_wait = if is_verifying { Duration::ZERO } else { WAIT };
            let open_connection = self.connections.remove(&node);
            self.in_flight.spawn(async move {
                let response = async {
                    let connection = match open_connection {
                        Some(connection) => connection,
                        None => cluster.connect_to_node(node).await?,
                    };
                    let response = if epoch_checks.is_empty() {
                        requests::fetch(&cluster, &connection, &topic, fetches, mode, max_wait)
                            .await
                    } else {
                        requests::fetch_epoch_ends(&connection, &topic, epoch_checks).await
                    };
                    Ok((connection, response?))
                };
                let response = response.await;
                (
                    node,
                    partitions
                        .iter()
                        .map(|&(index, _, epoch)| (index, epoch))
                        .collect(),
                    response,
                )
            });
        }
    }

    /// Handles one partition of a fetch response, and passes its batches to the sink, which writes
    /// the files. `is_response_empty` says that no partition in the response has records.
    ///
    /// The first fetch on a connection goes back to the last exported record. Its batches are used
    /// to verify that the log was not truncated and rewritten.
    async fn handle_partition_data(
        &mut self,
        partition: usize,
        data: &PartitionData,
        is_response_empty: bool,
        schemas: &impl SchemaSource,
    ) -> Result<(), ExportError> {
        match check_error_code("Fetch", &self.topic_partition(partition), data.error_code) {
            Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                return self.handle_out_of_range(partition).await;
            }
            other => other?,
        }

        let bytes = record_bytes(data);
        let cursor = self.sink.partitions[partition].cursor;
        if self.states[partition].is_verifying {
            if cursor.last_record.is_some() && data.high_watermark < cursor.next_offset {
                return self.handle_out_of_range(partition).await;
            }
            // The other partitions may have filled the response, so verify with the next fetch. If
            // the whole response is empty, compaction has removed the last exported record.
            if bytes.is_empty() && !is_response_empty && cursor.last_record.is_some() {
                return Ok(());
            }
            self.verify_log(partition, &bytes).await?;
        }

        self.states[partition].log_reaches_cursor = true;
        if !bytes.is_empty() {
            self.fetch_sequence += 1;
            self.states[partition].last_served = self.fetch_sequence;
            let aborted = data.aborted_transactions.as_deref().unwrap_or_default();
            self.sink
                .write_batches(partition, &bytes, aborted, schemas)
                .await?;
        }
        Ok(())
    }

    /// Handles OFFSET_OUT_OF_RANGE for a partition. If the next offset to export is beyond the
    /// log's end, the log was truncated. If it is below the log's start, retention has deleted
    /// records: that is an error, unless `--skip-missing` allows the gap.
    async fn handle_out_of_range(&mut self, partition: usize) -> Result<(), ExportError> {
        let find_offset = async |spec| {
            let offsets =
                self.list_offset_values(partition..partition + 1, spec, Isolation::ReadUncommitted);
            offsets
                .await
                .map(|offsets| offsets.first().copied().unwrap_or(0))
        };
        let log_start = find_offset(OffsetSpec::Earliest).await?;
        let log_end = find_offset(OffsetSpec::Latest).await?;
        let topic_partition = self.topic_partition(partition);
        let next_offset = self.sink.partitions[partition].cursor.next_offset;

        if next_offset > log_end {
            return Err(self.truncation_error(partition, log_end).await);
        } else if next_offset >= log_start {
            // The next offset is valid. Either the fetch went back to the last exported record,
            // which retention has deleted: then forget that record. Or the leader has changed: then
            // wait and retry.
            let last_record = &mut self.sink.partitions[partition].cursor.last_record;
            let deleted_record = last_record.take_if(|(offset, _)| *offset < log_start);
            if deleted_record.is_none() {
                sleep(WAIT).await;
            }
        } else if self.options.skips_missing {
            tracing::warn!(partition = %topic_partition, from = next_offset, to = log_start, "skipping deleted records");
            self.sink.progress.skipped += log_start.abs_diff(next_offset);
            // The skipped records may have had any timestamp up to now, which the truncation check
            // must allow for.
            self.sink
                .raise_max_timestamp(partition, self.cluster.env().clock.wall_ms());
            self.sink.advance_cursor(partition, log_start, None);
        } else {
            return Err(ExportError::RecordsExpired {
                place: topic_partition,
                next: next_offset,
                start: log_start,
            });
        }
        Ok(())
    }
}
