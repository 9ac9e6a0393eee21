//! Appends as an idempotent producer, so that a change of leader stores nothing twice.
//!
//! A partition has several slots. Each is a random producer id with one batch in flight, so its batches arrive in order and
//! the partition knows a repeated one. Callers that need an order wait for each outcome.
//!
//! Small messages that come at the same moment share a batch, which saves work for the leader, every follower and
//! every reader. No timer is involved: the first message waits only for the tasks that are ready to run.
//! A batch that shares with nobody and finds its partition idle goes in its caller's task, which saves two wake-ups.
//!
//! A batch is not repeated after all its callers have left, because their clients may have sent newer messages since. So that
//! this holds for each message, none shares a batch while its partition takes nothing.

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
use crate::router::{Patience, Router};
use crate::stored::{Place, Response};
use crate::tenure::Tenure;

/// For a larger message, the copy costs more than the write.
const MESSAGE_BYTES_MAX: usize = 8 << 10;

/// A retry and a timer read a whole batch for one message, so batches stay small.
const MESSAGES_MAX: usize = 32;

/// Appends batches for all clients of a node.
pub struct Producer {
    router: Arc<Router>,
    lanes: Mutex<HashMap<(TopicId, i32), Arc<Lane>>>,
}

/// The way to one partition.
struct Lane {
    router: Arc<Router>,
    topic: TopicId,
    place: Place,
    state: Mutex<State>,
    /// An attempt has found the partition unavailable, and none has succeeded since.
    is_stuck: AtomicBool,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Waiting>,
    idle: Vec<ProducerSlot>,
    busy: usize,
    /// Whether a slot is about to take what waits.
    is_collected: bool,
    /// When the messages of callers that have left are next removed, while all slots are stuck.
    sweep_at: Duration,
}

/// A producer id, its epoch and its next sequence number. `None` until it is needed.
type ProducerSlot = Option<(ProducerId, ProducerEpoch, i32)>;

/// A slot that a caller uses itself. It goes back to its lane even if the caller leaves.
struct Taken<'a> {
    lane: &'a Arc<Lane>,
    slot: ProducerSlot,
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        self.lane.give_back(&mut self.lane.state.lock(), self.slot.take());
    }
}

struct Waiting {
    batch: Bytes,
    is_delayed: bool,
    stays_alone: bool,
    is_sure: bool,
    patience: Patience,
    tenure: Tenure,
    outcome: oneshot::Sender<Result<Response>>,
}

/// Those who wait for a batch.
#[derive(Clone, Copy)]
struct Callers<'a> {
    patience: Patience,
    tenure: Tenure,
    /// See [`Producer::append_surely`].
    is_sure: bool,
    /// Empty if the batch goes in its caller's task.
    group: &'a [Waiting],
}

impl Producer {
    pub(crate) fn new(router: Arc<Router>) -> Producer {
        Producer { router, lanes: Mutex::default() }
    }

    /// Appends a batch once, and waits for all in-sync replicas. An attempt that is under way goes on after it is cancelled.
    pub fn append(
        &self,
        place: (&TopicImage, i32),
        batch: Bytes,
        is_delayed: bool,
        patience: Patience,
    ) -> impl Future<Output = Result<Response>> {
        self.append_as(place, (batch, is_delayed), patience, false)
    }

    /// The same, and a refusal proves that the batch is not stored. That of a repetition becomes [`Kind::Unavailable`].
    pub fn append_surely(
        &self,
        place: (&TopicImage, i32),
        batch: (Bytes, bool),
        patience: Patience,
    ) -> impl Future<Output = Result<Response>> {
        self.append_as(place, batch, patience, true)
    }

    async fn append_as(
        &self,
        (topic, partition): (&TopicImage, i32),
        (batch, is_delayed): (Bytes, bool),
        patience: Patience,
        is_sure: bool,
    ) -> Result<Response> {
        let is_small = batch.len() <= MESSAGE_BYTES_MAX
            && Batch::parse(&batch)
                .is_ok_and(|it| it.header.record_count == 1 && it.header.codec() == Codec::None);
        let lane = self.lane(topic, partition);
        let tenure = self.router.here.tenures.current();

        if !is_small
            && self.router.now() < patience.until
            && let Some(mut taken) = lane.take_if_idle()
        {
            let callers = Callers { patience, tenure, is_sure, group: &[] };
            return Box::pin(lane.send(&mut taken.slot, batch, is_delayed, callers)).await;
        }

        let (outcome, done) = oneshot::channel();
        {
            let mut state = lane.state.lock();
            let stays_alone = !is_small;
            if lane.is_stuck.load(Relaxed) && self.router.now() >= state.sweep_at {
                state.sweep_at = self.router.now() + HELD_AFTER;
                state.waiting.retain(|it| !it.outcome.is_closed());
            }

            state.waiting.push_back(Waiting {
                batch,
                is_delayed,
                stays_alone,
                is_sure,
                patience,
                tenure,
                outcome,
            });
            lane.wake(&mut state);
        }

        if patience.is_endless() {
            return done.await.map_err(unavailable)?;
        }

        let done =
            env::clock::timeout(patience.until.saturating_sub(self.router.now()), done).await;
        done.ok_or_else(|| {
            Kind::TimedOut.because("the replicas of the partition did not answer in time")
        })?
        .map_err(unavailable)?
    }

    fn lane(&self, topic: &TopicImage, partition: i32) -> Arc<Lane> {
        let mut lanes = self.lanes.lock();
        if let Some(lane) = lanes.get(&(topic.id, partition)) {
            return lane.clone();
        }
        if lanes.len() == lanes.capacity() {
            let image = self.router.here.node.image();
            lanes.retain(|(id, _), _| image.topic_by_id(*id).is_some());
        }

        let router = self.router.clone();
        let place = (topic.name.clone(), partition);
        let lane = Arc::new(Lane {
            router,
            topic: topic.id,
            place,
            state: Default::default(),
            is_stuck: Default::default(),
        });
        lanes.insert((topic.id, partition), lane.clone());
        lane
    }
}

impl Lane {
    /// Starts a free slot for the waiting messages.
    fn wake(self: &Arc<Lane>, state: &mut State) {
        if !state.waiting.is_empty() && !state.is_collected && state.busy < BATCHES_IN_FLIGHT_MAX {
            state.busy += 1;
            state.is_collected = true;
            self.router
                .here
                .node
                .env
                .supervisor
                .spawn(self.clone().carry(state.idle.pop().flatten()));
        }
    }

    fn take_if_idle(self: &Arc<Lane>) -> Option<Taken<'_>> {
        let mut state = self.state.lock();
        (state.busy == 0).then(|| {
            state.busy = 1;
            Taken { lane: self, slot: state.idle.pop().flatten() }
        })
    }

    fn give_back(self: &Arc<Lane>, state: &mut State, slot: ProducerSlot) {
        state.idle.push(slot);
        state.busy -= 1;
        self.wake(state);
    }

    /// A task of its own, so that the others go on if one caller leaves.
    async fn carry(self: Arc<Lane>, mut slot: ProducerSlot) {
        tokio::task::yield_now().await;
        let group = self.collect();
        let outcome = self.send_group(&mut slot, &group).await;
        let mut state = self.state.lock();
        match outcome {
            // A refusal may be the fault of one message, or of their sum.
            Err(error) if group.len() > 1 && is_refusal(&error) => {
                for it in group.into_iter().rev() {
                    state.waiting.push_front(Waiting { stays_alone: true, ..it });
                }
            }
            outcome => {
                for (delta, it) in (0..).zip(group) {
                    let own = outcome.as_ref().map_err(Clone::clone).map(|done| Response {
                        offset: done.offset + delta,
                        timestamp: done.timestamp,
                        ..Response::default()
                    });
                    let _ = it.outcome.send(own);
                }
            }
        }
        self.give_back(&mut state, slot);
    }

    /// The messages of the next batch. Those whose callers have left are dropped.
    fn collect(self: &Arc<Lane>) -> Vec<Waiting> {
        let mut state = self.state.lock();
        let mut group = Vec::<Waiting>::new();
        let most = if self.is_stuck.load(Relaxed) { 1 } else { MESSAGES_MAX };
        let terms = |it: &Waiting| (it.is_delayed, it.tenure, it.patience.is_endless());
        let fits = |group: &[Waiting], next: &Waiting| {
            group.len() < most
                && group.first().is_none_or(|it| {
                    !it.stays_alone && !next.stays_alone && terms(it) == terms(next)
                })
        };

        while let Some(next) = state.waiting.pop_front_if(|next| fits(&group, next)) {
            group.extend((!next.outcome.is_closed()).then_some(next));
        }

        state.is_collected = false;
        self.wake(&mut state);
        group
    }

    async fn send_group(&self, slot: &mut ProducerSlot, group: &[Waiting]) -> Result<Response> {
        let (batch, &Waiting { is_delayed, tenure, .. }) = match group {
            [] => return Ok(Response::default()),
            [only] => (only.batch.clone(), only),
            [first, ..] => (join(group.iter().map(|it| &it.batch))?, first),
        };
        let patience = group.iter().map(|it| it.patience).max().unwrap_or_default();
        let is_sure = group.len() > 1 || group.iter().any(|it| it.is_sure);
        self.send(slot, batch, is_delayed, Callers { patience, tenure, is_sure, group }).await
    }

    async fn send(
        &self,
        slot: &mut ProducerSlot,
        batch: Bytes,
        is_delayed: bool,
        callers: Callers<'_>,
    ) -> Result<Response> {
        let node = &self.router.here.node;
        let place = self.place.clone();
        // A leader of release 4ae1dc5 would pack the batch anew, without its producer id.
        if !node.image().is_upgraded() {
            return self.store(&Request::Append { place, batch, is_delayed }, callers).await;
        }

        let count =
            Batch::parse(&batch).map_err(|it| Kind::Invalid.because(it))?.header.record_count;
        loop {
            let is_new = slot.is_none();
            let (id, epoch, first) = match slot.take() {
                Some(known) => known,
                None => (ProducerId::of_gateway(node.env.random.next_u64()), ProducerEpoch(0), 0),
            };
            let batch = records::batch::with_producer(&batch, id, epoch, first);
            let batch = batch.map_err(|it| Kind::Invalid.because(it))?;
            let task =
                Request::Store { place: place.clone(), topic: self.topic, batch, is_delayed };

            // After a failure, or if the caller leaves, the batch may be stored or not. A new epoch begins at 0 in both cases.
            *slot = epoch.0.checked_add(1).map(|next| (id, ProducerEpoch(next), 0));
            let outcome = self.store(&task, callers).await;
            match &outcome {
                Ok(_) => *slot = Some((id, epoch, sequence::add(first, count))),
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

    async fn store(&self, task: &Request, callers: Callers<'_>) -> Result<Response> {
        let Callers { patience, tenure, is_sure, group } = callers;
        let in_tenure = || self.router.here.tenures.require(tenure);
        let once = Patience { retries_until: Duration::ZERO, ..patience };
        let outcome = match self.router.repeat(&self.place, task, once, in_tenure).await {
            Err(error) if error.is(Kind::Unavailable) => {
                self.is_stuck.store(true, Relaxed);
                let go_on = || {
                    let is_awaited =
                        group.is_empty() || group.iter().any(|it| !it.outcome.is_closed());
                    Kind::Unavailable.unless(is_awaited, "nobody waits for the batch")?;
                    in_tenure()
                };
                // The first attempt may be stored, so the messages must not count as refused, or go again one by one.
                match self.router.repeat(&self.place, task, patience, go_on).await {
                    Err(error) if is_sure && is_refusal(&error) => Err(unavailable(error.message)),
                    outcome => outcome,
                }
            }
            outcome => outcome,
        };
        outcome.inspect(|_| self.is_stuck.store(false, Relaxed))
    }
}

/// Whether the log has refused what a batch holds.
fn is_refusal(error: &Error) -> bool {
    matches!(error.kind, Kind::Invalid | Kind::BadTime | Kind::TooLarge)
}

/// One batch of the records of several, which are not compressed.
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
