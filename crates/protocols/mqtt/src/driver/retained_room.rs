//! Refuses a retained message that its shard has no room for, before the publish is stored or acknowledged.
//!
//! A shard with plenty of room gives the asking node an allowance, so that few publishes have to ask.

use std::time::Duration;

use env::clock::Deadline;
use gateway::{PartitionId, Result, incomplete};

use super::client::ShardClient;
use crate::machine::{ALLOWANCE_MS, Reply, Request};

impl ShardClient {
    /// Takes `bytes` for a retained message from this node's allowance. Returns false if the shard has to be asked.
    pub(crate) fn take_retained_room(&self, name: &str, bytes: usize) -> bool {
        let Ok(shard) = self.shard_of(name) else { return false };
        let mut allowances = self.allowances.lock();
        let left = allowances
            .get_mut(&shard)
            .filter(|(left, until)| *left >= bytes && !until.has_passed());
        left.map(|(left, _)| *left -= bytes).is_some()
    }

    /// Asks whether the shard of `name` has room for a retained message of so many bytes.
    pub(crate) async fn has_retained_room(&self, name: &str, bytes: usize) -> Result<bool> {
        self.ensure_shards().await?;
        let topic = self.topic_of(self.node().config().mqtt.rule_for(name)).await?;
        let request =
            Request::Room { name: name.into(), partition: PartitionId::of(&topic, 0), bytes };

        let until = Deadline::after(Duration::from_millis(ALLOWANCE_MS.unsigned_abs()));
        match self.ask(name, request).await? {
            Reply::Room { allowance } => {
                self.allowances.lock().insert(self.shard_of(name)?, (allowance, until));
                Ok(true)
            }
            Reply::Full => Ok(false),
            _ => Err(incomplete()),
        }
    }
}
