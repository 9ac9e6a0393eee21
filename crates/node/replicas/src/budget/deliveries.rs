//! Limits the memory of messages on their way from a log to the socket of a consumer.
//!
//! The size of a read is not known in advance, so a consumer reads first. If there is no memory for
//! the result, it drops the result, waits in a queue, and reads again. Small results never wait. A
//! read has to leave an eighth of the pool to others if it is large, another eighth if its user
//! already holds much of that topic, and a third if its user holds half of the pool. So consumers
//! that have stopped reading hold up only consumers like them. The bytes that they wait for count
//! as held, so only a few of a large group of them queue in front of other users.
//!
//! Invariant: a waiter is counted before it reads `used`, and bytes are returned before the waiters
//! are read. So no wake-up is lost.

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
pub const SMALL_DELIVERY_BYTES_MAX: usize = 16 << 10;
/// A read above this size counts as large.
const LARGE_READ_THRESHOLD_BYTES: usize = 288 << 10;
/// Connections send a larger payload without a copy, so it can outlive the records after it.
const COPIED_PAYLOAD_BYTES_MAX: usize = 8 << 10;

/// The number of wait queues. A read waits in the queue whose index is the number of eighths of the
/// pool that it has to leave free.
const WAIT_QUEUE_COUNT: usize = 4;
/// The number of hash buckets in `used_by_owner` for users, and again for pairs of a user and a
/// topic.
const OWNER_BUCKET_COUNT: usize = 509;

/// A memory pool for the messages of all consumers of a node. Clones share it.
#[derive(Clone, Debug)]
pub struct Deliveries(Arc<DeliveryPoolState>);

#[derive(Debug, Default)]
struct DeliveryPoolState {
    capacity: usize,
    used_bytes: AtomicUsize,
    /// The bytes that are used or waited for, by the hash of a user, and by the hash of a user and
    /// a topic.
    used_by_owner: Vec<AtomicUsize>,
    /// The length of each wait queue. Its index is the number of eighths of the pool that its reads
    /// leave free.
    queue_lengths: [AtomicUsize; WAIT_QUEUE_COUNT],
    wait_queues: Mutex<WaitQueues>,
}

#[derive(Debug, Default)]
struct WaitQueues {
    /// The waiters of each queue, by the sequence number of their ticket.
    wakers: [BTreeMap<u64, Waker>; WAIT_QUEUE_COUNT],
    last_sequence: u64,
}

/// A position in a wait queue.
#[derive(Clone, Copy, Debug)]
struct QueueTicket {
    /// The index of the queue.
    queue_index: usize,
    sequence: u64,
    /// The bytes that it waits for.
    bytes: usize,
}

/// One consumer's reservation in a [`Deliveries`] pool. Dropping it returns its bytes.
#[derive(Debug)]
pub struct DeliveryReservation {
    pool: Deliveries,
    bytes: usize,
    /// The size of the last reservation that was rejected, or 0.
    pending_bytes: usize,
    /// Its position in a wait queue, while it waits.
    ticket: Option<QueueTicket>,
    is_urgent: bool,
    /// The indexes of its two counters in [`DeliveryPoolState::used_by_owner`]: that of its user,
    /// and that of its user and topic.
    owner_buckets: Option<[usize; 2]>,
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
    pub(super) fn new(capacity: usize) -> Deliveries {
        let used_by_owner = (0..2 * OWNER_BUCKET_COUNT)
            .map(|_| AtomicUsize::new(0))
            .collect();
        Deliveries(Arc::new(DeliveryPoolState {
            capacity,
            used_by_owner,
            ..DeliveryPoolState::default()
        }))
    }

    /// Creates a reservation of zero bytes in this memory pool, which is charged to no user.
    #[must_use]
    pub fn new_reservation(&self) -> DeliveryReservation {
        DeliveryReservation {
            pool: self.clone(),
            bytes: 0,
            pending_bytes: 0,
            ticket: None,
            is_urgent: false,
            owner_buckets: None,
        }
    }

    /// Creates a reservation of zero bytes for what a user reads from a topic. Its bytes are also
    /// charged to that user, and to the pair of user and topic.
    #[must_use]
    pub fn new_reservation_for(&self, principal: &str, topic: &str) -> DeliveryReservation {
        let mut reservation = self.new_reservation();
        let mut hasher = DefaultHasher::new();
        // The hasher is not reset, so the second hash covers both the user and the topic.
        reservation.owner_buckets = Some([(principal, 0), (topic, OWNER_BUCKET_COUNT)].map(
            |(name, first_bucket)| {
                name.hash(&mut hasher);
                first_bucket + hasher.finish() as usize % OWNER_BUCKET_COUNT
            },
        ));
        reservation
    }

    /// An empty reservation for a read that many subscribers wait for. It never counts as large.
    #[must_use]
    pub fn new_urgent_reservation(&self) -> DeliveryReservation {
        let mut reservation = self.new_reservation();
        reservation.is_urgent = true;
        reservation
    }

    /// Waits until the pool has some free memory. For use before a read that cannot be repeated.
    pub async fn wait_for_free_memory(&self) {
        let mut reservation = self.new_reservation();
        // The smallest size that can be made to wait.
        reservation.try_resize(SMALL_DELIVERY_BYTES_MAX + 1);
        reservation.wait_for_memory().await;
    }

    /// Counts bytes that are already in memory against the pool, until the result is dropped.
    #[must_use]
    pub fn charge_until_dropped(&self, bytes: Bytes) -> Bytes {
        let mut reservation = self.new_reservation();
        reservation.force_resize(bytes.len());
        Bytes::from_owner(ReservedBytes(bytes, Arc::new(reservation)))
    }

    /// Copies a reply, which can neither wait nor be read again, and charges the copy to the pool.
    /// Returns `None` if there is no memory for it. A small reply may overrun the pool up to twice
    /// its size. So may one that `is_first`, whose client has taken all earlier replies.
    #[must_use]
    pub fn try_copy_reply(&self, reply: &[u8], is_first: bool) -> Option<Bytes> {
        let may_overrun = is_first || reply.len() <= SMALL_DELIVERY_BYTES_MAX;
        let fits =
            self.has_memory_for_queue(WAIT_QUEUE_COUNT - 1) || (may_overrun && !self.is_overrun());
        fits.then(|| self.charge_until_dropped(Bytes::copy_from_slice(reply)))
    }

    /// The bytes of all reservations.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.0.used_bytes.load(SeqCst)
    }

    /// Whether less than a quarter of the pool is used.
    #[must_use]
    pub fn is_mostly_free(&self) -> bool {
        self.used_bytes() < self.0.capacity / 4
    }

    /// Whether the pool is full, so that only small reads pass.
    #[must_use]
    pub fn is_full(&self) -> bool {
        !self.has_memory_for_queue(0)
    }

    /// Whether a read waits for memory, or the pool is full.
    #[must_use]
    pub fn is_under_pressure(&self) -> bool {
        self.is_full()
            || self
                .0
                .queue_lengths
                .iter()
                .any(|length| length.load(Relaxed) > 0)
    }

    /// Whether messages that cannot wait have taken twice the size of the pool.
    #[must_use]
    pub fn is_overrun(&self) -> bool {
        self.used_bytes() / 2 > self.0.capacity
    }

    /// Whether a read from this wait queue may proceed. The index of a queue is the number of
    /// eighths of the pool that its reads leave free.
    fn has_memory_for_queue(&self, queue_index: usize) -> bool {
        self.used_bytes() <= self.0.capacity - queue_index * (self.0.capacity / 8)
    }

    /// Wakes the first waiter of each wait queue for which the pool has enough free memory.
    fn wake_queue_heads(&self) {
        for queue_index in (0..WAIT_QUEUE_COUNT).filter(|index| {
            self.0.queue_lengths[*index].load(SeqCst) > 0 && self.has_memory_for_queue(*index)
        }) {
            let first_waker = self.0.wait_queues.lock().wakers[queue_index]
                .values()
                .next()
                .cloned();
            if let Some(waker) = first_waker {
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

    /// Whether an attempt to reserve was rejected, and has not been granted or cancelled since.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.pending_bytes > 0
    }

    /// Sets the size of this reservation, even if that overruns the pool. Wakes waiting reads if it
    /// shrinks.
    pub fn force_resize(&mut self, bytes: usize) {
        let previous_bytes = std::mem::replace(&mut self.bytes, bytes);
        if bytes != previous_bytes {
            // The difference wraps around if it is negative, so adding it subtracts.
            self.pool
                .0
                .used_bytes
                .fetch_add(bytes.wrapping_sub(previous_bytes), SeqCst);
            self.charge_owner(bytes.wrapping_sub(previous_bytes));
        }
        if bytes < previous_bytes {
            self.pool.wake_queue_heads();
        }
    }

    /// Sets the size of this reservation if the pool has memory and nobody waits in the same queue.
    /// Shrinking and small sizes always succeed. Returns whether it did. If not,
    /// [`DeliveryReservation::wait_for_memory`] waits for these bytes.
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        let queue_index = self.queue_index_for(bytes);
        let fits = bytes <= self.bytes.max(SMALL_DELIVERY_BYTES_MAX)
            || (self.pool.has_memory_for_queue(queue_index)
                && self.pool.0.queue_lengths[queue_index].load(Relaxed) == 0);
        self.pending_bytes = if fits { 0 } else { bytes };
        if fits {
            self.force_resize(bytes);
        }
        fits
    }

    /// Charges the records of a read to the memory pool until they are dropped, which has to happen
    /// in their order. Returns false if there is no memory. The caller then drops the records,
    /// waits with [`DeliveryReservation::wait_for_memory`], and reads again.
    pub fn try_attach_to<T>(
        &mut self,
        items: &mut [T],
        payload_of: impl Fn(&mut T) -> &mut Bytes,
    ) -> bool {
        let bytes = items
            .iter_mut()
            .map(|item| size_of::<T>() + payload_of(item).len())
            .sum();
        // A reservation that already has bytes has waited for them, so it is not rejected again.
        if self.bytes == 0 && !self.try_resize(bytes) {
            return false;
        }

        self.force_resize(bytes);
        if let Some((last, others)) = items.split_last_mut() {
            let mut shared_reservation = self.pool.new_reservation();
            shared_reservation.bytes = std::mem::take(&mut self.bytes);
            shared_reservation.owner_buckets = self.owner_buckets;
            let shared_reservation = Arc::new(shared_reservation);
            // The last payload carries the reservation. So do large ones, which a connection sends
            // without a copy, so that they can outlive the last.
            let large_payloads = others
                .iter_mut()
                .map(&payload_of)
                .filter(|payload| payload.len() > COPIED_PAYLOAD_BYTES_MAX);
            for bytes in large_payloads.chain([payload_of(last)]) {
                *bytes = Bytes::from_owner(ReservedBytes(
                    std::mem::take(bytes),
                    shared_reservation.clone(),
                ));
            }
        }
        true
    }

    /// Waits until the bytes that were last rejected are reserved. The position in the queue is
    /// retained if the future is dropped.
    pub async fn wait_for_memory(&mut self) {
        poll_fn(|context| self.poll_memory(context)).await;
    }

    /// Reserves the bytes that were last rejected, once this reservation is first in its wait queue
    /// and the pool has memory. Joins the queue on the first poll. Ready at once if nothing was
    /// rejected.
    pub fn poll_memory(&mut self, context: &Context<'_>) -> Poll<()> {
        if self.pending_bytes == 0 {
            return Poll::Ready(());
        }

        {
            let WaitQueues {
                wakers,
                last_sequence,
            } = &mut *self.pool.0.wait_queues.lock();
            let ticket = self.ticket.unwrap_or_else(|| {
                let queue_index = self.queue_index_for(self.pending_bytes);
                self.pool.0.queue_lengths[queue_index].fetch_add(1, SeqCst);
                // Bytes that a user waits for count as used, so that few of its reads queue in
                // front of other users.
                self.charge_owner(self.pending_bytes);
                *last_sequence += 1;
                QueueTicket {
                    queue_index,
                    sequence: *last_sequence,
                    bytes: self.pending_bytes,
                }
            });

            self.ticket = Some(ticket);
            let queue = &mut wakers[ticket.queue_index];
            queue.insert(ticket.sequence, context.waker().clone());
            if queue.keys().next() != Some(&ticket.sequence)
                || !self.pool.has_memory_for_queue(ticket.queue_index)
            {
                return Poll::Pending;
            }
        }

        self.force_resize(self.pending_bytes);
        self.cancel_wait();
        Poll::Ready(())
    }

    /// Stops waiting for memory: leaves the wait queue, and wakes the reads that may now be first.
    pub fn cancel_wait(&mut self) {
        self.pending_bytes = 0;
        if let Some(QueueTicket {
            queue_index,
            sequence,
            bytes,
        }) = self.ticket.take()
        {
            self.charge_owner(bytes.wrapping_neg());
            self.pool.0.wait_queues.lock().wakers[queue_index].remove(&sequence);
            self.pool.0.queue_lengths[queue_index].fetch_sub(1, SeqCst);
            self.pool.wake_queue_heads();
        }
    }

    /// Adds `bytes` to the counters of this reservation's user and topic. The sum wraps, so `bytes`
    /// can stand for a negative number.
    fn charge_owner(&self, bytes: usize) {
        for index in self.owner_buckets.into_iter().flatten() {
            self.pool.0.used_by_owner[index].fetch_add(bytes, Relaxed);
        }
    }

    /// The index of the wait queue for a read of `bytes`. A higher index has to leave more of the
    /// pool free. It rises by one each for a large read, a user that holds over half of the pool,
    /// and a user that holds over a sixteenth of it in this topic.
    fn queue_index_for(&self, bytes: usize) -> usize {
        let DeliveryPoolState {
            capacity,
            used_by_owner,
            ..
        } = &*self.pool.0;
        let is_large = bytes > LARGE_READ_THRESHOLD_BYTES && !self.is_urgent;
        let owner_limits = self
            .owner_buckets
            .into_iter()
            .flatten()
            .zip([capacity / 2, capacity / 16]);
        let exceeded_limits = owner_limits
            .filter(|(bucket, limit)| used_by_owner[*bucket].load(Relaxed) > *limit)
            .count();
        usize::from(is_large) + exceeded_limits
    }
}

impl Drop for DeliveryReservation {
    fn drop(&mut self) {
        self.force_resize(0);
        self.cancel_wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(room: &mut DeliveryReservation, bytes: usize) -> Option<Bytes> {
        let mut read = [Bytes::from(vec![0; bytes])];
        room.try_attach_to(&mut read, |bytes| bytes)
            .then(|| read[0].slice(..1))
    }

    #[test]
    fn a_crowd_leaves_room_for_other_topics_and_a_user_for_other_users() {
        let all = Deliveries::new(32 << 20);
        let mut held = Vec::new();
        let mut fill = |user, topic: &dyn Fn(usize) -> String| {
            let before = held.len();
            held.extend((0..).map_while(|index| {
                read(&mut all.new_reservation_for(user, &topic(index)), 900_000)
            }));
            held.len() - before
        };
        assert!(fill("greedy", &|_| "one".into()) > 20);
        assert!(fill("greedy", &|index| index.to_string()) > 2);
        assert!(fill("other", &|_| "one".into()) > 2);
    }

    #[test]
    fn unread_replies_leave_room_for_reads_and_for_other_clients() {
        let all = Deliveries::new(32 << 20);
        let reply = vec![0; 900_000];
        let mut held = Vec::from_iter(std::iter::from_fn(|| all.try_copy_reply(&reply, false)));
        assert!(read(&mut all.new_reservation(), 900_000).is_some());
        held.extend(std::iter::from_fn(|| all.try_copy_reply(&reply, true)));
        assert!(
            (64 << 20..65 << 20).contains(&all.used_bytes()),
            "{}",
            all.used_bytes()
        );
        assert!(all.try_copy_reply(b"small", false).is_none());
    }

    /// HTTP and RocketMQ send a copy of what they have read, and a copy has no holder.
    #[test]
    fn another_topic_does_not_wait_behind_a_crowd_that_holds_copies() {
        let all = Deliveries::new(32 << 20);
        let context = Context::from_waker(Waker::noop());
        let copy = || all.charge_until_dropped(Bytes::from(vec![0; 900_000]));
        let mut copies = Vec::new();
        let mut waiting = Vec::new();
        for _ in 0..200 {
            let mut room = all.new_reservation_for("user", "crowd");
            if read(&mut room, 900_000).is_some() {
                copies.push(copy());
            } else {
                assert!(room.poll_memory(&context).is_pending());
                waiting.push(room);
            }
        }

        let mut healthy = all.new_reservation_for("user", "other");
        assert!(read(&mut healthy, 900_000).is_none());
        // The node closes one connection after the other.
        while healthy.poll_memory(&context).is_pending() {
            copies.pop();
            let served = waiting
                .extract_if(.., |reservation| {
                    reservation.poll_memory(&context).is_ready()
                })
                .count();
            copies.extend((0..served).map(|_| copy()));
        }

        assert!(
            waiting.len() > 140,
            "only {} were left in line",
            waiting.len()
        );
        drop((copies, waiting, healthy));
        assert!(
            all.0
                .used_by_owner
                .iter()
                .all(|counter| counter.load(Relaxed) == 0)
        );
    }

    #[test]
    fn large_reads_wait_in_line_and_smaller_ones_pass_them() {
        let all = Deliveries::new(1 << 20);
        let context = Context::from_waker(Waker::noop());
        let held = read(&mut all.new_reservation(), 930_000).unwrap();
        let mut first = all.new_reservation();
        let mut second = all.new_reservation();
        for room in [&mut first, &mut second] {
            assert!(read(room, 900_000).is_none() && room.poll_memory(&context).is_pending());
        }
        assert!(all.is_under_pressure() && read(&mut all.new_reservation(), 100_000).is_some());

        drop(held);
        assert!(
            read(&mut all.new_reservation(), 900_000).is_none(),
            "a newcomer passes the line"
        );
        assert!(
            second.poll_memory(&context).is_pending() && first.poll_memory(&context).is_ready()
        );
        let held = read(&mut first, 1_100_000).unwrap();
        assert!(
            read(&mut all.new_reservation(), 100_000).is_none()
                && read(&mut all.new_reservation(), 1_000).is_some()
        );
        drop((held, second));
        assert_eq!((all.used_bytes(), all.is_under_pressure()), (0, false));
    }
}
