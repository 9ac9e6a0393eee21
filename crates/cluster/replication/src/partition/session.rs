//! The fetch session in which one follower reads from all leaders on this node.
//!
//! The follower reports a partition once, and later only if its position changed. The partitions
//! know where each follower is ([`super::leading`]). The session has the queue of those with
//! something to send: a response costs what has changed, and not what exists.
//!
//! Records and errors trigger a response. A new high watermark or log start does not: it travels
//! with the next response.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use client::ReplicaPosition;
use env::clock::sleep;
use log::DiskWait;
use metadata::{NodeId, TopicId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use uuid::Uuid;

use super::Partition;
use super::context::ReplicationContext;
use super::response::{FollowerFetchError, FollowerResponse, ReadLimit, ReadOutcome};

/// The first wait before a partition is looked up again that this node does not have yet. It
/// doubles.
const LOOKUP_BACKOFF_MIN: Duration = Duration::from_millis(5);

/// Looks up a partition of this node.
pub type PartitionLookup<'a> = &'a (dyn Fn(TopicId, i32) -> Option<Arc<Partition>> + Sync);

/// The fetch session of one follower.
#[derive(Debug)]
pub(crate) struct FetchSession {
    node: NodeId,
    broker_epoch: i64,
    queues: Mutex<SessionQueues>,
    /// A queue has grown, or the session is closed.
    wakeup: Notify,
}

#[derive(Debug, Default)]
struct SessionQueues {
    is_closed: bool,
    /// Partitions with records or errors to send. May contain one twice.
    ready: VecDeque<Arc<Partition>>,
    /// Partitions that wait for the throttle, first in, first out.
    throttled: VecDeque<Arc<Partition>>,
    /// Some of the offset updates must not wait for the next response.
    has_urgent_offset_update: bool,
    /// Partitions whose high watermark or log start changed.
    offset_updates: Vec<Weak<Partition>>,
    /// Positions in partitions that this node does not have yet. The follower may be the first to
    /// know a new topic.
    unknown_positions: Vec<ReplicaPosition>,
    /// Positions in partitions that this node no longer has.
    rejected_positions: Vec<ReplicaPosition>,
}

impl FetchSession {
    pub fn new(node: NodeId, broker_epoch: i64) -> Arc<FetchSession> {
        Arc::new(FetchSession {
            node,
            broker_epoch,
            queues: Mutex::default(),
            wakeup: Notify::new(),
        })
    }

    pub fn is_closed(&self) -> bool {
        self.queues.lock().is_closed
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn broker_epoch(&self) -> i64 {
        self.broker_epoch
    }

    /// Queues a partition that has records or an error for the follower, and wakes the task that
    /// builds the next response.
    pub fn mark_ready(&self, partition: &Arc<Partition>) {
        let mut queues = self.queues.lock();
        if !queues.is_closed {
            queues.ready.push_back(partition.clone());
            drop(queues);
            self.wakeup.notify_one();
        }
    }

    /// Queues this partition's high watermark and log start for the next response. Returns false if
    /// the session is closed.
    pub fn add_offset_update(&self, partition: &Weak<Partition>) -> bool {
        let mut queues = self.queues.lock();
        if !queues.is_closed {
            queues.offset_updates.push(partition.clone());
        }
        !queues.is_closed
    }

    /// Queues an error for a position in a replica that is gone. The follower gets it with the next
    /// response.
    pub fn reject_position(&self, position: ReplicaPosition) {
        self.queues.lock().rejected_positions.push(position);
        self.wakeup.notify_one();
    }

    /// Sends the offset updates at once, without waiting for records.
    pub fn flush_offset_updates(&self) {
        let was_urgent = std::mem::replace(&mut self.queues.lock().has_urgent_offset_update, true);
        if !was_urgent {
            self.wakeup.notify_one();
        }
    }

    /// Moves the first throttled partition to the front of the ready queue, if the replication
    /// throttle allows more bytes.
    fn release_throttled(&self, context: &ReplicationContext) {
        let mut queues = self.queues.lock();
        if !queues.throttled.is_empty()
            && context
                .leader_throttle
                .delay(context.env.clock.monotonic())
                .is_zero()
            && let Some(partition) = queues.throttled.pop_front()
        {
            queues.ready.push_front(partition);
        }
    }

    /// Applies a report of the follower: detaches it from the `forgotten` partitions (topic id and
    /// index), and records its new fetch positions.
    pub fn apply_report(
        self: &Arc<Self>,
        forgotten: &[(Uuid, i32)],
        positions: Vec<ReplicaPosition>,
        find_partition: PartitionLookup<'_>,
    ) {
        for &(topic_id, index) in forgotten {
            if let Some(partition) = find_partition(TopicId(topic_id), index) {
                // No position has a higher serial number, so this always detaches.
                partition.detach_follower(self, u64::MAX);
            }
        }

        if positions.is_empty() {
            return;
        }
        let has_unknown = self.attach_positions(positions, find_partition);
        if has_unknown {
            // The task that builds the next response has to look up the unknown partitions again.
            self.wakeup.notify_one();
        }
    }

    /// Hands the follower's fetch positions to their partitions, together with earlier ones whose
    /// partition was unknown. Keeps those whose partition this node does not have yet, and returns
    /// whether there are any.
    fn attach_positions(
        self: &Arc<Self>,
        positions: Vec<ReplicaPosition>,
        find_partition: PartitionLookup<'_>,
    ) -> bool {
        let mut unattached = std::mem::take(&mut self.queues.lock().unknown_positions);
        unattached.extend(positions);
        unattached.retain(|position| {
            match find_partition(TopicId(position.topic_id), position.partition) {
                Some(partition) => {
                    partition.attach_follower(self, *position);
                    false
                }
                None => true,
            }
        });
        if unattached.is_empty() {
            return false;
        }

        self.queues.lock().unknown_positions.extend(unattached);
        true
    }

    fn has_unknown_partitions(&self) -> bool {
        !self.queues.lock().unknown_positions.is_empty()
    }

    /// Gives up waiting for the partitions that this node does not have yet. The follower gets an
    /// error for each.
    fn reject_unknown_partitions(&self) {
        let queues = &mut *self.queues.lock();
        queues
            .rejected_positions
            .append(&mut queues.unknown_positions);
    }

    /// Takes the error responses for the partitions that this node does not have.
    fn take_rejections(&self) -> Vec<FollowerResponse> {
        let positions = std::mem::take(&mut self.queues.lock().rejected_positions);
        let to_error = |position| FollowerResponse {
            position,
            outcome: Err(FollowerFetchError::UnknownPartition),
        };
        positions.into_iter().map(to_error).collect()
    }

    /// Closes the session, drops its queues, and wakes the tasks that wait to build a response.
    pub fn close(&self) {
        let mut queues = self.queues.lock();
        let closed = SessionQueues {
            is_closed: true,
            ..SessionQueues::default()
        };
        let old_queues = std::mem::replace(&mut *queues, closed);
        // The old queues are dropped outside the lock, because that may drop partitions.
        drop(queues);
        drop(old_queues);
        self.wakeup.notify_waiters();
        // Leaves a permit for a task that is about to wait.
        self.wakeup.notify_one();
    }

    /// Builds the next response to the follower, of about `bytes_max` bytes at most. Waits until
    /// there is something to send, or until the future `deadline` completes. Until then, it keeps
    /// looking up the partitions that this node does not have yet. Returns `None` if the session is
    /// closed.
    pub async fn next_response(
        self: &Arc<Self>,
        context: &ReplicationContext,
        bytes_max: usize,
        deadline: impl Future<Output = ()>,
        find_partition: PartitionLookup<'_>,
    ) -> Option<Vec<FollowerResponse>> {
        let mut deadline = pin!(deadline);
        let mut is_past_deadline = false;
        let mut has_unknown = self.attach_positions(Vec::new(), find_partition);
        let mut lookup_backoff = LOOKUP_BACKOFF_MIN;

        loop {
            self.release_throttled(context);
            let mut responses = self.read_ready_partitions(bytes_max).await;
            let SessionQueues {
                is_closed,
                has_urgent_offset_update: is_urgent,
                ..
            } = *self.queues.lock();
            if is_closed {
                return None;
            }
            if is_past_deadline {
                self.reject_unknown_partitions();
            }
            responses.extend(self.take_rejections());
            if is_past_deadline || is_urgent || !responses.is_empty() {
                responses.extend(self.take_offset_updates());
                return Some(responses);
            }

            let has_throttled = !self.queues.lock().throttled.is_empty();
            let throttle_delay =
                async { sleep(context.leader_throttle.delay(context.env.clock.monotonic())).await };
            tokio::select! {
                () = self.wakeup.notified() => has_unknown = self.has_unknown_partitions(),
                () = &mut deadline => is_past_deadline = true,
                () = throttle_delay, if has_throttled => {}
                () = async { sleep(lookup_backoff).await }, if has_unknown => {
                    lookup_backoff *= 2;
                    has_unknown = self.attach_positions(Vec::new(), find_partition);
                }
            }
        }
    }

    /// Reads the ready partitions for the follower, up to `bytes_max`. Those that would block on
    /// the disk are read on a blocking thread.
    async fn read_ready_partitions(self: &Arc<Self>, bytes_max: usize) -> Vec<FollowerResponse> {
        let mut builder = ResponseBuilder {
            responses: Vec::new(),
            bytes_left: bytes_max,
        };
        let mut needs_disk = Vec::new();
        while builder.bytes_left > 0 {
            let Some(partition) = self.queues.lock().ready.pop_front() else {
                break;
            };
            match builder.add_partition(self, &partition, DiskWait::Never) {
                AddOutcome::Done => {}
                AddOutcome::WouldBlock => needs_disk.push(partition),
                AddOutcome::ResponseFull => {
                    self.queues.lock().ready.push_front(partition);
                    break;
                }
            }
        }

        if needs_disk.is_empty() {
            return builder.responses;
        }

        let session = self.clone();
        let read = env::blocking(move || {
            // Partitions that need the disk get a byte limit of their own, or they would starve
            // beside a busy partition.
            let mut responses = std::mem::take(&mut builder.responses);
            builder.bytes_left = bytes_max;
            for partition in needs_disk {
                let is_full = builder.bytes_left == 0;
                if is_full
                    || builder.add_partition(&session, &partition, DiskWait::Allowed)
                        != AddOutcome::Done
                {
                    session.queues.lock().ready.push_front(partition);
                }
            }
            responses.append(&mut builder.responses);
            responses
        });
        // An error means that the runtime is stopping.
        read.await.unwrap_or_default()
    }

    /// Takes the responses that only carry a new high watermark or log start to the follower.
    fn take_offset_updates(self: &Arc<Self>) -> Vec<FollowerResponse> {
        let offset_updates = {
            let mut queues = self.queues.lock();
            queues.has_urgent_offset_update = false;
            std::mem::take(&mut queues.offset_updates)
        };
        offset_updates
            .iter()
            .filter_map(|partition| partition.upgrade()?.take_offset_update(self))
            .collect()
    }
}

/// A response that is being put together.
struct ResponseBuilder {
    responses: Vec<FollowerResponse>,
    bytes_left: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AddOutcome {
    Done,
    ResponseFull,
    WouldBlock,
}

impl ResponseBuilder {
    /// Reads one partition for the follower of `session`, and adds the result if it fits. A
    /// throttled partition goes to the session's throttled queue instead.
    fn add_partition(
        &mut self,
        session: &Arc<FetchSession>,
        partition: &Arc<Partition>,
        wait: DiskWait,
    ) -> AddOutcome {
        // The first batch of a response may exceed the limit, or a large one would never be sent.
        let limit = ReadLimit {
            bytes_max: self.bytes_left,
            at_least_one: self.responses.is_empty(),
        };
        match partition.read_for_follower(session, limit, wait) {
            ReadOutcome::Response(response) => {
                let len = response
                    .outcome
                    .as_ref()
                    .map_or(0, |records| records.slice.len());
                self.bytes_left = self.bytes_left.saturating_sub(len);
                self.responses.push(response);
                AddOutcome::Done
            }
            ReadOutcome::Nothing => AddOutcome::Done,
            ReadOutcome::Throttled => {
                let mut queues = session.queues.lock();
                if !queues.is_closed {
                    queues.throttled.push_back(partition.clone());
                }
                drop(queues);
                session.wakeup.notify_one();
                AddOutcome::Done
            }
            ReadOutcome::ResponseFull => AddOutcome::ResponseFull,
            ReadOutcome::WouldBlock => AddOutcome::WouldBlock,
        }
    }
}
