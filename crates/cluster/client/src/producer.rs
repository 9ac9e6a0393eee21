//! Sends records: batches them by partition, keeps their order, retries, and bounds memory.
//!
//! Each partition has a lane: an open batch that receives records, full batches that wait, and a
//! task that sends one batch at a time. The next batch fills while one is in flight, so batches
//! grow with the load, and a single record leaves after [`ProducerOptions::linger`]. One batch in
//! flight per partition keeps the order through retries. Partitions do not wait for each other.
//!
//! With [`Acks::All`] and idempotence (both are defaults), an acknowledged record is in its
//! partition exactly once, however often it was sent. A record whose delivery failed with a timeout
//! may or may not be there.
//!
//! Memory: [`Producer::send`] waits until the budget has room for the record.
//!
//! Locks: a lane's state is locked for map and buffer operations only, never across an await.

mod lane;
mod partitioner;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use records::{Codec, Offset, Timestamp};
use tokio::sync::{Semaphore, watch};
use tokio::task::AbortHandle;

use crate::metadata::TopicPartition;
use crate::{ClientError, Cluster};
use lane::{Lane, Sealing, Sender};
use partitioner::Partitioner;

/// Which replicas must acknowledge a batch.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Acks {
    /// None. The offset stays unknown, and a loss goes unnoticed.
    None,
    /// The leader.
    Leader,
    /// All in-sync replicas.
    #[default]
    All,
}

/// Options of a producer.
#[derive(Clone, Debug)]
pub struct ProducerOptions {
    /// Compression codec.
    pub codec: Codec,
    /// Compression level. `None` uses the codec's default.
    pub level: Option<i32>,
    /// Which replicas must acknowledge a batch.
    pub acks: Acks,
    /// Whether the broker discards duplicates. Requires [`Acks::All`].
    pub idempotent: bool,
    /// How long an incomplete batch waits for more records.
    pub linger: Duration,
    /// A batch is sent when it reaches this size. Larger records are sent alone.
    pub batch_bytes: usize,
    /// Limit on the size of a record.
    pub record_bytes_max: usize,
    /// Bytes of unacknowledged records, beyond which [`Producer::send`] waits.
    pub buffer_bytes: u32,
    /// How long a batch is retried, counted from its first attempt.
    pub delivery_timeout: Duration,
    /// Whether sending to a topic that does not exist may create it.
    pub create_topics: bool,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        ProducerOptions {
            codec: Codec::None,
            level: None,
            acks: Acks::All,
            idempotent: true,
            linger: Duration::from_millis(5),
            batch_bytes: 256 * 1024,
            record_bytes_max: 1024 * 1024,
            buffer_bytes: 32 * 1024 * 1024,
            delivery_timeout: Duration::from_secs(120),
            create_topics: true,
        }
    }
}

/// A header of a record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordHeader {
    /// Name. It may repeat within a record.
    pub name: String,
    /// Value, if the header has one.
    pub value: Option<Bytes>,
}

/// A record to send.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewRecord {
    /// Topic to send to.
    pub topic: Arc<str>,
    /// Partition to send to. `None` chooses by key, or at random for a while if there is no key.
    pub partition: Option<i32>,
    /// Timestamp. `None` uses the current time.
    pub timestamp: Option<Timestamp>,
    /// Key, if the record has one.
    pub key: Option<Bytes>,
    /// Value. `None` marks a deletion in a compacted topic.
    pub value: Option<Bytes>,
    /// Headers, in their order.
    pub headers: Vec<RecordHeader>,
}

impl NewRecord {
    /// A record without a key and headers.
    #[must_use]
    pub fn new(topic: impl Into<Arc<str>>, value: impl Into<Bytes>) -> Self {
        NewRecord {
            topic: topic.into(),
            partition: None,
            timestamp: None,
            key: None,
            value: Some(value.into()),
            headers: Vec::new(),
        }
    }

    /// Sets the key.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets the partition.
    #[must_use]
    pub fn to_partition(mut self, partition: i32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Upper limit on the record's size within a batch.
    fn size_max(&self) -> usize {
        /// Length, attributes, deltas, lengths of key and value, number of headers.
        const FIELDS: usize = 5 + 1 + 10 + 5 + 5 + 5 + 5;
        /// Lengths of a header's name and value.
        const HEADER_FIELDS: usize = 5 + 5;
        let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter();
        let headers = headers.map(|h| HEADER_FIELDS + h.name.len() + len(&h.value)).sum::<usize>();
        FIELDS + len(&self.key) + len(&self.value) + headers
    }
}

/// Where a record was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Delivered {
    /// Partition of the record.
    pub partition: i32,
    /// Offset of the record. `None` with acks=0, and when the broker recognizes a duplicate but no
    /// longer knows its offset.
    pub offset: Option<Offset>,
    /// The broker's timestamp, if the topic uses append time.
    pub append_time: Option<Timestamp>,
}

/// The result of sending a batch.
#[derive(Clone, Debug)]
struct Outcome {
    base_offset: Option<Offset>,
    append_time: Option<Timestamp>,
}

/// Receives the result of a batch. Holds nothing while the batch is in flight.
type OutcomeReceiver = watch::Receiver<Option<Result<Outcome, ClientError>>>;

/// A record that is being sent.
#[derive(Debug)]
pub struct Delivery {
    outcome: OutcomeReceiver,
    partition: i32,
    index: i64,
}

impl Delivery {
    /// Waits until the record is acknowledged or has failed.
    pub async fn wait(mut self) -> Result<Delivered, ClientError> {
        let outcome = outcome_of(&mut self.outcome).await?;
        Ok(Delivered {
            partition: self.partition,
            offset: outcome.base_offset.map(|base| base.plus(self.index)),
            append_time: outcome.append_time,
        })
    }

    /// The partition that was chosen.
    #[must_use]
    pub fn partition(&self) -> i32 {
        self.partition
    }
}

async fn outcome_of(receiver: &mut OutcomeReceiver) -> Result<Outcome, ClientError> {
    match receiver.wait_for(Option::is_some).await {
        Ok(outcome) => outcome.clone().unwrap_or(Err(ClientError::Closed)),
        Err(_) => Err(ClientError::Closed),
    }
}

/// Sends records. Share it by reference or in an `Arc`.
#[derive(Debug)]
pub struct Producer {
    sender: Arc<Sender>,
    budget: Arc<Semaphore>,
    partitioner: Partitioner,
    lanes: Mutex<HashMap<TopicPartition, RunningLane>>,
}

#[derive(Debug)]
struct RunningLane {
    lane: Arc<Lane>,
    task: AbortHandle,
}

impl Producer {
    /// A producer. It sends nothing before the first record.
    #[must_use]
    pub fn new(cluster: &Cluster, options: ProducerOptions) -> Self {
        let budget = usize::try_from(options.buffer_bytes).unwrap_or(Semaphore::MAX_PERMITS);
        Producer {
            sender: Arc::new(Sender::new(cluster.with_own_connections(), options)),
            budget: Arc::new(Semaphore::new(budget.min(Semaphore::MAX_PERMITS))),
            partitioner: Partitioner::default(),
            lanes: Mutex::default(),
        }
    }

    /// Takes a record once there is room for it, and sends it soon. A caller that does not need the
    /// result may drop the delivery; [`Producer::flush`] waits for all records.
    pub async fn send(&self, record: NewRecord) -> Result<Delivery, ClientError> {
        let options = self.sender.options();
        let bytes = record.size_max();
        let limit = options.record_bytes_max;
        let too_large = || ClientError::RecordTooLarge { bytes, limit };
        if bytes > limit {
            return Err(too_large());
        }
        let permits = u32::try_from(bytes).ok().filter(|bytes| *bytes <= options.buffer_bytes);
        let permits = permits.ok_or_else(too_large)?;

        let cluster = self.sender.cluster();
        let topic = match options.create_topics {
            true => cluster.topic_or_create(&record.topic).await?,
            false => cluster.topic(&record.topic).await?,
        };
        let count = topic.partitions.len();
        let partition = match record.partition {
            Some(partition) if topic.partition(partition).is_none() => {
                let topic = topic.name.to_string();
                return Err(ClientError::UnknownPartition { topic, partition, count });
            }
            Some(partition) => partition,
            None => self.partitioner.choose(&record, count, bytes, options, cluster.env()),
        };

        let room = self.budget.clone().acquire_many_owned(permits).await;
        let room = room.map_err(|_| ClientError::Closed)?;
        let now = Timestamp(cluster.env().clock.wall_ms());
        let lane = self.lane(&topic.name, partition);
        Ok(lane.push(&record, now, room))
    }

    /// Sends waiting batches without lingering, and waits until everything is acknowledged. Returns
    /// the first failure among the last batches.
    pub async fn flush(&self) -> Result<(), ClientError> {
        let lanes: Vec<_> = self.lanes.lock().values().map(|lane| lane.lane.clone()).collect();
        let waiting: Vec<_> = lanes.iter().filter_map(|lane| lane.flush()).collect();
        let mut result = Ok(());
        for mut outcome in waiting {
            let outcome = outcome_of(&mut outcome).await;
            result = result.and(outcome.map(drop));
        }
        result
    }

    /// Flushes and closes the producer.
    pub async fn close(self) -> Result<(), ClientError> {
        self.flush().await
    }

    fn lane(&self, topic: &Arc<str>, partition: i32) -> Arc<Lane> {
        let place = TopicPartition { topic: topic.clone(), partition };
        let mut lanes = self.lanes.lock();
        if let Some(running) = lanes.get(&place) {
            return running.lane.clone();
        }
        let options = self.sender.options();
        let sealing =
            Sealing { codec: options.codec, level: options.level, bytes: options.batch_bytes };
        let lane = Arc::new(Lane::new(place.clone(), sealing));
        let task = tokio::spawn(self.sender.clone().run(lane.clone())).abort_handle();
        lanes.insert(place, RunningLane { lane: lane.clone(), task });
        lane
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        for running in self.lanes.lock().values() {
            running.task.abort();
        }
    }
}

#[cfg(test)]
mod tests;
