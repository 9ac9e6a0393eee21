//! How the layer above hears of partitions. Its drivers run state machines over them.

use std::fmt::Debug;

use log::{Log, LogError};
use records::Offset;
use replication::Partition;

use crate::topic_table::Topic;

/// What runs on top of the partitions of a node: the coordinators of groups, transactions, queues
/// and delays.
pub trait Observer: Send + Sync {
    /// Called when the partitions of a topic, their leaders or their settings may have changed.
    fn on_topic_changed(&self, topic: &Topic);
    /// Called when a topic is about to be deleted. Its partitions still serve.
    fn before_topic_deleted(&self, topic: &Topic);
    /// Called when a topic is deleted. Its partitions are already retired.
    fn on_topic_deleted(&self, topic: &Topic);
    /// The offset from which retention must not delete any record of the partition.
    fn retention_limit(&self, partition: &Partition, log: &Log) -> Result<Offset, LogError>;
    /// The offset from which the partition has records that must stay on its disks.
    fn upload_limit(&self, partition: &Partition, log: &Log) -> Result<Offset, LogError>;

    /// Called when a disk that was full may have free space again, so that coordinators retry
    /// loading their partitions.
    fn retry_loads(&self);
}

// As a supertrait, `Debug` would put the formatting of every part into the binary.
impl Debug for dyn Observer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Observer")
    }
}
