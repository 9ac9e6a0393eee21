//! The messages that a node has read beyond a pull, for the consumer's next pulls. No I/O and no
//! clock.
//!
//! A pull asks for 32 messages, but the leader reads and checks whole batches. Without a
//! read-ahead, it would do so again for each pull. Losing a read-ahead loses nothing: the next pull
//! reads from the log.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use broker::TopicId;
use bytes::{Bytes, BytesMut};
use gateway::{Expression, PullResult, StoredRecord};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::frame::len32;
use super::limits::READ_AHEAD_TIME;

/// What the messages were read from, and what they match.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReadKey {
    topic: TopicId,
    /// A hash, because a filter can be long.
    filter_hash: u64,
}

impl ReadKey {
    pub(crate) fn new(topic: TopicId, filter: &Expression) -> ReadKey {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        ReadKey {
            topic,
            filter_hash: hasher.hash_one((filter.kind, &filter.expression)),
        }
    }
}

/// The limits of one pull. The first message may exceed `bytes`.
#[derive(Clone, Copy)]
pub(crate) struct PullLimit {
    pub count: usize,
    pub bytes: usize,
}

/// The messages that follow the last pull of a queue. There may be none.
pub(crate) struct ReadAhead {
    key: ReadKey,
    /// All that matches from the end of that pull up to `next`.
    pub pulled: PullResult,
    read_at: Duration,
    /// The memory of the messages. `None` while they still share the buffers of their read.
    memory_permit: Option<OwnedSemaphorePermit>,
}

impl ReadAhead {
    pub(crate) fn new(key: ReadKey, pulled: PullResult, read_at: Duration) -> ReadAhead {
        ReadAhead {
            key,
            pulled,
            read_at,
            memory_permit: None,
        }
    }

    pub(crate) fn is_fresh(&self, now: Duration) -> bool {
        now < self.read_at + READ_AHEAD_TIME
    }

    /// Whether these are the messages that a pull at `offset` would read now.
    pub(crate) fn can_serve(&self, key: ReadKey, offset: i64, now: Duration) -> bool {
        self.is_fresh(now) && self.key == key && self.first_offset() == offset
    }

    fn first_offset(&self) -> i64 {
        self.pulled
            .messages
            .first()
            .map_or(self.pulled.next, |message| message.offset)
    }

    /// Whether further messages would not fit in a pull.
    pub(crate) fn fills(&self, limit: PullLimit) -> bool {
        let fitting = self.fitting_count(limit);
        fitting == limit.count || fitting < self.pulled.messages.len()
    }

    /// How many of the first messages fit in a pull. The first one fits whatever its size.
    fn fitting_count(&self, limit: PullLimit) -> usize {
        let PullLimit { count, bytes } = limit;
        let mut total_bytes = 0;
        let messages = self.pulled.messages.iter().take(count).enumerate();
        let fits = |(index, stored): &(usize, &StoredRecord)| {
            total_bytes += stored.record.len();
            *index == 0 || total_bytes <= bytes
        };
        messages.take_while(fits).count()
    }

    /// Adds what was read from `next` on.
    pub(crate) fn append(&mut self, mut more: PullResult, now: Duration) {
        more.messages.splice(..0, self.pulled.messages.drain(..));
        self.pulled = more;
        self.read_at = now;
        self.memory_permit = None;
    }

    /// Takes the messages for one pull.
    pub(crate) fn take(&mut self, limit: PullLimit) -> PullResult {
        let fitting = self.fitting_count(limit);
        let messages = self.pulled.messages.drain(..fitting).collect();
        PullResult {
            messages,
            next: self.first_offset(),
            ..self.pulled
        }
    }

    /// Prepares the read-ahead messages to be retained until the next pull, and reserves their
    /// memory from `memory_pool`, which has a permit for each byte. `None` if there is not enough.
    ///
    /// The messages are copied to a buffer of their own, because a few of them could keep a large
    /// batch alive.
    pub(crate) fn into_retained(mut self, memory_pool: &Arc<Semaphore>) -> Option<ReadAhead> {
        let messages = &mut self.pulled.messages;
        if messages.is_empty() {
            *messages = Vec::new();
            self.memory_permit = None;
        } else if self.memory_permit.is_none() {
            messages.shrink_to_fit();
            let bytes = messages.iter().map(|message| message.record.len()).sum();
            let permits = len32(bytes + size_of_val(messages.as_slice()));
            self.memory_permit = Some(memory_pool.clone().try_acquire_many_owned(permits).ok()?);
            let mut buffer = BytesMut::with_capacity(bytes);
            for stored in messages {
                buffer.extend_from_slice(&stored.record);
                stored.record = Bytes::from(buffer.split());
            }
        }
        Some(self)
    }
}

#[cfg(test)]
mod tests;
