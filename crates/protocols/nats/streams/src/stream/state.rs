//! A stream: its messages from their commit to their removal, and its checkpoints.
//!
//! A removal has one of two causes. Either it follows from the log and the configuration, and a
//! replay repeats it. Or a client has decided it, and it counts once a checkpoint has it. The log
//! gives up a message only after a checkpoint that lacks it, so no removed message returns.

use std::ops::Range;

use super::lifetimes::Expiry;
use super::released::Released;
use super::staging::{Staged, StagedMessage};
use super::summaries::Summaries;
use crate::checkpoint::{Checkpoint, Header, Key, Runs, StoredPage, Urgency};
use crate::config::limit;
use crate::config::stream::{Discard, Retention, StreamConfig};
use crate::consumer::Consumer;
use crate::consumer_table::{ConsumerTable, Turn};
use crate::filters::Filters;
use crate::index::{MessageIndex, PAGE_LEN};
use crate::limits::FREEING_BYTES_MIN;
use crate::message_ids::MessageIds;
use crate::output::Output;
use crate::publication::Rollup;
use crate::sequence::Sequence;
use crate::time::{Now, to_ms};

/// The state of one stream at its leader.
#[derive(Debug)]
pub struct Stream {
    pub(super) config: StreamConfig,
    pub(super) index: MessageIndex,
    pub(super) staged: Staged,
    pub(super) ids: MessageIds,
    /// The id of the last committed message.
    pub(super) last_id: Option<Box<str>>,
    pub(super) expiry: Expiry,
    pub(super) summaries: Summaries,
    pub(super) consumers: ConsumerTable,
    pub(super) outputs: Vec<Output>,
    pub(super) round_count: u64,

    revisions: Revisions,
    /// The acknowledgements that wait for the next checkpoint, by their reply subjects.
    pub(super) confirmations: Vec<String>,
    /// What the last checkpoint has said that the log needs.
    pub(super) first_needed: Sequence,
    /// The size of the messages that were removed from the middle of the log, and not freed.
    pub(super) unfreed_bytes: u64,
    pub(super) released: Released,
    /// The messages that a limit has taken from a durable consumer, since the driver has asked.
    dropped_count: u64,
}

/// The numbers of checkpoints.
#[derive(Debug, Default)]
struct Revisions {
    taken: u64,
    stored: u64,
    /// The one that has the last decision of a client.
    required: u64,
    /// The one that has the configuration.
    with_config: u64,
}

impl Stream {
    pub(super) fn new(config: StreamConfig) -> Stream {
        Stream {
            index: MessageIndex::new(config.storage),
            config,
            staged: Staged::default(),
            ids: MessageIds::default(),
            last_id: None,
            expiry: Expiry::default(),
            summaries: Summaries::default(),
            consumers: ConsumerTable::default(),
            outputs: Vec::new(),
            round_count: 0,
            revisions: Revisions::default(),
            confirmations: Vec::new(),
            first_needed: 1,
            unfreed_bytes: 0,
            released: Released::default(),
            dropped_count: 0,
        }
    }

    /// Its configuration.
    #[must_use]
    pub fn config(&self) -> &StreamConfig {
        &self.config
    }

    /// The size of its messages.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.index.bytes()
    }

    /// The number of its consumers.
    #[must_use]
    pub fn consumer_count(&self) -> usize {
        self.consumers.len()
    }

    /// About the memory of its index.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.index.memory_bytes() + self.ids.memory_bytes() + self.expiry.memory_bytes()
    }

    /// About the memory of its consumers.
    #[must_use]
    pub fn consumer_memory_bytes(&self) -> usize {
        self.consumers.memory_bytes()
    }

    /// The number of messages that a limit has taken from a durable consumer since the last call.
    pub fn take_dropped_count(&mut self) -> u64 {
        std::mem::take(&mut self.dropped_count)
    }

    /// Follows the log, whose committed messages have the sequences `kept`, and the clock.
    pub fn advance(&mut self, kept: Range<Sequence>, now: Now) {
        while let Some(message) = self.staged.pop_before(kept.end) {
            self.commit(message);
        }
        // An operator has trimmed the topic.
        while let Some(first) = self
            .index
            .first()
            .filter(|first| first.sequence < kept.start)
        {
            self.remove(first.sequence);
        }

        // A replay expires messages at the time of each later one. So does the leader.
        let staged_ms = self.staged.first_time_ms().unwrap_or(i64::MAX);
        self.expire(now.wall_ms.min(staged_ms));
        let committed_end = self.index.last_sequence() + 1;
        self.summaries
            .advance(committed_end, self.ids.oldest_sequence(), now);
    }

    /// Adds a message that the replicas have, and removes those that it displaces.
    pub(super) fn commit(&mut self, message: StagedMessage) {
        let StagedMessage {
            sequence,
            subject,
            facts,
            ..
        } = message;
        self.expire(facts.time_ms);
        self.last_id = message.id;
        self.expiry.unmarked.remove(&subject);
        if let Some(&expired) = self.expiry.awaiting_marker.get(&subject) {
            self.evict(expired);
        }
        match message.rollup {
            Some(Rollup::All) => self.remove_all(),
            Some(Rollup::Subject) => self.trim_subject(&subject, 0),
            None => {}
        }

        self.index.insert(sequence, &subject, facts);
        self.expiry.add(sequence, facts.time_ms, message.lifetime);
        let mut is_needed = self.config.retention != Retention::Interest;
        self.consumers.visit_matching(&subject, |consumer| {
            consumer.on_commit(sequence);
            is_needed |= consumer.needs(sequence);
            Turn::needed_if(consumer.has_reader())
        });
        if !is_needed {
            return self.remove(sequence);
        }

        if let Some(len_max) = limit(self.config.max_msgs_per_subject) {
            self.trim_subject(&subject, len_max);
        }
        self.enforce_limits();
    }

    /// Removes the oldest messages of a subject until `len_max` are left.
    fn trim_subject(&mut self, subject: &str, len_max: u64) {
        let Some(sequences) = self.index.sequences_of(subject) else {
            return;
        };
        let excess = (sequences.len() as u64).saturating_sub(len_max) as usize;
        for sequence in Vec::from_iter(sequences.iter().copied().take(excess)) {
            self.remove(sequence);
        }
    }

    /// Removes the oldest messages until `max_msgs` and `max_bytes` hold, unless the stream refuses
    /// new ones instead.
    fn enforce_limits(&mut self) {
        if self.config.discard == Discard::New {
            return;
        }

        let len_max = limit(self.config.max_msgs).unwrap_or(u64::MAX);
        let bytes_max = limit(self.config.max_bytes).unwrap_or(u64::MAX);
        while self.index.len() > len_max || self.index.bytes() > bytes_max {
            self.evict(self.index.first_sequence());
        }
    }

    /// Removes a message because of a limit, and counts it if a durable consumer still needs it.
    pub(super) fn evict(&mut self, sequence: Sequence) {
        if self.is_needed(sequence, Consumer::is_durable) {
            self.dropped_count += 1;
        }
        self.remove(sequence);
    }

    /// Removes a message, if the stream has it.
    pub fn remove(&mut self, sequence: Sequence) {
        let Some((subject, facts)) = self.index.remove(sequence) else {
            return;
        };
        self.expiry.remove(sequence, &subject);
        if sequence > self.index.first_sequence() {
            self.unfreed_bytes += self.index.counted_bytes(facts);
        }
        self.consumers.visit_matching(&subject, |consumer| {
            Turn::needed_if(consumer.on_remove(sequence))
        });
    }

    pub(super) fn remove_all(&mut self) {
        self.index.clear();
        self.expiry = Expiry::default();
        self.consumers.visit_all(|consumer| {
            consumer.on_clear(&self.index);
            Turn::Needed
        });
    }

    /// Applies the retention to a message that a consumer has settled.
    pub(super) fn release(&mut self, sequence: Sequence) {
        let is_kept = match self.config.retention {
            Retention::Limits => true,
            Retention::WorkQueue => false,
            Retention::Interest => self.is_needed(sequence, |_| true),
        };
        if !is_kept && let Some(message) = self.index.get(sequence) {
            let subject = (self.config.max_msgs_per_subject > 1).then_some(message.subject);
            self.released
                .add(subject, self.index.counted_bytes(message.facts));
            self.remove(sequence);
        }
    }

    /// Whether a consumer that `counts` has yet to settle a message.
    fn is_needed(&mut self, sequence: Sequence, counts: fn(&Consumer) -> bool) -> bool {
        let mut is_needed = false;
        if let Some(message) = self.index.get(sequence) {
            self.consumers.visit_matching(message.subject, |consumer| {
                is_needed = is_needed || (counts(consumer) && consumer.needs(sequence));
                Turn::Unneeded
            });
        }
        is_needed
    }

    /// With interest retention, removes those of some messages that no consumer needs.
    pub(super) fn remove_without_interest(&mut self, filters: &Filters) {
        if self.config.retention == Retention::Interest {
            for sequence in self.sequences_matching(filters) {
                self.release(sequence);
            }
        }
    }

    /// All messages that some filters select, in order.
    pub(super) fn sequences_matching(&self, filters: &Filters) -> Vec<Sequence> {
        let subjects = self.index.subjects_matching(filters);
        let mut sequences =
            Vec::from_iter(subjects.flat_map(|subject| &subject.sequences).copied());
        sequences.sort_unstable();
        sequences
    }

    /// Applies a new configuration to the messages that it has.
    pub fn reconfigure(&mut self, config: StreamConfig) {
        if config == self.config {
            return;
        }
        let old = std::mem::replace(&mut self.config, config);
        self.require_config_stored();

        // The stream may have no delete markers any more.
        for expired in Vec::from_iter(self.expiry.awaiting_marker.values().copied()) {
            self.remove_expired(expired);
        }
        if !self.has_delete_markers() {
            self.expiry.unmarked.clear();
        }
        if self.config.retention != old.retention {
            self.remove_without_interest(&Filters::default());
        }
        if let Some(len_max) = limit(self.config.max_msgs_per_subject)
            && self.config.max_msgs_per_subject != old.max_msgs_per_subject
        {
            let all = Filters::default();
            let subjects = self.index.subjects_matching(&all);
            let too_long = subjects.filter(|subject| subject.sequences.len() as u64 > len_max);
            for subject in Vec::from_iter(too_long.map(|subject| subject.name.clone())) {
                self.trim_subject(&subject, len_max);
            }
        }
        self.enforce_limits();
    }

    /// Those of some committed sequences that have no message, in order.
    #[must_use]
    pub fn gaps_in(&self, sequences: Range<Sequence>) -> Vec<Range<Sequence>> {
        let has_none =
            self.index.gap_count() == 0 && sequences.start >= self.index.first_sequence();
        if has_none {
            return Vec::new();
        }

        let mut gaps = Vec::new();
        let mut start = sequences.start;
        for run in self.index.runs_in(sequences.clone()) {
            gaps.push(start..run.start);
            start = run.end;
        }
        gaps.push(start..sequences.end);
        gaps.retain(|gap| !gap.is_empty());
        gaps
    }

    /// When [`Stream::serve`] has something to do next, on the monotonic clock.
    #[must_use]
    pub fn next_work_ms(&self, now: Now) -> Option<i64> {
        if !self.outputs.is_empty() {
            return Some(i64::MIN);
        }
        let window_ms = to_ms(self.config.duplicate_window);
        let ids_end_ms = self
            .ids
            .newest_time_ms()
            .map(|time_ms| time_ms.saturating_add(window_ms));
        // A staged message holds the expiry back, and its commit wakes the stream.
        let staged_ms = self.staged.first_time_ms().unwrap_or(i64::MAX);
        let expiries = self.next_expiry_ms().into_iter().chain(ids_end_ms);
        let expiries = expiries.filter(|time_ms| *time_ms <= staged_ms);
        expiries
            .map(|time_ms| now.to_monotonic(time_ms))
            .chain(self.expiry.next_marker_ms())
            .chain(self.summaries.next_step_ms())
            .chain(self.consumers.next_turn_ms())
            .min()
    }

    /// A client has decided something that counts only once a checkpoint has it.
    pub(super) fn require_checkpoint(&mut self) {
        self.revisions.required = self.revisions.taken + 1;
    }

    pub(super) fn require_config_stored(&mut self) {
        self.require_checkpoint();
        self.revisions.with_config = self.revisions.required;
    }

    /// Makes the progress of its consumers urgent. Returns the revision that has it.
    pub fn flush_progress(&mut self) -> u64 {
        if self.consumers.has_unstored_changes() {
            self.require_checkpoint();
        }
        self.revisions.required.max(self.revisions.taken)
    }

    /// The checkpoint that has to be stored before an answer may show the present state.
    #[must_use]
    pub fn required_revision(&self) -> u64 {
        self.revisions.required
    }

    /// Whether a replay would apply the present limits. Until then, it must take no message.
    #[must_use]
    pub fn is_config_stored(&self) -> bool {
        self.revisions.stored >= self.revisions.with_config
    }

    /// How soon it needs a checkpoint.
    #[must_use]
    pub fn urgency(&self) -> Urgency {
        if self.revisions.required > self.revisions.taken
            || !self.confirmations.is_empty()
            || self.summaries.is_due()
        {
            Urgency::Awaited
        } else if self.consumers.has_unstored_changes() {
            Urgency::Progress
        } else if self.oldest_needed() > self.first_needed || self.is_freeing_due() {
            Urgency::Space
        } else {
            Urgency::None
        }
    }

    /// A replay needs the messages, and also the removed ones whose ids still count.
    fn oldest_needed(&self) -> Sequence {
        let first = self.index.first_sequence();
        self.ids
            .oldest_sequence()
            .map_or(first, |with_id| with_id.min(first))
    }

    fn is_freeing_due(&self) -> bool {
        self.unfreed_bytes >= self.index.bytes().max(FREEING_BYTES_MIN)
    }

    /// Takes what has changed since the last checkpoint. The driver has to store it before the next.
    pub fn checkpoint(&mut self, leader_epoch: i32, now: Now) -> Checkpoint {
        self.revisions.taken += 1;
        self.released.on_checkpoint_taken();

        let mut changes = Vec::new();
        if self.revisions.with_config == self.revisions.taken {
            changes.push(Key::Config.put(&self.config.to_json()));
        }
        for page in self.index.take_changed_pages() {
            let runs = self.runs_of_page(page);
            let message_count = runs.iter().map(|(_, len)| usize::from(*len)).sum();
            self.summaries.on_page_changed(page, message_count);
            changes.push(if runs.is_empty() {
                Key::Page(page).delete()
            } else {
                Key::Page(page).put(&StoredPage::new(runs))
            });
        }
        self.write_summaries(&mut changes);
        self.consumers.write_changes(&mut changes, now);

        self.first_needed = self.oldest_needed();
        let needed = self.is_freeing_due().then(|| {
            self.unfreed_bytes = 0;
            let end = self.index.last_sequence() + 1;
            let end = self
                .ids
                .oldest_sequence()
                .map_or(end, |with_id| with_id.min(end));
            (self.index.runs_in(0..end), end)
        });
        changes.push(Key::Header.put(&Header {
            leader_epoch,
            last_sequence: self.index.last_sequence(),
            last_time_ms: self.index.last_time_ms(),
            message_count: self.index.len(),
            last_id: self.last_id.clone(),
            summary_end: self.summaries.end,
            unfreed_bytes: self.unfreed_bytes,
        }));

        Checkpoint {
            revision: self.revisions.taken,
            changes,
            confirmations: std::mem::take(&mut self.confirmations),
            first_needed: self.first_needed,
            needed,
        }
    }

    /// The checkpoint with this revision is stored.
    pub fn on_stored(&mut self, revision: u64) {
        self.revisions.stored = revision;
        self.released.on_checkpoint_stored();
    }

    pub(super) fn runs_of_page(&self, page: u64) -> Runs {
        let runs = self.index.runs_in(page * PAGE_LEN..(page + 1) * PAGE_LEN);
        let stored =
            |run: &Range<Sequence>| ((run.start % PAGE_LEN) as u16, (run.end - run.start) as u16);
        runs.iter().map(stored).collect()
    }
}
