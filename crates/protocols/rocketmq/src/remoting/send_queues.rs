//! Stores the sends of one connection, in their order for each queue.
//!
//! Each partition has a send queue, with at most one batch in flight. The sends that arrive
//! meanwhile share the next batch. The [`Linger`] decides whether that waits for more. Delayed
//! messages have queues of their own, since their order is that of their times.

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
use listeners::RequestMemory;

use super::call::Call;
use super::error::{Code, Result};
use super::incoming::{IncomingSend, SendKind};
use super::limits::{GATHER_TIME, JOINED_BYTES_MAX, JOINED_MAX};
use super::linger::Linger;
use super::outgoing::send_response;

/// Sends with the same key share a send queue.
#[derive(Clone, PartialEq, Eq, Hash)]
struct SendQueueKey {
    topic: Arc<str>,
    queue_id: i32,
    is_delayed: bool,
}

/// A send that has no response yet.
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
pub(crate) struct SendQueues {
    /// A queue is in this map exactly while it is in `ready` or has a batch in flight.
    queues: HashMap<SendQueueKey, VecDeque<PendingSend>>,
    ready: Vec<SendQueueKey>,
    /// The batches in flight. Each future returns its queue's key and the number of its sends.
    in_flight: FuturesUnordered<BoxFuture<'static, (SendQueueKey, usize)>>,
    linger: Linger,
    /// Ends the wait for more sends. `None` if the connection has too few to wait.
    linger_timer: Option<Timer>,
}

impl SendQueues {
    pub(crate) fn is_idle(&self) -> bool {
        self.queues.is_empty()
    }

    /// Queues a send behind the earlier ones to its partition. [`SendQueues::poll`] batches and
    /// stores them.
    pub(crate) fn push(&mut self, call: Call, message: IncomingSend, memory: MessageMemory) {
        let key = SendQueueKey {
            topic: message.topic.name.clone(),
            queue_id: message.queue_id,
            is_delayed: message.kind != SendKind::Normal,
        };
        let queue = match self.queues.entry(key) {
            Entry::Occupied(queue) => queue.into_mut(),
            Entry::Vacant(queue) => {
                self.ready.push(queue.key().clone());
                queue.insert(VecDeque::new())
            }
        };

        queue.push_back(PendingSend {
            call,
            message,
            _memory: memory,
        });
        self.linger.record_send();
        if fills_batch(queue) {
            self.linger.record_full_batch();
        }
    }

    /// Polls the batches in flight, at most one for each partition, and starts the next ones unless
    /// they should linger for more sends.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) {
        loop {
            while let Poll::Ready(Some((key, count))) = self.in_flight.poll_next_unpin(context) {
                self.linger.record_completed(count);
                let Some(queue) = self.queues.get(&key).filter(|queue| !queue.is_empty()) else {
                    self.queues.remove(&key);
                    continue;
                };
                if fills_batch(queue) {
                    self.linger.record_full_batch();
                }
                self.ready.push(key);
            }

            if self.ready.is_empty() {
                return;
            }
            let is_lingering = !self.linger.has_enough_sends()
                && self
                    .linger_timer
                    .as_mut()
                    .is_some_and(|timer| timer.poll(context).is_pending());
            if is_lingering {
                return;
            }
            self.start_batches();
        }
    }

    /// Starts the next batch of every ready partition at once, so that they can share a disk sync.
    /// Then arms the linger timer if the connection is busy.
    fn start_batches(&mut self) {
        let mut started = 0;
        for key in self.ready.drain(..) {
            let Some(queue) = self.queues.get_mut(&key) else {
                continue;
            };
            let len_before = queue.len();
            let sends = take_next_batch(queue);
            let count = len_before - queue.len();
            started += count;
            self.in_flight.push(Box::pin(async move {
                store_and_respond(&sends).await;
                (key, count)
            }));
        }

        let should_linger = self.linger.record_started(started);
        self.linger_timer = should_linger.then(|| Timer::at(Deadline::after(GATHER_TIME)));
    }
}

/// Whether the queued sends fill a batch, if their messages are about as large as the last one.
fn fills_batch(queue: &VecDeque<PendingSend>) -> bool {
    queue.len() >= JOINED_MAX
        || queue
            .back()
            .is_some_and(|send| queue.len() * send.message.batch.len() >= JOINED_BYTES_MAX)
}

/// Takes the sends of the next batch from a partition's queue, up to the batch limits. They must
/// all have the same caller, because the batch is stored with that caller's permissions. Rejects
/// sends whose deadline has passed.
fn take_next_batch(queue: &mut VecDeque<PendingSend>) -> Vec<PendingSend> {
    let mut sends = Vec::<PendingSend>::with_capacity(queue.len().min(JOINED_MAX));
    let mut bytes = 0;
    let fits = |sends: &[PendingSend], bytes: usize, next: &PendingSend| {
        sends.first().is_none_or(|first| {
            Arc::ptr_eq(&first.call.agent, &next.call.agent)
                && sends.len() < JOINED_MAX
                && bytes + next.message.batch.len() <= JOINED_BYTES_MAX
        })
    };

    while let Some(next) = queue.pop_front_if(|next| fits(&sends, bytes, next)) {
        // The send's client has timed out, and may have sent the message elsewhere.
        if next.call.time_left().is_zero() {
            next.call.client.respond(
                next.call.request.head,
                Err(Code::Busy.with_message("the message has waited too long, and is not stored")),
            );
            continue;
        }
        bytes += next.message.batch.len();
        sends.push(next);
    }
    sends
}

/// Stores sends as one batch, and responds to each. If the batch is rejected as invalid, stores
/// them one by one.
async fn store_and_respond(sends: &[PendingSend]) {
    match store_batch(sends).await {
        // The cause may be one message, or their total size.
        Err(error) if error.code == Code::Illegal && sends.len() > 1 => {
            for single_send in sends.chunks(1) {
                respond_to_sends(single_send, &Box::pin(store_batch(single_send)).await);
            }
        }
        outcome => respond_to_sends(sends, &outcome),
    }
}

/// Merges the sends of one caller and partition into one batch, and appends it to the log.
async fn store_batch(sends: &[PendingSend]) -> Result<StoredBatch> {
    let Some(PendingSend { call, message, .. }) = sends.last() else {
        return Ok(StoredBatch::default());
    };
    let (topic, partition) = message.resolve_partition(call).await?;
    let batch = if sends.len() == 1 {
        message.batch.clone()
    } else {
        gateway::merge_batches(sends.iter().map(|send| &send.message.batch))?
    };

    let deferral = if message.kind == SendKind::Normal {
        Deferral::None
    } else {
        Deferral::Delayed
    };
    let first_offset = call
        .agent
        .send(&topic, partition, batch, deferral, call.time_left())
        .await?;
    Ok(StoredBatch {
        partition,
        first_offset,
    })
}

/// Responds to each send of a batch with its own offset, or with the batch's error.
fn respond_to_sends(sends: &[PendingSend], outcome: &Result<StoredBatch>) {
    let mut offset_delta = 0;
    for PendingSend { call, message, .. } in sends {
        let response = outcome.clone().map(|stored| {
            send_response(
                call,
                message,
                stored.partition,
                stored.first_offset + offset_delta,
            )
        });
        call.client.respond(call.request.head, response);
        offset_delta += i64::try_from(message.count).unwrap_or(0);
    }
}

/// Accounts for the memory of a message on its way to a log, until it is dropped.
pub(crate) struct MessageMemory {
    /// The connection's total, which includes `bytes`.
    total: Arc<AtomicUsize>,
    bytes: usize,
    _load: RequestMemory,
}

impl MessageMemory {
    pub(crate) fn new(
        total: Arc<AtomicUsize>,
        bytes: usize,
        request_memory: RequestMemory,
    ) -> MessageMemory {
        total.fetch_add(bytes, Relaxed);
        MessageMemory {
            total,
            bytes,
            _load: request_memory,
        }
    }
}

impl Drop for MessageMemory {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}
