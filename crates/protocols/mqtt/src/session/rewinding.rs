//! Moves a session back after a log truncation.
//!
//! The offsets of a connected session have the leader epoch of their fetcher, which tells the inbox
//! of a truncation. A resumed session has stored epochs. If one of them may be truncated, the
//! session looks up its end offset, and reads nothing of that partition meanwhile.

use std::collections::BTreeMap;
use std::task::{Context, Poll};

use env::clock::{Deadline, sleep};
use futures_util::FutureExt;
use gateway::limits::RETRY_BACKOFF;
use gateway::{AbortOnDrop, Kind, PartitionId, Result};

use super::{CurrentChunk, EpochCheck, KeyedSubscription, Session};
use crate::driver::mapping::{self, MappedPartition};
use crate::legacy;
use crate::machine::{Epochs, PartitionOffsets, partition_value};

/// How long a reconnecting client waits for fetchers that have not yet found a truncation.
const FETCHERS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Lowers the offset of a partition to `end`. Returns whether the offset was beyond it.
fn lower_offset(offsets: &mut PartitionOffsets, partition: PartitionId, end: i64) -> bool {
    for (id, offset) in offsets {
        if *id == partition && *offset > end {
            *offset = end;
            return true;
        }
    }
    false
}

impl Session {
    /// Waits until this node's fetchers have noticed each log truncation that a resumed session has
    /// already handled at another node. `stored_epochs` has the leader epochs of the session's
    /// offsets.
    ///
    /// A fetcher that notices a truncation moves all sessions of this node back. This session would
    /// then get its newer messages again.
    pub(crate) async fn await_fetchers(&mut self, stored_epochs: &Epochs) -> Result<()> {
        let fanout = self.agent.fanout.clone();
        let shard_client = &fanout.shard_client;
        // The session knows a later leader epoch than this node, so wait for the metadata.
        if stored_epochs
            .iter()
            .any(|(partition, epoch)| shard_client.leader_epoch(*partition) < *epoch)
        {
            shard_client.node().wait_until_applied().await;
        }

        let is_epoch_current = |partition| {
            partition_value(stored_epochs, partition)
                .is_some_and(|epoch| shard_client.latest_valid_epoch(partition, epoch).is_some())
        };
        let deadline = Deadline::after(FETCHERS_TIMEOUT);
        while stored_epochs
            .iter()
            .any(|&(id, _)| is_epoch_current(id) && fanout.may_be_truncated(id))
        {
            Kind::Unavailable.ensure(
                !deadline.has_passed(),
                "a partition has just been recovered",
            )?;
            sleep(RETRY_BACKOFF).await;
        }
        self.inbox.discard_truncations(is_epoch_current);
        Ok(())
    }

    /// Starts a lookup of the end offset for each stored leader epoch of a resumed session whose
    /// records may have been truncated.
    pub(crate) fn check_epochs(&mut self, partitions: &[MappedPartition], stored_epochs: &Epochs) {
        for partition in partitions.iter().map(|mapped| mapped.id) {
            let may_be_truncated = |epoch: &i32| {
                self.shard_client()
                    .latest_valid_epoch(partition, *epoch)
                    .is_none()
            };
            let Some(epoch) = partition_value(stored_epochs, partition)
                .or_else(|| legacy::offset_epoch(self.shard_client().node(), partition))
                .filter(may_be_truncated)
            else {
                continue;
            };

            let shard_client = self.shard_client().clone();
            let end = AbortOnDrop::new(async move {
                while let Some(mapped) = mapping::find(shard_client.node(), partition) {
                    match shard_client.end_offset_for_epoch(mapped.id, epoch).await {
                        Ok(boundary) => return Ok(boundary.end_offset),
                        Err(_) => sleep(RETRY_BACKOFF).await,
                    }
                }
                // The partition is no longer mapped to MQTT topics, so there is nothing to move
                // back.
                Ok(i64::MAX)
            });
            self.catch_up
                .get_or_insert_default()
                .epoch_checks
                .push(EpochCheck {
                    partition,
                    epoch,
                    end,
                });
        }
    }

    /// The leader epoch of the session's offsets in each partition, for storing the session. That
    /// is the epoch of the node's fetcher, or the stored one while its check for a truncation still
    /// runs.
    ///
    /// Call this before reading the offsets. An epoch that is too old only repeats messages.
    pub(crate) fn leader_epochs(&self) -> Epochs {
        let mut epochs: BTreeMap<_, _> = self
            .agent
            .fanout
            .leader_epochs(|prefix| self.can_match_prefix(prefix));
        epochs.extend(
            self.catch_up
                .iter()
                .flat_map(|catch_up| &catch_up.epoch_checks)
                .map(|check| (check.partition, check.epoch)),
        );
        epochs.into_iter().collect()
    }

    /// Polls the lookups of where the leader epochs of a resumed session's offsets have ended. For
    /// each one that has finished, it moves the session's offsets back to that end, if they are
    /// beyond it.
    pub(crate) fn poll_epoch_checks(&mut self, context: &mut Context<'_>) {
        let mut ends = PartitionOffsets::new();
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.epoch_checks.retain_mut(|check| {
                let Poll::Ready(end) = check.end.poll_unpin(context) else {
                    return true;
                };
                if let Ok(end) = end {
                    ends.push((check.partition, end));
                }
                false
            });
        }

        for (partition, end) in ends {
            // The ranges in which the session's filters have matched are known only after its old
            // offsets. So they cannot be used from `end` on.
            if self.rewind(partition, end) {
                self.truncate_backlog(partition, end);
            }
        }
    }

    /// Rewinds the session for each log truncation that the fetchers have found.
    pub(crate) fn apply_truncations(&mut self) {
        for (partition, end) in self.inbox.take_truncations() {
            self.rewind(partition, end);
            self.truncate_backlog(partition, end);
        }
    }

    /// Moves all offsets of the session in a partition back to `end`, where its log was truncated.
    /// Returns whether any was beyond it.
    ///
    /// These are its cursor, the starts of its subscriptions, and the offsets that separate
    /// retained from live messages. Records that were already read from the partition are dropped.
    fn rewind(&mut self, partition: PartitionId, end: i64) -> bool {
        self.truncations.push((partition, end));
        self.pre_subscription_records
            .retain(|range| range.partition != partition);
        let current = self
            .current_chunk
            .take_if(|current| current.chunk.partition == partition);
        let unsent = current
            .as_ref()
            .and_then(CurrentChunk::cursor)
            .map(|(_, offset)| offset);

        let mut has_moved = self.inbox.rewind(partition, end, unsent);
        for KeyedSubscription { subscription, .. } in &mut self.subscriptions {
            if lower_offset(&mut subscription.since, partition, end) {
                has_moved = true;
                self.has_unsaved_subscriptions = true;
            }
        }

        if let Some(catch_up) = &mut self.catch_up {
            catch_up
                .read
                .take_if(|response| response.partition == partition);
            for pending in &mut catch_up.pending_retained {
                if lower_offset(&mut pending.live_start_offsets, partition, end) {
                    catch_up.next_page = None;
                }
            }
        }
        has_moved
    }

    /// Handles a log truncation at `end` for a session that is catching up. The stored ranges in
    /// which its filters have matched are valid only below `end`, so it has to read every record
    /// from there on. Those records no longer count as published while the client was offline.
    fn truncate_backlog(&mut self, partition: PartitionId, end: i64) {
        let Some(catch_up) = &mut self.catch_up else {
            return;
        };
        for backlog in catch_up
            .backlog
            .iter_mut()
            .filter(|backlog| backlog.indexed.partition == partition)
        {
            backlog.indexed.indexed_end = backlog.indexed.indexed_end.min(end);
            backlog.reconnect_offset = backlog.reconnect_offset.min(end);
        }
    }
}
