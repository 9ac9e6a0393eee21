//! Builds a stream from its checkpoints and its log.
//!
//! Up to the checkpoints' last sequence, they say which messages are left. The older ones of those
//! come from summaries, and the others from the log. After it, the replay commits each message as
//! the last leader did, with the configuration and the consumers of then.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::state::Stream;
use crate::checkpoint::{
    ConsumerPart, Header, Key, Runs, SequencePair, StoredDefinition, StoredDelivery, StoredPage,
    StoredProgress, decode,
};
use crate::config::stream::StreamConfig;
use crate::consumer::{Consumer, Definition};
use crate::index::PAGE_LEN;
use crate::json;
use crate::publication::Publication;
use crate::sequence::Sequence;
use crate::time::{Now, to_ms};

/// A stream that is being loaded.
#[derive(Debug)]
pub struct Replay {
    stream: Stream,
    /// The configuration in the cluster's metadata, which may be newer than the stored one.
    declared: StreamConfig,
    header: Header,
    /// Whether the stream has a checkpoint.
    has_header: bool,
    /// What the checkpoints have, until the replay has reached their last sequence.
    stored: Option<Stored>,
    /// Whether the log has lost messages that the checkpoints know.
    is_truncated: bool,
    now: Now,
}

#[derive(Debug, Default)]
struct Stored {
    pages: BTreeMap<u64, Runs>,
    /// Whether damage has taken a page. The stream then keeps every message that the log has.
    lacks_pages: bool,
    /// The summaries that the replay has not used yet.
    summaries: BTreeMap<u64, Vec<u8>>,
    consumers: BTreeMap<String, StoredConsumer>,
}

#[derive(Debug, Default)]
struct StoredConsumer {
    definition: Definition,
    progress: StoredProgress,
    deliveries: Vec<StoredDelivery>,
}

impl Stored {
    fn has_message(&self, sequence: Sequence) -> bool {
        let slot = (sequence % PAGE_LEN) as u16;
        let runs = self
            .pages
            .get(&(sequence / PAGE_LEN))
            .map_or(&[][..], Vec::as_slice);
        let begun = runs.partition_point(|(first, _)| *first <= slot);
        runs[..begun]
            .last()
            .is_some_and(|(first, len)| slot - first < *len)
    }
}

impl StoredConsumer {
    fn read_part(&mut self, part: ConsumerPart, value: &[u8]) -> Result<(), String> {
        match part {
            ConsumerPart::Definition => {
                let stored: StoredDefinition = decode(value)?;
                self.definition = Definition {
                    config: json::parse(stored.config.as_bytes())
                        .map_err(|error| error.description)?,
                    created_ms: stored.created_ms,
                    creator: stored.creator,
                };
            }
            ConsumerPart::Progress => self.progress = decode(value)?,
            ConsumerPart::Deliveries(_) => self
                .deliveries
                .extend(decode::<Vec<StoredDelivery>>(value)?),
        }
        Ok(())
    }
}

impl Replay {
    /// Begins with the keys and values of a stream's checkpoints. The error is for the operator.
    pub fn new(
        declared: StreamConfig,
        entries: Vec<(Vec<u8>, Vec<u8>)>,
        now: Now,
    ) -> Result<Replay, String> {
        let mut header = None::<Header>;
        let mut config = declared.clone();
        let mut stored = Stored::default();
        for (key, value) in entries {
            match postcard::from_bytes(&key).map_err(|error| error.to_string())? {
                Key::Header => header = Some(decode(&value)?),
                Key::Config => {
                    config = StreamConfig::from_json(&decode::<String>(&value)?)
                        .map_err(|error| error.description)?;
                }
                Key::Page(page) => {
                    let runs = decode::<StoredPage>(&value)?.into_runs();
                    stored.pages.insert(page, runs);
                }
                Key::Summary(page) => _ = stored.summaries.insert(page, value),
                Key::Consumer(name, part) => {
                    stored
                        .consumers
                        .entry(name.to_owned())
                        .or_default()
                        .read_part(part, &value)?;
                }
            }
        }

        let runs = stored.pages.values().flatten();
        let listed_count: u64 = runs.map(|(_, len)| u64::from(*len)).sum();
        let has_header = header.is_some();
        let header = header.unwrap_or_default();
        stored.lacks_pages = has_header && header.message_count != listed_count;

        Ok(Replay {
            stream: Stream::new(config),
            declared,
            header,
            has_header,
            stored: Some(stored),
            is_truncated: false,
            now,
        })
    }

    /// The leader epoch of the last checkpoint.
    #[must_use]
    pub fn leader_epoch(&self) -> Option<i32> {
        self.has_header.then_some(self.header.leader_epoch)
    }

    /// Sets the last sequence that the log still has of [`Replay::leader_epoch`]. If it has lost
    /// messages, other ones take their sequences.
    pub fn truncate(&mut self, last_sequence: Sequence) {
        let header = &mut self.header;
        if header.last_sequence > last_sequence {
            header.last_sequence = last_sequence;
            header.last_id = None;
            header.summary_end = header.summary_end.min(last_sequence + 1);
            self.is_truncated = true;
        }
    }

    /// Adds the messages of the next summary. After the last one, it breaks with the sequence from
    /// which the log has to be read.
    pub fn add_next_summary(&mut self) -> ControlFlow<Sequence> {
        let Some(stored) = self.stored.as_mut().filter(|stored| !stored.lacks_pages) else {
            return ControlFlow::Break(1);
        };
        let end = self.header.summary_end;
        let stream = &mut self.stream;
        let start = stream.summaries.end;
        let next = stored.pages.range(start / PAGE_LEN..).next();
        let Some((&page, runs)) = next.filter(|(page, _)| start.max(*page * PAGE_LEN) < end) else {
            stream.summaries.end = end;
            return ControlFlow::Break(end.max(1));
        };

        let runs = runs.iter().map(|&(slot, len)| {
            let first = page * PAGE_LEN + u64::from(slot);
            first..end.min(first + u64::from(len))
        });
        let summary = stored.summaries.remove(&page).unwrap_or_default();
        let missing = stream.restore_summary(page, runs, &summary);
        stream.summaries.end = missing.unwrap_or((page + 1) * PAGE_LEN);
        missing.map_or(ControlFlow::Continue(()), ControlFlow::Break)
    }

    /// Adds the next committed message of the log.
    pub fn add(&mut self, sequence: Sequence, time_ms: i64, publication: &Publication<'_>) {
        if sequence > self.header.last_sequence {
            self.restore_checkpoint();
        }
        let stream = &mut self.stream;
        stream
            .ids
            .expire(time_ms.saturating_sub(to_ms(stream.config.duplicate_window)));
        let message = stream.describe(sequence, time_ms, publication);

        let Some(stored) = &self.stored else {
            return stream.commit(message);
        };
        if stored.lacks_pages || stored.has_message(sequence) {
            stream
                .index
                .insert(sequence, &message.subject, message.facts);
            stream.expiry.add(sequence, time_ms, message.lifetime);
        } else if stream.index.len() > 0 {
            stream.unfreed_bytes += stream.index.counted_bytes(message.facts);
        }
    }

    /// Completes the state that the checkpoints describe, unless that has happened.
    fn restore_checkpoint(&mut self) {
        let Some(stored) = self.stored.take() else {
            return;
        };
        let header = &self.header;
        let stream = &mut self.stream;
        stream.last_id.clone_from(&header.last_id);
        stream.unfreed_bytes = stream.unfreed_bytes.max(header.unfreed_bytes);
        stream
            .summaries
            .outdated
            .extend(stored.summaries.into_keys());
        stream
            .index
            .skip_to(header.last_sequence, header.last_time_ms);
        if !stored.lacks_pages {
            stream.index.take_changed_pages();
        }
        for (page, runs) in stored.pages {
            if runs != stream.runs_of_page(page) {
                stream.index.mark_changed(page);
            }
        }

        for stored in stored.consumers.into_values() {
            let mut progress = stored.progress;
            if self.is_truncated {
                let clamp = |pair: SequencePair| SequencePair {
                    stream_seq: pair.stream_seq.min(header.last_sequence),
                    ..pair
                };
                progress = StoredProgress {
                    delivered: clamp(progress.delivered),
                    ack_floor: clamp(progress.ack_floor),
                    snapshot_end: progress.snapshot_end.min(header.last_sequence),
                };
            }

            let mut consumer = Consumer::restore(
                stored.definition,
                progress,
                &stream.config,
                &stream.index,
                self.now,
            );
            for delivery in stored.deliveries {
                consumer.restore_delivery(delivery, &stream.index, self.now);
            }
            if self.is_truncated {
                consumer.mark_progress_changed();
            }
            stream
                .consumers
                .insert(Box::new(consumer), &mut stream.outputs);
        }
    }

    /// After the last message, removes some of those that have expired under the stored
    /// configuration. Returns whether more have.
    pub fn expire_some(&mut self, now: Now) -> bool {
        self.restore_checkpoint();
        self.stream.expire(now.wall_ms);
        self.stream
            .next_expiry_ms()
            .is_some_and(|end_ms| end_ms <= now.wall_ms)
    }

    /// Ends the replay of a log that begins at the sequence `first_kept`.
    #[must_use]
    pub fn finish(mut self, first_kept: Sequence) -> Stream {
        // The last leader has counted what the limits have removed so far.
        self.stream.take_dropped_count();
        while self.expire_some(self.now) {}

        let mut stream = self.stream;
        stream.first_needed = first_kept;
        // An operator may have trimmed the messages after the checkpoints.
        stream.index.skip_to(first_kept - 1, 0);
        if !self.has_header || self.is_truncated {
            stream.require_config_stored();
        }

        stream.reconfigure(self.declared);
        stream
    }
}
