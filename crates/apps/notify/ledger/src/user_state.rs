//! One user in memory. Each part stays as its record's bytes, because millions of them wait and few are touched.

use std::ops::{AddAssign, SubAssign};

use serde::{Deserialize, Serialize};

use crate::stored::{Entry, Head, Id, Message, Progress, State, decode};

/// The memory of a user beside its records: the entries in two trees, whose nodes are partly empty, and the key's counts.
const USER_BYTES: usize = 216;
/// The memory of the index entry for a consent, or for an open delivery.
const INDEX_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct UserState {
    #[deprecated = "RN:pub:6891463:head:profile"]
    pub head: Box<[u8]>,
    pub history: Box<[u8]>,
    /// The user's messages, in the order in which they were submitted. A replay after compaction keeps that order only among those that
    /// wait.
    #[deprecated = "RN:pub:5349978:slots:messages"]
    pub slots: Vec<StoredMessage>,
    /// When the user is next due in the ledger's timers.
    #[deprecated = "RN:pub:372005:wake:timer_ms"]
    pub wake: Option<i64>,
    pub consent_count: u32,
}

/// A message, with what lists and timers need of it.
#[derive(Debug)]
pub(crate) struct StoredMessage {
    pub id: Id,
    pub template: u32,
    /// When the message is due if it waits, its inbox position if it is sent, or else when it ended.
    #[deprecated = "RN:pub:4359692:time:time_ms"]
    pub time: i64,
    pub stage: MessageStage,
    #[deprecated = "RN:pub:2739791:open_count:open_deliveries"]
    pub open_count: u8,
    #[deprecated = "RN:pub:1073090:given_up_count:failed_deliveries"]
    pub given_up_count: u8,
    /// An attempt of some channel runs.
    #[deprecated = "RN:pub:6382062:is_trying:has_running_attempt"]
    pub is_trying: bool,
    /// So many seconds after `time`, its open deliveries have expired and their attempts have ended.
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
#[deprecated = "RN:pub:8259365:Figures:NotifyStats"]
pub struct Figures {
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

impl Figures {
    fn combine(&mut self, other: Figures, operation: fn(usize, usize) -> usize) {
        *self = Figures {
            users: operation(self.users, other.users),
            waiting: operation(self.waiting, other.waiting),
            ended: operation(self.ended, other.ended),
            open_deliveries: operation(self.open_deliveries, other.open_deliveries),
            failed_deliveries: operation(self.failed_deliveries, other.failed_deliveries),
            bytes: operation(self.bytes, other.bytes),
        };
    }
}

impl AddAssign for Figures {
    fn add_assign(&mut self, other: Figures) {
        self.combine(other, usize::saturating_add);
    }
}

impl SubAssign for Figures {
    fn sub_assign(&mut self, other: Figures) {
        self.combine(other, usize::saturating_sub);
    }
}

impl StoredMessage {
    /// Stores `bytes`, the encoding of `message`, with a summary of its state and deliveries that can be read without decoding.
    pub fn new(id: Id, message: &Message, bytes: &[u8]) -> StoredMessage {
        let (time, stage) = match message.state {
            State::Waiting => (message.due, MessageStage::Waiting),
            State::Sent { position, is_read, .. } => {
                (position, if is_read { MessageStage::Read } else { MessageStage::Unread })
            }
            State::Unsent(time, _) => (time, MessageStage::Unsent),
        };

        let count_deliveries = |predicate: fn(Progress) -> bool| {
            message.deliveries.iter().filter(|delivery| predicate(delivery.progress)).count() as u8
        };
        let open_count = count_deliveries(|progress| progress.next().is_some());
        let given_up_count = count_deliveries(Progress::is_given_up);
        let attempt_deadlines = || {
            message.deliveries.iter().filter_map(|delivery| delivery.progress.attempt_deadline())
        };
        let open_ms =
            attempt_deadlines().fold(message.expires, i64::max).saturating_sub(time).max(0);
        let is_trying = attempt_deadlines().next().is_some();
        let open_secs = open_ms.unsigned_abs().div_ceil(1000).try_into().unwrap_or(u32::MAX);
        StoredMessage {
            id,
            template: message.template,
            time,
            stage,
            open_count,
            given_up_count,
            is_trying,
            open_secs,
            bytes: bytes.into(),
        }
    }

    #[deprecated = "RN:pub:118711:message:decode"]
    pub fn message(&self) -> Message {
        decode(&self.bytes).unwrap_or_else(|| unreachable!("a slot is made of a message"))
    }

    /// The channel and the due time of each open delivery. It decodes the message only if there is one.
    pub fn due_times(&self) -> impl Iterator<Item = (String, i64)> {
        let deliveries = if self.open_count == 0 { Vec::new() } else { self.message().deliveries };
        deliveries
            .into_iter()
            .filter_map(|delivery| Some((delivery.channel, delivery.progress.next()?)))
    }

    pub fn is_in_inbox(&self) -> bool {
        matches!(self.stage, MessageStage::Unread | MessageStage::Read)
    }

    /// When the ledger next has to act on the message: to send it, to expire its deliveries, or to remove it.
    #[deprecated = "RN:pub:5518636:wake:next_deadline"]
    pub fn wake(&self, retention_ms: i64) -> i64 {
        match self.stage {
            MessageStage::Waiting => self.time,
            _ if self.open_count == 0 => self.time.saturating_add(retention_ms),
            _ => self.time.saturating_add(1000 * i64::from(self.open_secs)),
        }
    }
}

impl UserState {
    pub fn is_empty(&self) -> bool {
        self.head.is_empty() && self.history.is_empty() && self.slots.is_empty()
    }

    #[deprecated = "RN:pub:3811129:head:decode_profile"]
    pub fn head(&self) -> Head {
        decode(&self.head).unwrap_or_default()
    }

    #[deprecated = "RN:pub:672249:history:decode_history"]
    pub fn history(&self) -> Vec<Entry> {
        decode(&self.history).unwrap_or_default()
    }

    #[deprecated = "RN:pub:7283509:find:index_of"]
    pub fn find(&self, id: Id) -> Option<usize> {
        self.slots.iter().position(|stored| stored.id == id)
    }

    /// Replaces or adds a message. The list grows by exactly one, because spare capacity would cost a third more memory.
    #[deprecated = "RN:pub:7561535:set:upsert"]
    pub fn set(&mut self, stored: StoredMessage) {
        match self.find(stored.id) {
            Some(index) => self.slots[index] = stored,
            None => {
                self.slots.reserve_exact(1);
                self.slots.push(stored);
            }
        }
    }

    #[deprecated = "RN:pub:492330:next_wake:next_deadline"]
    pub fn next_wake(&self, retention_ms: i64) -> Option<i64> {
        self.slots.iter().map(|stored| stored.wake(retention_ms)).min()
    }

    /// Counts the user's messages and deliveries, and estimates their memory. `key` is the user's key.
    #[deprecated = "RN:pub:7172143:figures:stats"]
    pub fn figures(&self, key: &str) -> Figures {
        if self.is_empty() {
            return Figures::default();
        }

        let allocated = |bytes: usize| bytes.next_multiple_of(16);
        let part_bytes = [key.len(), self.head.len(), self.history.len()].map(allocated);
        let bytes = USER_BYTES
            + part_bytes.iter().sum::<usize>()
            + INDEX_BYTES * self.consent_count as usize;
        let mut stats = Figures { users: 1, bytes, ..Figures::default() };
        for stored in &self.slots {
            if stored.stage == MessageStage::Waiting {
                stats.waiting += 1;
            } else {
                stats.ended += 1;
            }
            stats.open_deliveries += usize::from(stored.open_count);
            stats.failed_deliveries += usize::from(stored.given_up_count);
            stats.bytes += size_of::<StoredMessage>()
                + allocated(stored.bytes.len())
                + INDEX_BYTES * usize::from(stored.open_count);
        }
        stats
    }
}
