//! Limits the memory of messages on their way from a log to the socket of a consumer.
//!
//! The size of a read is not known in advance, so a consumer reads first. If there is no memory for the result, it drops the result,
//! waits in a queue, and reads again. Small results never wait. A read has to leave an eighth of the pool to others if it is large,
//! another eighth if its user already holds much of that topic, and a third if its user holds half of the pool. So consumers that have
//! stopped reading hold up only consumers like them. The bytes that they wait for count as held, so only a few of a large group of them
//! queue in front of other users.
//!
//! Invariant: a waiter is counted before it reads `used`, and bytes are returned before the waiters are read. So no wake-up is lost.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;

/// A read of up to this size is counted, but never waits.
pub const FREE_BYTES: usize = 16 << 10;
/// A read above this size counts as large.
const MODEST_BYTES: usize = 288 << 10;
/// Connections send a larger payload without a copy, so it can outlive the records after it.
const COPIED_BYTES_MAX: usize = 8 << 10;

/// The number of wait queues. A read waits in the queue whose index is the number of eighths of the pool that it has to leave free.
const WAIT_QUEUES: usize = 4;
/// The number of hash buckets in `used_by` for users, and again for pairs of a user and a topic.
const HOLDER_BUCKETS: usize = 509;

/// A memory pool for the messages of all consumers of a node. Clones share it.
#[derive(Clone, Debug)]
pub struct Deliveries(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    total: usize,
    used: AtomicUsize,
    /// The bytes that are used or waited for, by the hash of a user, and by the hash of a user and a topic.
    used_by: Vec<AtomicUsize>,
    /// The length of each wait queue. Its index is the number of eighths of the pool that its reads leave free.
    waiting: [AtomicUsize; WAIT_QUEUES],
    lines: Mutex<WaitQueues>,
}

#[derive(Debug, Default)]
struct WaitQueues {
    /// The waiters of each queue, by the number of their ticket.
    wakers: [BTreeMap<u64, Waker>; WAIT_QUEUES],
    last_number: u64,
}

/// A place in a wait queue.
#[derive(Clone, Copy, Debug)]
struct Ticket {
    /// The index of the queue.
    line: usize,
    number: u64,
    /// The bytes that it waits for.
    bytes: usize,
}

/// One consumer's reservation in a [`Deliveries`] pool. Dropping it returns its bytes.
#[derive(Debug)]
pub struct DeliveryReservation {
    all: Deliveries,
    bytes: usize,
    /// The bytes that it was last refused, or 0.
    wanted: usize,
    /// Its place in a wait queue, while it waits.
    ticket: Option<Ticket>,
    is_urgent: bool,
    /// The indexes of its two counters in [`Shared::used_by`]: that of its user, and that of its user and topic.
    holder: Option<[usize; 2]>,
}

/// Bytes that hold a reservation until their last slice is dropped.
struct ReservedBytes(
    Bytes,
    #[expect(dead_code, reason = "it counts until it is dropped")] Arc<DeliveryReservation>,
);

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Deliveries {
    pub(super) fn new(total: usize) -> Deliveries {
        let used_by = (0..2 * HOLDER_BUCKETS).map(|_| AtomicUsize::new(0)).collect();
        Deliveries(Arc::new(Shared { total, used_by, ..Shared::default() }))
    }

    /// An empty reservation that counts for no user.
    #[must_use]
    pub fn room(&self) -> DeliveryReservation {
        DeliveryReservation {
            all: self.clone(),
            bytes: 0,
            wanted: 0,
            ticket: None,
            is_urgent: false,
            holder: None,
        }
    }

    /// An empty reservation for what a user reads from a topic.
    #[must_use]
    pub fn room_for(&self, principal: &str, topic: &str) -> DeliveryReservation {
        let mut room = self.room();
        let mut hasher = DefaultHasher::new();
        room.holder = Some([(principal, 0), (topic, HOLDER_BUCKETS)].map(|(name, first)| {
            name.hash(&mut hasher);
            first + hasher.finish() as usize % HOLDER_BUCKETS
        }));
        room
    }

    /// An empty reservation for a read that many subscribers wait for. It never counts as large.
    #[must_use]
    pub fn urgent_room(&self) -> DeliveryReservation {
        let mut room = self.room();
        room.is_urgent = true;
        room
    }

    /// Waits until the pool has some free memory. For use before a read that cannot be repeated.
    pub async fn until_room(&self) {
        let mut room = self.room();
        room.try_count(FREE_BYTES + 1);
        room.turn().await;
    }

    /// Counts bytes that are already in memory against the pool, until the result is dropped.
    #[must_use]
    pub fn counted(&self, bytes: Bytes) -> Bytes {
        let mut room = self.room();
        room.count(bytes.len());
        Bytes::from_owner(ReservedBytes(bytes, Arc::new(room)))
    }

    /// Copies a reply, which can neither wait nor be read again, and counts it against the pool. `None` if there is no memory for it. A
    /// small reply may overrun the pool up to twice its size. So may one that `is_first`, whose client has taken all earlier replies.
    #[must_use]
    pub fn admit_reply(&self, reply: &[u8], is_first: bool) -> Option<Bytes> {
        let may_overrun = is_first || reply.len() <= FREE_BYTES;
        let fits = self.admits(WAIT_QUEUES - 1) || (may_overrun && !self.is_overrun());
        fits.then(|| self.counted(Bytes::copy_from_slice(reply)))
    }

    /// The bytes of all reservations.
    #[must_use]
    pub fn used(&self) -> usize {
        self.0.used.load(SeqCst)
    }

    /// Whether less than a quarter of the pool is used.
    #[must_use]
    pub fn is_plentiful(&self) -> bool {
        self.used() < self.0.total / 4
    }

    /// Whether the pool is full, so that only small reads pass.
    #[must_use]
    pub fn is_full(&self) -> bool {
        !self.admits(0)
    }

    /// Whether a read waits for memory, or the pool is full.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.is_full() || self.0.waiting.iter().any(|it| it.load(Relaxed) > 0)
    }

    /// Whether messages that cannot wait have taken twice the size of the pool.
    #[must_use]
    pub fn is_overrun(&self) -> bool {
        self.used() / 2 > self.0.total
    }

    /// Whether a read that has to leave `line` eighths of the pool free may proceed.
    fn admits(&self, line: usize) -> bool {
        self.used() <= self.0.total - line * (self.0.total / 8)
    }

    /// Wakes the first waiter of each wait queue whose reads may proceed.
    fn wake(&self) {
        for line in
            (0..WAIT_QUEUES).filter(|it| self.0.waiting[*it].load(SeqCst) > 0 && self.admits(*it))
        {
            let first = self.0.lines.lock().wakers[line].values().next().cloned();
            if let Some(waker) = first {
                waker.wake();
            }
        }
    }
}

impl DeliveryReservation {
    /// The reserved bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a reservation was refused, and has not been granted or abandoned since.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.wanted > 0
    }

    /// Sets the reserved bytes, even if that overruns the pool.
    pub fn count(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes != before {
            self.all.0.used.fetch_add(bytes.wrapping_sub(before), SeqCst);
            self.charge_holder(bytes.wrapping_sub(before));
        }
        if bytes < before {
            self.all.wake();
        }
    }

    /// Sets the reserved bytes if the pool has memory and nobody waits in the same queue. Returns whether it did. After a refusal,
    /// [`DeliveryReservation::turn`] waits for these bytes.
    pub fn try_count(&mut self, bytes: usize) -> bool {
        let line = self.line_of(bytes);
        let fits = bytes <= self.bytes.max(FREE_BYTES)
            || (self.all.admits(line) && self.all.0.waiting[line].load(Relaxed) == 0);
        self.wanted = if fits { 0 } else { bytes };
        if fits {
            self.count(bytes);
        }
        fits
    }

    /// Counts the records of a read against the pool until they are dropped, which has to happen in their order. If this returns false,
    /// the caller drops them, waits with [`DeliveryReservation::turn`], and reads again.
    pub fn keep<T>(&mut self, items: &mut [T], bytes_of: impl Fn(&mut T) -> &mut Bytes) -> bool {
        let bytes = items.iter_mut().map(|it| size_of::<T>() + bytes_of(it).len()).sum();
        if self.bytes == 0 && !self.try_count(bytes) {
            return false;
        }

        self.count(bytes);
        if let Some((last, others)) = items.split_last_mut() {
            let mut kept = self.all.room();
            kept.bytes = std::mem::take(&mut self.bytes);
            kept.holder = self.holder;
            let kept = Arc::new(kept);
            let large = others.iter_mut().map(&bytes_of).filter(|it| it.len() > COPIED_BYTES_MAX);
            for bytes in large.chain([bytes_of(last)]) {
                *bytes = Bytes::from_owner(ReservedBytes(std::mem::take(bytes), kept.clone()));
            }
        }
        true
    }

    /// Waits until the bytes that were refused are reserved. The place in the queue is retained if the wait is cancelled.
    pub async fn turn(&mut self) {
        poll_fn(|context| self.poll_turn(context)).await;
    }

    /// See [`DeliveryReservation::turn`].
    pub fn poll_turn(&mut self, context: &Context<'_>) -> Poll<()> {
        if self.wanted == 0 {
            return Poll::Ready(());
        }

        {
            let WaitQueues { wakers, last_number } = &mut *self.all.0.lines.lock();
            let ticket = self.ticket.unwrap_or_else(|| {
                let line = self.line_of(self.wanted);
                self.all.0.waiting[line].fetch_add(1, SeqCst);
                self.charge_holder(self.wanted);
                *last_number += 1;
                Ticket { line, number: *last_number, bytes: self.wanted }
            });

            self.ticket = Some(ticket);
            let queue = &mut wakers[ticket.line];
            queue.insert(ticket.number, context.waker().clone());
            if queue.keys().next() != Some(&ticket.number) || !self.all.admits(ticket.line) {
                return Poll::Pending;
            }
        }

        self.count(self.wanted);
        self.give_up();
        Poll::Ready(())
    }

    /// Leaves the wait queue, and forgets the bytes that were refused.
    pub fn give_up(&mut self) {
        self.wanted = 0;
        if let Some(Ticket { line, number, bytes }) = self.ticket.take() {
            self.charge_holder(bytes.wrapping_neg());
            self.all.0.lines.lock().wakers[line].remove(&number);
            self.all.0.waiting[line].fetch_sub(1, SeqCst);
            self.all.wake();
        }
    }

    /// Adds `bytes` to the counters of this reservation's user and topic. The sum wraps, so `bytes` can stand for a negative number.
    fn charge_holder(&self, bytes: usize) {
        for index in self.holder.into_iter().flatten() {
            self.all.0.used_by[index].fetch_add(bytes, Relaxed);
        }
    }

    /// The wait queue for a read of `bytes`: one step each for a large read, a user that holds over half of the pool, and a user that
    /// holds over a sixteenth of it in this topic.
    fn line_of(&self, bytes: usize) -> usize {
        let Shared { total, used_by, .. } = &*self.all.0;
        let parts = self.holder.into_iter().flatten().zip([total / 2, total / 16]);
        usize::from(bytes > MODEST_BYTES && !self.is_urgent)
            + parts.filter(|(index, part)| used_by[*index].load(Relaxed) > *part).count()
    }
}

impl Drop for DeliveryReservation {
    fn drop(&mut self) {
        self.count(0);
        self.give_up();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(room: &mut DeliveryReservation, bytes: usize) -> Option<Bytes> {
        let mut read = [Bytes::from(vec![0; bytes])];
        room.keep(&mut read, |it| it).then(|| read[0].slice(..1))
    }

    #[test]
    fn a_crowd_leaves_room_for_other_topics_and_a_user_for_other_users() {
        let all = Deliveries::new(32 << 20);
        let mut held = Vec::new();
        let mut fill = |user, topic: &dyn Fn(usize) -> String| {
            let before = held.len();
            held.extend((0..).map_while(|it| read(&mut all.room_for(user, &topic(it)), 900_000)));
            held.len() - before
        };
        assert!(fill("greedy", &|_| "one".into()) > 20);
        assert!(fill("greedy", &|it| it.to_string()) > 2);
        assert!(fill("other", &|_| "one".into()) > 2);
    }

    #[test]
    fn unread_replies_leave_room_for_reads_and_for_other_clients() {
        let all = Deliveries::new(32 << 20);
        let reply = vec![0; 900_000];
        let mut held = Vec::from_iter(std::iter::from_fn(|| all.admit_reply(&reply, false)));
        assert!(read(&mut all.room(), 900_000).is_some());
        held.extend(std::iter::from_fn(|| all.admit_reply(&reply, true)));
        assert!((64 << 20..65 << 20).contains(&all.used()), "{}", all.used());
        assert!(all.admit_reply(b"small", false).is_none());
    }

    /// HTTP and RocketMQ send a copy of what they have read, and a copy has no holder.
    #[test]
    fn another_topic_does_not_wait_behind_a_crowd_that_holds_copies() {
        let all = Deliveries::new(32 << 20);
        let context = Context::from_waker(Waker::noop());
        let copy = || all.counted(Bytes::from(vec![0; 900_000]));
        let mut copies = Vec::new();
        let mut waiting = Vec::new();
        for _ in 0..200 {
            let mut room = all.room_for("user", "crowd");
            if read(&mut room, 900_000).is_some() {
                copies.push(copy());
            } else {
                assert!(room.poll_turn(&context).is_pending());
                waiting.push(room);
            }
        }

        let mut healthy = all.room_for("user", "other");
        assert!(read(&mut healthy, 900_000).is_none());
        // The node closes one connection after the other.
        while healthy.poll_turn(&context).is_pending() {
            copies.pop();
            let served = waiting.extract_if(.., |it| it.poll_turn(&context).is_ready()).count();
            copies.extend((0..served).map(|_| copy()));
        }

        assert!(waiting.len() > 140, "only {} were left in line", waiting.len());
        drop((copies, waiting, healthy));
        assert!(all.0.used_by.iter().all(|it| it.load(Relaxed) == 0));
    }

    #[test]
    fn large_reads_wait_in_line_and_smaller_ones_pass_them() {
        let all = Deliveries::new(1 << 20);
        let context = Context::from_waker(Waker::noop());
        let held = read(&mut all.room(), 930_000).unwrap();
        let mut first = all.room();
        let mut second = all.room();
        for room in [&mut first, &mut second] {
            assert!(read(room, 900_000).is_none() && room.poll_turn(&context).is_pending());
        }
        assert!(all.is_short() && read(&mut all.room(), 100_000).is_some());

        drop(held);
        assert!(read(&mut all.room(), 900_000).is_none(), "a newcomer passes the line");
        assert!(second.poll_turn(&context).is_pending() && first.poll_turn(&context).is_ready());
        let held = read(&mut first, 1_100_000).unwrap();
        assert!(read(&mut all.room(), 100_000).is_none() && read(&mut all.room(), 1_000).is_some());
        drop((held, second));
        assert_eq!((all.used(), all.is_short()), (0, false));
    }
}
