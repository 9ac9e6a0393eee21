//! Sends records: batches them by partition, keeps their order, retries, and bounds memory.
//!
//! Each partition has an accumulator: an open batch that receives records, full batches that wait,
//! and a task that sends one batch at a time. The next batch fills while one is in flight, so
//! batches grow with the load, and a single record leaves after [`ProducerOptions::linger`]. One
//! batch in flight per partition keeps the order through retries. Partitions do not wait for each
//! other.
//!
//! With [`Acks::All`](crate::Acks::All) and idempotence (both are defaults), an acknowledged record
//! is in its partition exactly once, however often it was sent. A record whose delivery failed with
//! a timeout may or may not be there.
//!
//! Memory: [`Producer::send`] waits until the buffer has enough free bytes for the record.
//!
//! Locks: an accumulator's state is locked for map and buffer operations only, never across an
//! await.

mod accumulator;
pub(crate) mod delivery;
pub(crate) mod options;
mod partitioner;
pub(crate) mod record;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use records::Timestamp;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use self::delivery::{Delivery, wait_for_outcome};
use self::options::ProducerOptions;
use self::record::NewRecord;
use crate::cluster::Cluster;
use crate::error::ClientError;
use crate::metadata::TopicPartition;
use accumulator::{Accumulator, BatchOptions, Sender};
use partitioner::Partitioner;

/// Sends records. Share it by reference or in an `Arc`.
#[derive(Debug)]
pub struct Producer {
    sender: Arc<Sender>,
    buffer_memory: Arc<Semaphore>,
    partitioner: Partitioner,
    workers: Mutex<HashMap<TopicPartition, PartitionWorker>>,
}

#[derive(Debug)]
struct PartitionWorker {
    accumulator: Arc<Accumulator>,
    task: AbortHandle,
}

impl Producer {
    /// A producer. It sends nothing before the first record.
    #[must_use]
    pub fn new(cluster: &Cluster, options: ProducerOptions) -> Self {
        let buffer_bytes = usize::try_from(options.buffer_bytes).unwrap_or(Semaphore::MAX_PERMITS);
        Producer {
            sender: Arc::new(Sender::new(cluster.with_separate_connections(), options)),
            buffer_memory: Arc::new(Semaphore::new(buffer_bytes.min(Semaphore::MAX_PERMITS))),
            partitioner: Partitioner::default(),
            workers: Mutex::default(),
        }
    }

    /// Chooses the record's partition, waits for buffer memory, and adds the record to that
    /// partition's open batch. A caller that does not need the result may drop the [`Delivery`];
    /// [`Producer::flush`] waits for all records.
    pub async fn send(&self, record: NewRecord) -> Result<Delivery, ClientError> {
        let options = self.sender.options();
        let bytes = record.size_max();
        let limit = options.record_bytes_max;
        let too_large = || ClientError::RecordTooLarge { bytes, limit };
        if bytes > limit {
            return Err(too_large());
        }
        // A record that is larger than the whole buffer would wait for ever.
        let permits = u32::try_from(bytes)
            .ok()
            .filter(|bytes| *bytes <= options.buffer_bytes);
        let permits = permits.ok_or_else(too_large)?;

        let cluster = self.sender.cluster();
        let topic = if options.create_topics {
            cluster.topic_or_create(&record.topic).await?
        } else {
            cluster.topic(&record.topic).await?
        };
        let count = topic.partitions.len();
        let partition = match record.partition {
            Some(partition) if topic.partition(partition).is_none() => {
                let topic = topic.name.to_string();
                return Err(ClientError::UnknownPartition {
                    topic,
                    partition,
                    count,
                });
            }
            Some(partition) => partition,
            None => self
                .partitioner
                .choose(&record, count, bytes, options, cluster.env()),
        };

        let reservation = self.buffer_memory.clone().acquire_many_owned(permits).await;
        let reservation = reservation.map_err(|_| ClientError::Closed)?;
        let now = Timestamp(cluster.env().clock.wall_ms());
        let accumulator = self.accumulator_for(&topic.name, partition);
        Ok(accumulator.push(&record, now, reservation))
    }

    /// Sends buffered batches without lingering, and waits for the last batch of each partition.
    /// Returns the first error among those.
    pub async fn flush(&self) -> Result<(), ClientError> {
        let accumulators: Vec<_> = self
            .workers
            .lock()
            .values()
            .map(|worker| worker.accumulator.clone())
            .collect();
        let receivers: Vec<_> = accumulators
            .iter()
            .filter_map(|accumulator| accumulator.flush())
            .collect();
        let mut result = Ok(());
        for mut receiver in receivers {
            let outcome = wait_for_outcome(&mut receiver).await;
            result = result.and(outcome.map(drop));
        }
        result
    }

    /// Flushes and closes the producer.
    pub async fn close(self) -> Result<(), ClientError> {
        self.flush().await
    }

    /// Returns the accumulator that batches a partition's records. Creates it and starts its
    /// sending task on first use.
    fn accumulator_for(&self, topic: &Arc<str>, partition: i32) -> Arc<Accumulator> {
        let topic_partition = TopicPartition {
            topic: topic.clone(),
            partition,
        };
        let mut workers = self.workers.lock();
        if let Some(worker) = workers.get(&topic_partition) {
            return worker.accumulator.clone();
        }

        let options = self.sender.options();
        let batch_options = BatchOptions {
            codec: options.codec,
            level: options.level,
            max_bytes: options.batch_bytes,
        };
        let accumulator = Arc::new(Accumulator::new(topic_partition.clone(), batch_options));
        let task = env::spawn(self.sender.clone().run(accumulator.clone())).abort_handle();
        workers.insert(
            topic_partition,
            PartitionWorker {
                accumulator: accumulator.clone(),
                task,
            },
        );
        accumulator
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        for worker in self.workers.lock().values() {
            worker.task.abort();
        }
    }
}

#[cfg(test)]
mod tests;
