//! The partitions that a fetcher replicates from one leader, and which of their positions have to
//! be reported or acknowledged.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use client::{ReplicaFetchError, ReplicaPartitionResponse, ReplicaPosition, ReplicaRecords};
use env::clock::Deadline;
use log::DiskWait;
use metadata::NodeId;
use records::Offset;
use uuid::Uuid;

use super::frames::{PartitionAck, StreamPosition};
use crate::partition::context::{FetcherTask, ReplicationContext};
use crate::partition::{FetchOutcome, NextFetch, Partition};
use crate::throttle::throttled_bytes;

/// Responses with more bytes are appended by a thread that may block. Copying and checking a
/// megabyte takes too long for a thread that serves connections.
const INLINE_BYTES_MAX: usize = 256 * 1024;
/// How long to wait before a position is reported again after something failed.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(100);

/// A topic id and a partition index.
type PartitionKey = (Uuid, i32);

/// The partitions that a fetcher replicates from one leader.
#[derive(Debug)]
pub(super) struct FollowedPartitions {
    leader: NodeId,
    partitions: HashMap<PartitionKey, FollowedPartition>,
    /// Positions to report.
    unreported: BTreeSet<PartitionKey>,
    /// Positions to report once their records are stored.
    syncing: BTreeSet<PartitionKey>,
    /// Positions to report after a moment, because something failed.
    awaiting_retry: BTreeSet<PartitionKey>,
    retry_at: Option<Deadline>,
    /// Positions to report when the throttle allows it, first in, first out.
    throttled: VecDeque<PartitionKey>,
    /// Partitions that are no longer fetched, which the leader has yet to hear.
    forgotten: Vec<PartitionKey>,
    /// Partitions with streamed batches or a log start that are not acknowledged yet.
    unacknowledged: BTreeSet<PartitionKey>,
    /// Batches were appended since the last report.
    has_unreported_writes: bool,
    /// The last acknowledgements named only written batches, so the disk may have stalled.
    is_sync_late: bool,
    /// The serial number of the position that was reported last.
    last_serial: u64,
    context: Arc<ReplicationContext>,
}

/// A partition that a fetcher replicates, and how far it is.
#[derive(Debug)]
struct FollowedPartition {
    partition: Arc<Partition>,
    /// The position that was reported last, moved past the batches that were streamed since.
    position: Option<ReplicaPosition>,
    /// The leader's responses to that position still apply.
    accepts_responses: bool,
    /// The leader knows that all records below this offset are stored.
    acked_stored_end: Offset,
    /// The leader knows that all records below this offset are written.
    acked_written_end: Offset,
    /// The leader knows that this log start is stored.
    acked_log_start: Offset,
    /// The replica began empty, and has not caught up yet.
    is_new_replica: bool,
    /// While the replica is throttled: the leader's high watermark in the last response.
    throttled_high_watermark: Option<Offset>,
    /// The bytes that the throttle was charged in advance for the next response.
    prepaid_bytes: u64,
}

/// What the leader has sent for one partition.
struct FetchedPartition {
    partition: Arc<Partition>,
    position: ReplicaPosition,
    records: ReplicaRecords,
    streams_more: bool,
}

impl FetchedPartition {
    fn apply(&self, wait: DiskWait) -> FetchOutcome {
        self.partition
            .apply_fetch_response(&self.position, &self.records, wait)
    }
}

impl FollowedPartitions {
    pub fn new(leader: NodeId, context: Arc<ReplicationContext>) -> FollowedPartitions {
        FollowedPartitions {
            leader,
            partitions: HashMap::new(),
            unreported: BTreeSet::new(),
            syncing: BTreeSet::new(),
            awaiting_retry: BTreeSet::new(),
            retry_at: None,
            forgotten: Vec::new(),
            unacknowledged: BTreeSet::new(),
            has_unreported_writes: false,
            is_sync_late: false,
            last_serial: 0,
            throttled: VecDeque::new(),
            context,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    pub fn has_unreported(&self) -> bool {
        !self.unreported.is_empty()
    }

    /// Whether streamed batches were appended that the leader has not heard of.
    pub fn has_unreported_writes(&self) -> bool {
        self.has_unreported_writes
    }

    /// Whether batches were reported as written, and none has been stored since.
    pub fn is_sync_late(&self) -> bool {
        self.is_sync_late
    }

    pub fn has_retries(&self) -> bool {
        !self.awaiting_retry.is_empty()
    }

    /// Does what the partitions have asked of their fetcher.
    pub fn apply_tasks(&mut self, tasks: Vec<FetcherTask>) {
        for task in tasks {
            match task {
                FetcherTask::Update(partition) => self.update_partition(partition),
                FetcherTask::AcknowledgeLogStart(partition) => {
                    self.unacknowledged.insert(partition_key(&partition));
                }
            }
        }
    }

    /// Fetches a partition from a new position if it follows this fetcher's leader, and stops
    /// fetching it otherwise.
    fn update_partition(&mut self, partition: Arc<Partition>) {
        let key = partition_key(&partition);
        if !partition.follows(self.leader) {
            return self.remove_partition(key);
        }
        self.unreported.insert(key);
        self.partitions.entry(key).or_insert(FollowedPartition {
            partition,
            position: None,
            accepts_responses: false,
            acked_stored_end: Offset::ZERO,
            acked_written_end: Offset::ZERO,
            acked_log_start: Offset::ZERO,
            is_new_replica: false,
            throttled_high_watermark: None,
            prepaid_bytes: 0,
        });
    }

    /// Stops fetching a partition. If the leader has a position for it, the next report tells it to
    /// forget that.
    fn remove_partition(&mut self, key: PartitionKey) {
        for keys in [
            &mut self.unreported,
            &mut self.syncing,
            &mut self.awaiting_retry,
        ] {
            keys.remove(&key);
        }
        let removed = self.partitions.remove(&key);
        if removed.is_some_and(|followed| followed.position.is_some()) {
            self.forgotten.push(key);
        }
    }

    /// Prepares for a new fetch session, in which the leader knows nothing: the positions of all
    /// partitions have to be reported again.
    pub fn reset_for_new_session(&mut self) {
        self.unreported = self.partitions.keys().copied().collect();
        self.syncing.clear();
        self.awaiting_retry.clear();
        self.forgotten.clear();
        self.throttled.clear();
        self.unacknowledged.clear();
    }

    /// Queues the partitions whose fetch has failed for the next report, once the retry delay has
    /// passed. Starts that delay if it is not running.
    pub fn release_retries(&mut self) {
        if self.awaiting_retry.is_empty() {
            self.retry_at = None;
            return;
        }
        let retry_at = self
            .retry_at
            .get_or_insert_with(|| Deadline::after(RETRY_AFTER));
        if retry_at.has_passed() {
            self.unreported.append(&mut self.awaiting_retry);
            self.retry_at = None;
        }
    }

    /// Queues throttled partitions for the next fetch, as far as the replication throttle allows.
    /// Returns the time until it allows more, or `None` if no partition waits.
    pub fn release_throttled(&mut self) -> Option<Duration> {
        let throttle = &self.context.follower_throttle;
        while let Some(&key) = self.throttled.front() {
            let now = self.context.env.clock.monotonic();
            let delay = throttle.delay(now);
            if !delay.is_zero() {
                return Some(delay);
            }

            self.throttled.pop_front();
            if let Some(followed) = self.partitions.get_mut(&key) {
                // Charges the throttle in advance, or it would release all partitions at once.
                let chunk_bytes = throttle.chunk_bytes();
                let prepaid = std::mem::replace(&mut followed.prepaid_bytes, chunk_bytes);
                throttle.charge(chunk_bytes, prepaid, now);
                self.unreported.insert(key);
            }
        }
        None
    }

    /// Charges the replication throttle for a response that was appended. Returns whether the
    /// partition's next fetch has to wait for the throttle, because the replica is throttled and
    /// still behind.
    fn charge_throttle(&mut self, key: PartitionKey, records: &ReplicaRecords) -> bool {
        let high_watermark = records.high_watermark;
        let Some(followed) = self.partitions.get_mut(&key) else {
            return false;
        };
        let Some(position) = followed.position else {
            return false;
        };

        // A replica counts as new from a fetch with an empty log until it has caught up.
        followed.is_new_replica |= position.offset == position.log_start;
        if !followed.is_new_replica
            && followed.prepaid_bytes == 0
            && !followed.partition.is_follower_throttled()
        {
            return false;
        }

        let log_end = followed
            .partition
            .log_if_open()
            .map_or(position.offset, |log| log.log_end());
        let is_throttled = if followed.is_new_replica {
            followed.partition.is_new_follower_throttled()
        } else {
            followed.partition.is_follower_throttled()
        };
        let is_behind = log_end < high_watermark;
        let newly_committed = followed
            .throttled_high_watermark
            .map_or(0, |previous| high_watermark - previous);
        let is_charged = is_throttled && (followed.throttled_high_watermark.is_some() || is_behind);
        let bytes = if is_charged {
            throttled_bytes(
                records.batches.len(),
                log_end - position.offset,
                newly_committed,
            )
        } else {
            0
        };
        let prepaid = std::mem::take(&mut followed.prepaid_bytes);
        let throttle = &self.context.follower_throttle;
        let now = self.context.env.clock.monotonic();
        throttle.charge(bytes, prepaid, now);

        let budget = followed.partition.storage().dir.disk_budget();
        budget.record_background_append(bytes, now);
        throttle.add_pause(budget.pause_after_write(bytes, now), now);

        followed.is_new_replica &= is_behind;
        followed.throttled_high_watermark = (is_throttled && is_behind).then_some(high_watermark);
        followed.throttled_high_watermark.is_some()
    }

    /// Takes the fetch positions to report to the leader now, and the partitions that are no longer
    /// fetched. Logs that have to be opened for that are opened on a blocking thread.
    pub async fn take_positions(&mut self) -> (Vec<ReplicaPosition>, Vec<PartitionKey>) {
        // Their sync may have finished since the last report.
        self.unreported.append(&mut self.syncing);
        let mut positions = Vec::new();
        let mut needs_disk = Vec::new();
        for key in std::mem::take(&mut self.unreported) {
            let Some(followed) = self.partitions.get_mut(&key) else {
                continue;
            };
            followed.accepts_responses = false;
            match followed
                .partition
                .next_fetch_position(self.leader, DiskWait::Never)
            {
                NextFetch::WouldBlock => needs_disk.push((key, followed.partition.clone())),
                next => self.add_position(key, next, &mut positions),
            }
        }

        if !needs_disk.is_empty() {
            let leader = self.leader;
            let read = env::blocking(move || {
                needs_disk
                    .into_iter()
                    .map(|(key, partition)| {
                        (
                            key,
                            partition.next_fetch_position(leader, DiskWait::Allowed),
                        )
                    })
                    .collect::<Vec<_>>()
            });

            for (key, next) in self.join_blocking(read).await {
                self.add_position(key, next, &mut positions);
            }
        }
        (positions, std::mem::take(&mut self.forgotten))
    }

    /// Takes the acknowledgements for the streamed batches that were written or stored since the
    /// last call. A partition stays in `unacknowledged` while more of its batches wait for a sync.
    pub fn take_acks(&mut self) -> Vec<PartitionAck> {
        let mut acks = Vec::new();
        let mut has_stored_any = false;
        self.unacknowledged.retain(|key| {
            let Some(followed) = self
                .partitions
                .get_mut(key)
                .filter(|followed| followed.accepts_responses)
            else {
                return false;
            };
            let Some(position) = followed.position else {
                return false;
            };
            let Some(ack) = followed.partition.build_ack(&position) else {
                // The log has changed or failed, so the leader needs a new position instead.
                self.unreported.insert(*key);
                return false;
            };

            let has_stored_more = ack.stored_end > followed.acked_stored_end;
            has_stored_any |= has_stored_more;
            if has_stored_more
                || ack.written_end > followed.acked_written_end
                || ack.log_start > followed.acked_log_start
            {
                followed.acked_log_start = ack.log_start;
                followed.acked_stored_end = ack.stored_end;
                followed.acked_written_end = ack.written_end;
                acks.push(PartitionAck::new(&position, ack));
            }
            ack.stored_end < position.offset
        });

        self.has_unreported_writes = false;
        self.is_sync_late = !has_stored_any && !self.unacknowledged.is_empty();
        acks
    }

    /// Requests a sync of the unacknowledged batches. None was requested if their topic had
    /// `durability=relaxed` when they arrived.
    pub fn flush_unacknowledged(&self) {
        for followed in self
            .unacknowledged
            .iter()
            .filter_map(|key| self.partitions.get(key))
        {
            followed.partition.request_sync();
        }
    }

    /// Gives a partition's fetch position the next serial number, which the leader's responses
    /// repeat, and adds it to `positions`. A partition that has no position now waits for its sync
    /// or a retry, or is removed.
    fn add_position(
        &mut self,
        key: PartitionKey,
        next: NextFetch,
        positions: &mut Vec<ReplicaPosition>,
    ) {
        match next {
            NextFetch::Ready(mut position) => {
                if let Some(followed) = self.partitions.get_mut(&key) {
                    // A throttled replica fetches in small chunks.
                    if followed.throttled_high_watermark.is_some() {
                        position.bytes_max =
                            i32::try_from(self.context.follower_throttle.chunk_bytes())
                                .unwrap_or(position.bytes_max);
                    }
                    self.last_serial += 1;
                    position.serial = self.last_serial;
                    followed.position = Some(position);
                    followed.accepts_responses = true;
                    followed.acked_stored_end = position.offset;
                    followed.acked_written_end = position.offset;
                    followed.acked_log_start = position.log_start;
                }
                positions.push(position);
            }
            NextFetch::Syncing => {
                self.syncing.insert(key);
            }
            NextFetch::RetryLater | NextFetch::WouldBlock => {
                self.awaiting_retry.insert(key);
            }
            NextFetch::NotFollowing => self.remove_partition(key),
        }
    }

    /// Applies the leader's response for each partition: appends, truncates or schedules a retry.
    /// Small responses are applied on this thread, and the rest on a blocking one. The appends
    /// share a sync.
    pub async fn apply_responses(
        &mut self,
        responses: Vec<(ReplicaPartitionResponse, StreamPosition)>,
    ) {
        let total_bytes: usize = responses
            .iter()
            .flat_map(|(response, _)| &response.outcome)
            .map(|records| records.batches.len())
            .sum();
        let mut applied_inline: Vec<Arc<Partition>> = Vec::new();
        let mut deferred = BTreeMap::new();

        for (response, stream_position) in responses {
            let key = (response.topic_id, response.partition);
            if deferred.contains_key(&key) {
                // An earlier response for this partition has to be applied first.
                for partition in applied_inline.drain(..) {
                    partition.start_sync();
                }
                self.apply_on_blocking_thread(std::mem::take(&mut deferred))
                    .await;
            }
            let Some(fetched) = self.match_response(response, stream_position) else {
                continue;
            };

            let outcome = if total_bytes > INLINE_BYTES_MAX {
                FetchOutcome::WouldBlock
            } else {
                fetched.apply(DiskWait::Never)
            };
            match outcome {
                FetchOutcome::WouldBlock => _ = deferred.insert(key, fetched),
                FetchOutcome::Unchanged => {}
                outcome => {
                    self.schedule_next_fetch(&fetched, outcome);
                    applied_inline.push(fetched.partition);
                }
            }
        }

        for partition in &applied_inline {
            partition.start_sync();
        }
        if !deferred.is_empty() {
            self.apply_on_blocking_thread(deferred).await;
        }
    }

    /// Pairs the leader's response for one partition with that partition and its fetch position.
    /// `None` if the response is outdated, does not begin at the log end, or is an error. In the
    /// last two cases, the position is reported again.
    fn match_response(
        &mut self,
        response: ReplicaPartitionResponse,
        stream_position: StreamPosition,
    ) -> Option<FetchedPartition> {
        let key = (response.topic_id, response.partition);
        let followed = self.partitions.get_mut(&key)?;
        let position = followed.position?;
        if !followed.accepts_responses || stream_position.serial != position.serial {
            return None;
        }

        match response.outcome {
            Ok(records) if stream_position.fetch_offset == position.offset => {
                return Some(FetchedPartition {
                    partition: followed.partition.clone(),
                    position,
                    records,
                    streams_more: stream_position.streams_more,
                });
            }
            Ok(_) => _ = self.unreported.insert(key),
            // One of the two nodes does not have the newest metadata yet.
            Err(ReplicaFetchError::NotLeader) => _ = self.awaiting_retry.insert(key),
            Err(error) => {
                tracing::warn!(
                    topic = %followed.partition.id().topic, partition = response.partition, leader = %self.leader, fault = ?error,
                    "the leader cannot serve this partition; trying again"
                );
                self.awaiting_retry.insert(key);
            }
        }
        followed.accepts_responses = false;
        None
    }

    /// Applies fetched batches on a thread that may wait for the disk, and starts one sync for all
    /// of them.
    async fn apply_on_blocking_thread(
        &mut self,
        deferred: BTreeMap<PartitionKey, FetchedPartition>,
    ) {
        let task = env::blocking(move || {
            let outcomes = Vec::from_iter(
                deferred
                    .into_values()
                    .map(|fetched| (fetched.apply(DiskWait::Allowed), fetched)),
            );
            for (_, fetched) in &outcomes {
                fetched.partition.start_sync();
            }
            outcomes
        });
        for (outcome, fetched) in self.join_blocking(task).await {
            self.schedule_next_fetch(&fetched, outcome);
        }
    }

    /// Waits for blocking work. The result is empty if the runtime is stopping, or if the work has
    /// panicked, which stops the node.
    async fn join_blocking<T: 'static>(&self, work: env::Blocking<Vec<T>>) -> Vec<T> {
        work.await.unwrap_or_else(|error| {
            if error.is_panic() {
                self.context
                    .env
                    .supervisor
                    .fail(format!("cannot copy from node {}: {error}", self.leader));
            }
            Vec::new()
        })
    }

    /// Decides from the result of applying a response when the partition reports its next fetch
    /// position: at once, after the throttle or a retry delay, or not at all while the leader goes
    /// on streaming.
    fn schedule_next_fetch(&mut self, fetched: &FetchedPartition, outcome: FetchOutcome) {
        let key = partition_key(&fetched.partition);
        let has_moved = matches!(
            outcome,
            FetchOutcome::Appended { .. } | FetchOutcome::PositionChanged
        );
        let is_throttled = if has_moved {
            self.charge_throttle(key, &fetched.records)
        } else {
            false
        };
        let Some(followed) = self.partitions.get_mut(&key) else {
            return;
        };

        match outcome {
            _ if is_throttled => self.throttled.push_back(key),
            FetchOutcome::Appended { end, last_epoch } if fetched.streams_more => {
                followed.position = Some(ReplicaPosition {
                    offset: end,
                    last_epoch,
                    ..fetched.position
                });
                self.unacknowledged.insert(key);
                self.has_unreported_writes = true;
                return;
            }
            FetchOutcome::Unchanged => return,
            FetchOutcome::Appended { .. } | FetchOutcome::PositionChanged => {
                _ = self.unreported.insert(key);
            }
            FetchOutcome::RetryLater | FetchOutcome::WouldBlock => {
                _ = self.awaiting_retry.insert(key);
            }
            FetchOutcome::Stopped => {}
        }
        // Further responses to the old position no longer apply.
        followed.accepts_responses = false;
    }
}

fn partition_key(partition: &Partition) -> PartitionKey {
    (partition.id().topic_id.0, partition.id().index)
}
