//! The leader epochs of a dead-letter topic: the one that each partition is in, and where earlier ones ended.

use std::collections::BTreeMap;

use client::{Admin, ClientError, Cluster, Isolation, OffsetSpec};

use crate::reader::Extent;

pub(crate) struct Epochs {
    /// The current leader epoch of each partition.
    current: BTreeMap<i32, i32>,
    /// The end offsets of earlier epochs that were looked up, by partition and epoch.
    ends: BTreeMap<(i32, i32), i64>,
}

impl Epochs {
    /// Asks the leaders for their current epochs. So no dead letter in `held` has a later epoch.
    #[env::boxed]
    pub async fn now(cluster: &Cluster, held: &[Extent]) -> Result<Epochs, ClientError> {
        let wanted = Vec::from_iter(held.iter().map(|it| (it.0.clone(), OffsetSpec::Latest)));
        let ends = Admin::new(cluster).list_offsets(Isolation::ReadUncommitted, &wanted).await?;
        let current = ends.iter().filter_map(|it| Some((it.place.partition, it.leader_epoch?.0)));
        Ok(Epochs { current: current.collect(), ends: BTreeMap::new() })
    }

    pub fn of(&self, partition: i32) -> Option<i32> {
        self.current.get(&partition).copied()
    }

    /// The offset at which a leader epoch ended. `i64::MAX` if the epoch is the current one, or unknown.
    #[env::boxed]
    pub async fn end_of(
        &mut self,
        cluster: &Cluster,
        topic: &str,
        partition: i32,
        epoch: Option<i32>,
    ) -> Result<i64, ClientError> {
        let Some(epoch) = epoch.filter(|it| Some(*it) < self.of(partition)) else {
            return Ok(i64::MAX);
        };
        if let Some(end) = self.ends.get(&(partition, epoch)) {
            return Ok(*end);
        }

        let end = cluster
            .end_of_epoch(topic, partition, records::LeaderEpoch(epoch))
            .await?
            .map_or(i64::MAX, |it| it.0);
        self.ends.insert((partition, epoch), end);
        Ok(end)
    }
}
