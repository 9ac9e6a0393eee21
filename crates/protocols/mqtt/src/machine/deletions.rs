//! The latest deletions of retained messages. The scan of another partition may show an older message of the same name later.

use std::collections::{BTreeMap, VecDeque};

use broker::access::{Hash, Secret};
use gateway::PartitionId;

use super::changes::{Changes, DELETED, decode};
use super::kept::Kept;

/// The scans of two partitions are seldom further apart.
const DELETIONS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// The time and the partition of each, by a digest of the name.
    known: BTreeMap<u64, (i64, PartitionId)>,
    /// The digests, the oldest first.
    order: VecDeque<u64>,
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
                let place = self.order.iter().position(|it| *it == digest);
                place.into_iter().for_each(|it| _ = self.order.remove(it));
            }
        }
    }

    fn insert(&mut self, digest: u64, deletion: (i64, PartitionId)) {
        if self.known.insert(digest, deletion).is_none() {
            self.order.push_back(digest);
        }
    }

    /// Whether another partition has deleted the name since. Otherwise it notes a message that is a deletion.
    pub(super) fn outrank(&mut self, new: &Kept, now_ms: i64, changes: &mut Changes) -> bool {
        let is_deletion = new.message.payload.is_empty();
        if self.known.is_empty() && !is_deletion {
            return false;
        }

        let digest = digest(&new.message.name);
        let deletion = (new.timestamp, new.partition);
        let known = self.known.get(&digest).copied();
        if known.is_some_and(|it| (new.timestamp..=now_ms).contains(&it.0) && it.1 != new.partition)
        {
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
