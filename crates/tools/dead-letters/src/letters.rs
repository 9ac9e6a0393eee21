//! Reads dead letters, and finds the original records that they refer to.

use client::{ClientError, Cluster, ConsumedRecord, TopicPartition};
use records::Offset;
use records::stamps::DEAD_LETTER_SOURCES;

use crate::error::Error;
use crate::ledger::Ledger;
use crate::reader::{Extent, Reader, extents};

/// The prefix of the headers that the broker adds to a dead letter.
pub const PREFIX: &str = "__dlq.errors.";

/// The dead letters of a topic that need no operator, because its AMQP queue takes care of them.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Consumed {
    /// The partitions and offset ranges that the queue has finished with.
    pub offsets: Vec<(i32, std::ops::Range<i64>)>,
    /// The queue gets delayed messages by their expiry, so an expired message has not failed.
    pub includes_expired: bool,
}

/// The topic, partition and offset of a record that has failed.
pub type SourceRecord = (std::sync::Arc<str>, i32, i64);

/// The partition, offset and timestamp of a dead letter. The offset alone can come to name another
/// one, after a recovery or in a recreated topic.
pub type LetterId = (i32, i64, i64);

/// A record of a dead-letter topic.
pub struct DeadLetter {
    /// The record in the dead-letter topic.
    pub record: ConsumedRecord,
    /// The partition of the record that failed.
    pub source: TopicPartition,
    /// The offset of that record.
    pub source_offset: Offset,
    /// The id of that record's topic, if the letter has no copy.
    pub source_id: Option<String>,
    /// The group that dead-lettered the record.
    pub group: Option<String>,
    /// How often it was delivered.
    pub deliveries: Option<u32>,
    /// Why the group dead-lettered it.
    pub reason: Option<String>,
    /// Whether the letter was redriven or discarded, or has left its AMQP queue.
    pub is_settled: bool,
}

impl DeadLetter {
    /// Reads the headers of a record in a dead-letter topic. `None` if they do not name its source.
    fn parse(record: ConsumedRecord, ledger: &Ledger) -> Option<DeadLetter> {
        let text = |name: &str| {
            let header =
                record.headers.iter().rfind(|it| it.name.strip_prefix(PREFIX) == Some(name))?;
            std::str::from_utf8(header.value.as_deref()?).ok()
        };
        Some(DeadLetter {
            source: TopicPartition::new(text("topic")?, text("partition")?.parse().ok()?),
            source_offset: Offset(text("offset")?.parse().ok()?),
            source_id: text("topic.id").map(str::to_owned),
            group: text("group").map(str::to_owned),
            deliveries: text("delivery.count").and_then(|count| count.parse().ok()),
            reason: text("message").map(str::to_owned),
            is_settled: ledger.settled.contains(record.partition, record.offset.0),
            record,
        })
    }

    /// Tells it from all other letters of its topic.
    #[must_use]
    pub fn id(&self) -> LetterId {
        (self.record.partition, self.record.offset.0, self.record.timestamp.0)
    }

    /// The record that has failed.
    #[must_use]
    pub fn source_record(&self) -> SourceRecord {
        (self.source.topic.clone(), self.source.partition, self.source_offset.0)
    }

    /// Whether the broker has written the dead letter, and so vouches for its origin.
    #[must_use]
    pub fn is_stamped(&self) -> bool {
        self.record.headers.iter().any(|header| header.name == DEAD_LETTER_SOURCES)
    }

    /// Whether the letter has a copy of its record. Otherwise the record is read from its source.
    #[must_use]
    pub fn has_copy(&self) -> bool {
        self.record.key.is_some() || self.record.value.is_some()
    }

    /// The copy of the original record, without the headers that the broker has added. `None` if the dead letter has no copy.
    fn copy(&self) -> Option<ConsumedRecord> {
        let mut copy = self.has_copy().then(|| self.record.clone())?;
        copy.headers.retain(|header| !header.name.starts_with(PREFIX));
        Some(copy)
    }
}

/// Reads the dead letters of one topic, up to the end that it had when it was opened.
pub struct Letters {
    reader: Reader,
    pub(crate) ledger: Ledger,
    /// [`Consumed::includes_expired`]
    pub settles_expired: bool,
}

impl Letters {
    /// Opens a topic. `narrow` gets what each partition holds, and returns what to read of it.
    pub async fn open(
        cluster: &Cluster,
        topic: &str,
        partition: Option<i32>,
        narrow: impl FnMut(Extent) -> Option<Extent>,
    ) -> Result<Letters, Error> {
        let topic = cluster.topic(topic).await?;
        let all = || topic.partitions.iter().map(|partition| partition.id).collect();
        let ids: Vec<i32> = partition.map_or_else(all, |id| vec![id]);
        let places: Vec<_> =
            ids.into_iter().map(|id| TopicPartition::new(topic.name.clone(), id)).collect();
        let held = extents(cluster, &places).await?;
        let ledger = Ledger::read(cluster, &topic, &held).await?;
        let reader = Reader::new(cluster, held.into_iter().filter_map(narrow).collect());
        Ok(Letters { reader, ledger, settles_expired: false })
    }

    /// Counts the dead letters in `consumed` as settled, because they have left their AMQP queue.
    pub fn pass_over(&mut self, consumed: Consumed) {
        self.settles_expired = consumed.includes_expired;
        for (partition, offsets) in consumed.offsets.into_iter().filter(|it| !it.1.is_empty()) {
            self.ledger.settled.add(partition, offsets.start, offsets.end);
        }
    }

    /// Reads the next record. Returns `None` at the end, and `Some(None)` for a record that is not a dead letter.
    pub async fn read(&mut self) -> Result<Option<Option<DeadLetter>>, Error> {
        let Some(record) = self.reader.next().await? else { return Ok(None) };
        let Some(mut letter) = DeadLetter::parse(record, &self.ledger) else {
            return Ok(Some(None));
        };
        letter.is_settled |= self.settles_expired && letter.reason.as_deref() == Some("expired");
        Ok(Some(Some(letter)))
    }

    /// What has not been read yet.
    #[must_use]
    pub fn rest(&self) -> Vec<Extent> {
        self.reader.rest()
    }

    /// About how many records are left.
    #[must_use]
    pub fn left(&self) -> u64 {
        self.reader.left()
    }
}

/// Finds the original records that dead letters refer to.
pub struct Originals {
    cluster: Cluster,
    reader: Reader,
}

impl Originals {
    /// Creates a finder that also sees uncommitted records. It reads nothing yet.
    #[must_use]
    pub fn new(cluster: &Cluster) -> Originals {
        Originals { cluster: cluster.clone(), reader: Reader::new(cluster, Vec::new()) }
    }

    /// The original record of a dead letter: its copy, or else the record in the source partition. `None` if that is deleted.
    #[env::boxed]
    pub async fn of(&mut self, letter: &DeadLetter) -> Result<Option<ConsumedRecord>, Error> {
        if letter.has_copy() {
            return Ok(letter.copy());
        }
        self.in_source(letter).await
    }

    /// Whether the source topic was deleted and created again since the dead letter was written.
    async fn is_recreated(&self, letter: &DeadLetter) -> Result<bool, Error> {
        let Some(named) = &letter.source_id else { return Ok(false) };
        match self.cluster.topic(&letter.source.topic).await {
            Err(ClientError::UnknownTopic { .. }) => Ok(false),
            found => Ok(found?.id.is_some_and(|id| id.to_string() != *named)),
        }
    }

    /// Looks up the record at the source partition and offset that a dead letter names.
    async fn in_source(&mut self, letter: &DeadLetter) -> Result<Option<ConsumedRecord>, Error> {
        let DeadLetter { source, source_offset: offset, .. } = letter;
        if self.is_recreated(letter).await? {
            return Ok(None);
        }
        if let Some(found) = self.reader.fetched(source, *offset) {
            return Ok(Some(found.clone()));
        }
        if !has_partition(&self.cluster, source).await? {
            return Ok(None);
        }

        match extents(&self.cluster, std::slice::from_ref(source)).await?.pop() {
            Some((place, held)) if held.contains(offset) => {
                self.reader.seek((place, *offset..held.end));
                Ok(self.reader.next().await?.filter(|found| found.offset == *offset))
            }
            _ => Ok(None),
        }
    }
}

pub(crate) async fn has_partition(
    cluster: &Cluster,
    place: &TopicPartition,
) -> Result<bool, Error> {
    match cluster.topic(&place.topic).await {
        Err(ClientError::UnknownTopic { .. }) => Ok(false),
        found => Ok(found?.partition(place.partition).is_some()),
    }
}
