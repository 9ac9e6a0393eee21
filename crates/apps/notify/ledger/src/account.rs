//! One user in memory. Each part stays as its record's bytes, because millions of them wait and few are touched.

use std::ops::{AddAssign, SubAssign};

use serde::{Deserialize, Serialize};

use crate::stored::{Entry, Head, Id, Message, Progress, State, decode};

/// The memory of a user beside its records: the entries in two trees, whose nodes are partly empty, and the key's counts.
const USER_BYTES: usize = 216;
/// The memory of the index entry for a consent, or for an open delivery.
const INDEX_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Account {
    pub head: Box<[u8]>,
    pub history: Box<[u8]>,
    /// The user's messages, in the order in which they were submitted. A replay after compaction keeps that order only among those that
    /// wait.
    pub slots: Vec<Slot>,
    /// Its time in the ledger's timers.
    pub wake: Option<i64>,
    pub consent_count: u32,
}

/// A message, with what lists and timers need of it.
#[derive(Debug)]
pub(crate) struct Slot {
    pub id: Id,
    pub template: u32,
    /// When the message is due if it waits, its inbox position if it is sent, or else when it ended.
    pub time: i64,
    pub stage: Stage,
    pub open_count: u8,
    pub given_up_count: u8,
    /// An attempt of some channel runs.
    pub is_trying: bool,
    /// So many seconds after `time`, its open deliveries have expired and their attempts have ended.
    open_secs: u32,
    pub bytes: Box<[u8]>,
}

const _: () = assert!(size_of::<Slot>() == 48);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Waiting,
    Unread,
    Read,
    Unsent,
}

/// The counts and memory use of a set of users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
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
    fn combine(&mut self, other: Figures, with: fn(usize, usize) -> usize) {
        *self = Figures {
            users: with(self.users, other.users),
            waiting: with(self.waiting, other.waiting),
            ended: with(self.ended, other.ended),
            open_deliveries: with(self.open_deliveries, other.open_deliveries),
            failed_deliveries: with(self.failed_deliveries, other.failed_deliveries),
            bytes: with(self.bytes, other.bytes),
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

impl Slot {
    /// Stores `bytes`, the encoding of `message`, with a summary of its state and deliveries that can be read without decoding.
    pub fn new(id: Id, message: &Message, bytes: &[u8]) -> Slot {
        let (time, stage) = match message.state {
            State::Waiting => (message.due, Stage::Waiting),
            State::Sent { position, is_read, .. } => {
                (position, if is_read { Stage::Read } else { Stage::Unread })
            }
            State::Unsent(time, _) => (time, Stage::Unsent),
        };

        let count = |test: fn(Progress) -> bool| {
            message.deliveries.iter().filter(|it| test(it.progress)).count() as u8
        };
        let open_count = count(|it| it.next().is_some());
        let given_up_count = count(Progress::is_given_up);
        let attempts = || message.deliveries.iter().filter_map(|it| it.progress.attempt_end());
        let open_ms = attempts().fold(message.expires, i64::max).saturating_sub(time).max(0);
        let is_trying = attempts().next().is_some();
        let open_secs = open_ms.unsigned_abs().div_ceil(1000).try_into().unwrap_or(u32::MAX);
        Slot {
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

    pub fn message(&self) -> Message {
        decode(&self.bytes).unwrap_or_else(|| unreachable!("a slot is made of a message"))
    }

    pub fn is_in_inbox(&self) -> bool {
        matches!(self.stage, Stage::Unread | Stage::Read)
    }

    /// When the ledger next has to act on the message: to send it, to expire its deliveries, or to remove it.
    pub fn wake(&self, retention_ms: i64) -> i64 {
        match self.stage {
            Stage::Waiting => self.time,
            _ if self.open_count == 0 => self.time.saturating_add(retention_ms),
            _ => self.time.saturating_add(1000 * i64::from(self.open_secs)),
        }
    }
}

impl Account {
    pub fn is_empty(&self) -> bool {
        self.head.is_empty() && self.history.is_empty() && self.slots.is_empty()
    }

    pub fn head(&self) -> Head {
        decode(&self.head).unwrap_or_default()
    }

    pub fn history(&self) -> Vec<Entry> {
        decode(&self.history).unwrap_or_default()
    }

    pub fn find(&self, id: Id) -> Option<usize> {
        self.slots.iter().position(|it| it.id == id)
    }

    /// Replaces or adds a slot. The list grows by exactly one, because spare capacity would cost a third more memory.
    pub fn set(&mut self, slot: Slot) {
        match self.find(slot.id) {
            Some(at) => self.slots[at] = slot,
            None => {
                self.slots.reserve_exact(1);
                self.slots.push(slot);
            }
        }
    }

    pub fn next_wake(&self, retention_ms: i64) -> Option<i64> {
        self.slots.iter().map(|it| it.wake(retention_ms)).min()
    }

    /// Counts the user's messages and deliveries, and estimates their memory. `key` is the user's key.
    pub fn figures(&self, key: &str) -> Figures {
        if self.is_empty() {
            return Figures::default();
        }

        let allocated = |bytes: usize| bytes.next_multiple_of(16);
        let part_bytes = [key.len(), self.head.len(), self.history.len()].map(allocated);
        let bytes = USER_BYTES
            + part_bytes.iter().sum::<usize>()
            + INDEX_BYTES * self.consent_count as usize;
        let mut all = Figures { users: 1, bytes, ..Figures::default() };
        for slot in &self.slots {
            *if slot.stage == Stage::Waiting { &mut all.waiting } else { &mut all.ended } += 1;
            all.open_deliveries += usize::from(slot.open_count);
            all.failed_deliveries += usize::from(slot.given_up_count);
            all.bytes += size_of::<Slot>()
                + allocated(slot.bytes.len())
                + INDEX_BYTES * usize::from(slot.open_count);
        }
        all
    }
}
