//! The memory of messages on their way from a log to the socket of a consumer.
//!
//! Nobody knows the size of a read before it. So a consumer reads first. If there is no room for the result, it drops that, waits
//! in line, and reads again. Small results need no room. A read leaves an eighth of the room to others if it is large, another if
//! its user holds much of that topic already, and a third if its user holds half of all. So consumers that have stopped reading
//! hold up only their like. What they wait for counts as held by them, so few of a crowd stand in the lines of others.
//!
//! Invariant: a wait is counted before it looks at `used`, and bytes are returned before a look at the waits.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;

/// So much is counted, and never waits.
pub const FREE_BYTES: usize = 16 << 10;
/// More than this is large.
const MODEST_BYTES: usize = 288 << 10;
/// Connections send a larger payload without a copy, so it can outlive the records after it.
const COPIED_BYTES_MAX: usize = 8 << 10;

const LINES: usize = 4;
/// Counters of each kind of holder.
const HOLDERS: usize = 509;

/// The room of all consumers of a node. Clones share it.
#[derive(Clone, Debug)]
pub struct Deliveries(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    total: usize,
    used: AtomicUsize,
    /// The same with what rooms in line wait for, by the hash of a user, and by that of a user and a topic.
    used_by: Vec<AtomicUsize>,
    /// The length of each line. Its number is the eighths that it leaves.
    waiting: [AtomicUsize; LINES],
    lines: Mutex<([BTreeMap<u64, Waker>; LINES], u64)>,
}

/// Bytes of one holder; dropping returns them.
#[derive(Debug)]
pub struct Room {
    all: Deliveries,
    bytes: usize,
    /// What it has not got, or 0.
    wanted: usize,
    /// Its line, its number there, and the bytes for which it has joined.
    ticket: Option<(usize, u64, usize)>,
    is_urgent: bool,
    /// Its two places in [`Shared::used_by`].
    holder: Option<[usize; 2]>,
}

/// Bytes that keep a room until their last slice is dropped.
struct Kept(Bytes, #[expect(dead_code, reason = "it counts until it is dropped")] Arc<Room>);

impl AsRef<[u8]> for Kept {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Deliveries {
    pub(super) fn new(total: usize) -> Deliveries {
        let used_by = (0..2 * HOLDERS).map(|_| AtomicUsize::new(0)).collect();
        Deliveries(Arc::new(Shared { total, used_by, ..Shared::default() }))
    }

    /// A room without bytes.
    #[must_use]
    pub fn room(&self) -> Room {
        Room {
            all: self.clone(),
            bytes: 0,
            wanted: 0,
            ticket: None,
            is_urgent: false,
            holder: None,
        }
    }

    /// The same for what a user reads from a topic.
    #[must_use]
    pub fn room_for(&self, principal: &str, topic: &str) -> Room {
        let mut room = self.room();
        let mut hasher = DefaultHasher::new();
        room.holder = Some([(principal, 0), (topic, HOLDERS)].map(|(name, first)| {
            name.hash(&mut hasher);
            first + hasher.finish() as usize % HOLDERS
        }));
        room
    }

    /// The same for a read that many subscribers wait for. It never counts as large.
    #[must_use]
    pub fn urgent_room(&self) -> Room {
        let mut room = self.room();
        room.is_urgent = true;
        room
    }

    /// Waits until there is some room, before a read that cannot be repeated.
    pub async fn until_room(&self) {
        let mut room = self.room();
        room.try_count(FREE_BYTES + 1);
        room.turn().await;
    }

    /// Counts bytes that exist already, for as long as they do.
    #[must_use]
    pub fn counted(&self, bytes: Bytes) -> Bytes {
        let mut room = self.room();
        room.count(bytes.len());
        Bytes::from_owner(Kept(bytes, Arc::new(room)))
    }

    /// Counts a reply, which can neither wait nor be read again. `None` if there is no room. A client that has taken all earlier
    /// replies gets one also while others fill the room.
    #[must_use]
    pub fn admit_reply(&self, reply: &[u8], is_first: bool) -> Option<Bytes> {
        let may_overrun = is_first || reply.len() <= FREE_BYTES;
        let fits = self.admits(LINES - 1) || (may_overrun && !self.is_overrun());
        fits.then(|| self.counted(Bytes::copy_from_slice(reply)))
    }

    /// The bytes of all rooms.
    #[must_use]
    pub fn used(&self) -> usize {
        self.0.used.load(SeqCst)
    }

    /// Whether less than a quarter is used.
    #[must_use]
    pub fn is_plentiful(&self) -> bool {
        self.used() < self.0.total / 4
    }

    /// Whether there is no room for anybody.
    #[must_use]
    pub fn is_full(&self) -> bool {
        !self.admits(0)
    }

    /// Whether others wait for room, or there is none.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.is_full() || self.0.waiting.iter().any(|it| it.load(Relaxed) > 0)
    }

    /// Whether messages that cannot wait have taken twice the room.
    #[must_use]
    pub fn is_overrun(&self) -> bool {
        self.used() / 2 > self.0.total
    }

    fn admits(&self, line: usize) -> bool {
        self.used() <= self.0.total - line * (self.0.total / 8)
    }

    fn wake(&self) {
        for line in (0..LINES).filter(|it| self.0.waiting[*it].load(SeqCst) > 0 && self.admits(*it))
        {
            let first = self.0.lines.lock().0[line].values().next().cloned();
            first.into_iter().for_each(Waker::wake);
        }
    }
}

impl Room {
    /// Its bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether it was refused, and has not had its turn since.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.wanted > 0
    }

    /// Sets its bytes, whether there is room or not.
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

    /// Sets its bytes if there is room, and nobody waits for it.
    pub fn try_count(&mut self, bytes: usize) -> bool {
        let line = self.line_of(bytes);
        let fits = bytes <= self.bytes.max(FREE_BYTES)
            || (self.all.admits(line) && self.all.0.waiting[line].load(Relaxed) == 0);
        self.wanted = if fits { 0 } else { bytes };
        fits.then(|| self.count(bytes)).is_some()
    }

    /// Makes the records of a read count until they are dropped, in their order. If this returns false, the caller drops them,
    /// waits for its [`Room::turn`], and reads again.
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
                *bytes = Bytes::from_owner(Kept(std::mem::take(bytes), kept.clone()));
            }
        }
        true
    }

    /// Waits until it has the bytes that it was refused. It keeps its place in line if the wait is cancelled.
    pub async fn turn(&mut self) {
        poll_fn(|context| self.poll_turn(context)).await;
    }

    /// See [`Room::turn`].
    pub fn poll_turn(&mut self, context: &Context<'_>) -> Poll<()> {
        if self.wanted == 0 {
            return Poll::Ready(());
        }

        {
            let (lines, tickets) = &mut *self.all.0.lines.lock();
            let (line, ticket, bytes) = self.ticket.unwrap_or_else(|| {
                let line = self.line_of(self.wanted);
                self.all.0.waiting[line].fetch_add(1, SeqCst);
                self.charge_holder(self.wanted);
                *tickets += 1;
                (line, *tickets, self.wanted)
            });

            self.ticket = Some((line, ticket, bytes));
            lines[line].insert(ticket, context.waker().clone());
            if lines[line].keys().next() != Some(&ticket) || !self.all.admits(line) {
                return Poll::Pending;
            }
        }

        self.count(self.wanted);
        self.give_up();
        Poll::Ready(())
    }

    /// Leaves the line, and forgets what it was refused.
    pub fn give_up(&mut self) {
        self.wanted = 0;
        if let Some((line, ticket, bytes)) = self.ticket.take() {
            self.charge_holder(bytes.wrapping_neg());
            self.all.0.lines.lock().0[line].remove(&ticket);
            self.all.0.waiting[line].fetch_sub(1, SeqCst);
            self.all.wake();
        }
    }

    /// The sum wraps, so `bytes` can stand for a negative number.
    fn charge_holder(&self, bytes: usize) {
        for place in self.holder.into_iter().flatten() {
            self.all.0.used_by[place].fetch_add(bytes, Relaxed);
        }
    }

    fn line_of(&self, bytes: usize) -> usize {
        let Shared { total, used_by, .. } = &*self.all.0;
        let parts = self.holder.into_iter().flatten().zip([total / 2, total / 16]);
        usize::from(bytes > MODEST_BYTES && !self.is_urgent)
            + parts.filter(|(place, part)| used_by[*place].load(Relaxed) > *part).count()
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.count(0);
        self.give_up();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(room: &mut Room, bytes: usize) -> Option<Bytes> {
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
