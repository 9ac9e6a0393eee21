//! One user in memory. Each part stays as its record's bytes, because millions of them wait and few
//! are touched.

use std::ops::{AddAssign, SubAssign};

use serde::{Deserialize, Serialize};

use crate::stored::{
    DeliveryProgress, HistoryEntry, Message, MessageId, State, UserProfile, decode,
};

/// The memory of a user beside its records: the entries in two trees, whose nodes are partly empty,
/// and the key's counts.
const USER_BYTES: usize = 216;
/// The memory of the index entry for a consent, or for an open delivery.
const INDEX_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct UserState {
    pub profile: Box<[u8]>,
    pub history: Box<[u8]>,
    /// The user's messages, in the order in which they were submitted. A replay after compaction
    /// keeps that order only among those that wait.
    pub messages: Vec<StoredMessage>,
    /// When the user is next due in the ledger's timers.
    pub timer_ms: Option<i64>,
    pub consent_count: u32,
}

/// A message, with what lists and timers need of it.
#[derive(Debug)]
pub(crate) struct StoredMessage {
    pub id: MessageId,
    pub template: u32,
    /// When the message is due if it waits, its inbox position if it is sent, or else when it
    /// ended.
    pub time_ms: i64,
    pub stage: MessageStage,
    pub open_deliveries: u8,
    pub failed_deliveries: u8,
    /// An attempt of some channel runs.
    pub has_running_attempt: bool,
    /// So many seconds after `time`, its open deliveries have expired and their attempts have
    /// ended.
    open_secs: u32,
    pub bytes: Box<[u8]>,
}

const _: () = assert!(size_of::<StoredMessage>() == 48);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageStage {
    Waiting,
    Unread,
    Read,
    Unsent,
}

/// The counts and memory use of a set of users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct NotifyStats {
    /// Users.
    pub users: usize,
    /// Messages that are not due yet.
    pub waiting: usize,
    /// Messages that were sent or otherwise finished, and are still stored.
    pub ended: usize,
    /// Deliveries that are waiting for an attempt or are being attempted.
    pub open_deliveries: usize,
    /// Deliveries that failed and are no longer retried.
    pub failed_deliveries: usize,
    /// The approximate memory use.
    pub bytes: usize,
}

impl NotifyStats {
    fn combine(&mut self, other: NotifyStats, operation: fn(usize, usize) -> usize) {
        *self = NotifyStats {
            users: operation(self.users, other.users),
            waiting: operation(self.waiting, other.waiting),
            ended: operation(self.ended, other.ended),
            open_deliveries: operation(self.open_deliveries, other.open_deliveries),
            failed_deliveries: operation(self.failed_deliveries, other.failed_deliveries),
            bytes: operation(self.bytes, other.bytes),
        };
    }
}

impl AddAssign for NotifyStats {
    fn add_assign(&mut self, other: NotifyStats) {
        self.combine(other, usize::saturating_add);
    }
}

impl SubAssign for NotifyStats {
    fn sub_assign(&mut self, other: NotifyStats) {
        self.combine(other, usize::saturating_sub);
    }
}

impl StoredMessage {
    /// Stores `bytes`, the encoding of `message`, with a summary of its state and deliveries that
    /// can be read without decoding.
    pub fn new(id: MessageId, message: &Message, bytes: &[u8]) -> StoredMessage {
        let (time, stage) = match message.state {
            State::Waiting => (message.due, MessageStage::Waiting),
            State::Sent {
                position, is_read, ..
            } => (
                position,
                if is_read {
                    MessageStage::Read
                } else {
                    MessageStage::Unread
                },
            ),
            State::Unsent(time, _) => (time, MessageStage::Unsent),
        };

        let count_deliveries = |predicate: fn(DeliveryProgress) -> bool| {
            message
                .deliveries
                .iter()
                .filter(|delivery| predicate(delivery.progress))
                .count() as u8
        };
        let open_count = count_deliveries(|progress| progress.due_ms().is_some());
        let given_up_count = count_deliveries(DeliveryProgress::is_given_up);
        let attempt_deadlines = || {
            message
                .deliveries
                .iter()
                .filter_map(|delivery| delivery.progress.attempt_deadline())
        };
        // How long after `time` the deliveries can stay unfinished: until the message expires, or a
        // running attempt's lease ends.
        let open_ms = attempt_deadlines()
            .fold(message.expires, i64::max)
            .saturating_sub(time)
            .max(0);
        let is_trying = attempt_deadlines().next().is_some();
        let open_secs = open_ms
            .unsigned_abs()
            .div_ceil(1000)
            .try_into()
            .unwrap_or(u32::MAX);
        StoredMessage {
            id,
            template: message.template,
            time_ms: time,
            stage,
            open_deliveries: open_count,
            failed_deliveries: given_up_count,
            has_running_attempt: is_trying,
            open_secs,
            bytes: bytes.into(),
        }
    }

    pub fn decode(&self) -> Message {
        decode(&self.bytes).unwrap_or_else(|| unreachable!("a slot is made of a message"))
    }

    /// The channel and the due time of each open delivery. It decodes the message only if there is
    /// one.
    pub fn due_times(&self) -> impl Iterator<Item = (String, i64)> {
        let deliveries = if self.open_deliveries == 0 {
            Vec::new()
        } else {
            self.decode().deliveries
        };
        deliveries
            .into_iter()
            .filter_map(|delivery| Some((delivery.channel, delivery.progress.due_ms()?)))
    }

    pub fn is_in_inbox(&self) -> bool {
        matches!(self.stage, MessageStage::Unread | MessageStage::Read)
    }

    /// When the ledger next has to act on the message: to send it, to expire its deliveries, or to
    /// remove it.
    pub fn next_deadline(&self, retention_ms: i64) -> i64 {
        match self.stage {
            MessageStage::Waiting => self.time_ms,
            _ if self.open_deliveries == 0 => self.time_ms.saturating_add(retention_ms),
            _ => self
                .time_ms
                .saturating_add(1000 * i64::from(self.open_secs)),
        }
    }
}

impl UserState {
    pub fn is_empty(&self) -> bool {
        self.profile.is_empty() && self.history.is_empty() && self.messages.is_empty()
    }

    pub fn decode_profile(&self) -> UserProfile {
        decode(&self.profile).unwrap_or_default()
    }

    pub fn decode_history(&self) -> Vec<HistoryEntry> {
        decode(&self.history).unwrap_or_default()
    }

    pub fn index_of(&self, id: MessageId) -> Option<usize> {
        self.messages.iter().position(|stored| stored.id == id)
    }

    /// Replaces or adds a message. The list grows by exactly one, because spare capacity would cost
    /// a third more memory.
    pub fn upsert(&mut self, stored: StoredMessage) {
        match self.index_of(stored.id) {
            Some(index) => self.messages[index] = stored,
            None => {
                self.messages.reserve_exact(1);
                self.messages.push(stored);
            }
        }
    }

    pub fn next_deadline(&self, retention_ms: i64) -> Option<i64> {
        self.messages
            .iter()
            .map(|stored| stored.next_deadline(retention_ms))
            .min()
    }

    /// Counts the user's messages and deliveries, and estimates their memory. `key` is the user's
    /// key.
    pub fn stats(&self, key: &str) -> NotifyStats {
        if self.is_empty() {
            return NotifyStats::default();
        }

        // Allocations are rounded up to 16 bytes.
        let allocated = |bytes: usize| bytes.next_multiple_of(16);
        let part_bytes = [key.len(), self.profile.len(), self.history.len()].map(allocated);
        let bytes = USER_BYTES
            + part_bytes.iter().sum::<usize>()
            + INDEX_BYTES * self.consent_count as usize;
        let mut stats = NotifyStats {
            users: 1,
            bytes,
            ..NotifyStats::default()
        };
        for stored in &self.messages {
            if stored.stage == MessageStage::Waiting {
                stats.waiting += 1;
            } else {
                stats.ended += 1;
            }
            stats.open_deliveries += usize::from(stored.open_deliveries);
            stats.failed_deliveries += usize::from(stored.failed_deliveries);
            stats.bytes += size_of::<StoredMessage>()
                + allocated(stored.bytes.len())
                + INDEX_BYTES * usize::from(stored.open_deliveries);
        }
        stats
    }
}
