//! Stores the sends of one connection, in their order for each queue.
//!
//! A lane has one batch on its way. The sends that arrive meanwhile share the next one. The [`Crowd`] decides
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
use gateway::Hiding;
use listeners::Load;

use super::call::Call;
use super::crowd::Crowd;
use super::incoming::{Incoming, Kind};
use super::limits::{GATHER_TIME, JOINED_BYTES_MAX, JOINED_MAX};
use super::outgoing::sent;
use super::refusal::{Code, Result};

/// A topic, a queue, and whether the messages are delayed.
type Key = (Arc<str>, i32, bool);

struct Sending {
    call: Call,
    message: Incoming,
    _weight: Weight,
}

#[derive(Default)]
pub(crate) struct Lanes {
    /// A lane is in this map exactly while it is in `ready` or has a batch on its way.
    waiting: HashMap<Key, VecDeque<Sending>>,
    ready: Vec<Key>,
    /// Each ends with its lane and the number of its sends.
    underway: FuturesUnordered<BoxFuture<'static, (Key, usize)>>,
    crowd: Crowd,
    /// Ends the wait for more sends. `None` if the connection has too few to wait.
    gathering: Option<Timer>,
}

impl Lanes {
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn push(&mut self, call: Call, message: Incoming, _weight: Weight) {
        let lane = match self.waiting.entry((
            message.topic.name.clone(),
            message.queue,
            message.kind != Kind::Normal,
        )) {
            Entry::Occupied(lane) => lane.into_mut(),
            Entry::Vacant(lane) => {
                self.ready.push(lane.key().clone());
                lane.insert(VecDeque::new())
            }
        };

        lane.push_back(Sending { call, message, _weight });
        self.crowd.arrive();
        if is_full(lane) {
            self.crowd.note_full_batch();
        }
    }

    pub(crate) fn poll(&mut self, context: &mut Context<'_>) {
        loop {
            while let Poll::Ready(Some((key, count))) = self.underway.poll_next_unpin(context) {
                self.crowd.leave(count);
                let Some(lane) = self.waiting.get(&key).filter(|it| !it.is_empty()) else {
                    self.waiting.remove(&key);
                    continue;
                };
                if is_full(lane) {
                    self.crowd.note_full_batch();
                }
                self.ready.push(key);
            }
            if self.ready.is_empty()
                || !self.crowd.is_gathered()
                    && self.gathering.as_mut().is_some_and(|it| it.poll(context).is_pending())
            {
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
            let group = collect(lane);
            let count = before - lane.len();
            started += count;
            self.underway.push(Box::pin(async move {
                carry(&group).await;
                (key, count)
            }));
        }
        self.gathering = self.crowd.start(started).then(|| Timer::at(Deadline::after(GATHER_TIME)));
    }
}

/// Whether a lane fills a batch, if its messages are about as large as its last one.
fn is_full(lane: &VecDeque<Sending>) -> bool {
    lane.len() >= JOINED_MAX
        || lane.back().is_some_and(|it| lane.len() * it.message.batch.len() >= JOINED_BYTES_MAX)
}

/// The sends of the next batch. They are all of one caller.
fn collect(lane: &mut VecDeque<Sending>) -> Vec<Sending> {
    let mut group = Vec::<Sending>::with_capacity(lane.len().min(JOINED_MAX));
    let mut bytes = 0;
    while let Some(next) = lane.pop_front_if(|next| {
        group.first().is_none_or(|first| {
            Arc::ptr_eq(&first.call.agent, &next.call.agent)
                && group.len() < JOINED_MAX
                && bytes + next.message.batch.len() <= JOINED_BYTES_MAX
        })
    }) {
        // Its client has given up, and may have sent it elsewhere.
        if next.call.time_left().is_zero() {
            next.call.client.answer(
                next.call.request.head,
                Err(Code::Busy.because("the message has waited too long, and is not stored")),
            );
            continue;
        }
        bytes += next.message.batch.len();
        group.push(next);
    }
    group
}

async fn carry(group: &[Sending]) {
    match store(group).await {
        // The refusal may be the fault of one message, or of their sum.
        Err(refusal) if refusal.code == Code::Illegal && group.len() > 1 => {
            for alone in group.chunks(1) {
                answer(alone, &Box::pin(store(alone)).await);
            }
        }
        outcome => answer(group, &outcome),
    }
}

/// Returns the partition and the first offset.
async fn store(group: &[Sending]) -> Result<(i32, i64)> {
    let Some(Sending { call, message, .. }) = group.last() else { return Ok((0, 0)) };
    let (topic, partition) = message.destination(call).await?;
    let batch = if group.len() == 1 {
        message.batch.clone()
    } else {
        gateway::join(group.iter().map(|it| &it.message.batch))?
    };
    let hiding = if message.kind == Kind::Normal { Hiding::None } else { Hiding::Delayed };
    Ok((partition, call.agent.send(&topic, partition, batch, hiding, call.time_left()).await?))
}

fn answer(group: &[Sending], outcome: &Result<(i32, i64)>) {
    let mut before = 0;
    for Sending { call, message, .. } in group {
        let own = outcome
            .clone()
            .map(|(partition, first)| sent(call, message, partition, first + before));
        call.client.answer(call.request.head, own);
        before += i64::try_from(message.count).unwrap_or(0);
    }
}

/// The memory of a message on its way to a log.
pub(crate) struct Weight(
    pub Arc<AtomicUsize>,
    pub usize,
    #[expect(dead_code, reason = "it counts until it is dropped")] pub Load,
);

impl Drop for Weight {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}
