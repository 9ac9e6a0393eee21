//! One consumer: how far it has got, what waits for an acknowledgement, and who reads it.
//!
//! Invariant: each message that it has delivered is either settled or in `unacked`. All others from
//! `cursor.next()` on are pending.

use std::collections::VecDeque;
use std::sync::Arc;

use serde_json::{Value, json};

use super::cursor::Cursor;
use super::pace::Pace;
use super::pull_request::Pull;
use super::push_target::Push;
use super::unacked::Unacked;
use crate::checkpoint::{
    Change, ConsumerPart, Key, SequencePair, StoredDefinition, StoredDelivery, StoredProgress,
};
use crate::config::consumer::{AckPolicy, ConsumerConfig, DeliverPolicy};
use crate::config::stream::{Retention, StreamConfig};
use crate::creator::Creator;
use crate::filters::Filters;
use crate::index::MessageIndex;
use crate::output::{Audience, Output, Readiness, status};
use crate::sequence::Sequence;
use crate::time::{NANOS_PER_MS, Now, format_time};

/// About the memory of a consumer, of an unacknowledged message and of a waiting pull.
const CONSUMER_BYTES: usize = 2 << 10;
const UNACKED_BYTES: usize = 96;
const PULL_BYTES: usize = 128;

#[derive(Debug)]
pub(crate) struct Consumer {
    pub name: Arc<str>,
    pub creator: Creator,
    pub(super) stream_name: Arc<str>,
    pub(super) config: ConsumerConfig,
    /// The size of `config` as JSON.
    config_bytes: usize,
    pub(super) created_ms: i64,
    /// The time of day of `pause_until`.
    pub(super) pause_end_ms: Option<i64>,
    /// Whether checkpoints have it. The ordered consumers of clients live only in memory.
    pub(super) is_stored: bool,
    pub(super) is_definition_changed: bool,
    pub(super) is_progress_changed: bool,

    pub(super) cursor: Cursor,
    /// The number of its deliveries, with the repeated ones.
    pub(super) consumer_seq: u64,
    /// Everything up to here is settled.
    pub(super) ack_floor: SequencePair,
    pub(super) unacked: Unacked,

    /// The waiting requests of a pull consumer, in the order of their turns.
    pub(super) pulls: VecDeque<Pull>,
    /// The longest inbox that a pull has had.
    pub(super) inbox_bytes_max: usize,
    pub(super) push: Push,
    pub(super) pace: Pace,
    /// When it last had a reader, on the monotonic clock.
    pub(super) active_ms: i64,
    /// The times of day of the last delivery and the last acknowledgement.
    pub(super) last_delivery_ms: Option<i64>,
    pub(super) last_ack_ms: Option<i64>,
}

/// What a consumer is, apart from its progress.
#[derive(Debug, Default)]
pub(crate) struct Definition {
    pub config: ConsumerConfig,
    pub created_ms: i64,
    pub creator: Creator,
}

impl Consumer {
    /// A new consumer at the start that its configuration names.
    pub fn new(
        config: ConsumerConfig,
        creator: Creator,
        stream: &StreamConfig,
        index: &MessageIndex,
        now: Now,
    ) -> Consumer {
        let end = index.last_sequence() + 1;
        let start = match config.deliver_policy {
            DeliverPolicy::All | DeliverPolicy::LastPerSubject => 0,
            DeliverPolicy::Last => index.last_matching(&config.filters()).unwrap_or(end),
            DeliverPolicy::New => end,
            DeliverPolicy::ByStartSequence => config.opt_start_seq,
            DeliverPolicy::ByStartTime => {
                index.sequence_at(config.start_time_ms().unwrap_or_default())
            }
        };
        // With one message for each subject, all are the last ones.
        let needs_snapshot = config.deliver_policy == DeliverPolicy::LastPerSubject
            && stream.max_msgs_per_subject != 1;
        let position = SequencePair {
            stream_seq: start.max(index.first_sequence()) - 1,
            consumer_seq: 0,
        };
        let progress = StoredProgress {
            delivered: position,
            ack_floor: position,
            snapshot_end: if needs_snapshot {
                index.last_sequence()
            } else {
                0
            },
        };

        let definition = Definition {
            config,
            created_ms: now.wall_ms,
            creator,
        };
        let mut consumer = Consumer::restore(definition, progress, stream, index, now);
        consumer.is_definition_changed = true;
        consumer.is_progress_changed = true;
        consumer
    }

    /// A consumer as a checkpoint has it, without its unacknowledged messages.
    pub fn restore(
        definition: Definition,
        progress: StoredProgress,
        stream: &StreamConfig,
        index: &MessageIndex,
        now: Now,
    ) -> Consumer {
        let config = definition.config;
        let next = progress.delivered.stream_seq + 1;
        Consumer {
            name: config.name.as_str().into(),
            stream_name: stream.name.as_str().into(),
            creator: definition.creator,
            config_bytes: config.to_json().len(),
            created_ms: definition.created_ms,
            pause_end_ms: config.pause_end_ms(),
            is_stored: needs_storage(&config, stream),
            is_definition_changed: false,
            is_progress_changed: false,
            cursor: Cursor::new(config.filters(), next, progress.snapshot_end, index),
            consumer_seq: progress.delivered.consumer_seq,
            ack_floor: progress.ack_floor,
            unacked: Unacked::default(),
            pulls: VecDeque::new(),
            inbox_bytes_max: 0,
            push: Push::new(&config, now),
            pace: Pace::new(&config, index),
            active_ms: now.ms,
            last_delivery_ms: None,
            last_ack_ms: None,
            config,
        }
    }

    /// Adds an unacknowledged message of a checkpoint, if the stream still has it.
    pub fn restore_delivery(&mut self, delivery: StoredDelivery, index: &MessageIndex, now: Now) {
        let sequence = delivery.first.stream_seq;
        self.unacked.restore(delivery, now);
        if index.get(sequence).is_none() {
            self.forget(sequence);
        }
    }

    /// Makes the next checkpoint store its progress.
    pub fn mark_progress_changed(&mut self) {
        self.is_progress_changed = true;
    }

    pub fn config(&self) -> &ConsumerConfig {
        &self.config
    }

    pub fn filters(&self) -> &Filters {
        self.cursor.filters()
    }

    pub fn is_durable(&self) -> bool {
        !self.config.durable_name.is_empty()
    }

    /// About its memory.
    pub fn memory_bytes(&self) -> usize {
        CONSUMER_BYTES
            + self.config_bytes
            + self.cursor.memory_bytes()
            + self.unacked.held_count() * UNACKED_BYTES
            + self.pulls.len() * (PULL_BYTES + self.inbox_bytes_max)
    }

    pub fn is_stored(&self) -> bool {
        self.is_stored
    }

    pub fn has_unstored_changes(&self) -> bool {
        self.is_stored && (self.is_definition_changed || self.is_progress_changed)
    }

    /// The subject that a push consumer sends to.
    pub fn target(&self) -> Option<&Arc<str>> {
        self.config.is_push().then_some(&self.push.target)
    }

    /// Whether a new message would be delivered.
    pub fn has_reader(&self) -> bool {
        self.push.is_bound || !self.pulls.is_empty()
    }

    /// Whether the subject of a push consumer has a subscriber.
    pub fn is_bound(&self, audience: &dyn Audience) -> bool {
        self.config.is_push() && self.readiness_of_target(audience) != Readiness::Absent
    }

    /// Whether it has yet to settle a message that its filters select.
    pub fn needs(&self, sequence: Sequence) -> bool {
        self.cursor.awaits(sequence) || self.unacked.contains(sequence)
    }

    /// The stream has a new message that its filters select.
    pub fn on_commit(&mut self, sequence: Sequence) {
        self.cursor.on_commit(sequence);
    }

    /// The stream has removed a message that its filters select. Returns whether that settles a
    /// delivery.
    pub fn on_remove(&mut self, sequence: Sequence) -> bool {
        self.cursor.on_remove(sequence);
        self.forget(sequence)
    }

    /// The stream has removed all messages.
    pub fn on_clear(&mut self, index: &MessageIndex) {
        let next = self.cursor.next().max(index.first_sequence());
        self.cursor = Cursor::new(self.config.filters(), next, 0, index);
        self.unacked.clear();
        self.move_ack_floor();
    }

    /// Settles a message. Returns false if it was not waiting for that.
    pub(super) fn forget(&mut self, sequence: Sequence) -> bool {
        let was_unacked = self.unacked.remove(sequence);
        if was_unacked {
            self.move_ack_floor();
        }
        was_unacked
    }

    pub(super) fn move_ack_floor(&mut self) {
        self.is_progress_changed = true;
        self.ack_floor = match self.unacked.first() {
            None => self.delivered(),
            Some(first) if first.consumer_seq > self.ack_floor.consumer_seq + 1 => SequencePair {
                stream_seq: first.stream_seq - 1,
                consumer_seq: first.consumer_seq - 1,
            },
            Some(_) => self.ack_floor,
        };
    }

    pub(super) fn delivered(&self) -> SequencePair {
        SequencePair {
            stream_seq: self.cursor.next() - 1,
            consumer_seq: self.consumer_seq,
        }
    }

    /// Applies a configuration that has passed [`ConsumerConfig::check_update`].
    pub fn reconfigure(
        &mut self,
        config: ConsumerConfig,
        stream: &StreamConfig,
        index: &MessageIndex,
        now: Now,
    ) {
        let filters = config.filters();
        if filters != *self.filters() {
            self.cursor = Cursor::new(
                filters,
                self.cursor.next(),
                self.cursor.snapshot_end(),
                index,
            );
        }
        if config.deliver_subject != self.config.deliver_subject {
            self.push = Push::new(&config, now);
            self.unacked.release_all(now);
        }

        self.pause_end_ms = config.pause_end_ms();
        self.is_stored |= needs_storage(&config, stream);
        self.is_definition_changed = true;
        self.is_progress_changed = true;
        self.active_ms = now.ms;
        self.config_bytes = config.to_json().len();
        self.config = config;
    }

    /// The first sequence that it has not settled.
    pub fn first_unsettled(&self) -> Sequence {
        self.ack_floor.stream_seq + 1
    }

    /// Begins again at a sequence, as if it were new.
    pub fn reset(&mut self, start: Sequence, index: &MessageIndex) {
        self.cursor = Cursor::new(
            self.config.filters(),
            start,
            self.cursor.snapshot_end(),
            index,
        );
        self.consumer_seq = 0;
        self.unacked.clear();
        self.move_ack_floor();
    }

    /// Tells its readers that it has ended here, with a status such as `409 Consumer Deleted`.
    pub fn dismiss_readers(&mut self, reason: &str, outputs: &mut Vec<Output>) {
        let inboxes = self.pulls.drain(..).map(|pull| pull.inbox);
        outputs.extend(inboxes.map(|inbox| Output::status(&inbox, status(reason, &[]))));
    }

    /// The milliseconds that its pause still lasts.
    pub fn pause_left_ms(&self, now: Now) -> Option<i64> {
        self.pause_end_ms
            .map(|end_ms| end_ms - now.wall_ms)
            .filter(|left_ms| *left_ms > 0)
    }

    /// Its description in the API.
    pub fn info(&self, audience: &dyn Audience, now: Now) -> Value {
        let position = |pair: SequencePair, last_active_ms: Option<i64>| {
            let mut position = json!(pair);
            if let Some(time_ms) = last_active_ms {
                position["last_active"] = format_time(time_ms).into();
            }
            position
        };
        let is_awaited = |pull: &&Pull| audience.of_inbox(&pull.inbox) != Readiness::Absent;

        let mut info = json!({
            "stream_name": self.stream_name,
            "name": self.name,
            "created": format_time(self.created_ms),
            "config": self.config,
            "delivered": position(self.delivered(), self.last_delivery_ms),
            "ack_floor": position(self.ack_floor, self.last_ack_ms),
            "num_ack_pending": self.unacked.len(),
            "num_redelivered": self.unacked.redelivered_count(),
            "num_waiting": self.pulls.iter().filter(is_awaited).count(),
            "num_pending": self.cursor.pending(),
            "ts": format_time(now.wall_ms),
        });
        if self.is_bound(audience) {
            info["push_bound"] = true.into();
        }
        if let Some(left_ms) = self.pause_left_ms(now) {
            info["paused"] = true.into();
            info["pause_remaining"] = left_ms.saturating_mul(NANOS_PER_MS).into();
        }
        info
    }

    /// Adds what has changed since the last checkpoint.
    pub fn write_changes(&mut self, changes: &mut Vec<Change>, now: Now) {
        let key = |part| Key::Consumer(&self.name, part);
        if std::mem::take(&mut self.is_definition_changed) {
            changes.push(key(ConsumerPart::Definition).put(&StoredDefinition {
                config: self.config.to_json(),
                created_ms: self.created_ms,
                creator: self.creator.clone(),
            }));
        }

        self.is_progress_changed = false;
        changes.push(key(ConsumerPart::Progress).put(&StoredProgress {
            delivered: self.delivered(),
            ack_floor: self.ack_floor,
            snapshot_end: self.cursor.snapshot_end(),
        }));
        for page in self.unacked.take_changed_pages() {
            let deliveries = self.unacked.stored_page(page, now);
            changes.push(key(ConsumerPart::Deliveries(page)).put_list(&deliveries));
        }
    }
}

/// Whether the loss of a consumer would matter. A client replaces a lost ordered consumer itself.
fn needs_storage(config: &ConsumerConfig, stream: &StreamConfig) -> bool {
    let is_ordered = config.durable_name.is_empty()
        && (config.mem_storage || config.max_deliver == 1)
        && config.ack_policy == AckPolicy::None;
    !is_ordered || stream.retention != Retention::Limits
}
