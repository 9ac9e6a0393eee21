//! Settles dead letters: redrives or discards them, and records that in the ledger.
//!
//! Invariant: a dead letter never enters the ledger before its redriven record is stored. A Walser
//! node stores both in one transaction. [`SettlementRun::commit`] serves other brokers, where a
//! failure can repeat a record.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use client::{
    Cluster, ConsumedRecord, NewRecord, Producer, ProducerOptions, RecordHeader, TopicPartition,
};
use records::Offset;
use records::id::{ORIGINAL_ID_HEADER, derived_id, full_id, is_id_header};
use serde::{Deserialize, Serialize};

use crate::dead_letter::{
    DeadLetter, DeadLetterReader, OriginalFinder, SourcePosition, partition_exists,
};
use crate::error::Error;
use crate::ledger::{Ledger, OffsetRanges};

/// How many sent records are remembered, so that a record with several dead letters is sent only
/// once.
pub const SENT_RECORDS_MAX: usize = 500_000;

/// A run has to commit once its pending records have this size, because they wait in memory.
const PENDING_BYTES_MAX: usize = 4 << 20;

/// Whether a redrive to the source topic needs the broker's stamp on a dead letter. That is a
/// header which clients cannot write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StampPolicy {
    /// It does. A redrive has the operator's permissions, so a dead letter that a client has
    /// written could put a record where that client may not.
    Required,
    /// The cluster checks no permissions, so such a client gains nothing.
    Optional,
}

/// What happens to the dead letters.
#[derive(Clone, Copy)]
pub enum SettleAction<'a> {
    /// Their records are sent again.
    Redrive {
        /// The topic to send them to, instead of their source.
        target_topic: Option<&'a str>,
    },
    /// They are only marked as settled.
    Discard,
}

impl SettleAction<'_> {
    /// The state of a dead letter after this action, as the ledger records it.
    #[must_use]
    pub fn outcome(self) -> &'static str {
        match self {
            SettleAction::Redrive { .. } => "redriven",
            SettleAction::Discard => "discarded",
        }
    }
}

/// One run that redrives or discards some dead letters of a topic.
pub struct SettlementRun<'a> {
    dry_run: bool,
    action: SettleAction<'a>,
    cluster: Cluster,
    original_finder: OriginalFinder,
    /// The positions of the original records that need not be sent again.
    pub sent_records: HashSet<SourcePosition>,
    stamp_policy: StampPolicy,
    pending: Pending,
    /// What has become of the dead letters so far.
    pub counts: SettlementCounts,
}

/// What the next commit of a run stores.
#[derive(Default)]
struct Pending {
    settlements: Vec<Settlement>,
    /// The index of the settlement that redrives each original record.
    index_by_source: HashMap<SourcePosition, usize>,
    dead_letter_count: u64,
    /// About the size of the records.
    bytes: usize,
}

/// Dead letters that enter the ledger together with one redriven record.
pub struct Settlement {
    /// `None` for a discard, or if the run has sent the record before.
    pub record: Option<NewRecord>,
    /// The partition and offset of each dead letter.
    dead_letters: Vec<(i32, Offset)>,
}

impl Pending {
    /// Adds a dead letter. Without a `record` of its own, it shares the outcome of the dead letter
    /// that redrives its `source`.
    fn add(
        &mut self,
        dead_letter: &ConsumedRecord,
        source: SourcePosition,
        record: Option<NewRecord>,
    ) {
        let position = (dead_letter.partition, dead_letter.offset);
        self.dead_letter_count += 1;
        match (&record, self.index_by_source.get(&source)) {
            (None, Some(&index)) => return self.settlements[index].dead_letters.push(position),
            (None, None) => {}
            (Some(record), _) => {
                self.bytes += record_bytes(record);
                self.index_by_source.insert(source, self.settlements.len());
            }
        }
        self.settlements.push(Settlement {
            record,
            dead_letters: vec![position],
        });
    }
}

/// The most bytes that a record takes in a batch.
#[must_use]
pub fn record_bytes(record: &NewRecord) -> usize {
    // The lengths, the timestamp and the offset are varints.
    const RECORD_OVERHEAD: usize = 40;
    const HEADER_OVERHEAD: usize = 10;
    let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter();
    let header_bytes =
        headers.map(|header| HEADER_OVERHEAD + header.name.len() + len(&header.value));
    RECORD_OVERHEAD + len(&record.key) + len(&record.value) + header_bytes.sum::<usize>()
}

/// What has become of some dead letters.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct SettlementCounts {
    /// The number that have entered the ledger.
    pub settled: u64,
    /// The number that stay unsettled, because their record or their source partition is deleted.
    pub skipped: u64,
    /// The number that stay unsettled, because they lack the broker's stamp.
    pub unstamped: u64,
}

impl SettlementCounts {
    /// Adds the counts of further dead letters.
    pub fn add(&mut self, other: SettlementCounts) {
        self.settled += other.settled;
        self.skipped += other.skipped;
        self.unstamped += other.unstamped;
    }
}

impl<'a> SettlementRun<'a> {
    /// Begins a run that redrives or discards dead letters. Creates the ledger topic, which records
    /// them as settled, if it is missing.
    ///
    /// A dry run writes nothing, and only counts.
    pub async fn begin(
        cluster: &Cluster,
        action: SettleAction<'a>,
        stamp_policy: StampPolicy,
        dry_run: bool,
    ) -> Result<SettlementRun<'a>, Error> {
        if !dry_run {
            Ledger::create_topic(cluster).await?;
        }
        Ok(SettlementRun {
            dry_run,
            action,
            original_finder: OriginalFinder::new(cluster),
            cluster: cluster.clone(),
            sent_records: HashSet::new(),
            stamp_policy,
            pending: Pending::default(),
            counts: SettlementCounts::default(),
        })
    }

    /// The number of dead letters that are settled, or will be with the next commit.
    #[must_use]
    pub fn accepted_count(&self) -> u64 {
        self.counts.settled + self.pending.dead_letter_count
    }

    /// Whether the run has to commit before it settles more.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.pending.bytes >= PENDING_BYTES_MAX
    }

    /// Finds the original record to redrive for a dead letter. It goes to `target_topic`, or
    /// without one back to its source partition.
    ///
    /// If the record or that partition is deleted, counts the dead letter as skipped, and returns
    /// `None`.
    async fn find_record_to_redrive(
        &mut self,
        dead_letter: &DeadLetter,
        target_topic: Option<&str>,
    ) -> Result<Option<ConsumedRecord>, Error> {
        if target_topic.is_none() && !partition_exists(&self.cluster, &dead_letter.source).await? {
            self.counts.skipped += 1;
            return Ok(None);
        }

        let record = self.original_finder.find(dead_letter).await?;
        if record.is_none() {
            self.counts.skipped += 1;
        }
        Ok(record)
    }

    /// Prepares the redrive or discard of one dead letter, which the next commit carries out.
    ///
    /// A redrive produces the original record again, unless this run does so for another dead
    /// letter. `prepare` can change the record before it is sent.
    #[env::boxed]
    pub async fn settle(
        &mut self,
        dead_letter: DeadLetter,
        prepare: &(dyn Fn(&mut NewRecord) + Sync),
    ) -> Result<(), Error> {
        // Without a target topic, the dead letter's headers decide where its record goes. So a
        // client could forge them, unless the broker's stamp (a header that only it may write) is
        // required.
        if matches!(self.action, SettleAction::Redrive { target_topic: None })
            && self.stamp_policy == StampPolicy::Required
            && !dead_letter.is_stamped()
        {
            self.counts.unstamped += 1;
            return Ok(());
        }

        let source_position = dead_letter.source_position();
        let mut redriven_record = None;
        if let SettleAction::Redrive { target_topic } = self.action
            && !self.sent_records.contains(&source_position)
        {
            let Some(original) = self
                .find_record_to_redrive(&dead_letter, target_topic)
                .await?
            else {
                return Ok(());
            };

            let original =
                with_original_id(original, &dead_letter.source, dead_letter.source_offset);
            let mut record = NewRecord {
                partition: target_topic
                    .is_none()
                    .then_some(dead_letter.source.partition),
                topic: target_topic.map_or(dead_letter.source.topic, Into::into),
                // With its old timestamp, retention could delete it at once.
                timestamp: None,
                key: original.key,
                value: original.value,
                headers: original.headers,
            };
            if !self.dry_run {
                prepare(&mut record);
                redriven_record = Some(record);
            }
            // Bounds the memory. At worst, a record is sent twice.
            if self.sent_records.len() >= SENT_RECORDS_MAX {
                self.sent_records.clear();
            }
            // The dead letters of RocketMQ's ordered consumers all have the offset -1, which
            // identifies no record.
            if dead_letter.source_offset >= Offset::ZERO {
                self.sent_records.insert(source_position.clone());
            }
        }

        self.pending
            .add(&dead_letter.record, source_position, redriven_record);
        Ok(())
    }

    /// Takes what the next commit would store, for a caller that stores it by itself. That caller
    /// passes what it has stored to [`SettlementRun::count_settled`].
    pub fn take_pending(&mut self) -> Vec<Settlement> {
        std::mem::take(&mut self.pending).settlements
    }

    /// The records for the ledger topic that mark the dead letters of `settlements` as settled.
    pub fn ledger_records<'s>(
        &self,
        reader: &mut DeadLetterReader,
        settlements: impl IntoIterator<Item = &'s Settlement>,
    ) -> Vec<NewRecord> {
        let mut offsets = OffsetRanges::default();
        for settlement in settlements {
            for (partition, offset) in &settlement.dead_letters {
                offsets.add(*partition, offset.0, offset.next().0);
            }
        }
        reader.ledger.build_records(&offsets, self.action.outcome())
    }

    /// Counts dead letters that have entered the ledger.
    pub fn count_settled<'s>(&mut self, settlements: impl IntoIterator<Item = &'s Settlement>) {
        for settlement in settlements {
            self.counts.settled += settlement.dead_letters.len() as u64;
        }
    }

    /// Sends the redriven records, and once they are acknowledged, records the pending dead letters
    /// as settled in the ledger topic.
    ///
    /// A dead letter whose record has failed stays unsettled. The first such error is returned
    /// after the others are recorded.
    #[env::boxed]
    pub async fn commit(&mut self, reader: &mut DeadLetterReader) -> Result<(), Error> {
        let settlements = self.take_pending();
        if self.dry_run {
            self.count_settled(&settlements);
            return Ok(());
        }

        let producer = self.new_producer();
        let mut deliveries = Vec::new();
        for mut settlement in settlements {
            let delivery = match settlement.record.take() {
                Some(record) => Some(producer.send(record).await),
                None => None,
            };
            deliveries.push((settlement, delivery));
        }

        let mut stored = Vec::new();
        let mut first_error = None;
        for (settlement, delivery) in deliveries {
            let outcome = match delivery {
                Some(Ok(delivery)) => delivery.wait().await.map(drop),
                Some(Err(error)) => Err(error),
                None => Ok(()),
            };
            match outcome {
                Ok(()) => stored.push(settlement),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }

        // A new producer, because a failure may have stopped the first.
        let producer = self.new_producer();
        let mut deliveries = Vec::new();
        for ledger_record in self.ledger_records(reader, &stored) {
            deliveries.push(producer.send(ledger_record).await?);
        }
        for delivery in deliveries {
            delivery.wait().await?;
        }

        self.count_settled(&stored);
        first_error.map_or(Ok(()), |error| Err(error.into()))
    }

    fn new_producer(&self) -> Producer {
        // The client's size limit is generous, so that the topic's own limit decides.
        let options = ProducerOptions {
            create_topics: false,
            record_bytes_max: 30 << 20,
            ..ProducerOptions::default()
        };
        Producer::new(&self.cluster, options)
    }
}

/// Makes a redriven record keep its message id. Unless a header has one, the id derives from a
/// record's position, which a redrive changes. So this adds the original id as a header.
///
/// Only a record that was read from `source` at `offset` needs that. The copy in a dead letter has
/// the header already.
fn with_original_id(
    mut record: ConsumedRecord,
    source: &TopicPartition,
    offset: Offset,
) -> ConsumedRecord {
    let is_from_source = record.topic == source.topic && record.offset == offset;
    let headers = || {
        record
            .headers
            .iter()
            .map(|header| (header.name.as_bytes(), header.value.as_deref()))
    };
    if is_from_source && !headers().any(is_id_header) {
        let id = derived_id(
            &record.topic,
            record.partition,
            offset.0,
            record.timestamp.0,
        );
        let id = full_id(
            &id,
            [record.key.as_deref(), record.value.as_deref()],
            headers(),
        );
        record.headers.push(RecordHeader {
            name: ORIGINAL_ID_HEADER.to_owned(),
            value: Some(id.into()),
        });
    }
    record
}
