//! Moves a session back when a log has lost its end.
//!
//! The offsets of a connected session have the epoch of their feed, which tells the inbox of a cut. A session that comes back
//! has stored epochs. If one of them is in doubt, the session asks for its end, and reads nothing of that partition meanwhile.

use std::collections::BTreeMap;
use std::task::{Context, Poll};

use env::clock::{Deadline, sleep};
use futures_util::FutureExt;
use gateway::limits::RETRY_PAUSE;
use gateway::{AbortOnDrop, Kind, PartitionId, Result};

use super::{CurrentChunk, EpochCheck, Session, SubscriptionSlot};
use crate::driver::mapping::{self, MappedPartition};
use crate::machine::{Epochs, Marks, mark_of};

/// How long a reconnecting client waits for feeds that have not yet found a truncation.
const FEEDS_WAIT: std::time::Duration = std::time::Duration::from_secs(5);

/// Lowers the mark of a partition to `end`. Returns whether the mark was beyond it.
fn lower(marks: &mut Marks, partition: PartitionId, end: i64) -> bool {
    for (id, offset) in marks {
        if *id == partition && *offset > end {
            *offset = end;
            return true;
        }
    }
    false
}

impl Session {
    /// Waits until this node's feeds have passed each truncation that the `stored` epochs are already past.
    ///
    /// A feed tells all sessions of a truncation. One that has received newer messages at another node would get them again.
    pub(crate) async fn await_feeds(&mut self, stored: &Epochs) -> Result<()> {
        let fanout = self.agent.fanout.clone();
        let remote = &fanout.remote;
        if stored.iter().any(|(partition, epoch)| remote.epoch(*partition) < *epoch) {
            remote.node().catch_up().await;
        }

        let is_past = |partition| {
            mark_of(stored, partition).is_some_and(|epoch| remote.renew(partition, epoch).is_some())
        };
        let until = Deadline::after(FEEDS_WAIT);
        while stored.iter().any(|&(id, _)| is_past(id) && fanout.is_in_doubt(id)) {
            Kind::Unavailable.unless(!until.has_passed(), "a partition has just been recovered")?;
            sleep(RETRY_PAUSE).await;
        }
        self.inbox.forget_cuts(is_past);
        Ok(())
    }

    /// Asks for the ends of those stored epochs that are in doubt.
    pub(crate) fn check_epochs(&mut self, partitions: &[MappedPartition], stored: &Epochs) {
        for partition in partitions.iter().map(|it| it.id) {
            let is_doubted = |epoch: &i32| self.remote().renew(partition, *epoch).is_none();
            let undated = || mapping::undated_epoch(self.remote().node(), partition);
            let Some(epoch) = mark_of(stored, partition).or_else(undated).filter(is_doubted) else {
                continue;
            };

            let remote = self.remote().clone();
            let end = AbortOnDrop::new(async move {
                while let Some(mapped) = mapping::find(remote.node(), partition) {
                    match remote.cut(mapped.id, epoch).await {
                        Ok(cut) => return Ok(cut.end),
                        Err(_) => sleep(RETRY_PAUSE).await,
                    }
                }
                Ok(i64::MAX)
            });
            self.catch_up.get_or_insert_default().epoch_checks.push(EpochCheck {
                partition,
                epoch,
                end,
            });
        }
    }

    /// The epochs for a save. They are read before its offsets, because one that is too old only repeats messages.
    pub(crate) fn epochs(&self) -> Epochs {
        let mut all: BTreeMap<_, _> = self.agent.fanout.epochs(|prefix| self.reaches(prefix));
        all.extend(
            self.catch_up.iter().flat_map(|it| &it.epoch_checks).map(|it| (it.partition, it.epoch)),
        );
        all.into_iter().collect()
    }

    /// Rewinds the session for each check of a stored epoch that has finished.
    pub(crate) fn poll_epoch_checks(&mut self, context: &mut Context<'_>) {
        let mut ends = Marks::new();
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.epoch_checks.retain_mut(|check| {
                let Poll::Ready(end) = check.end.poll_unpin(context) else { return true };
                if let Ok(end) = end {
                    ends.push((check.partition, end));
                }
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

    /// Rewinds the session for each lost end of a log that the feeds have found.
    pub(crate) fn take_cuts(&mut self) {
        for (partition, end) in self.inbox.take_cuts() {
            self.rewind(partition, end);
            self.distrust_backlog(partition, end);
        }
    }

    /// Moves all offsets of a partition back to `end`. Returns whether any was beyond it.
    fn rewind(&mut self, partition: PartitionId, end: i64) -> bool {
        self.cuts.push((partition, end));
        self.held_back.retain(|held| held.partition != partition);
        let current = self.current.take_if(|it| it.chunk.partition == partition);
        let unsent = current.as_ref().and_then(CurrentChunk::cursor).map(|(_, offset)| offset);

        let mut has_moved = self.inbox.rewind(partition, end, unsent);
        for SubscriptionSlot { subscription, .. } in &mut self.subscriptions {
            if lower(&mut subscription.since, partition, end) {
                has_moved = true;
                self.has_unsaved_subscriptions = true;
            }
        }

        if let Some(catch_up) = &mut self.catch_up {
            catch_up.read.take_if(|it| it.partition == partition);
            for owed in &mut catch_up.owed {
                if lower(&mut owed.barrier, partition, end) {
                    catch_up.next_page = None;
                }
            }
        }
        has_moved
    }

    /// Stops relying on what the shard knew of a partition from `end` on.
    fn distrust_backlog(&mut self, partition: PartitionId, end: i64) {
        let Some(catch_up) = &mut self.catch_up else { return };
        for backlog in catch_up.backlog.iter_mut().filter(|it| it.indexed.partition == partition) {
            backlog.indexed.scanned = backlog.indexed.scanned.min(end);
            backlog.online_from = backlog.online_from.min(end);
        }
    }
}
