//! Sends records: batches them by partition, keeps their order, retries, and bounds memory.
//!
//! Each partition has a lane: an open batch that receives records, full batches that wait, and a
//! task that sends one batch at a time. The next batch fills while one is in flight, so batches
//! grow with the load, and a single record leaves after [`ProducerOptions::linger`]. One batch in
//! flight per partition keeps the order through retries. Partitions do not wait for each other.
//!
//! With [`Acks::All`](crate::Acks::All) and idempotence (both are defaults), an acknowledged record is in its
//! partition exactly once, however often it was sent. A record whose delivery failed with a timeout
//! may or may not be there.
//!
//! Memory: [`Producer::send`] waits until the budget has room for the record.
//!
//! Locks: a lane's state is locked for map and buffer operations only, never across an await.

pub(crate) mod delivery;
mod lane;
pub(crate) mod options;
mod partitioner;
pub(crate) mod record;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use records::Timestamp;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use self::delivery::{Delivery, outcome_of};
use self::options::ProducerOptions;
use self::record::NewRecord;
use crate::cluster::Cluster;
use crate::error::ClientError;
use crate::metadata::TopicPartition;
use lane::{BatchOptions, Lane, Sender};
use partitioner::Partitioner;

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
        let topic = if options.create_topics {
            cluster.topic_or_create(&record.topic).await?
        } else {
            cluster.topic(&record.topic).await?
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

    /// The lane of a partition. Creates it and starts its sending task on first use.
    fn lane(&self, topic: &Arc<str>, partition: i32) -> Arc<Lane> {
        let place = TopicPartition { topic: topic.clone(), partition };
        let mut lanes = self.lanes.lock();
        if let Some(running) = lanes.get(&place) {
            return running.lane.clone();
        }

        let options = self.sender.options();
        let batch_options =
            BatchOptions { codec: options.codec, level: options.level, bytes: options.batch_bytes };
        let lane = Arc::new(Lane::new(place.clone(), batch_options));
        let task = env::spawn(self.sender.clone().run(lane.clone())).abort_handle();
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
