//! Appends as an idempotent producer, so that a change of leader stores nothing twice.
//!
//! A partition has several slots. Each is a random producer id with one batch in flight, so its
//! batches arrive in order and the partition detects a duplicate. Callers that need an order wait
//! for each outcome.
//!
//! Small messages that arrive at the same moment are merged into one batch, which saves work for
//! the leader, every follower and every reader. No timer is involved: the first message waits only
//! for the tasks that are ready to run. A batch that cannot be merged and finds its partition idle
//! is sent in its caller's task, which saves two wake-ups.
//!
//! A batch is not retried after all its callers have stopped waiting, because their clients may
//! have sent newer messages since. To keep that true for each single message, messages are not
//! merged while their partition is unavailable.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker::{TopicId, TopicImage, TopicRef};
use bytes::Bytes;
use parking_lot::Mutex;
use records::{Batch, BatchBuilder, Codec, ProducerEpoch, ProducerId, Record, sequence};
use tokio::sync::oneshot;

use crate::error::{Error, Kind, Result, unavailable};
use crate::limits::{BATCHES_IN_FLIGHT_MAX, BLOCKED_AFTER};
use crate::request::Request;
use crate::router::{RequestDeadlines, Router};
use crate::stored::{Delivery, Response, TopicAndPartition};

/// For a larger message, the copy costs more than the write.
const MERGEABLE_BYTES_MAX: usize = 8 << 10;

/// A retry and a timer read a whole batch for one message, so batches stay small.
const MERGED_MESSAGES_MAX: usize = 32;

/// Appends batches for all clients of a node.
pub struct Producer {
    router: Arc<Router>,
    writers: Mutex<HashMap<(TopicId, i32), Arc<PartitionWriter>>>,
}

/// Queues, merges and sends the batches for one partition.
struct PartitionWriter {
    router: Arc<Router>,
    topic: TopicId,
    topic_partition: TopicAndPartition,
    state: Mutex<State>,
    /// An attempt has found the partition unavailable, and none has succeeded since.
    is_unavailable: AtomicBool,
}

#[derive(Default)]
struct State {
    queue: VecDeque<PendingAppend>,
    idle_slots: Vec<ProducerSlot>,
    busy_slots: usize,
    /// Whether a task has been started and is about to take the waiting appends.
    has_pending_sender: bool,
    /// When to next remove abandoned appends, while the partition is unavailable.
    next_purge_at: Duration,
}

/// The producer id, epoch and sequence number for the next batch of a slot.
#[derive(Clone, Copy)]
struct ProducerState {
    id: ProducerId,
    epoch: ProducerEpoch,
    next_sequence: i32,
}

/// `None` until the slot needs a producer id.
type ProducerSlot = Option<ProducerState>;

/// A slot that a caller uses in its own task. The guard returns the slot to its writer even if the
/// caller leaves.
struct SlotGuard<'a> {
    writer: &'a Arc<PartitionWriter>,
    slot: ProducerSlot,
}

impl Drop for SlotGuard<'_> {
    fn drop(&mut self) {
        self.writer
            .release_slot(&mut self.writer.state.lock(), self.slot.take());
    }
}

/// What the rejection of a batch tells its caller.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rejections {
    /// An earlier attempt may have stored the batch.
    MayBeStored,
    /// The batch is not stored. See [`Producer::append_with_definite_rejection`].
    Definite,
}

/// A caller's batch that waits for a slot.
struct PendingAppend {
    batch: Bytes,
    is_delayed: bool,
    /// The batch must not be merged with others.
    is_unmergeable: bool,
    rejections: Rejections,
    deadlines: RequestDeadlines,
    node_epoch: link::NodeEpoch,
    outcome_sender: oneshot::Sender<Result<Response>>,
}

impl PendingAppend {
    /// Whether the caller has stopped waiting for the outcome.
    fn is_abandoned(&self) -> bool {
        self.outcome_sender.is_closed()
    }

    fn can_share_batch_with(&self, other: &PendingAppend) -> bool {
        !self.is_unmergeable
            && !other.is_unmergeable
            && self.is_delayed == other.is_delayed
            && self.node_epoch == other.node_epoch
            && self.deadlines.is_unlimited() == other.deadlines.is_unlimited()
    }
}

/// The callers that wait for one batch, and their combined requirements.
#[derive(Clone, Copy)]
struct Callers<'a> {
    deadlines: RequestDeadlines,
    node_epoch: link::NodeEpoch,
    rejections: Rejections,
    /// Empty if the batch is sent in its caller's task.
    appends: &'a [PendingAppend],
}

impl Producer {
    pub(crate) fn new(router: Arc<Router>) -> Producer {
        Producer {
            router,
            writers: Mutex::default(),
        }
    }

    /// Appends a batch exactly once, and waits for all in-sync replicas. An attempt in flight
    /// continues if the future is dropped.
    pub fn append(
        &self,
        topic_partition: (&TopicImage, i32),
        batch: Bytes,
        delivery: Delivery,
        deadlines: RequestDeadlines,
    ) -> impl Future<Output = Result<Response>> {
        let is_delayed = delivery == Delivery::Delayed;
        let (topic, partition) = topic_partition;
        self.send_or_enqueue(
            topic,
            partition,
            batch,
            is_delayed,
            deadlines,
            Rejections::MayBeStored,
        )
    }

    /// Appends like [`Producer::append`], and guarantees that a rejected batch is not stored.
    ///
    /// The rejection of a retry becomes [`Kind::Unavailable`], because the first attempt may be
    /// stored. `batch` holds the bytes and whether they are delayed.
    pub fn append_with_definite_rejection(
        &self,
        topic_partition: (&TopicImage, i32),
        batch: (Bytes, bool),
        deadlines: RequestDeadlines,
    ) -> impl Future<Output = Result<Response>> {
        let (topic, partition) = topic_partition;
        let (batch, is_delayed) = batch;
        self.send_or_enqueue(
            topic,
            partition,
            batch,
            is_delayed,
            deadlines,
            Rejections::Definite,
        )
    }

    /// Appends a batch through the partition's writer, and waits for the outcome. `rejections` says
    /// whether a rejection has to guarantee that the batch is not stored.
    ///
    /// Small messages are queued, so that they can be merged into one batch. Any other batch is
    /// sent directly if a producer slot (a producer id for one batch in flight) is free and the
    /// partition is idle.
    async fn send_or_enqueue(
        &self,
        topic: &TopicImage,
        partition: i32,
        batch: Bytes,
        is_delayed: bool,
        deadlines: RequestDeadlines,
        rejections: Rejections,
    ) -> Result<Response> {
        let is_unmergeable = !is_small_message(&batch);
        let writer = self.writer(topic, partition);
        let node_epoch = self.router.link().epoch();

        if is_unmergeable
            && self.router.now() < deadlines.attempt_deadline
            && let Some(mut guard) = writer.take_slot_if_idle()
        {
            let callers = Callers {
                deadlines,
                node_epoch,
                rejections,
                appends: &[],
            };
            return Box::pin(writer.send(&mut guard.slot, batch, is_delayed, callers)).await;
        }

        let (outcome_sender, outcome_receiver) = oneshot::channel();
        writer.enqueue(PendingAppend {
            batch,
            is_delayed,
            is_unmergeable,
            rejections,
            deadlines,
            node_epoch,
            outcome_sender,
        });

        if deadlines.is_unlimited() {
            return outcome_receiver.await.map_err(unavailable)?;
        }
        let time_left = deadlines.attempt_deadline.saturating_sub(self.router.now());
        match env::clock::timeout(time_left, outcome_receiver).await {
            Some(received) => received.map_err(unavailable)?,
            None => {
                Err(Kind::TimedOut.error("the replicas of the partition did not answer in time"))
            }
        }
    }

    /// The writer of a partition, which is created on first use.
    fn writer(&self, topic: &TopicImage, partition: i32) -> Arc<PartitionWriter> {
        let mut writers = self.writers.lock();
        if let Some(writer) = writers.get(&(topic.id, partition)) {
            return writer.clone();
        }

        // Before the map grows, drop the writers of deleted topics.
        if writers.len() == writers.capacity() {
            let image = self.router.local.node.image();
            writers.retain(|(id, _), _| image.topic_by_id(*id).is_some());
        }

        let writer = Arc::new(PartitionWriter {
            router: self.router.clone(),
            topic: topic.id,
            topic_partition: (topic.name.clone(), partition),
            state: Mutex::default(),
            is_unavailable: AtomicBool::new(false),
        });
        writers.insert((topic.id, partition), writer.clone());
        writer
    }
}

impl PartitionWriter {
    /// Queues an append, and starts a sender for it if needed. While the partition is unavailable,
    /// it also drops from time to time the appends whose callers have stopped waiting, so that the
    /// queue stays bounded.
    fn enqueue(self: &Arc<Self>, append: PendingAppend) {
        let mut state = self.state.lock();
        if self.is_unavailable.load(Relaxed) && self.router.now() >= state.next_purge_at {
            state.next_purge_at = self.router.now() + BLOCKED_AFTER;
            state.queue.retain(|waiting| !waiting.is_abandoned());
        }

        state.queue.push_back(append);
        self.spawn_sender_if_needed(&mut state);
    }

    /// Spawns a task that sends the queued appends, unless one is about to take them or the limit
    /// of batches in flight is reached.
    ///
    /// Each batch in flight occupies one slot, which is a producer id.
    fn spawn_sender_if_needed(self: &Arc<Self>, state: &mut State) {
        let has_free_slot = state.busy_slots < BATCHES_IN_FLIGHT_MAX;
        if state.queue.is_empty() || state.has_pending_sender || !has_free_slot {
            return;
        }

        state.busy_slots += 1;
        state.has_pending_sender = true;
        let slot = state.idle_slots.pop().flatten();
        self.router
            .local
            .node
            .env
            .supervisor
            .spawn(self.clone().send_next_batch(slot));
    }

    /// Takes a producer slot (a producer id for one batch in flight), if no batch is in flight to
    /// the partition.
    fn take_slot_if_idle(self: &Arc<Self>) -> Option<SlotGuard<'_>> {
        let mut state = self.state.lock();
        if state.busy_slots > 0 {
            return None;
        }
        state.busy_slots = 1;
        Some(SlotGuard {
            writer: self,
            slot: state.idle_slots.pop().flatten(),
        })
    }

    fn release_slot(self: &Arc<Self>, state: &mut State, slot: ProducerSlot) {
        state.idle_slots.push(slot);
        state.busy_slots -= 1;
        self.spawn_sender_if_needed(state);
    }

    /// Sends the next queued appends as one batch with the producer id of `slot`, and tells each
    /// caller its outcome.
    ///
    /// This runs in its own task, so that the other callers continue if one is cancelled.
    async fn send_next_batch(self: Arc<Self>, mut slot: ProducerSlot) {
        // Tasks that are ready to run may add their messages first.
        tokio::task::yield_now().await;
        let appends = self.dequeue_mergeable();
        let outcome = self.send_merged(&mut slot, &appends).await;

        let mut state = self.state.lock();
        match outcome {
            // One message may have caused the rejection, so each is sent again alone.
            Err(error) if appends.len() > 1 && is_content_rejection(&error) => {
                for append in appends.into_iter().rev() {
                    state.queue.push_front(PendingAppend {
                        is_unmergeable: true,
                        ..append
                    });
                }
            }
            outcome => {
                // Only batches of one message are merged, so each caller's offset follows the one
                // before.
                for (offset_delta, append) in (0..).zip(appends) {
                    let append_outcome = match &outcome {
                        Ok(response) => Ok(Response {
                            offset: response.offset + offset_delta,
                            timestamp: response.timestamp,
                            ..Response::default()
                        }),
                        Err(error) => Err(error.clone()),
                    };
                    let _ = append.outcome_sender.send(append_outcome);
                }
            }
        }
        self.release_slot(&mut state, slot);
    }

    /// Dequeues the appends that can be merged into the next batch, and drops those whose callers
    /// have stopped waiting.
    ///
    /// Takes only one while the partition is unavailable, so that each message's retries end with
    /// its own caller. The batch fits the topic, because its messages cannot be sent again alone if
    /// a retry is rejected.
    fn dequeue_mergeable(self: &Arc<Self>) -> Vec<PendingAppend> {
        let topic = self.router.local.replicas.topic(TopicRef::Id(self.topic));
        let bytes_max = topic.map_or(0, |topic| topic.config().log.batch_bytes_max());

        let mut state = self.state.lock();
        let len_max = if self.is_unavailable.load(Relaxed) {
            1
        } else {
            MERGED_MESSAGES_MAX
        };
        let can_merge = |appends: &[PendingAppend], next: &PendingAppend| {
            appends.first().is_none_or(|first| {
                let bytes: usize = appends.iter().map(|append| append.batch.len()).sum();
                appends.len() < len_max
                    && bytes + next.batch.len() <= bytes_max
                    && first.can_share_batch_with(next)
            })
        };

        let mut appends = Vec::<PendingAppend>::new();
        while let Some(next) = state.queue.pop_front_if(|next| can_merge(&appends, next)) {
            if !next.is_abandoned() {
                appends.push(next);
            }
        }

        state.has_pending_sender = false;
        self.spawn_sender_if_needed(&mut state);
        appends
    }

    /// Merges the queued `appends` into one batch, and sends it with the latest deadlines among
    /// them. `slot` has the producer id and the sequence number to use.
    async fn send_merged(
        &self,
        slot: &mut ProducerSlot,
        appends: &[PendingAppend],
    ) -> Result<Response> {
        let Some(first) = appends.first() else {
            return Ok(Response::default());
        };
        let is_merged = appends.len() > 1;
        let batch = if is_merged {
            merge_batches(appends.iter().map(|append| &append.batch))?
        } else {
            first.batch.clone()
        };

        let callers = Callers {
            deadlines: appends
                .iter()
                .map(|append| append.deadlines)
                .max()
                .unwrap_or_default(),
            node_epoch: first.node_epoch,
            // A rejected merged batch is resent message by message, so its rejection must mean that
            // nothing is stored.
            rejections: if is_merged {
                Rejections::Definite
            } else {
                first.rejections
            },
            appends,
        };
        self.send(slot, batch, first.is_delayed, callers).await
    }

    /// Sends a batch with the producer id, epoch and sequence number in `slot`, and advances the
    /// sequence on success.
    ///
    /// An empty slot gets a new random producer id.
    async fn send(
        &self,
        slot: &mut ProducerSlot,
        batch: Bytes,
        is_delayed: bool,
        callers: Callers<'_>,
    ) -> Result<Response> {
        let node = &self.router.local.node;
        let topic_partition = self.topic_partition.clone();

        let record_count = Batch::parse(&batch)
            .map_err(|error| Kind::Invalid.error(error))?
            .header
            .record_count;
        loop {
            let is_new_producer = slot.is_none();
            let ProducerState {
                id,
                epoch,
                next_sequence,
            } = slot.take().unwrap_or_else(|| ProducerState {
                id: ProducerId::for_gateway(node.env.random.next_u64()),
                epoch: ProducerEpoch(0),
                next_sequence: 0,
            });
            let batch = records::batch::with_producer(&batch, id, epoch, next_sequence)
                .map_err(|error| Kind::Invalid.error(error))?;
            let request = Request::Store {
                topic_partition: topic_partition.clone(),
                topic: self.topic,
                batch,
                is_delayed,
            };

            // After a failure or a cancellation, the batch may be stored or not. So bump the epoch
            // beforehand, which restarts the sequence at 0.
            *slot = epoch.0.checked_add(1).map(|next_epoch| ProducerState {
                id,
                epoch: ProducerEpoch(next_epoch),
                next_sequence: 0,
            });

            let outcome = self.send_with_retries(&request, callers).await;
            match &outcome {
                Ok(_) => {
                    let next_sequence = sequence::add(next_sequence, record_count);
                    *slot = Some(ProducerState {
                        id,
                        epoch,
                        next_sequence,
                    });
                }
                // The partition has lost earlier batches of this producer, as in an unclean
                // election, and has not stored this one. Send it again under a new producer id,
                // unless that was new already.
                Err(error) if error.is(Kind::OutOfSequence) => {
                    *slot = None;
                    if !is_new_producer {
                        continue;
                    }
                }
                Err(_) => {}
            }
            return outcome;
        }
    }

    /// Sends a request to the leader. While the partition is unavailable, retries for as long as a
    /// caller waits.
    async fn send_with_retries(&self, request: &Request, callers: Callers<'_>) -> Result<Response> {
        let Callers {
            deadlines,
            node_epoch,
            rejections,
            appends,
        } = callers;
        let require_topic = || self.router.require_topic_exists(self.topic);
        let no_retries = RequestDeadlines {
            retry_deadline: Duration::ZERO,
            ..deadlines
        };

        let outcome = match self
            .router
            .call_leader_with_precondition(
                &self.topic_partition,
                request,
                no_retries,
                node_epoch,
                require_topic,
            )
            .await
        {
            Err(error) if error.is(Kind::Unavailable) => {
                self.is_unavailable.store(true, Relaxed);
                let may_retry = || {
                    let is_awaited =
                        appends.is_empty() || appends.iter().any(|append| !append.is_abandoned());
                    Kind::Unavailable.ensure(is_awaited, "nobody waits for the batch")?;
                    require_topic()
                };
                // The first attempt may be stored, so the messages must not be reported as
                // rejected, or resent one by one.
                match self
                    .router
                    .call_leader_with_precondition(
                        &self.topic_partition,
                        request,
                        deadlines,
                        node_epoch,
                        may_retry,
                    )
                    .await
                {
                    Err(error)
                        if rejections == Rejections::Definite && is_content_rejection(&error) =>
                    {
                        Err(unavailable(error.message))
                    }
                    outcome => outcome,
                }
            }
            outcome => outcome,
        };

        if outcome.is_ok() {
            self.is_unavailable.store(false, Relaxed);
        }
        outcome
    }
}

/// Whether a batch is one small, uncompressed message, which is worth merging with others.
fn is_small_message(batch: &Bytes) -> bool {
    batch.len() <= MERGEABLE_BYTES_MAX
        && Batch::parse(batch).is_ok_and(|parsed| {
            parsed.header.record_count == 1 && parsed.header.codec() == Codec::None
        })
}

/// Whether the log has rejected a batch because of its content.
fn is_content_rejection(error: &Error) -> bool {
    matches!(error.kind, Kind::Invalid | Kind::BadTime | Kind::TooLarge)
}

/// Builds one batch from the records of several uncompressed batches.
pub fn merge_batches<'a>(batches: impl IntoIterator<Item = &'a Bytes>) -> Result<Bytes> {
    let mut builder = BatchBuilder::new(Codec::None);
    for batch in batches {
        let batch = Batch::parse(batch).map_err(|error| Kind::Invalid.error(error))?;
        for record in batch.records(batch.record_section()) {
            let record = record.map_err(|error| Kind::Invalid.error(error))?;
            let offset_delta = builder.record_count();
            builder.push_record(
                record.timestamp(&batch.header),
                &Record {
                    offset_delta,
                    ..record
                },
            );
        }
    }
    builder.build().map_err(|error| Kind::Invalid.error(error))
}
