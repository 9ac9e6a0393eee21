//! The latest deletions of retained messages. The scan of another partition may show an older message of the same name later.

use std::collections::{BTreeMap, VecDeque};

use broker::access::{Hash, Secret};
use gateway::PartitionId;
use serde::{Deserialize, Serialize};

use super::changes::{Changes, DELETED, decode};
use super::kept::RetainedMessage;

/// The most deletions that are remembered. The scans of two partitions are seldom further apart than so many.
const DELETIONS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// The last deletion of each name, by a digest of the name.
    known: BTreeMap<u64, Deletion>,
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
    let signed = Hash::Sha256.sign(&Secret::new(""), name.as_bytes());
    signed.expose().first_chunk().copied().map_or(0, u64::from_be_bytes)
}

impl Deletions {
    pub(super) fn replay(&mut self, name: &str, value: Option<&[u8]>) {
        let Ok(digest) = name.parse() else { return };
        match value.and_then(decode) {
            Some(deletion) => self.insert(digest, deletion),
            None => {
                self.known.remove(&digest);
                if let Some(place) = self.order.iter().position(|it| *it == digest) {
                    self.order.remove(place);
                }
            }
        }
    }

    fn insert(&mut self, digest: u64, deletion: Deletion) {
        if self.known.insert(digest, deletion).is_none() {
            self.order.push_back(digest);
        }
    }

    /// Whether a later deletion in another partition supersedes `new`. If not, and `new` is a deletion itself, it is recorded.
    pub(super) fn outrank(
        &mut self,
        new: &RetainedMessage,
        now_ms: i64,
        changes: &mut Changes,
    ) -> bool {
        let is_deletion = new.message.payload.is_empty();
        if self.known.is_empty() && !is_deletion {
            return false;
        }

        let digest = digest(&new.message.name);
        let deletion = Deletion { timestamp: new.timestamp, partition: new.partition };
        let known = self.known.get(&digest).copied();
        if known.is_some_and(|known| {
            (new.timestamp..=now_ms).contains(&known.timestamp) && known.partition != new.partition
        }) {
            return true;
        }

        if is_deletion && known != Some(deletion) {
            self.insert(digest, deletion);
            changes.put(DELETED, &digest.to_string(), &deletion);
            let is_full = self.order.len() > DELETIONS_MAX;
            if let Some(oldest) = self.order.pop_front_if(|_| is_full) {
                self.known.remove(&oldest);
                changes.delete(DELETED, &oldest.to_string());
            }
        }
        false
    }
}
