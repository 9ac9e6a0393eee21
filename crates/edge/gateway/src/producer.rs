//! Appends as an idempotent producer, so that a change of leader stores nothing twice.
//!
//! A partition has several slots. Each is a random producer id with one batch in flight, so its batches arrive in order and
//! the partition knows a repeated one. Callers that need an order wait for each outcome.
//!
//! Small messages that come at the same moment share a batch, which saves work for the leader, every follower and
//! every reader. No timer is involved: the first message waits only for the tasks that are ready to run.
//! A batch that cannot be joined and finds its partition idle is sent in its caller's task, which saves two wake-ups.
//!
//! A batch is not retried after all its callers have left, because their clients may have sent newer messages since. To keep
//! that true for each single message, messages are not joined while their partition is unavailable.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker::{TopicId, TopicImage};
use bytes::Bytes;
use parking_lot::Mutex;
use records::{Batch, BatchBuilder, Codec, ProducerEpoch, ProducerId, Record, sequence};
use tokio::sync::oneshot;

use crate::error::{Error, Kind, Result, unavailable};
use crate::limits::{BATCHES_IN_FLIGHT_MAX, HELD_AFTER};
use crate::request::Request;
use crate::router::{RequestDeadlines, Router};
use crate::stored::{Response, TopicAndPartition};

/// For a larger message, the copy costs more than the write.
const MESSAGE_BYTES_MAX: usize = 8 << 10;

/// A retry and a timer read a whole batch for one message, so batches stay small.
const MESSAGES_MAX: usize = 32;

/// Appends batches for all clients of a node.
pub struct Producer {
    router: Arc<Router>,
    writers: Mutex<HashMap<(TopicId, i32), Arc<PartitionWriter>>>,
}

/// Queues, joins and sends the batches for one partition.
struct PartitionWriter {
    router: Arc<Router>,
    topic: TopicId,
    place: TopicAndPartition,
    state: Mutex<State>,
    /// An attempt has found the partition unavailable, and none has succeeded since.
    is_stuck: AtomicBool,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<PendingAppend>,
    idle_slots: Vec<ProducerSlot>,
    busy_slots: usize,
    /// Whether a task has been started and is about to take the waiting appends.
    has_collector: bool,
    /// When to next remove the appends of callers that have left, while all slots are stuck.
    sweep_at: Duration,
}

/// What the next batch of a slot is stamped with.
#[derive(Clone, Copy)]
struct ProducerState {
    id: ProducerId,
    epoch: ProducerEpoch,
    next_sequence: i32,
}

/// `None` until the slot needs a producer id.
type ProducerSlot = Option<ProducerState>;

/// A slot that a caller uses in its own task. The guard returns the slot to its writer even if the caller leaves.
struct SlotGuard<'a> {
    writer: &'a Arc<PartitionWriter>,
    slot: ProducerSlot,
}

impl Drop for SlotGuard<'_> {
    fn drop(&mut self) {
        self.writer.release_slot(&mut self.writer.state.lock(), self.slot.take());
    }
}

/// A caller's batch that waits for a slot.
struct PendingAppend {
    batch: Bytes,
    is_delayed: bool,
    /// The batch must not be joined with others.
    stays_alone: bool,
    /// See [`Producer::append_surely`].
    is_sure: bool,
    deadlines: RequestDeadlines,
    node_epoch: link::NodeEpoch,
    outcome: oneshot::Sender<Result<Response>>,
}

impl PendingAppend {
    /// Whether the caller has stopped waiting for the outcome.
    fn is_abandoned(&self) -> bool {
        self.outcome.is_closed()
    }

    fn can_share_batch_with(&self, other: &PendingAppend) -> bool {
        !self.stays_alone
            && !other.stays_alone
            && self.is_delayed == other.is_delayed
            && self.node_epoch == other.node_epoch
            && self.deadlines.is_endless() == other.deadlines.is_endless()
    }
}

/// The callers that wait for one batch, and their combined requirements.
#[derive(Clone, Copy)]
struct Callers<'a> {
    deadlines: RequestDeadlines,
    node_epoch: link::NodeEpoch,
    /// See [`Producer::append_surely`].
    is_sure: bool,
    /// Empty if the batch is sent in its caller's task.
    group: &'a [PendingAppend],
}

impl Producer {
    pub(crate) fn new(router: Arc<Router>) -> Producer {
        Producer { router, writers: Mutex::default() }
    }

    /// Appends a batch once, and waits for all in-sync replicas. An attempt that is under way goes on after it is cancelled.
    pub fn append(
        &self,
        place: (&TopicImage, i32),
        batch: Bytes,
        is_delayed: bool,
        deadlines: RequestDeadlines,
    ) -> impl Future<Output = Result<Response>> {
        let (topic, partition) = place;
        let is_sure = false;
        self.append_as(topic, partition, batch, is_delayed, deadlines, is_sure)
    }

    /// Appends like [`Producer::append`], and guarantees that a refused batch is not stored.
    ///
    /// The refusal of a retry becomes [`Kind::Unavailable`], because the first attempt may be stored.
    /// `batch` holds the bytes and whether they are delayed.
    pub fn append_surely(
        &self,
        place: (&TopicImage, i32),
        batch: (Bytes, bool),
        deadlines: RequestDeadlines,
    ) -> impl Future<Output = Result<Response>> {
        let (topic, partition) = place;
        let (batch, is_delayed) = batch;
        let is_sure = true;
        self.append_as(topic, partition, batch, is_delayed, deadlines, is_sure)
    }

    /// Sends a batch directly if it cannot be joined and its partition is idle. Otherwise queues it, and waits for the outcome.
    async fn append_as(
        &self,
        topic: &TopicImage,
        partition: i32,
        batch: Bytes,
        is_delayed: bool,
        deadlines: RequestDeadlines,
        is_sure: bool,
    ) -> Result<Response> {
        let stays_alone = !is_small_message(&batch);
        let writer = self.writer(topic, partition);
        let node_epoch = self.router.link().epoch();

        if stays_alone
            && self.router.now() < deadlines.until
            && let Some(mut guard) = writer.take_slot_if_idle()
        {
            let callers = Callers { deadlines, node_epoch, is_sure, group: &[] };
            return Box::pin(writer.send(&mut guard.slot, batch, is_delayed, callers)).await;
        }

        let (outcome, done) = oneshot::channel();
        writer.enqueue(PendingAppend {
            batch,
            is_delayed,
            stays_alone,
            is_sure,
            deadlines,
            node_epoch,
            outcome,
        });

        if deadlines.is_endless() {
            return done.await.map_err(unavailable)?;
        }
        let time_left = deadlines.until.saturating_sub(self.router.now());
        match env::clock::timeout(time_left, done).await {
            Some(received) => received.map_err(unavailable)?,
            None => {
                Err(Kind::TimedOut.because("the replicas of the partition did not answer in time"))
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
            let image = self.router.here.node.image();
            writers.retain(|(id, _), _| image.topic_by_id(*id).is_some());
        }

        let writer = Arc::new(PartitionWriter {
            router: self.router.clone(),
            topic: topic.id,
            place: (topic.name.clone(), partition),
            state: Mutex::default(),
            is_stuck: AtomicBool::new(false),
        });
        writers.insert((topic.id, partition), writer.clone());
        writer
    }
}

impl PartitionWriter {
    /// Queues an append. While the partition is unavailable, also drops abandoned appends from time to time.
    fn enqueue(self: &Arc<Self>, append: PendingAppend) {
        let mut state = self.state.lock();
        if self.is_stuck.load(Relaxed) && self.router.now() >= state.sweep_at {
            state.sweep_at = self.router.now() + HELD_AFTER;
            state.waiting.retain(|waiting| !waiting.is_abandoned());
        }

        state.waiting.push_back(append);
        self.start_collector(&mut state);
    }

    /// Starts a task for the waiting appends, if a slot is free and no task is about to take them.
    fn start_collector(self: &Arc<Self>, state: &mut State) {
        let has_free_slot = state.busy_slots < BATCHES_IN_FLIGHT_MAX;
        if state.waiting.is_empty() || state.has_collector || !has_free_slot {
            return;
        }

        state.busy_slots += 1;
        state.has_collector = true;
        let slot = state.idle_slots.pop().flatten();
        self.router.here.node.env.supervisor.spawn(self.clone().send_next_batch(slot));
    }

    /// Takes a slot if no batch is in flight to the partition.
    fn take_slot_if_idle(self: &Arc<Self>) -> Option<SlotGuard<'_>> {
        let mut state = self.state.lock();
        if state.busy_slots > 0 {
            return None;
        }
        state.busy_slots = 1;
        Some(SlotGuard { writer: self, slot: state.idle_slots.pop().flatten() })
    }

    fn release_slot(self: &Arc<Self>, state: &mut State, slot: ProducerSlot) {
        state.idle_slots.push(slot);
        state.busy_slots -= 1;
        self.start_collector(state);
    }

    /// Sends the next waiting appends as one batch, and tells each caller its outcome.
    ///
    /// This runs in a task of its own, so that the other callers go on if one leaves.
    async fn send_next_batch(self: Arc<Self>, mut slot: ProducerSlot) {
        // Tasks that are ready to run may add their messages first.
        tokio::task::yield_now().await;
        let group = self.collect_group();
        let outcome = self.send_group(&mut slot, &group).await;

        let mut state = self.state.lock();
        match outcome {
            // One message or the joined size may have caused the refusal, so each message is sent again alone.
            Err(error) if group.len() > 1 && is_refusal(&error) => {
                for append in group.into_iter().rev() {
                    state.waiting.push_front(PendingAppend { stays_alone: true, ..append });
                }
            }
            outcome => {
                for (offset_delta, append) in (0..).zip(group) {
                    let own_outcome = match &outcome {
                        Ok(stored) => Ok(Response {
                            offset: stored.offset + offset_delta,
                            timestamp: stored.timestamp,
                            ..Response::default()
                        }),
                        Err(error) => Err(error.clone()),
                    };
                    let _ = append.outcome.send(own_outcome);
                }
            }
        }
        self.release_slot(&mut state, slot);
    }

    /// Takes the appends for the next batch from the queue. Drops those whose callers have left.
    fn collect_group(self: &Arc<Self>) -> Vec<PendingAppend> {
        let mut state = self.state.lock();
        let len_max = if self.is_stuck.load(Relaxed) { 1 } else { MESSAGES_MAX };
        let fits = |group: &[PendingAppend], next: &PendingAppend| {
            group.len() < len_max
                && group.first().is_none_or(|first| first.can_share_batch_with(next))
        };

        let mut group = Vec::<PendingAppend>::new();
        while let Some(next) = state.waiting.pop_front_if(|next| fits(&group, next)) {
            if !next.is_abandoned() {
                group.push(next);
            }
        }

        state.has_collector = false;
        self.start_collector(&mut state);
        group
    }

    /// Joins the appends of a group into one batch, and sends it with the latest deadlines among them.
    async fn send_group(
        &self,
        slot: &mut ProducerSlot,
        group: &[PendingAppend],
    ) -> Result<Response> {
        let Some(first) = group.first() else { return Ok(Response::default()) };
        let is_joined = group.len() > 1;
        let batch =
            if is_joined { join(group.iter().map(|it| &it.batch))? } else { first.batch.clone() };

        let callers = Callers {
            deadlines: group.iter().map(|it| it.deadlines).max().unwrap_or_default(),
            node_epoch: first.node_epoch,
            is_sure: is_joined || first.is_sure,
            group,
        };
        self.send(slot, batch, first.is_delayed, callers).await
    }

    /// Stamps a batch with the slot's producer id and sequence number, stores it, and advances the slot.
    async fn send(
        &self,
        slot: &mut ProducerSlot,
        batch: Bytes,
        is_delayed: bool,
        callers: Callers<'_>,
    ) -> Result<Response> {
        let node = &self.router.here.node;
        let place = self.place.clone();

        let count =
            Batch::parse(&batch).map_err(|it| Kind::Invalid.because(it))?.header.record_count;
        loop {
            let is_new = slot.is_none();
            let ProducerState { id, epoch, next_sequence } =
                slot.take().unwrap_or_else(|| ProducerState {
                    id: ProducerId::of_gateway(node.env.random.next_u64()),
                    epoch: ProducerEpoch(0),
                    next_sequence: 0,
                });
            let batch = records::batch::with_producer(&batch, id, epoch, next_sequence)
                .map_err(|it| Kind::Invalid.because(it))?;
            let request =
                Request::Store { place: place.clone(), topic: self.topic, batch, is_delayed };

            // After a failure, or if the caller leaves, the batch may be stored or not. A new epoch begins at 0 in both cases.
            *slot = epoch.0.checked_add(1).map(|next_epoch| ProducerState {
                id,
                epoch: ProducerEpoch(next_epoch),
                next_sequence: 0,
            });

            let outcome = self.store(&request, callers).await;
            match &outcome {
                Ok(_) => {
                    let next_sequence = sequence::add(next_sequence, count);
                    *slot = Some(ProducerState { id, epoch, next_sequence });
                }
                // The partition has lost earlier batches, as in an unclean election. So it lacks this one too.
                Err(error) if error.is(Kind::OutOfSequence) => {
                    *slot = None;
                    if !is_new {
                        continue;
                    }
                }
                Err(_) => {}
            }
            return outcome;
        }
    }

    /// Sends a request to the leader. While the partition is unavailable, retries for as long as a caller waits.
    async fn store(&self, request: &Request, callers: Callers<'_>) -> Result<Response> {
        let Callers { deadlines, node_epoch, is_sure, group } = callers;
        let require_topic = || self.router.require_topic(self.topic);
        let no_retries = RequestDeadlines { retries_until: Duration::ZERO, ..deadlines };

        let outcome = match self
            .router
            .repeat(&self.place, request, no_retries, node_epoch, require_topic)
            .await
        {
            Err(error) if error.is(Kind::Unavailable) => {
                self.is_stuck.store(true, Relaxed);
                let may_retry = || {
                    let is_awaited =
                        group.is_empty() || group.iter().any(|append| !append.is_abandoned());
                    Kind::Unavailable.unless(is_awaited, "nobody waits for the batch")?;
                    require_topic()
                };
                // The first attempt may be stored, so the messages must not count as refused, or go again one by one.
                match self
                    .router
                    .repeat(&self.place, request, deadlines, node_epoch, may_retry)
                    .await
                {
                    Err(error) if is_sure && is_refusal(&error) => Err(unavailable(error.message)),
                    outcome => outcome,
                }
            }
            outcome => outcome,
        };

        if outcome.is_ok() {
            self.is_stuck.store(false, Relaxed);
        }
        outcome
    }
}

/// Whether a batch is one small, uncompressed message, which is worth joining with others.
fn is_small_message(batch: &Bytes) -> bool {
    batch.len() <= MESSAGE_BYTES_MAX
        && Batch::parse(batch).is_ok_and(|parsed| {
            parsed.header.record_count == 1 && parsed.header.codec() == Codec::None
        })
}

/// Whether the log has refused a batch because of its content.
fn is_refusal(error: &Error) -> bool {
    matches!(error.kind, Kind::Invalid | Kind::BadTime | Kind::TooLarge)
}

/// Builds one batch from the records of several uncompressed batches.
pub fn join<'a>(batches: impl IntoIterator<Item = &'a Bytes>) -> Result<Bytes> {
    let mut joined = BatchBuilder::new(Codec::None);
    for batch in batches {
        let batch = Batch::parse(batch).map_err(|it| Kind::Invalid.because(it))?;
        for record in batch.records(batch.record_section()) {
            let record = record.map_err(|it| Kind::Invalid.because(it))?;
            let offset_delta = joined.record_count();
            joined.push_record(record.timestamp(&batch.header), &Record { offset_delta, ..record });
        }
    }
    joined.build().map_err(|it| Kind::Invalid.because(it))
}
