//! The messages that are in the log but not committed. Only the decisions about later messages see
//! them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use crate::index::Facts;
use crate::publication::{Lifetime, Rollup};
use crate::sequence::Sequence;

/// The capacity that an idle stream keeps.
const IDLE_CAPACITY: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Staged {
    messages: VecDeque<(StagedMessage, Option<Sequence>)>,
    subjects: HashMap<Arc<str>, StagedSubject>,
    growth: Growth,
}

#[derive(Debug)]
pub(super) struct StagedMessage {
    pub sequence: Sequence,
    pub subject: Arc<str>,
    pub facts: Facts,
    pub id: Option<Box<str>>,
    pub rollup: Option<Rollup>,
    pub lifetime: Option<Lifetime>,
    pub growth: Growth,
}

/// What messages add to a stream, beyond those that they replace.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Growth {
    pub messages: u64,
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StagedSubject {
    pub last: Option<Sequence>,
    pub count: u64,
}

impl Staged {
    pub fn growth(&self) -> Growth {
        self.growth
    }

    pub fn last(&self) -> Option<&StagedMessage> {
        self.messages.back().map(|(message, _)| message)
    }

    pub fn first_time_ms(&self) -> Option<i64> {
        self.messages
            .front()
            .map(|(message, _)| message.facts.time_ms)
    }

    pub fn of_subject(&self, subject: &str) -> StagedSubject {
        self.subjects.get(subject).copied().unwrap_or_default()
    }

    /// The newest message that a filter selects.
    pub fn last_matching(&self, filter: &str) -> Option<Sequence> {
        if subjects::is_valid_subject(filter) {
            return self.of_subject(filter).last;
        }
        let mut newest_first = self.messages.iter().rev().map(|(message, _)| message);
        let found = newest_first.find(|message| subjects::covers(filter, &message.subject))?;
        Some(found.sequence)
    }

    /// Adds the newest message, and notes the one before it on its subject.
    pub fn push(&mut self, message: StagedMessage) {
        let subject = self.subjects.entry(message.subject.clone()).or_default();
        let previous = subject.last.replace(message.sequence);
        subject.count += 1;
        self.growth.messages += message.growth.messages;
        self.growth.bytes += message.growth.bytes;
        self.messages.push_back((message, previous));
    }

    /// Removes the oldest message if its sequence is below `end`.
    pub fn pop_before(&mut self, end: Sequence) -> Option<StagedMessage> {
        let (message, _) = self
            .messages
            .pop_front_if(|(message, _)| message.sequence < end)?;
        self.uncount(&message);
        if self.messages.is_empty() {
            self.messages.shrink_to(IDLE_CAPACITY);
            self.subjects.shrink_to(IDLE_CAPACITY);
        }
        Some(message)
    }

    /// Removes the messages from `first` on.
    pub fn truncate(&mut self, first: Sequence) {
        while let Some((message, previous)) = self
            .messages
            .pop_back_if(|(message, _)| message.sequence >= first)
        {
            self.uncount(&message);
            if let Some(subject) = self.subjects.get_mut(&message.subject) {
                subject.last = previous;
            }
        }
    }

    fn uncount(&mut self, message: &StagedMessage) {
        self.growth.messages -= message.growth.messages;
        self.growth.bytes -= message.growth.bytes;
        match self.subjects.get_mut(&message.subject) {
            Some(subject) if subject.count > 1 => subject.count -= 1,
            _ => _ = self.subjects.remove(&message.subject),
        }
    }
}
