//! What waits in memory for one session, and where that session stands in each partition.
//!
//! A partition is *live* for a session while its feed fills the inbox, and *behind* while the session reads the log by
//! itself. Invariant: the inbox has no chunk of a partition that is behind.
//!
//! Lock order: the fan-out, then an inbox.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};

use broker::config::Rule;
use bytes::Bytes;
use gateway::limits::WAITING_DELIVERY_BYTES_MAX;
use gateway::{Eviction, PartitionId, Response};
use names::Trie;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::lease::Lease;
use super::mapping::MappedPartition;
use crate::limits::{INBOX_BYTES_MAX, INBOX_CHUNKS_MAX};
use crate::machine::{Marks, Message};
use crate::record;

/// The records of one read that match at least one subscription, decoded once.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub partition: PartitionId,
    pub rule: Rule,
    /// The messages, each after its offset.
    pub messages: Vec<(i64, Arc<Message>)>,
    /// The read covered everything below this offset.
    pub end: i64,
    /// About how much memory it keeps alive.
    bytes: usize,
    /// Keeps the read's last record alive, because the memory budget counts the read for as long as that record lives.
    _last: Option<Bytes>,
}

/// The slot of a subscription, and the indexes of its messages in [`Chunk::messages`].
pub(crate) type Hits = (u64, Arc<[u32]>);

/// A session's part of a chunk.
#[derive(Debug)]
pub(crate) struct Portion {
    pub chunk: Arc<Chunk>,
    /// The hits of the first matching subscription. They are apart from `others`, because most sessions have only one.
    pub first: Hits,
    pub others: Vec<Hits>,
    /// The session has had the messages below this offset.
    pub from: i64,
}

/// A message of a shared subscription, with the slot of the member.
pub(crate) type LeasedMessage = (u64, Arc<Message>, Lease);

#[derive(Debug, Default)]
pub(crate) struct Inbox(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    portions: VecDeque<Portion>,
    bytes: usize,
    leased: VecDeque<LeasedMessage>,
    leased_bytes: usize,
    /// The shared subscriptions to notify when this inbox has room for their messages again.
    sharers: Vec<Arc<Notify>>,
    /// The session's cursors, sorted by partition. A partition without an entry is live.
    lanes: Vec<PartitionCursor>,
    /// The offsets at which logs were truncated. The session takes no portion before it has moved its cursors back.
    cuts: Marks,
    waker: Option<Waker>,
    /// Whether the session has found the inbox empty.
    is_waiting: bool,
    /// Whether its client has stopped taking messages.
    is_stalled: bool,
    eviction: Option<Eviction>,
    /// One for each task that waits for the eviction. Dropping them tells those tasks that the session is released.
    evictors: Vec<oneshot::Sender<()>>,
}

#[derive(Clone, Copy, Debug)]
struct PartitionCursor {
    partition: PartitionId,
    /// The session has taken everything below this offset.
    next: i64,
    is_behind: bool,
}

/// The inboxes of this node, by the tokens of their connections.
#[derive(Debug, Default)]
pub(crate) struct Inboxes(Mutex<HashMap<u64, Arc<Inbox>>>);

impl Chunk {
    /// Matches the records of a read against `filters`. Returns the chunk and, for each filter with matches, its value in the trie and
    /// the indexes of its messages in the chunk.
    pub(crate) fn select<'a, T>(
        filters: &'a Trie<T>,
        MappedPartition { id, rule }: &MappedPartition,
        read: &Response,
    ) -> (Chunk, Vec<(&'a T, Vec<u32>)>) {
        let mut messages = Vec::new();
        let mut bytes = 0;
        let mut found = Vec::<(&T, Vec<u32>)>::new();
        let mut found_at = HashMap::new();
        let mut last = 0;
        for stored in &read.messages {
            let record = gateway::stored::parse(&stored.record);
            let name = record::name_of(rule, &record);
            let index = u32::try_from(messages.len()).unwrap_or(u32::MAX);
            let mut is_wanted = false;
            filters.select(&name, &mut |value| {
                if found.get(last).is_none_or(|it| !std::ptr::eq(it.0, value)) {
                    last = *found_at.entry(std::ptr::from_ref(value)).or_insert_with(|| {
                        found.push((value, Vec::new()));
                        found.len() - 1
                    });
                }
                found[last].1.push(index);
                is_wanted = true;
            });
            bytes += stored.record.len();

            if is_wanted {
                bytes += size_of::<Message>() + name.len();
                messages.push((
                    stored.offset,
                    Arc::new(record::message_of(&name, &record, &stored.record)),
                ));
            }
        }

        (
            Chunk {
                partition: *id,
                rule: rule.clone(),
                messages,
                end: read.offset,
                bytes,
                _last: read.messages.last().map(|it| it.record.clone()),
            },
            found,
        )
    }
}

impl Portion {
    /// The offset at which the session has to go on if it does not get this portion.
    fn start(&self) -> i64 {
        let first = self.others.iter().chain([&self.first]).filter_map(|it| it.1.first()).min();
        first.map_or(self.chunk.end, |it| self.chunk.messages[*it as usize].0).max(self.from)
    }
}

impl State {
    /// The cursor of a partition. A missing one is added as live, at offset 0.
    fn lane(&mut self, partition: PartitionId) -> &mut PartitionCursor {
        let at =
            self.lanes.binary_search_by_key(&partition, |it| it.partition).unwrap_or_else(|at| {
                self.lanes.reserve_exact(1);
                self.lanes.insert(at, PartitionCursor { partition, next: 0, is_behind: false });
                at
            });
        &mut self.lanes[at]
    }

    /// Discards all portions, and marks their partitions as behind. The session will read their messages from the log.
    fn shed(&mut self) {
        for portion in std::mem::take(&mut self.portions) {
            let lane = self.lane(portion.chunk.partition);
            if !lane.is_behind {
                lane.next = portion.start();
                lane.is_behind = true;
                crate::metrics::FELL_BEHIND.fetch_add(1, Relaxed);
            }
        }
        self.bytes = 0;
    }

    /// Notes that the session takes messages again, and wakes the shared subscriptions that wait for it, if it has room.
    fn go_on(&mut self) {
        self.is_stalled = false;
        if self.leased_bytes < WAITING_DELIVERY_BYTES_MAX {
            for sharer in &std::mem::take(&mut self.sharers) {
                sharer.notify_waiters();
            }
        }
    }

    fn wake(&mut self) {
        if std::mem::take(&mut self.is_waiting)
            && let Some(waker) = &self.waker
        {
            waker.wake_by_ref();
        }
    }
}

impl Inbox {
    /// Queues a portion and wakes the session, unless the partition is behind or the session is past the chunk.
    ///
    /// A full or stalled inbox discards all its portions. With `is_memory_short`, the inbox counts as full earlier.
    pub(crate) fn push(&self, mut portion: Portion, is_memory_short: bool) {
        let mut state = self.0.lock();
        let lane = *state.lane(portion.chunk.partition);
        if lane.is_behind || lane.next >= portion.chunk.end {
            return;
        }

        portion.from = lane.next;
        state.bytes += portion.chunk.bytes;
        state.portions.push_back(portion);
        let count = state.portions.len();
        if state.is_stalled
            || (count > 1
                && state.bytes
                    > if is_memory_short { WAITING_DELIVERY_BYTES_MAX } else { INBOX_BYTES_MAX })
            || count > INBOX_CHUNKS_MAX
        {
            state.shed();
        }
        state.wake();
    }

    /// Queues a message of a shared subscription, unless the inbox is stalled.
    pub(crate) fn push_leased(&self, leased: LeasedMessage) {
        let mut state = self.0.lock();
        // A stalled inbox drops the lease, which returns the message to its queue.
        if !state.is_stalled {
            state.leased_bytes += crate::record::size_of(&leased.1);
            state.leased.push_back(leased);
            state.wake();
        }
    }

    /// Whether the inbox has room for more messages of shared subscriptions. If not, `freed` is notified once it has.
    pub(crate) fn takes_leases(&self, freed: &Arc<Notify>) -> bool {
        let mut state = self.0.lock();
        let takes = !state.is_stalled && state.leased_bytes < WAITING_DELIVERY_BYTES_MAX;
        if !takes && !state.sharers.iter().any(|it| Arc::ptr_eq(it, freed)) {
            state.sharers.retain(|it| Arc::strong_count(it) > 1);
            state.sharers.push(freed.clone());
        }
        takes
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.0.lock().is_stalled
    }

    /// Returns whether anything waits in the inbox. If not, the next push wakes the task that last called [`Inbox::poll_eviction`].
    pub(crate) fn listen(&self) -> bool {
        let mut state = self.0.lock();
        let is_empty =
            state.portions.is_empty() && state.leased.is_empty() && state.cuts.is_empty();
        if is_empty {
            // An idle session holds no memory for messages.
            (state.portions, state.leased) = Default::default();
        }
        state.is_waiting = is_empty;
        state.go_on();
        !is_empty
    }

    /// Takes the next portion, and moves the cursor past it. Returns `None` also while a truncation waits for [`Inbox::take_cuts`].
    pub(crate) fn take(&self) -> Option<Portion> {
        let mut state = self.0.lock();
        state.go_on();
        let may_take = state.cuts.is_empty();
        let portion = state.portions.pop_front_if(|_| may_take)?;
        state.bytes -= portion.chunk.bytes;
        state.lane(portion.chunk.partition).next = portion.chunk.end;
        Some(portion)
    }

    pub(crate) fn take_leased(&self) -> Option<LeasedMessage> {
        let mut state = self.0.lock();
        let leased = state.leased.pop_front()?;
        state.leased_bytes -= crate::record::size_of(&leased.1);
        state.go_on();
        Some(leased)
    }

    /// Discards all portions and leases, and keeps no new ones until the session takes messages again.
    ///
    /// `unsent` is the partition and offset of the rest of a portion that the session has taken. It will read that from the log.
    pub(crate) fn stall(&self, unsent: Option<(PartitionId, i64)>) {
        let mut state = self.0.lock();
        state.shed();
        state.is_stalled = true;
        state.leased = VecDeque::new();
        state.leased_bytes = 0;
        if let Some((partition, next)) = unsent {
            *state.lane(partition) = PartitionCursor { partition, next, is_behind: true };
        }
    }

    /// Sets the cursor of a partition that is behind to `next`, and notes whether it is still behind there.
    pub(crate) fn move_to(&self, partition: PartitionId, next: i64, is_behind: bool) {
        *self.0.lock().lane(partition) = PartitionCursor { partition, next, is_behind };
    }

    /// Drops the truncations of the partitions that `is_past` accepts.
    pub(crate) fn forget_cuts(&self, is_past: impl Fn(PartitionId) -> bool) {
        self.0.lock().cuts.retain(|(partition, _)| !is_past(*partition));
    }

    pub(crate) fn take_cuts(&self) -> Marks {
        std::mem::take(&mut self.0.lock().cuts)
    }

    /// Moves the cursor of a truncated partition back to `end`. Returns whether the cursor was beyond `end`.
    ///
    /// `unsent` is the first unsent offset of a portion that the session has taken, and counts as the cursor then.
    pub(crate) fn rewind(&self, partition: PartitionId, end: i64, unsent: Option<i64>) -> bool {
        let mut state = self.0.lock();
        if state.portions.iter().any(|it| it.chunk.partition == partition) {
            state.shed();
        }

        let Some(lane) = state.lanes.iter_mut().find(|it| it.partition == partition) else {
            return false;
        };

        let next = unsent.unwrap_or(lane.next);
        if next > end || unsent.is_some() {
            lane.next = next.min(end);
            lane.is_behind = true;
        }
        next > end
    }

    pub(crate) fn forget(&self, partition: PartitionId) {
        self.0.lock().lanes.retain(|it| it.partition != partition);
    }

    /// Picks a partition that is behind and that `may_read` accepts, and returns it with its cursor. A rising `turn` picks them
    /// round-robin.
    pub(crate) fn behind(
        &self,
        turn: usize,
        may_read: impl Fn(PartitionId) -> bool,
    ) -> Option<(PartitionId, i64)> {
        let state = self.0.lock();
        let mut behind = state
            .lanes
            .iter()
            .filter(|it| it.is_behind && may_read(it.partition))
            .map(|it| (it.partition, it.next));
        behind.nth(turn % behind.clone().count().max(1))
    }

    /// Turns `marks` from the positions of the feeds, which the caller has read before, into the first offsets that the session has not
    /// taken.
    pub(crate) fn cursors(&self, marks: &mut BTreeMap<PartitionId, i64>) {
        let state = self.0.lock();
        for lane in &state.lanes {
            match marks.get_mut(&lane.partition) {
                Some(position) if !lane.is_behind => *position = lane.next.max(*position),
                None if !lane.is_behind && lane.next == 0 => {}
                _ => drop(marks.insert(lane.partition, lane.next)),
            }
        }
        for portion in &state.portions {
            let start = portion.start();
            marks
                .entry(portion.chunk.partition)
                .and_modify(|it| *it = start.min(*it))
                .or_insert(start);
        }
    }

    /// Returns why the connection has to end, if it has to. It also registers the waker that new messages use.
    pub(crate) fn poll_eviction(&self, context: &Context<'_>) -> Poll<Eviction> {
        let mut state = self.0.lock();
        if state.waker.as_ref().is_none_or(|it| !it.will_wake(context.waker())) {
            state.waker = Some(context.waker().clone());
        }
        state.eviction.map_or(Poll::Pending, Poll::Ready)
    }

    /// Empties the inbox. Messages of shared subscriptions return to their queues.
    pub(crate) fn clear(&self) {
        let mut state = self.0.lock();
        (state.portions, state.leased, state.bytes, state.leased_bytes) = Default::default();
    }
}

impl Inboxes {
    pub(crate) fn add(&self, token: u64) -> Arc<Inbox> {
        self.0.lock().entry(token).or_default().clone()
    }

    /// Removes the inbox of a released session, and so wakes those who wait for its eviction.
    pub(crate) fn remove(&self, token: u64) {
        if let Some(inbox) = self.0.lock().remove(&token) {
            inbox.0.lock().evictors.clear();
        }
    }

    /// Tells all sessions that a log has lost its records from `end` on.
    pub(crate) fn cut(&self, partition: PartitionId, end: i64) {
        for inbox in self.0.lock().values() {
            let mut state = inbox.0.lock();
            match state.cuts.iter_mut().find(|it| it.0 == partition) {
                Some(known) => known.1 = known.1.min(end),
                None => state.cuts.push((partition, end)),
            }
            if let Some(waker) = &state.waker {
                waker.wake_by_ref();
            }
        }
    }

    pub(crate) fn tokens(&self) -> Vec<u64> {
        self.0.lock().keys().copied().collect()
    }

    /// Tells connections to end, and waits until they have released their sessions.
    pub(crate) async fn evict(&self, tokens: &[u64], why: Eviction) {
        let tell = |token| {
            let all = self.0.lock();
            let (evictor, released) = oneshot::channel();
            let mut state = all.get(token)?.0.lock();
            state.eviction.get_or_insert(why);
            state.evictors.retain(|it| !it.is_closed());
            state.evictors.push(evictor);
            if let Some(waker) = &state.waker {
                waker.wake_by_ref();
            }
            Some(released)
        };
        for released in tokens.iter().filter_map(tell).collect::<Vec<_>>() {
            let _ = released.await;
        }
    }
}
