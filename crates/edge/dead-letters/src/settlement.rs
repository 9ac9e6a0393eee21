//! Redrives or discards letters.
//!
//! Invariant: the ledger gets a letter only after its record is acknowledged. So a failure can repeat a
//! record, but never loses one.

use std::collections::HashSet;

use client::{Cluster, Delivery, NewRecord, Producer, ProducerOptions, TopicPartition};
use records::Offset;

use crate::Error;
use crate::ledger::{Ledger, Ranges};
use crate::letters::{Letter, Letters, Originals, has_partition};

/// How many sent records are remembered, to send one record for several letters about it.
const REMEMBERED_MAX: usize = 500_000;

/// What happens to the letters.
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
    /// The word for a letter afterwards.
    #[must_use]
    pub fn outcome(self) -> &'static str {
        match self {
            Action::Redrive { .. } => "redriven",
            Action::Discard => "discarded",
        }
    }
}

/// One run over some letters of a topic.
pub struct Settlement<'a> {
    dry_run: bool,
    action: Action<'a>,
    cluster: Cluster,
    originals: Originals,
    producer: Producer,
    sent: HashSet<(TopicPartition, Offset)>,
    /// Partition and offset of the letters that the ledger lacks, each with the record that was sent for it.
    unsaved: Vec<(i32, Offset, Option<Delivery>)>,
    /// Letters that the ledger has.
    pub settled: u64,
    /// Letters that stay open, because their record or their source partition is deleted.
    pub skipped: u64,
}

impl<'a> Settlement<'a> {
    /// Creates the ledger if it is missing. A dry run only counts.
    pub async fn begin(
        cluster: &Cluster,
        action: Action<'a>,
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
            unsaved: Vec::new(),
            settled: 0,
            skipped: 0,
        })
    }

    /// The number of letters that are settled, or will be with the next save.
    #[must_use]
    pub fn taken(&self) -> u64 {
        self.settled + self.unsaved.len() as u64
    }

    /// Sends the record of a letter. [`Settlement::save`] settles the letter.
    pub async fn take(&mut self, letter: Letter) -> Result<(), Error> {
        let (source, mut delivery) = ((letter.source.clone(), letter.source_offset), None);
        if let Action::Redrive { to } = self.action
            && !self.sent.contains(&source)
        {
            let has_target = to.is_some() || has_partition(&self.cluster, &letter.source).await?;
            let Some(original) = self.originals.of(&letter).await?.filter(|_| has_target) else {
                self.skipped += 1;
                return Ok(());
            };
            let record = NewRecord {
                partition: to.is_none().then_some(letter.source.partition),
                topic: to.map_or(letter.source.topic, Into::into),
                // With its old timestamp, retention could delete it at once.
                timestamp: None,
                key: original.key,
                value: original.value,
                headers: original.headers,
            };
            if !self.dry_run {
                delivery = Some(self.producer.send(record).await?);
            }
            if self.sent.len() >= REMEMBERED_MAX {
                self.sent.clear();
            }
            self.sent.insert(source);
        }
        self.unsaved.push((letter.record.partition, letter.record.offset, delivery));
        Ok(())
    }

    /// Waits for the records that were sent, and enters their letters in the ledger.
    pub async fn save(&mut self, letters: &mut Letters) -> Result<(), Error> {
        let (mut ranges, mut count, mut outcome) = (Ranges::default(), 0, Ok(()));
        for (partition, offset, delivery) in std::mem::take(&mut self.unsaved) {
            let sent = match delivery {
                Some(delivery) => delivery.wait().await.map(drop),
                // The letter may repeat one whose record has failed.
                None => outcome.clone(),
            };
            if sent.is_ok() {
                ranges.add(partition, offset.0, offset.next().0);
                count += 1;
            }
            outcome = outcome.and(sent);
        }
        if !self.dry_run {
            let mut deliveries = Vec::new();
            for entry in letters.ledger.entries(&ranges, self.action.outcome()) {
                deliveries.push(self.producer.send(entry).await?);
            }
            for delivery in deliveries {
                delivery.wait().await?;
            }
        }
        self.settled += count;
        Ok(outcome?)
    }
}
