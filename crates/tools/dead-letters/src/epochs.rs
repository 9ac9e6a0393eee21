//! The leader epochs of a dead-letter topic: the one that each partition is in, and where earlier
//! ones ended.

use std::collections::BTreeMap;

use client::{Admin, ClientError, Cluster, Isolation, OffsetSpec};

use crate::reader::PartitionRange;

/// The leader epochs of a dead-letter topic's partitions, with a cache of where earlier epochs
/// ended.
pub(crate) struct LeaderEpochs {
    /// The current leader epoch of each partition.
    current_epochs: BTreeMap<i32, i32>,
    /// The end offsets of earlier epochs that were looked up, by partition and epoch.
    end_offsets: BTreeMap<(i32, i32), i64>,
}

impl LeaderEpochs {
    /// Asks the leader of each partition in `log_ranges` for its current epoch. No dead letter in
    /// those ranges can have a later one.
    #[env::boxed]
    pub async fn fetch(
        cluster: &Cluster,
        log_ranges: &[PartitionRange],
    ) -> Result<LeaderEpochs, ClientError> {
        let requests = Vec::from_iter(
            log_ranges
                .iter()
                .map(|(topic_partition, _)| (topic_partition.clone(), OffsetSpec::Latest)),
        );
        let log_ends = Admin::new(cluster)
            .list_offsets(Isolation::ReadUncommitted, &requests)
            .await?;
        let current_epochs = log_ends
            .iter()
            .filter_map(|end| Some((end.topic_partition.partition, end.leader_epoch?.0)));
        Ok(LeaderEpochs {
            current_epochs: current_epochs.collect(),
            end_offsets: BTreeMap::new(),
        })
    }

    pub fn current_epoch(&self, partition: i32) -> Option<i32> {
        self.current_epochs.get(&partition).copied()
    }

    /// Returns the offset at which a leader epoch of a partition ended, from the cache or else from
    /// the leader. Returns `i64::MAX` if `epoch` is the current one, or unknown.
    #[env::boxed]
    pub async fn end_offset_for_epoch(
        &mut self,
        cluster: &Cluster,
        topic: &str,
        partition: i32,
        epoch: Option<i32>,
    ) -> Result<i64, ClientError> {
        let Some(epoch) = epoch.filter(|epoch| Some(*epoch) < self.current_epoch(partition)) else {
            return Ok(i64::MAX);
        };
        if let Some(end) = self.end_offsets.get(&(partition, epoch)) {
            return Ok(*end);
        }

        let end = cluster
            .end_offset_for_epoch(topic, partition, records::LeaderEpoch(epoch))
            .await?
            .map_or(i64::MAX, |end_offset| end_offset.0);
        self.end_offsets.insert((partition, epoch), end);
        Ok(end)
    }
}
