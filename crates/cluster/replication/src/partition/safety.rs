//! What keeps a replica from losing or falsifying records that others need: the tombstones and
//! markers that compaction keeps, the high watermark for the next process, and a quarantined copy
//! of discarded records.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use log::{Durability, Log, LogError};
use metadata::{PartitionAtEpoch, PartitionImage};
use records::{LeaderEpoch, Offset};

use super::Partition;
use super::following::bounds_of;
use crate::machine::CommittedRecords;

/// The most leader epochs that a replica reports for a comparison of logs.
const REPORTED_EPOCHS_MAX: usize = 32;

/// What a replica has in its log, for an election that compares logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    /// The epoch of its last record; [`LeaderEpoch::NONE`] if it has none.
    pub last_epoch: LeaderEpoch,
    /// The offset after its last record.
    pub log_end: Offset,
    /// It knows that the records below this offset were committed.
    pub high_watermark: Offset,
    /// Its newest epochs with their end offsets, the newest first. They show where two logs
    /// diverge.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

impl Partition {
    /// Applies the metadata that protects committed records: from which offset on compaction has to
    /// keep tombstones and transaction markers, and the last leader epoch that began by comparing
    /// the replicas' logs. A replica from a stale data directory is trusted again once it is in the
    /// ISR.
    pub(super) fn apply_safety_metadata(&self, image: &PartitionImage) {
        // A replica that is not in sync may be copying a record whose tombstone it has yet to get.
        let all_in_sync = image.is_fully_in_sync();
        let kept_from = match image.replicas.len() {
            // Any other node may have an old replica, and be assigned again.
            1 if !self.context.has_peers() => Offset::MAX,
            // All replicas have passed this offset.
            _ if all_in_sync => image.election_state.replicated_offset(),
            _ => Offset::ZERO,
        };

        self.tombstones_kept_from
            .store(kept_from.0, Ordering::SeqCst);
        if let Some(log) = self.log_if_open() {
            self.update_tombstone_retention(&log);
        }

        self.last_log_comparison_epoch.store(
            image.election_state.log_comparison_epoch().0,
            Ordering::Release,
        );
        if image.isr.contains(&self.storage.node) {
            self.may_be_stale.store(false, Ordering::Release);
        }
    }

    /// Tells the log from which offset on compaction has to keep tombstones and transaction
    /// markers.
    pub(super) fn update_tombstone_retention(&self, log: &Log) {
        // Under the lock, so that an older value cannot follow a newer one.
        let _state = self.state.lock();
        log.retain_tombstones_from(Offset(self.tombstones_kept_from.load(Ordering::SeqCst)));
    }

    /// Whether this replica quarantines and truncates committed records that its leader lacks,
    /// instead of deposing that leader. It does if unclean elections are allowed, if its data
    /// directory may be an old copy, or if the topic has `durability=relaxed`.
    pub(super) fn committed_records_policy(&self) -> CommittedRecords {
        let may_discard = self.allows_unclean_election.load(Ordering::Acquire)
            || self.may_be_stale.load(Ordering::Acquire)
            || self.config.load().durability == Durability::Relaxed;
        if may_discard {
            CommittedRecords::MayDiscard
        } else {
            CommittedRecords::Keep
        }
    }

    /// Whether compaction may have looked at records from `offset` on.
    pub(super) fn may_be_compacted(&self, log: &Log, offset: Offset) -> bool {
        log.cleaned_end()
            .map_or(self.config.load().cleanup.compact, |end| end > offset)
    }

    /// If this replica leads and others exist, asks the controller for another leader. Called when
    /// the log cannot be opened for good.
    pub(super) fn request_other_leader(&self) {
        let leader_info = *self.leader_info.read();
        if let Some(leader_info) = leader_info
            && self.replica_count.load(Ordering::Relaxed) > 1
        {
            let topic = self.id.topic_id;
            let partition = self.id.index;
            self.context.events.request_election(PartitionAtEpoch {
                topic,
                partition,
                leader_epoch: leader_info.epoch.0,
            });
        }
    }

    /// Quarantines the records from `from` on: copies them to a directory of their own, and logs a
    /// warning.
    pub(super) fn quarantine_from(&self, log: &Log, from: Offset) -> Result<(), LogError> {
        if log.log_start().max(from) < log.log_end() {
            let dir = log.save_stray_copy(from)?;
            tracing::warn!(
                topic = %self.id.topic, partition = self.id.index, %from, end = %log.log_end(), dir = %dir.display(),
                "the leader lacks records that may have been acknowledged. This replica gives them up and keeps a copy; \
                 'walser dump --records' prints its files. Delete the copy when you do not need it"
            );
        }
        Ok(())
    }

    /// Lowers the checkpointed high watermark after a truncation, before other records take the
    /// offsets of the committed ones.
    pub(super) fn lower_high_watermark_checkpoint(
        &self,
        high_watermark: Offset,
    ) -> Result<(), LogError> {
        let key = (self.id.topic_id.0, self.id.index);
        self.storage.dir.save_high_watermarks(|checkpoint| {
            checkpoint
                .offsets
                .entry(key)
                .and_modify(|offset| *offset = high_watermark.min(*offset));
        })
    }

    /// The high watermark to checkpoint for the next process. Unlike [`Partition::high_watermark`],
    /// it needs no open log.
    #[must_use]
    pub fn high_watermark_to_checkpoint(&self) -> Offset {
        self.state.lock().replica.high_watermark_to_checkpoint()
    }

    /// Summarizes this replica's log for an election that compares logs: its end, its high
    /// watermark, and where its last leader epochs end. Opens the log unless it is known to be
    /// empty, and syncs it: the winner may have the only copy that stays electable.
    pub fn log_summary(self: &Arc<Partition>) -> Result<LogSummary, LogError> {
        let (bounds, epochs) = match self.closed_log_bounds() {
            Some(bounds) if bounds.last_epoch == LeaderEpoch::NONE => (bounds, Vec::new()),
            _ => {
                let log = self.log()?;
                let bounds = bounds_of(&log);
                if log.durable_end() < bounds.log_end {
                    log.sync()?;
                }
                let previous_epoch = |&(epoch, end): &(LeaderEpoch, Offset)| {
                    let has_older = end > bounds.log_start && epoch.0 > 0;
                    log.end_offset_for_epoch(LeaderEpoch(epoch.0 - 1))
                        .filter(|_| has_older)
                };
                let epochs = std::iter::successors(
                    Some((bounds.last_epoch, bounds.log_end)),
                    previous_epoch,
                );
                (bounds, epochs.take(REPORTED_EPOCHS_MAX).collect())
            }
        };
        let high_watermark = self
            .high_watermark_to_checkpoint()
            .clamp(bounds.log_start, bounds.log_end);
        Ok(LogSummary {
            last_epoch: bounds.last_epoch,
            log_end: bounds.log_end,
            high_watermark,
            epochs,
        })
    }
}
