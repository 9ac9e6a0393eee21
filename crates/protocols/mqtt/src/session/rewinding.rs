//! Moves a session back when a log has lost its end.
//!
//! The offsets of a connected session have the epoch of their feed, which tells the inbox of a cut. A session that comes back
//! has stored epochs. If one of them is in doubt, the session asks for its end, and reads nothing of that partition meanwhile.

use std::collections::BTreeMap;
use std::task::{Context, Poll};

use env::clock::sleep;
use futures_util::FutureExt;
use gateway::limits::RETRY_PAUSE;
use gateway::{PartitionId, Spawned};

use super::{Current, Doubt, Session};
use crate::driver::mapping::{self, Mapped};
use crate::machine::{Epochs, Marks, mark_of};

/// Returns whether the mark was beyond `end`.
fn lower(marks: &mut Marks, partition: PartitionId, end: i64) -> bool {
    marks.iter_mut().find(|it| it.0 == partition && it.1 > end).map(|it| it.1 = end).is_some()
}

impl Session {
    /// Asks for the ends of those stored epochs that are in doubt.
    pub(crate) fn doubt(&mut self, partitions: &[Mapped], stored: &Epochs) {
        for partition in partitions.iter().map(|it| it.id) {
            let is_doubted = |it: &i32| self.remote().renew(partition, *it).is_none();
            let undated = || mapping::undated_epoch(self.remote().node(), partition);
            let Some(epoch) = mark_of(stored, partition).or_else(undated).filter(is_doubted) else {
                continue;
            };

            let remote = self.remote().clone();
            let end = Spawned::new(async move {
                while let Some(mapped) = mapping::find(remote.node(), partition) {
                    match remote.cut(mapped.id, epoch).await {
                        Ok(cut) => return Ok(cut.end),
                        Err(_) => sleep(RETRY_PAUSE).await,
                    }
                }
                Ok(i64::MAX)
            });
            self.late.get_or_insert_default().doubts.push(Doubt { partition, epoch, end });
        }
    }

    /// The epochs for a save. They are read before its offsets, because one that is too old only repeats messages.
    pub(crate) fn epochs(&self) -> Epochs {
        let mut all: BTreeMap<_, _> = self.agent.fanout.epochs(|prefix| self.reaches(prefix));
        all.extend(self.late.iter().flat_map(|it| &it.doubts).map(|it| (it.partition, it.epoch)));
        all.into_iter().collect()
    }

    /// Takes the answers about stored epochs.
    pub(crate) fn poll_doubts(&mut self, context: &mut Context<'_>) {
        let mut ends = Marks::new();
        if let Some(late) = &mut self.late {
            late.doubts.retain_mut(|it| {
                let Poll::Ready(end) = it.end.poll_unpin(context) else { return true };
                ends.extend(end.map(|end| (it.partition, end)));
                false
            });
        }
        for (partition, end) in ends {
            // The shard has left out the matches before the old offsets.
            if self.rewind(partition, end) {
                self.distrust_backlog(partition, end);
            }
        }
    }

    /// Takes the cuts that the feeds have found.
    pub(crate) fn take_cuts(&mut self) {
        for (partition, end) in self.inbox.take_cuts() {
            self.rewind(partition, end);
            self.distrust_backlog(partition, end);
        }
    }

    /// Returns whether any offset was beyond `end`.
    fn rewind(&mut self, partition: PartitionId, end: i64) -> bool {
        self.cuts.push((partition, end));
        let current = self.current.take_if(|it| it.chunk.partition == partition);
        let unsent = current.as_ref().and_then(Current::cursor).map(|it| it.1);
        let mut has_moved = self.inbox.rewind(partition, end, unsent);
        for (_, subscription) in &mut self.subscriptions {
            if lower(&mut subscription.since, partition, end) {
                has_moved = true;
                self.has_unsaved_subscriptions = true;
            }
        }

        if let Some(late) = &mut self.late {
            late.read.take_if(|it| it.0 == partition);
            for (_, _, barrier) in &mut late.owed {
                if lower(barrier, partition, end) {
                    late.next_page = None;
                }
            }
        }
        has_moved
    }

    fn distrust_backlog(&mut self, partition: PartitionId, end: i64) {
        let all = self.late.iter_mut().flat_map(|it| &mut it.backlog);
        for (backlog, online_from) in all.filter(|it| it.0.partition == partition) {
            backlog.scanned = backlog.scanned.min(end);
            *online_from = end.min(*online_from);
        }
    }
}
