//! Stores the sends of one connection, in their order for each queue.
//!
//! A lane has one batch on its way. The sends that arrive meanwhile share the next one. The [`Linger`] decides
//! whether that waits for more.
//! Delayed messages have lanes of their own, since their order is that of their times.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use env::clock::{Deadline, Timer};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use gateway::Deferral;
use listeners::Load;

use super::call::Call;
use super::incoming::{IncomingSend, Kind};
use super::limits::{GATHER_TIME, JOINED_BYTES_MAX, JOINED_MAX};
use super::linger::Linger;
use super::outgoing::sent;
use super::refusal::{Code, Result};

/// Sends with the same key share a lane.
#[derive(Clone, PartialEq, Eq, Hash)]
struct LaneKey {
    topic: Arc<str>,
    queue: i32,
    is_delayed: bool,
}

/// A send that has no answer yet.
struct PendingSend {
    call: Call,
    message: IncomingSend,
    _memory: MessageMemory,
}

/// Where a batch was stored.
#[derive(Clone, Copy, Default)]
struct StoredBatch {
    partition: i32,
    first_offset: i64,
}

#[derive(Default)]
pub(crate) struct Lanes {
    /// A lane is in this map exactly while it is in `ready` or has a batch on its way.
    waiting: HashMap<LaneKey, VecDeque<PendingSend>>,
    ready: Vec<LaneKey>,
    /// The batches in flight. Each future returns its lane and the number of its sends.
    underway: FuturesUnordered<BoxFuture<'static, (LaneKey, usize)>>,
    linger: Linger,
    /// Ends the wait for more sends. `None` if the connection has too few to wait.
    gathering: Option<Timer>,
}

impl Lanes {
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Queues a send in its lane. [`Lanes::poll`] starts it.
    pub(crate) fn push(&mut self, call: Call, message: IncomingSend, memory: MessageMemory) {
        let key = LaneKey {
            topic: message.topic.name.clone(),
            queue: message.queue,
            is_delayed: message.kind != Kind::Normal,
        };
        let lane = match self.waiting.entry(key) {
            Entry::Occupied(lane) => lane.into_mut(),
            Entry::Vacant(lane) => {
                self.ready.push(lane.key().clone());
                lane.insert(VecDeque::new())
            }
        };

        lane.push_back(PendingSend { call, message, _memory: memory });
        self.linger.arrive();
        if is_full(lane) {
            self.linger.note_full_batch();
        }
    }

    /// Drives the batches in flight, and starts the next ones unless they should wait for more sends.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) {
        loop {
            while let Poll::Ready(Some((key, count))) = self.underway.poll_next_unpin(context) {
                self.linger.leave(count);
                let Some(lane) = self.waiting.get(&key).filter(|it| !it.is_empty()) else {
                    self.waiting.remove(&key);
                    continue;
                };
                if is_full(lane) {
                    self.linger.note_full_batch();
                }
                self.ready.push(key);
            }

            if self.ready.is_empty() {
                return;
            }
            let waits_for_more = !self.linger.is_gathered()
                && self.gathering.as_mut().is_some_and(|timer| timer.poll(context).is_pending());
            if waits_for_more {
                return;
            }
            self.start();
        }
    }

    /// Starts the batches of all ready lanes together, so that they can share a sync.
    fn start(&mut self) {
        let mut started = 0;
        for key in self.ready.drain(..) {
            let Some(lane) = self.waiting.get_mut(&key) else { continue };
            let before = lane.len();
            let sends = collect(lane);
            let count = before - lane.len();
            started += count;
            self.underway.push(Box::pin(async move {
                store_and_answer(&sends).await;
                (key, count)
            }));
        }

        let should_linger = self.linger.start(started);
        self.gathering = should_linger.then(|| Timer::at(Deadline::after(GATHER_TIME)));
    }
}

/// Whether a lane fills a batch, if its messages are about as large as its last one.
fn is_full(lane: &VecDeque<PendingSend>) -> bool {
    lane.len() >= JOINED_MAX
        || lane.back().is_some_and(|it| lane.len() * it.message.batch.len() >= JOINED_BYTES_MAX)
}

/// Takes the sends of the next batch from a lane. They all have one caller. Refuses sends whose deadline has passed.
fn collect(lane: &mut VecDeque<PendingSend>) -> Vec<PendingSend> {
    let mut sends = Vec::<PendingSend>::with_capacity(lane.len().min(JOINED_MAX));
    let mut bytes = 0;
    let fits = |sends: &[PendingSend], bytes: usize, next: &PendingSend| {
        sends.first().is_none_or(|first| {
            Arc::ptr_eq(&first.call.agent, &next.call.agent)
                && sends.len() < JOINED_MAX
                && bytes + next.message.batch.len() <= JOINED_BYTES_MAX
        })
    };

    while let Some(next) = lane.pop_front_if(|next| fits(&sends, bytes, next)) {
        // The send's client has timed out, and may have sent the message elsewhere.
        if next.call.time_left().is_zero() {
            next.call.client.answer(
                next.call.request.head,
                Err(Code::Busy.because("the message has waited too long, and is not stored")),
            );
            continue;
        }
        bytes += next.message.batch.len();
        sends.push(next);
    }
    sends
}

/// Stores sends as one batch, and answers each. If the batch is refused, stores them one by one.
async fn store_and_answer(sends: &[PendingSend]) {
    match store(sends).await {
        // The refusal may be the fault of one message, or of their sum.
        Err(refusal) if refusal.code == Code::Illegal && sends.len() > 1 => {
            for alone in sends.chunks(1) {
                answer(alone, &Box::pin(store(alone)).await);
            }
        }
        outcome => answer(sends, &outcome),
    }
}

/// Joins sends into one batch, and appends it.
async fn store(sends: &[PendingSend]) -> Result<StoredBatch> {
    let Some(PendingSend { call, message, .. }) = sends.last() else {
        return Ok(StoredBatch::default());
    };
    let (topic, partition) = message.destination(call).await?;
    let batch = if sends.len() == 1 {
        message.batch.clone()
    } else {
        gateway::join(sends.iter().map(|it| &it.message.batch))?
    };

    let hiding = if message.kind == Kind::Normal { Deferral::None } else { Deferral::Delayed };
    let first_offset = call.agent.send(&topic, partition, batch, hiding, call.time_left()).await?;
    Ok(StoredBatch { partition, first_offset })
}

/// Answers each send of a batch with its own offset, or with the batch's refusal.
fn answer(sends: &[PendingSend], outcome: &Result<StoredBatch>) {
    let mut offset_delta = 0;
    for PendingSend { call, message, .. } in sends {
        let own_outcome = outcome.clone().map(|stored| {
            sent(call, message, stored.partition, stored.first_offset + offset_delta)
        });
        call.client.answer(call.request.head, own_outcome);
        offset_delta += i64::try_from(message.count).unwrap_or(0);
    }
}

/// Accounts for the memory of a message on its way to a log, until it is dropped.
pub(crate) struct MessageMemory {
    /// The connection's total, which includes `bytes`.
    total: Arc<AtomicUsize>,
    bytes: usize,
    _load: Load,
}

impl MessageMemory {
    pub(crate) fn new(total: Arc<AtomicUsize>, bytes: usize, load: Load) -> MessageMemory {
        total.fetch_add(bytes, Relaxed);
        MessageMemory { total, bytes, _load: load }
    }
}

impl Drop for MessageMemory {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}
