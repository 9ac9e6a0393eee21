//! Settles dead letters: redrives or discards them, and records that in the ledger.
//!
//! Invariant: a dead letter enters the ledger only after its redriven record is acknowledged. So a failure can repeat a record, but
//! never loses one.

use std::collections::HashSet;

use client::{
    Cluster, ConsumedRecord, Delivery, NewRecord, Producer, ProducerOptions, RecordHeader,
    TopicPartition,
};
use env::clock::{Deadline, timeout_at};
use records::Offset;
use records::id::{FIRST_ID, derived_id, full_id, is_id};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::ledger::{Ledger, Ranges};
use crate::letters::{DeadLetter, Letters, Originals, SourceRecord, has_partition};

/// How many sent records are remembered, so that a record with several dead letters is sent only once.
pub const REMEMBERED_MAX: usize = 500_000;

/// Whether a redrive to the source needs the broker's stamp on a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StampPolicy {
    /// It does. A redrive has the operator's permissions, so a dead letter that a client has written
    /// could put a record where that client may not.
    Required,
    /// The cluster checks no permissions, so such a client gains nothing.
    Optional,
}

/// What happens to the dead letters.
#[derive(Clone, Copy)]
pub enum Action<'a> {
    /// Their records are sent again.
    Redrive {
        /// The topic to send them to, instead of their source.
        to: Option<&'a str>,
    },
    /// They are only marked as settled.
    Discard,
}

impl Action<'_> {
    /// The state of a dead letter after this action, as the ledger records it.
    #[must_use]
    pub fn outcome(self) -> &'static str {
        match self {
            Action::Redrive { .. } => "redriven",
            Action::Discard => "discarded",
        }
    }
}

/// One run that redrives or discards some dead letters of a topic.
pub struct Settlement<'a> {
    dry_run: bool,
    action: Action<'a>,
    cluster: Cluster,
    originals: Originals,
    producer: Producer,
    /// The records that need not be sent again.
    pub sent: HashSet<SourceRecord>,
    stamps: StampPolicy,
    /// Partition and offset of the letters that the ledger lacks, each with the record that was sent for it.
    unsaved: Vec<(i32, Offset, Option<Delivery>)>,
    /// When it stops waiting for its records, so that the acknowledged ones still enter the ledger.
    pub patience: Option<Deadline>,
    /// What has become of the letters so far.
    pub counts: Counts,
}

/// What has become of some dead letters.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    /// The number that have entered the ledger.
    pub settled: u64,
    /// The number that stay unsettled, because their record or their source partition is deleted.
    pub skipped: u64,
    /// The number that stay unsettled, because they lack the broker's stamp.
    pub unstamped: u64,
}

impl Counts {
    /// Adds the counts of further letters.
    pub fn add(&mut self, more: Counts) {
        self.settled += more.settled;
        self.skipped += more.skipped;
        self.unstamped += more.unstamped;
    }
}

impl<'a> Settlement<'a> {
    /// Creates the ledger if it is missing. A dry run only counts.
    pub async fn begin(
        cluster: &Cluster,
        action: Action<'a>,
        stamps: StampPolicy,
        dry_run: bool,
    ) -> Result<Settlement<'a>, Error> {
        if !dry_run {
            Ledger::create(cluster).await?;
        }
        // The topic decides how large a record may be.
        let options = ProducerOptions {
            create_topics: false,
            record_bytes_max: 30 << 20,
            ..ProducerOptions::default()
        };
        Ok(Settlement {
            dry_run,
            action,
            originals: Originals::new(cluster),
            producer: Producer::new(cluster, options),
            cluster: cluster.clone(),
            sent: HashSet::new(),
            stamps,
            unsaved: Vec::new(),
            counts: Counts::default(),
            patience: None,
        })
    }

    /// The number of letters that are settled, or will be with the next save.
    #[must_use]
    pub fn taken(&self) -> u64 {
        self.counts.settled + self.unsaved.len() as u64
    }

    /// Finds the record to redrive for a dead letter. If there is none, counts the dead letter as
    /// `skipped`. `to` is the topic that the caller has named, if any.
    async fn record_of(
        &mut self,
        letter: &DeadLetter,
        to: Option<&str>,
    ) -> Result<Option<ConsumedRecord>, Error> {
        if to.is_none() && !has_partition(&self.cluster, &letter.source).await? {
            self.counts.skipped += 1;
            return Ok(None);
        }

        let record = self.originals.of(letter).await?;
        self.counts.skipped += u64::from(record.is_none());
        Ok(record)
    }

    /// Queues a dead letter for the next [`Settlement::save`]. In a redrive, it first sends the original record, unless this run has
    /// sent it. `prepare` can change the record before that.
    #[env::boxed]
    pub async fn take(
        &mut self,
        letter: DeadLetter,
        prepare: &(dyn Fn(&mut NewRecord) + Sync),
    ) -> Result<(), Error> {
        // Without `to`, the dead letter itself decides where its record goes.
        if matches!(self.action, Action::Redrive { to: None })
            && self.stamps == StampPolicy::Required
            && !letter.is_stamped()
        {
            self.counts.unstamped += 1;
            return Ok(());
        }

        let source = letter.source_record();
        let mut delivery = None;
        if let Action::Redrive { to } = self.action
            && !self.sent.contains(&source)
        {
            let Some(original) = self.record_of(&letter, to).await? else {
                return Ok(());
            };

            let original = with_id(original, &letter.source, letter.source_offset);
            let mut record = NewRecord {
                partition: to.is_none().then_some(letter.source.partition),
                topic: to.map_or(letter.source.topic, Into::into),
                // With its old timestamp, retention could delete it at once.
                timestamp: None,
                key: original.key,
                value: original.value,
                headers: original.headers,
            };
            if !self.dry_run {
                prepare(&mut record);
                delivery = Some(within(self.patience, self.producer.send(record)).await?);
            }
            if self.sent.len() >= REMEMBERED_MAX {
                self.sent.clear();
            }
            // The dead letters of RocketMQ's ordered consumers all have the offset -1.
            if letter.source_offset >= Offset::ZERO {
                self.sent.insert(source);
            }
        }

        self.unsaved.push((letter.record.partition, letter.record.offset, delivery));
        Ok(())
    }

    /// Waits for the records that were sent, and enters their letters in the ledger.
    #[env::boxed]
    pub async fn save(&mut self, letters: &mut Letters) -> Result<(), Error> {
        let mut ranges = Ranges::default();
        let mut count = 0;
        let mut failure = None;
        for (partition, offset, delivery) in std::mem::take(&mut self.unsaved) {
            match delivery {
                Some(delivery) => {
                    if let Err(error) = within(self.patience, delivery.wait()).await {
                        failure.get_or_insert(error);
                        continue;
                    }
                }
                // This dead letter may share its record with an earlier one whose delivery has failed.
                None if failure.is_some() => continue,
                None => {}
            }
            ranges.add(partition, offset.0, offset.next().0);
            count += 1;
        }

        if !self.dry_run {
            // The records that wait may have used up the memory of the other producer.
            let options = ProducerOptions { create_topics: false, ..ProducerOptions::default() };
            let producer = Producer::new(&self.cluster, options);
            let mut deliveries = Vec::new();
            for entry in letters.ledger.entries(&ranges, self.action.outcome()) {
                deliveries.push(producer.send(entry).await?);
            }
            for delivery in deliveries {
                delivery.wait().await?;
            }
        }

        self.counts.settled += count;
        failure.map_or(Ok(()), Err)
    }
}

/// Waits for a step of the producer, until the deadline if there is one. A step that is over counts also afterwards.
async fn within<T>(
    patience: Option<Deadline>,
    step: impl Future<Output = Result<T, client::ClientError>>,
) -> Result<T, Error> {
    match patience {
        Some(deadline) => Ok(timeout_at(deadline, step).await.ok_or(Error::Late)??),
        None => Ok(step.await?),
    }
}

/// Makes a record that was read from its source keep its id. A copy in a dead letter has that id already.
fn with_id(mut record: ConsumedRecord, source: &TopicPartition, offset: Offset) -> ConsumedRecord {
    let is_from_source = record.topic == source.topic && record.offset == offset;
    let headers = || record.headers.iter().map(|it| (it.name.as_bytes(), it.value.as_deref()));
    if is_from_source && !headers().any(is_id) {
        let id = derived_id(&record.topic, record.partition, offset.0, record.timestamp.0);
        let id = full_id(&id, [record.key.as_deref(), record.value.as_deref()], headers());
        record.headers.push(RecordHeader { name: FIRST_ID.to_owned(), value: Some(id.into()) });
    }
    record
}
