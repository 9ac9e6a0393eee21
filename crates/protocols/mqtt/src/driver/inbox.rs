//! What waits in memory for one session, and where that session stands in each partition.
//!
//! A partition is *live* for a session while its fetcher fills the inbox, and *behind* while the
//! session reads the log by itself. Invariant: the inbox has no chunk of a partition that is
//! behind.
//!
//! Lock order: the fan-out, then an inbox.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};

use broker::config::MqttMappingRule;
use bytes::Bytes;
use gateway::limits::WAITING_DELIVERY_BYTES_MAX;
use gateway::{Eviction, PartitionId, Response};
use names::FilterTrie;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::lease::Lease;
use super::mapping::MappedPartition;
use crate::limits::{INBOX_BYTES_MAX, INBOX_CHUNKS_MAX};
use crate::machine::{Message, PartitionOffsets};
use crate::record;

/// The records of one read that match at least one subscription, decoded once.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub partition: PartitionId,
    pub mapping: MqttMappingRule,
    /// The messages, each after its offset.
    pub messages: Vec<(i64, Arc<Message>)>,
    /// The read covered everything below this offset.
    pub end_offset: i64,
    /// About how much memory it keeps alive.
    bytes: usize,
    /// Keeps the read's last record alive, because the memory budget counts the read for as long as
    /// that record lives.
    _last: Option<Bytes>,
}

/// the key of a subscription, and the indexes of its messages in [`Chunk::messages`].
pub(crate) type Hits = (u64, Arc<[u32]>);

/// A session's part of a chunk.
#[derive(Debug)]
pub(crate) struct InboxEntry {
    pub chunk: Arc<Chunk>,
    /// The hits of the first matching subscription. They are apart from `others`, because most
    /// sessions have only one.
    pub first_hits: Hits,
    pub other_hits: Vec<Hits>,
    /// The session has had the messages below this offset.
    pub start_offset: i64,
}

/// A message of a shared subscription, with the subscription key of the member.
pub(crate) type LeasedMessage = (u64, Arc<Message>, Lease);

#[derive(Debug, Default)]
pub(crate) struct Inbox(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    entries: VecDeque<InboxEntry>,
    bytes: usize,
    leased: VecDeque<LeasedMessage>,
    leased_bytes: usize,
    /// The shared subscriptions to notify when this inbox has capacity for their messages again.
    capacity_waiters: Vec<Arc<Notify>>,
    /// The session's cursors, sorted by partition. A partition without an entry is live.
    cursors: Vec<PartitionCursor>,
    /// The offsets at which logs were truncated. The session takes no entry before it has moved its
    /// cursors back.
    truncations: PartitionOffsets,
    waker: Option<Waker>,
    /// Whether the session has found the inbox empty.
    is_waiting: bool,
    /// Whether its client has stopped taking messages.
    is_stalled: bool,
    eviction: Option<Eviction>,
    /// One for each task that waits for the eviction. Dropping them tells those tasks that the
    /// session is released.
    eviction_waiters: Vec<oneshot::Sender<()>>,
}

#[derive(Clone, Copy, Debug)]
struct PartitionCursor {
    partition: PartitionId,
    /// The session has taken everything below this offset.
    next_offset: i64,
    is_behind: bool,
}

/// The inboxes of this node, by the tokens of their connections.
#[derive(Debug, Default)]
pub(crate) struct Inboxes(Mutex<HashMap<u64, Arc<Inbox>>>);

impl Chunk {
    /// Matches the records of a read against `filters`. Returns the chunk and, for each filter with
    /// matches, its value in the trie and the indexes of its messages in the chunk.
    pub(crate) fn match_records<'a, T>(
        filters: &'a FilterTrie<T>,
        MappedPartition { id, mapping }: &MappedPartition,
        response: &Response,
    ) -> (Chunk, Vec<(&'a T, Vec<u32>)>) {
        let mut messages = Vec::new();
        let mut bytes = 0;
        let mut matches = Vec::<(&T, Vec<u32>)>::new();
        let mut match_index_by_filter = HashMap::new();
        let mut last_match = 0;
        for stored in &response.messages {
            let record = gateway::stored::parse_record(&stored.record);
            let name = record::mqtt_topic_of(mapping, &record);
            let index = u32::try_from(messages.len()).unwrap_or(u32::MAX);
            let mut is_matched = false;
            filters.for_each_match(&name, &mut |value| {
                if matches
                    .get(last_match)
                    .is_none_or(|(last_value, _)| !std::ptr::eq(*last_value, value))
                {
                    last_match = *match_index_by_filter
                        .entry(std::ptr::from_ref(value))
                        .or_insert_with(|| {
                            matches.push((value, Vec::new()));
                            matches.len() - 1
                        });
                }
                let (_, indexes) = &mut matches[last_match];
                indexes.push(index);
                is_matched = true;
            });
            bytes += stored.record.len();

            if is_matched {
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
                mapping: mapping.clone(),
                messages,
                end_offset: response.offset,
                bytes,
                _last: response.messages.last().map(|stored| stored.record.clone()),
            },
            matches,
        )
    }
}

impl InboxEntry {
    /// The offset from which the session has to read the log if this entry is discarded: that of
    /// its first matching message.
    ///
    /// The hits of each subscription list the indexes of its matching messages in the chunk of
    /// fetched records.
    fn resume_offset(&self) -> i64 {
        let first = self
            .other_hits
            .iter()
            .chain([&self.first_hits])
            .filter_map(|(_, indexes)| indexes.first())
            .min();
        let first_offset = first.map_or(self.chunk.end_offset, |index| {
            let (offset, _) = self.chunk.messages[*index as usize];
            offset
        });
        first_offset.max(self.start_offset)
    }
}

impl State {
    /// The session's cursor in a partition. A missing one is added at offset 0, as one that the
    /// node's fetcher feeds (not behind).
    fn cursor_mut(&mut self, partition: PartitionId) -> &mut PartitionCursor {
        let index = self
            .cursors
            .binary_search_by_key(&partition, |cursor| cursor.partition)
            .unwrap_or_else(|index| {
                self.cursors.reserve_exact(1);
                self.cursors.insert(
                    index,
                    PartitionCursor {
                        partition,
                        next_offset: 0,
                        is_behind: false,
                    },
                );
                index
            });
        &mut self.cursors[index]
    }

    /// Discards all buffered entries, and marks their partitions as behind. The session will read
    /// their messages from the log.
    fn discard_entries(&mut self) {
        for entry in std::mem::take(&mut self.entries) {
            let cursor = self.cursor_mut(entry.chunk.partition);
            if !cursor.is_behind {
                cursor.next_offset = entry.resume_offset();
                cursor.is_behind = true;
                crate::metrics::FELL_BEHIND.fetch_add(1, Relaxed);
            }
        }
        self.bytes = 0;
    }

    /// Records that the session consumes messages again, and wakes the shared subscriptions that
    /// wait for it, if it has capacity.
    fn resume(&mut self) {
        self.is_stalled = false;
        if self.leased_bytes < WAITING_DELIVERY_BYTES_MAX {
            for waiter in &std::mem::take(&mut self.capacity_waiters) {
                waiter.notify_waiters();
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
    /// Queues a session's part of a chunk of fetched records, and wakes the session. It does
    /// nothing if the session is behind and reads that partition from the log by itself, or is
    /// already past the chunk.
    ///
    /// A full or stalled inbox discards all its entries, and the session reads them from the log
    /// instead.
    pub(crate) fn push(&self, mut entry: InboxEntry, is_memory_low: bool) {
        let mut state = self.0.lock();
        let cursor = *state.cursor_mut(entry.chunk.partition);
        if cursor.is_behind || cursor.next_offset >= entry.chunk.end_offset {
            return;
        }

        entry.start_offset = cursor.next_offset;
        state.bytes += entry.chunk.bytes;
        state.entries.push_back(entry);
        let count = state.entries.len();
        let bytes_max = if is_memory_low {
            WAITING_DELIVERY_BYTES_MAX
        } else {
            INBOX_BYTES_MAX
        };
        // A single entry is always allowed, however large it is.
        let is_full = (count > 1 && state.bytes > bytes_max) || count > INBOX_CHUNKS_MAX;
        if state.is_stalled || is_full {
            state.discard_entries();
        }
        state.wake();
    }

    /// Queues a message of a shared subscription, unless the inbox is stalled.
    pub(crate) fn push_leased(&self, leased: LeasedMessage) {
        let mut state = self.0.lock();
        // A stalled inbox drops the lease, which returns the message to its queue.
        if !state.is_stalled {
            let (_, message, _) = &leased;
            state.leased_bytes += crate::record::size_of(message);
            state.leased.push_back(leased);
            state.wake();
        }
    }

    /// Whether the inbox has capacity for more messages of shared subscriptions. If not,
    /// `capacity_freed` is notified once it has. A stalled inbox, whose client takes no messages,
    /// has none.
    pub(crate) fn has_lease_capacity(&self, capacity_freed: &Arc<Notify>) -> bool {
        let mut state = self.0.lock();
        let has_capacity = !state.is_stalled && state.leased_bytes < WAITING_DELIVERY_BYTES_MAX;
        if !has_capacity
            && !state
                .capacity_waiters
                .iter()
                .any(|waiter| Arc::ptr_eq(waiter, capacity_freed))
        {
            // Drop the waiters that only this list still refers to.
            state
                .capacity_waiters
                .retain(|waiter| Arc::strong_count(waiter) > 1);
            state.capacity_waiters.push(capacity_freed.clone());
        }
        has_capacity
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.0.lock().is_stalled
    }

    /// Returns whether anything waits in the inbox. If not, the next push wakes the task that last
    /// called [`Inbox::poll_eviction`].
    pub(crate) fn has_pending_or_park(&self) -> bool {
        let mut state = self.0.lock();
        let is_empty =
            state.entries.is_empty() && state.leased.is_empty() && state.truncations.is_empty();
        if is_empty {
            // An idle session holds no memory for messages.
            (state.entries, state.leased) = Default::default();
        }
        state.is_waiting = is_empty;
        state.resume();
        !is_empty
    }

    /// Takes the next entry, and moves the cursor past it. Returns `None` also while a truncation
    /// waits for [`Inbox::take_truncations`].
    pub(crate) fn take(&self) -> Option<InboxEntry> {
        let mut state = self.0.lock();
        state.resume();
        let may_take = state.truncations.is_empty();
        let entry = state.entries.pop_front_if(|_| may_take)?;
        state.bytes -= entry.chunk.bytes;
        state.cursor_mut(entry.chunk.partition).next_offset = entry.chunk.end_offset;
        Some(entry)
    }

    pub(crate) fn take_leased(&self) -> Option<LeasedMessage> {
        let mut state = self.0.lock();
        let leased = state.leased.pop_front()?;
        let (_, message, _) = &leased;
        state.leased_bytes -= crate::record::size_of(message);
        state.resume();
        Some(leased)
    }

    /// Frees the buffered messages of a client that has stopped taking any. The inbox buffers no
    /// new ones until it resumes. Leased messages of shared subscriptions return to their queues.
    ///
    /// `unsent` is the partition and the offset at which the session has stopped in the records
    /// that it was delivering. It will read the log from there.
    pub(crate) fn stall(&self, unsent: Option<(PartitionId, i64)>) {
        let mut state = self.0.lock();
        state.discard_entries();
        state.is_stalled = true;
        state.leased = VecDeque::new();
        state.leased_bytes = 0;
        if let Some((partition, next)) = unsent {
            *state.cursor_mut(partition) = PartitionCursor {
                partition,
                next_offset: next,
                is_behind: true,
            };
        }
    }

    /// Sets the session's cursor in a partition to `next_offset`, from where it reads the log by
    /// itself.
    pub(crate) fn set_behind_cursor(&self, partition: PartitionId, next_offset: i64) {
        *self.0.lock().cursor_mut(partition) = PartitionCursor {
            partition,
            next_offset,
            is_behind: true,
        };
    }

    /// Sets the session's cursor in a partition to `next_offset`, from where the node's fetcher
    /// fills the inbox.
    pub(crate) fn set_live_cursor(&self, partition: PartitionId, next_offset: i64) {
        *self.0.lock().cursor_mut(partition) = PartitionCursor {
            partition,
            next_offset,
            is_behind: false,
        };
    }

    /// Drops the truncations of the partitions that `is_past` accepts.
    pub(crate) fn discard_truncations(&self, is_past: impl Fn(PartitionId) -> bool) {
        self.0
            .lock()
            .truncations
            .retain(|(partition, _)| !is_past(*partition));
    }

    pub(crate) fn take_truncations(&self) -> PartitionOffsets {
        std::mem::take(&mut self.0.lock().truncations)
    }

    /// Moves the session's cursor back to `end`, the offset at which the partition's log was
    /// truncated. Returns whether the cursor was beyond `end`.
    ///
    /// `unsent` is set if the session was in the middle of delivering records of this partition,
    /// and has dropped the rest. It is the offset of the first dropped one, and replaces the
    /// cursor.
    pub(crate) fn rewind(&self, partition: PartitionId, end: i64, unsent: Option<i64>) -> bool {
        let mut state = self.0.lock();
        // The buffered records may be among those that the log has lost.
        if state
            .entries
            .iter()
            .any(|entry| entry.chunk.partition == partition)
        {
            state.discard_entries();
        }

        let Some(cursor) = state
            .cursors
            .iter_mut()
            .find(|cursor| cursor.partition == partition)
        else {
            return false;
        };

        let next_offset = unsent.unwrap_or(cursor.next_offset);
        if next_offset > end || unsent.is_some() {
            cursor.next_offset = next_offset.min(end);
            // The session reads the log by itself until it has caught up with the node's fetcher.
            cursor.is_behind = true;
        }
        next_offset > end
    }

    pub(crate) fn remove_cursor(&self, partition: PartitionId) {
        self.0
            .lock()
            .cursors
            .retain(|cursor| cursor.partition != partition);
    }

    /// Picks a partition in which the session lags behind the node's fetcher and that `may_read`
    /// accepts, and returns it with its next offset. A rising `rotation` picks them round-robin.
    pub(crate) fn next_lagging_partition(
        &self,
        rotation: usize,
        may_read: impl Fn(PartitionId) -> bool,
    ) -> Option<(PartitionId, i64)> {
        let state = self.0.lock();
        let mut behind = state
            .cursors
            .iter()
            .filter(|cursor| cursor.is_behind && may_read(cursor.partition))
            .map(|cursor| (cursor.partition, cursor.next_offset));
        behind.nth(rotation % behind.clone().count().max(1))
    }

    /// Turns `offsets` into the first offset of each partition that the session has not consumed.
    /// On entry, it has the positions of the node's fetchers.
    pub(crate) fn apply_cursors(&self, offsets: &mut BTreeMap<PartitionId, i64>) {
        let state = self.0.lock();
        for cursor in &state.cursors {
            match offsets.get_mut(&cursor.partition) {
                // A session that is not behind has had all its messages up to the fetcher's
                // position.
                Some(position) if !cursor.is_behind => {
                    *position = cursor.next_offset.max(*position);
                }
                // This cursor is only a placeholder, and has never moved.
                None if !cursor.is_behind && cursor.next_offset == 0 => {}
                _ => drop(offsets.insert(cursor.partition, cursor.next_offset)),
            }
        }
        // Buffered messages are not consumed yet.
        for entry in &state.entries {
            let start = entry.resume_offset();
            offsets
                .entry(entry.chunk.partition)
                .and_modify(|offset| *offset = start.min(*offset))
                .or_insert(start);
        }
    }

    /// Returns why the connection has to end, if it has to. It also registers the waker that new
    /// messages use.
    pub(crate) fn poll_eviction(&self, context: &Context<'_>) -> Poll<Eviction> {
        let mut state = self.0.lock();
        if state
            .waker
            .as_ref()
            .is_none_or(|waker| !waker.will_wake(context.waker()))
        {
            state.waker = Some(context.waker().clone());
        }
        state.eviction.map_or(Poll::Pending, Poll::Ready)
    }

    /// Empties the inbox. Messages of shared subscriptions return to their queues.
    pub(crate) fn clear(&self) {
        let mut state = self.0.lock();
        (state.entries, state.leased, state.bytes, state.leased_bytes) = Default::default();
    }
}

impl Inboxes {
    pub(crate) fn add(&self, token: u64) -> Arc<Inbox> {
        self.0.lock().entry(token).or_default().clone()
    }

    /// Removes the inbox of a released session, and so wakes those who wait for its eviction.
    pub(crate) fn remove(&self, token: u64) {
        if let Some(inbox) = self.0.lock().remove(&token) {
            inbox.0.lock().eviction_waiters.clear();
        }
    }

    /// Tells all sessions that a partition's log was truncated at `end`.
    pub(crate) fn notify_truncation(&self, partition: PartitionId, end: i64) {
        for inbox in self.0.lock().values() {
            let mut state = inbox.0.lock();
            match state
                .truncations
                .iter_mut()
                .find(|(id, _)| *id == partition)
            {
                Some((_, pending_end)) => *pending_end = end.min(*pending_end),
                None => state.truncations.push((partition, end)),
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
    pub(crate) async fn evict(&self, tokens: &[u64], reason: Eviction) {
        let notify = |token| {
            let inboxes = self.0.lock();
            let (waiter, released) = oneshot::channel();
            let mut state = inboxes.get(token)?.0.lock();
            state.eviction.get_or_insert(reason);
            state.eviction_waiters.retain(|waiter| !waiter.is_closed());
            state.eviction_waiters.push(waiter);
            if let Some(waker) = &state.waker {
                waker.wake_by_ref();
            }
            Some(released)
        };
        for released in tokens.iter().filter_map(notify).collect::<Vec<_>>() {
            let _ = released.await;
        }
    }
}
