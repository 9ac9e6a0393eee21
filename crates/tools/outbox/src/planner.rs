//! Decides which rows form the batches of a round, and what the broker's responses mean for them.
//! No I/O.
//!
//! Invariants: a round has at most one batch for a partition. No row is sent while an older row of
//! its key is not stored, unless both are in one batch. A sequence number gets other rows only if
//! its first batch was surely not stored.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use client::{Topic, partition_for_key};
use records::{ProducerEpoch, ProducerId, sequence};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::limits::{ROUND_BYTES_MAX, ROUND_ROWS_MAX, ROW_BYTES_MAX};

/// The suffix of the error of a row that may be stored already, so that a retry could duplicate it.
pub(crate) const MAYBE_STORED_SUFFIX: &str = "an earlier attempt may have stored it";
/// The suffix of the error of a row that the relay retries by itself, because only its topic is at
/// fault.
pub(crate) const AUTO_RETRY_SUFFIX: &str = "the relay tries again by itself";
/// The suffix of the error of a row whose topic exists but rejects records, so that the row cannot
/// have a wrong topic name. Such a row counts as waiting, and not as refused.
pub(crate) const WAITING_SUFFIX: &str = "the row waits, and the relay tries again by itself";
/// So many consecutive rows without a key share a partition.
const KEYLESS_ROWS_PER_PARTITION: i64 = 100;

/// A row of the queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct QueuedRow {
    pub row_number: i64,
    /// When the row was created, as the time since 1970.
    pub created: Duration,
    pub id: Option<String>,
    /// The topic's name without the relay's prefix.
    pub topic: String,
    pub key: Option<Vec<u8>>,
    pub event_type: Option<String>,
    pub payload: Option<Vec<u8>>,
    /// About the size of its record.
    pub bytes: i64,
    /// An older row of its topic and key is on hold, after the broker has rejected it.
    pub is_blocked: bool,
}

/// All that is needed to send the same batch again. The database stores it as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlannedBatch {
    pub topic: Arc<str>,
    /// Another cluster may give the same producer id to another producer.
    pub topic_id: Option<Uuid>,
    pub partition: i32,
    pub producer: i64,
    pub epoch: i16,
    pub sequence: i32,
    /// The numbers of its rows, in order.
    pub rows: Vec<i64>,
    /// When the newest of its rows was created. This tells them from the rows that get the same
    /// numbers in a recreated queue.
    pub newest: Duration,
}

/// Whether a batch may have reached the broker before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    First,
    /// An earlier attempt, perhaps of another relay, had an unknown outcome.
    Resend,
}

/// Why a row is on hold. The database stores it as text, and its statements go by the suffix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HoldReason {
    /// The row or its topic's name is invalid.
    Invalid(String),
    /// The broker has rejected the row, but an earlier attempt may have stored it.
    MaybeStored(String),
    /// Its topic does not exist.
    TopicMissing(String),
    /// Its topic exists, but rejects all records.
    TopicRejects(String),
}

impl HoldReason {
    /// Whether the relay retries the row by itself, because only its topic is at fault.
    pub(crate) fn is_retried(&self) -> bool {
        matches!(self, Self::TopicMissing(_) | Self::TopicRejects(_))
    }
}

impl fmt::Display for HoldReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(error) => f.write_str(error),
            Self::MaybeStored(error) => write!(f, "{error}; {MAYBE_STORED_SUFFIX}"),
            Self::TopicMissing(error) => write!(f, "{error}; {AUTO_RETRY_SUFFIX}"),
            Self::TopicRejects(error) => write!(f, "{error}; {WAITING_SUFFIX}"),
        }
    }
}

/// What has become of a batch.
#[derive(Clone, Debug)]
pub(crate) enum SendOutcome {
    Stored,
    /// The broker does not know its producer or its topic any more.
    StaleProducer,
    /// The broker has rejected the whole batch, for a reason that applies to every row.
    AllRejected(HoldReason),
    /// The broker has rejected some rows. `record_errors` has their indexes in the batch, and is
    /// empty if it does not say which.
    RecordsRejected {
        reason: String,
        record_errors: Vec<(usize, String)>,
    },
}

/// The changes to the queue at the end of a round. Other rows go into the next one.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct QueueUpdate {
    pub published_rows: Vec<i64>,
    /// The rows to put on hold, by number. A rejected row has its reason. A row that only follows a
    /// rejected one of its key has none.
    pub rows_on_hold: Vec<(i64, Option<HoldReason>)>,
    /// The batches whose outcome is unknown. They stay in the database's list.
    pub unresolved_batches: Vec<PlannedBatch>,
    /// The topics that have rejected some rows. The next rounds leave them out, so that they cannot
    /// fill every round.
    pub rejecting_topics: Vec<Arc<str>>,
}

/// A topic, or why it cannot be used.
pub(crate) type TopicLookup = Result<Arc<Topic>, HoldReason>;
type PartitionKey = (Arc<str>, i32);

/// The search for the rows that have made a batch fail, by halving the batch size of its partition.
#[derive(Clone, Copy)]
struct Bisection {
    rows_max: usize,
    /// The last row of that batch. Beyond it, batches grow again.
    last_row_number: i64,
}

/// What a relay remembers between rounds.
#[derive(Default)]
pub(crate) struct BatchPlanner {
    producer: Option<(ProducerId, ProducerEpoch)>,
    sequences: HashMap<(PartitionKey, Option<Uuid>), i32>,
    bisections: HashMap<PartitionKey, Bisection>,
}

impl PlannedBatch {
    pub(crate) fn topic_partition(&self) -> PartitionKey {
        (self.topic.clone(), self.partition)
    }

    /// Whether a log with this last sequence number may have the batch. The numbers have 31 bits,
    /// and wrap.
    pub(crate) fn is_covered_by_sequence(&self, last_sequence: i32) -> bool {
        last_sequence.wrapping_sub(self.sequence) & i32::MAX <= i32::MAX / 2
    }

    pub(crate) fn next_sequence(&self) -> i32 {
        sequence::add(
            self.sequence,
            self.rows.len().try_into().unwrap_or(i32::MAX),
        )
    }
}

impl BatchPlanner {
    /// The producer for the next round. `None` if it needs a new one.
    pub(crate) fn producer(&self) -> Option<(ProducerId, ProducerEpoch)> {
        self.producer
    }

    /// Groups the outbox `rows` into at most one batch for each partition, with the idempotent
    /// producer's next sequence numbers. `topics` must have the topic of every row.
    ///
    /// Also returns the rows to put on hold without sending them: those that are too large, have no
    /// usable topic, or follow a row of their key that is on hold.
    pub(crate) fn plan(
        &mut self,
        producer: (ProducerId, ProducerEpoch),
        rows: &[QueuedRow],
        topics: &HashMap<&str, TopicLookup>,
    ) -> (Vec<PlannedBatch>, QueueUpdate) {
        let previous_producer = self.producer.replace(producer);
        if previous_producer != Some(producer) {
            self.sequences.clear();
        }

        let mut update = QueueUpdate::default();
        let mut blocked_keys = HashSet::new();
        let mut batches = BTreeMap::<PartitionKey, (PlannedBatch, i64)>::new();
        for row in rows {
            let key = row.key.as_deref().map(|key| (&*row.topic, key));
            // An error puts the row on hold. It has no reason if the row only follows another one
            // on hold.
            let topic = match &topics[&*row.topic] {
                _ if row.is_blocked || key.is_some_and(|key| blocked_keys.contains(&key)) => {
                    Err(None)
                }
                _ if row.bytes > ROW_BYTES_MAX => Err(Some(HoldReason::Invalid(format!(
                    "the row has more than {} MiB",
                    ROW_BYTES_MAX >> 20
                )))),
                lookup => lookup.as_ref().map_err(|reason| Some(reason.clone())),
            };

            let topic = match topic {
                Ok(topic) => topic,
                Err(reason) => {
                    update.rows_on_hold.push((row.row_number, reason));
                    blocked_keys.extend(key);
                    continue;
                }
            };

            let keyless_key = (row.row_number / KEYLESS_ROWS_PER_PARTITION).to_be_bytes();
            let partition_key = row.key.as_deref().unwrap_or(&keyless_key);
            let topic_partition = (
                topic.name.clone(),
                partition_for_key(partition_key, topic.partitions.len()),
            );
            let rows_max = self
                .bisections
                .get(&topic_partition)
                .map_or(ROUND_ROWS_MAX, |bisection| bisection.rows_max);
            let (batch, bytes) =
                batches
                    .entry(topic_partition)
                    .or_insert_with_key(|topic_partition| {
                        let batch = PlannedBatch {
                            topic: topic_partition.0.clone(),
                            topic_id: topic.id,
                            partition: topic_partition.1,
                            producer: producer.0.0,
                            epoch: producer.1.0,
                            sequence: self
                                .sequences
                                .get(&(topic_partition.clone(), topic.id))
                                .copied()
                                .unwrap_or(0),
                            rows: Vec::new(),
                            newest: Duration::ZERO,
                        };
                        (batch, 0)
                    });

            // Rows that are left out count too, so that no later one overtakes them.
            *bytes += row.bytes;
            if batch.rows.is_empty() || (batch.rows.len() < rows_max && *bytes <= ROUND_BYTES_MAX) {
                batch.rows.push(row.row_number);
                batch.newest = batch.newest.max(row.created);
            }
        }
        (
            batches.into_values().map(|(batch, _)| batch).collect(),
            update,
        )
    }

    /// Applies the broker's response to one batch of outbox rows. Adds the rows to `update` as
    /// published or as on hold (not sent until released). After a success, advances the idempotent
    /// producer's sequence number.
    ///
    /// If the broker rejects records without saying which, halves the partition's batch size, to
    /// isolate the bad row in later batches.
    pub(crate) fn record_outcome(
        &mut self,
        batch: &PlannedBatch,
        outcome: SendOutcome,
        attempt: Attempt,
        update: &mut QueueUpdate,
    ) {
        let topic_partition = batch.topic_partition();
        let last_row_number = batch.rows.last().copied().unwrap_or(0);
        // An earlier attempt of this batch may still arrive. The broker would then drop the next
        // batch, which has the same sequence number, as a duplicate. So switch to a new producer
        // id.
        if attempt == Attempt::Resend && !matches!(outcome, SendOutcome::Stored) {
            self.producer = None;
        }

        match outcome {
            SendOutcome::Stored => {
                update.published_rows.extend(&batch.rows);
                self.sequences.insert(
                    (topic_partition.clone(), batch.topic_id),
                    batch.next_sequence(),
                );
                // Once the rows of the rejected batch are past, the batch size grows again.
                if let Some(active_bisection) = self
                    .bisections
                    .get_mut(&topic_partition)
                    .filter(|bisection| last_row_number >= bisection.last_row_number)
                {
                    active_bisection.rows_max = ROUND_ROWS_MAX.min(2 * active_bisection.rows_max);
                }
            }
            SendOutcome::StaleProducer => self.producer = None,
            SendOutcome::AllRejected(reason) => {
                update.rows_on_hold.extend(
                    batch
                        .rows
                        .iter()
                        .map(|row_number| (*row_number, Some(reason.clone()))),
                );
            }
            SendOutcome::RecordsRejected {
                reason,
                record_errors,
            } => {
                update.rejecting_topics.push(batch.topic.clone());
                let on_hold_before = update.rows_on_hold.len();
                let hold_entry = |(index, reason): (usize, _)| {
                    Some((*batch.rows.get(index)?, Some(HoldReason::Invalid(reason))))
                };
                update
                    .rows_on_hold
                    .extend(record_errors.into_iter().filter_map(hold_entry));
                if update.rows_on_hold.len() == on_hold_before {
                    if batch.rows.len() == 1 {
                        update
                            .rows_on_hold
                            .push((last_row_number, Some(HoldReason::Invalid(reason))));
                    }
                    let rows_max = batch.rows.len().div_ceil(2);
                    self.bisections.insert(
                        topic_partition,
                        Bisection {
                            rows_max,
                            last_row_number,
                        },
                    );
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
