//! Chooses the partition of a record that names none.
//!
//! A key is hashed as in the Java client. Records without a key go to one random partition until it
//! has received a batch's worth of bytes, then to another. That fills batches and spreads records
//! evenly.

use std::collections::HashMap;
use std::sync::Arc;

use env::Env;
use parking_lot::Mutex;
use records::murmur2::partition_for_key;

use super::options::ProducerOptions;
use super::record::NewRecord;

#[derive(Debug, Default)]
pub(super) struct Partitioner {
    sticky: Mutex<HashMap<Arc<str>, StickyPartition>>,
}

#[derive(Debug)]
struct StickyPartition {
    partition: i32,
    bytes: usize,
}

impl Partitioner {
    /// Chooses the partition of a record: by the hash of its key, or else the topic's sticky
    /// partition. That one is replaced at random once it has received a batch's worth of bytes.
    pub(super) fn choose(
        &self,
        record: &NewRecord,
        partition_count: usize,
        record_bytes: usize,
        options: &ProducerOptions,
        env: &Env,
    ) -> i32 {
        if let Some(key) = &record.key {
            return partition_for_key(key, partition_count);
        }

        let mut sticky = self.sticky.lock();
        if let Some(current) = sticky.get_mut(&record.topic) {
            current.bytes += record_bytes;
            let exists = usize::try_from(current.partition).is_ok_and(|p| p < partition_count);
            if exists && current.bytes <= options.batch_bytes {
                return current.partition;
            }
        }

        let partition_count = u64::try_from(partition_count).unwrap_or(1).max(1);
        let partition = i32::try_from(env.random.next_u64() % partition_count).unwrap_or(0);
        sticky.insert(
            record.topic.clone(),
            StickyPartition {
                partition,
                bytes: record_bytes,
            },
        );
        partition
    }
}
