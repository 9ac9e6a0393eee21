//! The messages that a node has read beyond a pull, for the consumer's next pulls. No I/O and no clock.
//!
//! A pull asks for 32 messages, but the leader reads and checks whole batches. Without a read-ahead, it would do so again
//! for each pull. Losing a read-ahead loses nothing: the next pull reads from the log.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use broker::TopicId;
use bytes::{Bytes, BytesMut};
use gateway::{Expression, PullResult, Stored};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::frame::len32;
use super::limits::READ_AHEAD_TIME;

/// What the messages were read from, and what they match.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    topic: TopicId,
    /// A hash, because a filter can be long.
    filter: u64,
}

impl Origin {
    pub(crate) fn new(topic: TopicId, filter: &Expression) -> Origin {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        Origin { topic, filter: hasher.hash_one((filter.kind, &filter.expression)) }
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
    origin: Origin,
    /// All that matches from the end of that pull up to `next`.
    pub pulled: PullResult,
    read_at: Duration,
    /// The memory of the messages. `None` while they still share the buffers of their read.
    room: Option<OwnedSemaphorePermit>,
}

impl ReadAhead {
    pub(crate) fn new(origin: Origin, pulled: PullResult, read_at: Duration) -> ReadAhead {
        ReadAhead { origin, pulled, read_at, room: None }
    }

    pub(crate) fn is_fresh(&self, now: Duration) -> bool {
        now < self.read_at + READ_AHEAD_TIME
    }

    /// Whether these are the messages that a pull at `offset` would read now.
    pub(crate) fn serves(&self, origin: Origin, offset: i64, now: Duration) -> bool {
        self.is_fresh(now) && self.origin == origin && self.first() == offset
    }

    fn first(&self) -> i64 {
        self.pulled.messages.first().map_or(self.pulled.next, |it| it.offset)
    }

    /// Whether further messages would not fit in a pull.
    pub(crate) fn fills(&self, limit: PullLimit) -> bool {
        let fitting = self.fitting(limit);
        fitting == limit.count || fitting < self.pulled.messages.len()
    }

    /// How many of the first messages fit in a pull. The first one fits whatever its size.
    fn fitting(&self, limit: PullLimit) -> usize {
        let PullLimit { count, bytes } = limit;
        let mut taken = 0;
        let messages = self.pulled.messages.iter().take(count).enumerate();
        let fits = |(index, stored): &(usize, &Stored)| {
            taken += stored.record.len();
            *index == 0 || taken <= bytes
        };
        messages.take_while(fits).count()
    }

    /// Adds what was read from `next` on.
    pub(crate) fn add(&mut self, mut more: PullResult, now: Duration) {
        more.messages.splice(..0, self.pulled.messages.drain(..));
        self.pulled = more;
        self.read_at = now;
        self.room = None;
    }

    /// Takes the answer to a pull.
    pub(crate) fn take(&mut self, limit: PullLimit) -> PullResult {
        let fitting = self.fitting(limit);
        let messages = self.pulled.messages.drain(..fitting).collect();
        PullResult { messages, next: self.first(), ..self.pulled }
    }

    /// Prepares the read-ahead to be retained until the next pull, and reserves its memory from `room`. `None` if there is not enough.
    ///
    /// The messages are copied to a buffer of their own, because a few of them could keep a large batch alive.
    pub(crate) fn into_retained(mut self, room: &Arc<Semaphore>) -> Option<ReadAhead> {
        let messages = &mut self.pulled.messages;
        if messages.is_empty() {
            *messages = Vec::new();
            self.room = None;
        } else if self.room.is_none() {
            messages.shrink_to_fit();
            let bytes = messages.iter().map(|it| it.record.len()).sum();
            let weight = len32(bytes + size_of_val(messages.as_slice()));
            self.room = Some(room.clone().try_acquire_many_owned(weight).ok()?);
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
