//! Keeps retention from deleting records that MQTT has not searched for retained messages yet.
//!
//! Retention requests a scan here, and MQTT's driver performs it. Until it has, the records stay for another cycle of retention.

use std::collections::{BTreeMap, BTreeSet};

use log::{Log, LogError};
use metadata::TopicId;
use parking_lot::Mutex;
use records::{LeaderEpoch, Offset};
use replicas::Node;
use replication::Partition;
use tokio::sync::Notify;

/// A partition of a topic.
type Key = (TopicId, i32);

/// How far the partitions that this node leads are scanned.
#[derive(Debug, Default)]
pub struct RetainedScans {
    scanned: Mutex<BTreeMap<Key, ScanProgress>>,
    wanted: Mutex<BTreeSet<Key>>,
    has_wanted: Notify,
}

#[derive(Clone, Copy, Debug)]
struct ScanProgress {
    epoch: LeaderEpoch,
    end: Offset,
}

impl RetainedScans {
    /// Lowers `limit`, the offset up to which retention may delete, to the end of MQTT's scan. Requests a scan if that holds retention
    /// back.
    pub(crate) fn retention_limit(
        &self,
        node: &Node,
        partition: &Partition,
        log: &Log,
        limit: Offset,
    ) -> Result<Offset, LogError> {
        let id = partition.id();
        let is_mapped = || node.config().mqtt.rules().any(|rule| rule.topic == id.topic);
        if node.image().topic("__mqtt_state").is_none() || !is_mapped() {
            return Ok(limit);
        }

        let key = (id.topic_id, id.index);
        let known = self
            .scanned
            .lock()
            .get(&key)
            .copied()
            .filter(|it| it.epoch == partition.leader_epoch());
        let end =
            known.map_or(Offset::ZERO, |it| it.end).max(partition.start_beside(log.log_start()));

        let (expired_end, _) = log.expired(limit)?;
        // Uploads and the retention in the bucket obey this limit too.
        let is_tiered = log.config().tiering.is_some();
        if expired_end > end || (is_tiered && log.active_segment().min(limit) > end) {
            self.wanted.lock().insert(key);
            self.has_wanted.notify_one();
        }

        // The scan cannot store its copies on a full disk, and only retention makes room there.
        Ok(if partition.storage().dir.is_full() { limit } else { limit.min(end) })
    }

    /// Waits until retention needs a scan of some partitions, and returns them.
    pub async fn wanted(&self) -> BTreeSet<Key> {
        self.has_wanted.notified().await;
        std::mem::take(&mut *self.wanted.lock())
    }

    /// Records that all retained messages below `end` are stored. `epoch` is the leader epoch from before `end` was looked up.
    pub fn note(&self, key: Key, epoch: LeaderEpoch, end: Offset) {
        self.scanned.lock().insert(key, ScanProgress { epoch, end });
    }

    pub(crate) fn forget(&self, topic: TopicId) {
        self.scanned.lock().retain(|(id, _), _| *id != topic);
    }
}
