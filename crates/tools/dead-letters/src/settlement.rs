//! Settles dead letters: redrives or discards them, and records that in the ledger.
//!
//! Invariant: a dead letter enters the ledger only after its redriven record is acknowledged. So a
//! failure can repeat a record, but never loses one.

use std::collections::HashSet;

use client::{
    Cluster, ConsumedRecord, Delivery, NewRecord, Producer, ProducerOptions, RecordHeader,
    TopicPartition,
};
use env::clock::{Deadline, timeout_at};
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
    producer: Producer,
    /// The positions of the original records that need not be sent again.
    pub sent_records: HashSet<SourcePosition>,
    stamp_policy: StampPolicy,
    /// The dead letters that the next commit enters in the ledger.
    pending: Vec<PendingDeadLetter>,
    /// When the run stops waiting for its redriven records, so that the acknowledged ones still
    /// enter the ledger.
    pub send_deadline: Option<Deadline>,
    /// What has become of the dead letters so far.
    pub counts: SettlementCounts,
}

/// A dead letter that is redriven or discarded, but not in the ledger yet.
struct PendingDeadLetter {
    partition: i32,
    offset: Offset,
    /// The acknowledgement of its redriven record. `None` if no record was sent for it.
    delivery: Option<Delivery>,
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
        // The client's size limit is generous, so that the topic's own limit decides.
        let options = ProducerOptions {
            create_topics: false,
            record_bytes_max: 30 << 20,
            ..ProducerOptions::default()
        };
        Ok(SettlementRun {
            dry_run,
            action,
            original_finder: OriginalFinder::new(cluster),
            producer: Producer::new(cluster, options),
            cluster: cluster.clone(),
            sent_records: HashSet::new(),
            stamp_policy,
            pending: Vec::new(),
            counts: SettlementCounts::default(),
            send_deadline: None,
        })
    }

    /// The number of dead letters that are settled, or will be with the next commit.
    #[must_use]
    pub fn accepted_count(&self) -> u64 {
        self.counts.settled + self.pending.len() as u64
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

    /// Redrives or discards one dead letter. The next [`SettlementRun::commit`] records it as
    /// settled.
    ///
    /// A redrive produces the original record again, unless this run has already done so for
    /// another dead letter. `prepare` can change the record before it is sent.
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
        let mut delivery = None;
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
                delivery = Some(await_until(self.send_deadline, self.producer.send(record)).await?);
            }
            // Bounds the memory. At worst, a record is sent twice.
            if self.sent_records.len() >= SENT_RECORDS_MAX {
                self.sent_records.clear();
            }
            // The dead letters of RocketMQ's ordered consumers all have the offset -1, which
            // identifies no record.
            if dead_letter.source_offset >= Offset::ZERO {
                self.sent_records.insert(source_position);
            }
        }

        let ConsumedRecord {
            partition, offset, ..
        } = dead_letter.record;
        self.pending.push(PendingDeadLetter {
            partition,
            offset,
            delivery,
        });
        Ok(())
    }

    /// Waits until the redriven records are acknowledged, and then records the pending dead letters
    /// as settled in the ledger topic.
    ///
    /// A dead letter whose record has failed stays unsettled. The first such error is returned
    /// after the others are recorded.
    #[env::boxed]
    pub async fn commit(&mut self, reader: &mut DeadLetterReader) -> Result<(), Error> {
        let mut settled_offsets = OffsetRanges::default();
        let mut settled_count = 0;
        let mut first_error = None;
        for PendingDeadLetter {
            partition,
            offset,
            delivery,
        } in std::mem::take(&mut self.pending)
        {
            match delivery {
                Some(delivery) => {
                    if let Err(error) = await_until(self.send_deadline, delivery.wait()).await {
                        first_error.get_or_insert(error);
                        continue;
                    }
                }
                // This dead letter may share its record with an earlier one whose delivery has
                // failed.
                None if first_error.is_some() => continue,
                None => {}
            }
            settled_offsets.add(partition, offset.0, offset.next().0);
            settled_count += 1;
        }

        if !self.dry_run {
            // A new producer, because unacknowledged records may have used up the buffer of the
            // first.
            let options = ProducerOptions {
                create_topics: false,
                ..ProducerOptions::default()
            };
            let producer = Producer::new(&self.cluster, options);
            let mut deliveries = Vec::new();
            for ledger_record in reader
                .ledger
                .build_records(&settled_offsets, self.action.outcome())
            {
                deliveries.push(producer.send(ledger_record).await?);
            }
            for delivery in deliveries {
                delivery.wait().await?;
            }
        }

        self.counts.settled += settled_count;
        first_error.map_or(Ok(()), Err)
    }
}

/// Awaits an operation of the producer, until `deadline` if there is one. An operation that is
/// already complete succeeds even after the deadline.
async fn await_until<T>(
    deadline: Option<Deadline>,
    operation: impl Future<Output = Result<T, client::ClientError>>,
) -> Result<T, Error> {
    match deadline {
        Some(deadline) => Ok(timeout_at(deadline, operation)
            .await
            .ok_or(Error::DeliveryTimedOut)??),
        None => Ok(operation.await?),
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
