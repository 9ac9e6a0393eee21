//! The latest deletions of retained messages. The scan of another partition may show an older
//! message of the same name later.

use std::collections::{BTreeMap, VecDeque};

use broker::access::{ScramHash, Secret};
use gateway::PartitionId;
use serde::{Deserialize, Serialize};

use super::changes::{Changes, DELETED, decode};
use super::kept::RetainedMessage;

/// The most deletions that are remembered. The scans of two partitions are seldom further apart
/// than so many.
const DELETIONS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct RetainedDeletions {
    /// The last deletion of each name, by a digest of the name.
    by_digest: BTreeMap<u64, Deletion>,
    /// The digests, the oldest first.
    order: VecDeque<u64>,
}

/// When and in which partition a retained message was deleted. The order of the fields is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Deletion {
    timestamp: i64,
    partition: PartitionId,
}

fn digest(name: &str) -> u64 {
    let signed = ScramHash::Sha256.sign(&Secret::new(""), name.as_bytes());
    signed
        .expose()
        .first_chunk()
        .copied()
        .map_or(0, u64::from_be_bytes)
}

impl RetainedDeletions {
    /// Applies a record of the state log, whose key `name` is the digest of an MQTT topic. A
    /// tombstone forgets that deletion.
    pub(super) fn replay(&mut self, name: &str, value: Option<&[u8]>) {
        let Ok(digest) = name.parse() else { return };
        match value.and_then(decode) {
            Some(deletion) => self.insert(digest, deletion),
            None => {
                self.by_digest.remove(&digest);
                if let Some(position) = self.order.iter().position(|entry| *entry == digest) {
                    self.order.remove(position);
                }
            }
        }
    }

    fn insert(&mut self, digest: u64, deletion: Deletion) {
        if self.by_digest.insert(digest, deletion).is_none() {
            self.order.push_back(digest);
        }
    }

    /// Returns true if `incoming` is outdated, because the retained message of its MQTT topic was
    /// deleted later through another partition. Partitions are read independently, so an older
    /// message can arrive after that deletion.
    ///
    /// Otherwise, if `incoming` is a deletion (an empty payload), this remembers and stores it.
    /// Only the latest `DELETIONS_MAX` are kept.
    pub(super) fn supersedes_or_record(
        &mut self,
        incoming: &RetainedMessage,
        now_ms: i64,
        changes: &mut Changes,
    ) -> bool {
        let is_deletion = incoming.message.payload.is_empty();
        if self.by_digest.is_empty() && !is_deletion {
            return false;
        }

        let digest = digest(&incoming.message.name);
        let deletion = Deletion {
            timestamp: incoming.timestamp,
            partition: incoming.partition,
        };
        let last_deletion = self.by_digest.get(&digest).copied();
        // A timestamp in the future comes from a wrong clock, and gives no order.
        let is_superseded = last_deletion.is_some_and(|last_deletion| {
            (incoming.timestamp..=now_ms).contains(&last_deletion.timestamp)
                && last_deletion.partition != incoming.partition
        });
        if is_superseded {
            return true;
        }

        if is_deletion && last_deletion != Some(deletion) {
            self.insert(digest, deletion);
            changes.put(DELETED, &digest.to_string(), &deletion);
            let is_full = self.order.len() > DELETIONS_MAX;
            if let Some(oldest) = self.order.pop_front_if(|_| is_full) {
                self.by_digest.remove(&oldest);
                changes.delete(DELETED, &oldest.to_string());
            }
        }
        false
    }
}
