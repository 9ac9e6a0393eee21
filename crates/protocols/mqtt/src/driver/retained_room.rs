//! Rejects a retained message that its shard has no space for, before the publish is stored or
//! acknowledged.
//!
//! A shard with plenty of space grants the requesting node an allowance, so that few publishes need
//! a reservation.

use std::time::Duration;

use env::clock::Deadline;
use gateway::{PartitionId, Result, incomplete_response};

use super::client::ShardClient;
use crate::machine::{ALLOWANCE_MS, Reply, Request};

impl ShardClient {
    /// Deducts `bytes` for a retained message from the allowance that its shard has granted this
    /// node. Returns false if that does not cover it.
    pub(crate) fn use_retained_allowance(&self, mqtt_topic: &str, bytes: usize) -> bool {
        let Ok(shard) = self.shard_of(mqtt_topic) else {
            return false;
        };
        let mut allowances = self.allowances.lock();
        match allowances.get_mut(&shard) {
            Some((free_bytes, expiry)) if *free_bytes >= bytes && !expiry.has_passed() => {
                *free_bytes -= bytes;
                true
            }
            _ => false,
        }
    }

    /// Asks the shard of `mqtt_topic` to reserve `bytes` for a retained message. Returns false if
    /// the shard is full.
    ///
    /// The reply also grants an allowance: bytes that this node may retain for a short time without
    /// asking again.
    pub(crate) async fn reserve_retained_space(
        &self,
        mqtt_topic: &str,
        bytes: usize,
    ) -> Result<bool> {
        self.ensure_shards().await?;
        let topic = self
            .ensure_mapped_topic(self.node().config().mqtt.rule_for(mqtt_topic))
            .await?;
        let request = Request::ReserveRetained {
            name: mqtt_topic.into(),
            partition: PartitionId::of(&topic, 0),
            bytes,
        };

        let allowance_expiry = Deadline::after(Duration::from_millis(ALLOWANCE_MS.unsigned_abs()));
        match self.call(mqtt_topic, request).await? {
            Reply::Reserved { allowance } => {
                self.allowances
                    .lock()
                    .insert(self.shard_of(mqtt_topic)?, (allowance, allowance_expiry));
                Ok(true)
            }
            Reply::Full => Ok(false),
            _ => Err(incomplete_response()),
        }
    }
}
