//! Decides which rows form the batches of a round, and what the broker's answers mean for them. No I/O.
//!
//! Invariants: a round has at most one batch for a partition. No row is sent while an older row of its key is not stored,
//! unless both are in one batch. A sequence number gets other rows only if its first batch was surely not stored.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use client::{Topic, partition_for_key};
use records::{ProducerEpoch, ProducerId, sequence};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::limits::{ROUND_BYTES_MAX, ROUND_ROWS_MAX, ROW_BYTES_MAX};

/// The suffix of the error of a row that may be stored already, so that a retry could duplicate it.
pub(crate) const DOUBT: &str = "an earlier attempt may have stored it";
/// The suffix of the error of a row that the relay retries by itself, because only its topic is at fault.
pub(crate) const RETRIED: &str = "the relay tries again by itself";
/// The suffix of the error of a row whose topic exists but refuses records, so that the row cannot have a wrong topic name. Such a row
/// counts as waiting, and not as refused.
pub(crate) const WAITS: &str = "the row waits, and the relay tries again by itself";
/// So many consecutive rows without a key share a partition.
const KEYLESS_RUN: i64 = 100;

/// A row of the queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Row {
    pub number: i64,
    /// When the row was created, as the time since 1970.
    pub created: Duration,
    pub id: Option<String>,
    /// The topic's name without the relay's prefix.
    pub topic: String,
    pub key: Option<Vec<u8>>,
    pub kind: Option<String>,
    pub payload: Option<Vec<u8>>,
    /// About the size of its record.
    pub bytes: i64,
    /// An older row of its topic and key is held.
    pub follows_held: bool,
}

/// All that is needed to send the same batch again. The database stores it as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub topic: Arc<str>,
    /// Another cluster may give the same producer id to another producer.
    pub topic_id: Option<Uuid>,
    pub partition: i32,
    pub producer: i64,
    pub epoch: i16,
    pub sequence: i32,
    /// The numbers of its rows, in order.
    pub rows: Vec<i64>,
    /// When the newest of its rows was created. This tells them from the rows that get the same numbers in a recreated queue.
    pub newest: Duration,
}

/// What has become of a batch.
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    Stored,
    /// The broker does not know its producer or its topic any more.
    Outdated,
    /// The broker has refused the whole batch, for a reason that applies to every row.
    AllRefused(String),
    /// The broker has refused some rows. `blamed` has their indexes in the batch, and is empty if it does not say which.
    Refused {
        reason: String,
        blamed: Vec<(usize, String)>,
    },
}

/// The changes to the queue at the end of a round. Other rows go into the next one.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdicts {
    pub stored: Vec<i64>,
    /// The rows to hold, by number. A refused row has its reason. A row that only follows a refused one of its key has none.
    pub held: Vec<(i64, Option<String>)>,
    /// The batches without a clear answer. They stay in the database's list.
    pub open: Vec<Batch>,
    /// The topics that have refused some rows. The next rounds leave them out, so that they cannot fill every round.
    pub troubled: Vec<Arc<str>>,
}

/// A topic, or why it cannot be used.
pub(crate) type TopicLookup = Result<Arc<Topic>, String>;
type PartitionKey = (Arc<str>, i32);

/// The search for the rows that have made a batch fail, by halving the batch size of its partition.
#[derive(Clone, Copy)]
struct Bisection {
    rows_max: usize,
    /// The last row of that batch. Beyond it, batches grow again.
    until: i64,
}

/// What a relay remembers between rounds.
#[derive(Default)]
pub(crate) struct Planner {
    producer: Option<(ProducerId, ProducerEpoch)>,
    sequences: HashMap<(PartitionKey, Option<Uuid>), i32>,
    searches: HashMap<PartitionKey, Bisection>,
}

impl Batch {
    pub(crate) fn place(&self) -> PartitionKey {
        (self.topic.clone(), self.partition)
    }

    /// Whether a log with this last sequence number may have the batch. The numbers have 31 bits, and wrap.
    pub(crate) fn is_reached_by(&self, last: i32) -> bool {
        last.wrapping_sub(self.sequence) & i32::MAX <= i32::MAX / 2
    }

    pub(crate) fn next_sequence(&self) -> i32 {
        sequence::add(self.sequence, self.rows.len().try_into().unwrap_or(i32::MAX))
    }
}

impl Planner {
    /// The producer for the next round. `None` if it needs a new one.
    pub(crate) fn producer(&self) -> Option<(ProducerId, ProducerEpoch)> {
        self.producer
    }

    /// Groups `rows` into the batches of a round. Also returns the rows that are held without asking the broker. `topics` must have the
    /// topic of every row.
    pub(crate) fn plan(
        &mut self,
        producer: (ProducerId, ProducerEpoch),
        rows: &[Row],
        topics: &HashMap<&str, TopicLookup>,
    ) -> (Vec<Batch>, Verdicts) {
        if self.producer.replace(producer) != Some(producer) {
            self.sequences.clear();
        }

        let mut verdicts = Verdicts::default();
        let mut held_keys = HashSet::new();
        let mut batches = BTreeMap::<PartitionKey, (Batch, i64)>::new();
        for row in rows {
            let key = row.key.as_deref().map(|key| (&*row.topic, key));
            let topic = match &topics[&*row.topic] {
                _ if row.follows_held || key.is_some_and(|it| held_keys.contains(&it)) => Err(None),
                _ if row.bytes > ROW_BYTES_MAX => {
                    Err(Some(format!("the row has more than {} MiB", ROW_BYTES_MAX >> 20)))
                }
                found => found.as_ref().map_err(|reason| Some(reason.clone())),
            };

            let topic = match topic {
                Ok(topic) => topic,
                Err(reason) => {
                    verdicts.held.push((row.number, reason));
                    held_keys.extend(key);
                    continue;
                }
            };

            let run = (row.number / KEYLESS_RUN).to_be_bytes();
            let hashed = row.key.as_deref().unwrap_or(&run);
            let place = (topic.name.clone(), partition_for_key(hashed, topic.partitions.len()));
            let rows_max = self.searches.get(&place).map_or(ROUND_ROWS_MAX, |it| it.rows_max);
            let (batch, bytes) = batches.entry(place).or_insert_with_key(|place| {
                let batch = Batch {
                    topic: place.0.clone(),
                    topic_id: topic.id,
                    partition: place.1,
                    producer: producer.0.0,
                    epoch: producer.1.0,
                    sequence: self.sequences.get(&(place.clone(), topic.id)).copied().unwrap_or(0),
                    rows: Vec::new(),
                    newest: Duration::ZERO,
                };
                (batch, 0)
            });

            // Rows that are left out count too, so that no later one overtakes them.
            *bytes += row.bytes;
            if batch.rows.is_empty() || (batch.rows.len() < rows_max && *bytes <= ROUND_BYTES_MAX) {
                batch.rows.push(row.number);
                batch.newest = batch.newest.max(row.created);
            }
        }
        (batches.into_values().map(|it| it.0).collect(), verdicts)
    }

    /// Turns the outcome of a batch into `verdicts` for its rows, and updates the producer's state. `was_repeated` says that an earlier
    /// attempt had no clear answer.
    pub(crate) fn learn(
        &mut self,
        batch: &Batch,
        outcome: Outcome,
        was_repeated: bool,
        verdicts: &mut Verdicts,
    ) {
        let place = batch.place();
        let last = batch.rows.last().copied().unwrap_or(0);
        // The earlier attempt may still arrive, and the broker would then take the next batch for its duplicate. So use a new producer
        // id.
        if was_repeated && !matches!(outcome, Outcome::Stored) {
            self.producer = None;
        }

        match outcome {
            Outcome::Stored => {
                verdicts.stored.extend(&batch.rows);
                self.sequences.insert((place.clone(), batch.topic_id), batch.next_sequence());
                if let Some(search) = self.searches.get_mut(&place).filter(|it| last >= it.until) {
                    search.rows_max = ROUND_ROWS_MAX.min(2 * search.rows_max);
                }
            }
            Outcome::Outdated => self.producer = None,
            Outcome::AllRefused(reason) => {
                verdicts.held.extend(batch.rows.iter().map(|it| (*it, Some(reason.clone()))));
            }
            Outcome::Refused { reason, blamed } => {
                verdicts.troubled.push(batch.topic.clone());
                let before = verdicts.held.len();
                let row =
                    |(index, reason): (usize, _)| Some((*batch.rows.get(index)?, Some(reason)));
                verdicts.held.extend(blamed.into_iter().filter_map(row));
                if verdicts.held.len() == before {
                    if batch.rows.len() == 1 {
                        verdicts.held.push((last, Some(reason)));
                    }
                    let rows_max = batch.rows.len().div_ceil(2);
                    self.searches.insert(place, Bisection { rows_max, until: last });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
