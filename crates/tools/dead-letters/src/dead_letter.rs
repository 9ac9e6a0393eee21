//! Reads dead letters, and finds the original records that they refer to.

use client::{ClientError, Cluster, ConsumedRecord, TopicPartition};
use records::Offset;
use records::stamps::DEAD_LETTER_SOURCES;

use crate::error::Error;
use crate::ledger::Ledger;
use crate::reader::{PartitionRange, RangeReader, list_log_ranges};

/// The prefix of the headers that the broker adds to a dead letter.
pub const ERROR_HEADER_PREFIX: &str = "__dlq.errors.";

/// The dead letters of a topic that need no operator, because the AMQP queue on that topic consumes
/// them.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct ConsumedDeadLetters {
    /// The partitions and offset ranges that the queue has finished with.
    pub offsets: Vec<(i32, std::ops::Range<i64>)>,
    /// The queue gets delayed messages by their expiry, so an expired message has not failed.
    pub includes_expired: bool,
    /// Applications consume the queue as their work, so it is no dead-letter queue for an operator.
    pub is_work_queue: bool,
}

/// The topic, partition and offset of a record that has failed.
pub type SourcePosition = (std::sync::Arc<str>, i32, i64);

/// The partition, offset and timestamp of a dead letter. The offset alone can come to name another
/// one, after a recovery or in a recreated topic.
pub type DeadLetterId = (i32, i64, i64);

/// A record of a dead-letter topic.
pub struct DeadLetter {
    /// The record in the dead-letter topic.
    pub record: ConsumedRecord,
    /// The partition of the record that failed.
    pub source: TopicPartition,
    /// The offset of that record.
    pub source_offset: Offset,
    /// The id of that record's topic, if the dead letter has no copy of the record.
    pub source_topic_id: Option<String>,
    /// The group that dead-lettered the record.
    pub group: Option<String>,
    /// How often it was delivered.
    pub delivery_count: Option<u32>,
    /// Why the group dead-lettered it.
    pub reason: Option<String>,
    /// Whether the dead letter was redriven or discarded, or has left its AMQP queue.
    pub is_settled: bool,
}

impl DeadLetter {
    /// Parses the `__dlq.errors.*` headers (KIP-1191) of a record in a dead-letter topic. `ledger`
    /// says whether an operator has already redriven or discarded it.
    ///
    /// Returns `None` if the headers do not name the record that failed.
    fn parse(record: ConsumedRecord, ledger: &Ledger) -> Option<DeadLetter> {
        let header_text = |name: &str| {
            let header = record
                .headers
                .iter()
                .rfind(|header| header.name.strip_prefix(ERROR_HEADER_PREFIX) == Some(name))?;
            std::str::from_utf8(header.value.as_deref()?).ok()
        };
        Some(DeadLetter {
            source: TopicPartition::new(
                header_text("topic")?,
                header_text("partition")?.parse().ok()?,
            ),
            source_offset: Offset(header_text("offset")?.parse().ok()?),
            source_topic_id: header_text("topic.id").map(str::to_owned),
            group: header_text("group").map(str::to_owned),
            delivery_count: header_text("delivery.count").and_then(|count| count.parse().ok()),
            reason: header_text("message").map(str::to_owned),
            is_settled: ledger
                .settled_offsets
                .contains(record.partition, record.offset.0),
            record,
        })
    }

    /// Identifies this dead letter within its topic.
    #[must_use]
    pub fn id(&self) -> DeadLetterId {
        (
            self.record.partition,
            self.record.offset.0,
            self.record.timestamp.0,
        )
    }

    /// The topic, partition and offset of the record that has failed.
    #[must_use]
    pub fn source_position(&self) -> SourcePosition {
        (
            self.source.topic.clone(),
            self.source.partition,
            self.source_offset.0,
        )
    }

    /// Whether the dead letter has the header that only the broker may write (its stamp), which
    /// proves where the record came from.
    #[must_use]
    pub fn is_stamped(&self) -> bool {
        self.record
            .headers
            .iter()
            .any(|header| header.name == DEAD_LETTER_SOURCES)
    }

    /// Whether the dead letter has a copy of the failed record. Otherwise that record has to be
    /// read from its source partition.
    #[must_use]
    pub fn has_copy(&self) -> bool {
        self.record.key.is_some() || self.record.value.is_some()
    }

    /// The copy of the original record, without the headers that the broker has added. `None` if
    /// the dead letter has no copy.
    fn copy_of_original(&self) -> Option<ConsumedRecord> {
        let mut copy = self.has_copy().then(|| self.record.clone())?;
        copy.headers
            .retain(|header| !header.name.starts_with(ERROR_HEADER_PREFIX));
        Some(copy)
    }
}

/// Reads the dead letters of one topic, up to the end that it had when it was opened.
pub struct DeadLetterReader {
    reader: RangeReader,
    pub(crate) ledger: Ledger,
    /// Whether dead letters with the reason "expired" count as settled. See
    /// [`ConsumedDeadLetters::includes_expired`].
    treats_expired_as_settled: bool,
    /// [`ConsumedDeadLetters::is_work_queue`].
    pub is_work_queue: bool,
}

impl DeadLetterReader {
    /// Opens a dead-letter topic, or only its `partition`, and loads the ledger that says which of
    /// its dead letters were already redriven or discarded.
    ///
    /// `select_range` gets the offset range of each partition's log, and returns the part to read,
    /// or `None` to skip the partition.
    pub async fn open(
        cluster: &Cluster,
        topic: &str,
        partition: Option<i32>,
        select_range: impl FnMut(PartitionRange) -> Option<PartitionRange>,
    ) -> Result<DeadLetterReader, Error> {
        let topic = cluster.topic(topic).await?;
        let all_partitions = || {
            topic
                .partitions
                .iter()
                .map(|partition| partition.id)
                .collect()
        };
        let partition_indexes: Vec<i32> =
            partition.map_or_else(all_partitions, |index| vec![index]);
        let topic_partitions: Vec<_> = partition_indexes
            .into_iter()
            .map(|index| TopicPartition::new(topic.name.clone(), index))
            .collect();
        let log_ranges = list_log_ranges(cluster, &topic_partitions).await?;
        let ledger = Ledger::load(cluster, &topic, &log_ranges).await?;
        let reader = RangeReader::new(
            cluster,
            log_ranges.into_iter().filter_map(select_range).collect(),
        );
        Ok(DeadLetterReader {
            reader,
            ledger,
            treats_expired_as_settled: false,
            is_work_queue: false,
        })
    }

    /// Counts the dead letters in `consumed` as settled, because they have left their AMQP queue.
    pub fn mark_consumed(&mut self, consumed: ConsumedDeadLetters) {
        self.treats_expired_as_settled = consumed.includes_expired;
        self.is_work_queue = consumed.is_work_queue;
        let ranges = consumed.offsets.into_iter();
        for (partition, offsets) in ranges.filter(|(_, offsets)| !offsets.is_empty()) {
            self.ledger
                .settled_offsets
                .add(partition, offsets.start, offsets.end);
        }
    }

    /// Reads the next record of the dead-letter topic, and determines whether it is settled, which
    /// means that it needs no redrive or discard.
    ///
    /// Returns `None` at the end, and `Some(None)` for a record that is not a dead letter.
    pub async fn read_next(&mut self) -> Result<Option<Option<DeadLetter>>, Error> {
        let Some(record) = self.reader.next_record().await? else {
            return Ok(None);
        };
        let Some(mut dead_letter) = DeadLetter::parse(record, &self.ledger) else {
            return Ok(Some(None));
        };
        // An AMQP queue may get delayed messages by their expiry. Such a message has not failed.
        dead_letter.is_settled |=
            self.treats_expired_as_settled && dead_letter.reason.as_deref() == Some("expired");
        Ok(Some(Some(dead_letter)))
    }

    /// The offset ranges that have not been read yet.
    #[must_use]
    pub fn unread_ranges(&self) -> Vec<PartitionRange> {
        self.reader.unread_ranges()
    }

    /// Estimates how many records have not been read yet.
    #[must_use]
    pub fn unread_count(&self) -> u64 {
        self.reader.unread_count()
    }
}

/// Finds the original records that dead letters refer to.
pub struct OriginalFinder {
    cluster: Cluster,
    reader: RangeReader,
}

impl OriginalFinder {
    /// Creates a finder that also sees uncommitted records. It reads nothing yet.
    #[must_use]
    pub fn new(cluster: &Cluster) -> OriginalFinder {
        OriginalFinder {
            cluster: cluster.clone(),
            reader: RangeReader::new(cluster, Vec::new()),
        }
    }

    /// The original record of a dead letter: its copy, or else the record in the source partition.
    /// `None` if that is deleted.
    #[env::boxed]
    pub async fn find(
        &mut self,
        dead_letter: &DeadLetter,
    ) -> Result<Option<ConsumedRecord>, Error> {
        if dead_letter.has_copy() {
            return Ok(dead_letter.copy_of_original());
        }
        self.read_from_source(dead_letter).await
    }

    /// Whether the topic of the failed record was deleted and created again since the dead letter
    /// was written. False if the dead letter has no topic id to compare, or the topic does not
    /// exist.
    async fn is_source_recreated(&self, dead_letter: &DeadLetter) -> Result<bool, Error> {
        let Some(original_topic_id) = &dead_letter.source_topic_id else {
            return Ok(false);
        };
        match self.cluster.topic(&dead_letter.source.topic).await {
            Err(ClientError::UnknownTopic { .. }) => Ok(false),
            metadata => Ok(metadata?
                .id
                .is_some_and(|id| id.to_string() != *original_topic_id)),
        }
    }

    /// Reads the failed record from the partition and offset that a dead letter names. Returns
    /// `None` if that record no longer exists.
    async fn read_from_source(
        &mut self,
        dead_letter: &DeadLetter,
    ) -> Result<Option<ConsumedRecord>, Error> {
        let DeadLetter {
            source,
            source_offset: offset,
            ..
        } = dead_letter;
        if self.is_source_recreated(dead_letter).await? {
            // The offset would now name an unrelated record.
            return Ok(None);
        }
        // The fetch for an earlier dead letter may have brought this record too.
        if let Some(record) = self.reader.buffered_record(source, *offset) {
            return Ok(Some(record.clone()));
        }
        if !partition_exists(&self.cluster, source).await? {
            return Ok(None);
        }

        match list_log_ranges(&self.cluster, std::slice::from_ref(source))
            .await?
            .pop()
        {
            Some((topic_partition, log_range)) if log_range.contains(offset) => {
                self.reader.seek((topic_partition, *offset..log_range.end));
                // If the log has a gap at this offset, the fetch returns a later record.
                Ok(self
                    .reader
                    .next_record()
                    .await?
                    .filter(|record| record.offset == *offset))
            }
            _ => Ok(None),
        }
    }
}

/// Whether the cluster has this topic, and the topic has this partition.
pub(crate) async fn partition_exists(
    cluster: &Cluster,
    topic_partition: &TopicPartition,
) -> Result<bool, Error> {
    match cluster.topic(&topic_partition.topic).await {
        Err(ClientError::UnknownTopic { .. }) => Ok(false),
        metadata => Ok(metadata?.partition(topic_partition.partition).is_some()),
    }
}
