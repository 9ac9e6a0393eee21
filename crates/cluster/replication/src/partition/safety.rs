//! What keeps a replica from losing or falsifying records that others need: the tombstones and markers that compaction keeps, the
//! high watermark for the next process, and a quarantined copy of discarded records.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use log::{Durability, Log, LogError};
use metadata::{PartitionAtEpoch, PartitionImage};
use records::{LeaderEpoch, Offset};

use super::Partition;
use super::following::tail_of;

/// The most leader epochs that a replica reports for a comparison of logs.
const EPOCHS_TOLD_MAX: usize = 32;

/// What a replica holds, for an unclean election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    /// The epoch of its last record; [`LeaderEpoch::NONE`] if it has none.
    pub last_epoch: LeaderEpoch,
    /// The offset after its last record.
    pub log_end: Offset,
    /// It knows that the records below this offset were committed.
    pub committed: Offset,
    /// Its newest epochs with their end offsets, the newest first. They show where two logs diverge.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

impl Partition {
    /// Applies the partition's safety state from the metadata: from which offset on compaction has to keep tombstones and
    /// markers, the epoch of the last comparison of logs, and whether this replica is trusted again.
    pub(super) fn protect(&self, image: &PartitionImage) {
        // A replica that is not in sync may be copying a record whose tombstone it has yet to get.
        let kept_from = match image.replicas.len() {
            // Any other node may have an old replica, and be assigned again.
            1 if !self.context.has_peers() => Offset::MAX,
            _ if image.is_whole() => image.safety.settled(),
            _ => Offset::ZERO,
        };

        self.marks_kept_from.store(kept_from.0, Ordering::SeqCst);
        if let Some(log) = self.open_log() {
            self.keep_marks(&log);
        }

        self.compared_epoch.store(image.safety.compared_epoch().0, Ordering::Release);
        if image.isr.contains(&self.storage.node) {
            self.is_doubted.store(false, Ordering::Release);
        }
    }

    /// Tells the log from which offset on compaction has to keep tombstones and transaction markers.
    pub(super) fn keep_marks(&self, log: &Log) {
        // Under the lock, so that an older value cannot follow a newer one.
        let _state = self.state.lock();
        log.keep_marks_from(Offset(self.marks_kept_from.load(Ordering::SeqCst)));
    }

    /// Whether this replica quarantines and truncates committed records that its leader lacks, instead of deposing that leader.
    pub(super) fn may_discard_committed(&self) -> bool {
        self.may_lose_committed.load(Ordering::Acquire)
            || self.is_doubted.load(Ordering::Acquire)
            || self.config.load().durability == Durability::Relaxed
    }

    /// Whether compaction may have looked at records from `offset` on.
    pub(super) fn may_be_compacted(&self, log: &Log, offset: Offset) -> bool {
        log.cleaned_end().map_or(self.config.load().cleanup.compact, |end| end > offset)
    }

    /// If this replica leads and others exist, asks the controller for another leader. Called when the log cannot be opened for
    /// good.
    pub(super) fn request_other_leader(&self) {
        let leading = *self.leading.read();
        if let Some(leading) = leading
            && self.replica_count.load(Ordering::Relaxed) > 1
        {
            let topic = self.id.topic_id;
            let partition = self.id.index;
            self.context.dispute(PartitionAtEpoch {
                topic,
                partition,
                leader_epoch: leading.epoch.0,
            });
        }
    }

    /// Quarantines the records from `from` on: copies them to a directory of their own, and logs a warning.
    pub(super) fn set_aside(&self, log: &Log, from: Offset) -> Result<(), LogError> {
        if log.log_start().max(from) < log.log_end() {
            let dir = log.set_aside_from(from)?;
            tracing::warn!(
                topic = %self.id.topic, partition = self.id.index, %from, end = %log.log_end(), dir = %dir.display(),
                "the leader lacks records that may have been acknowledged. This replica gives them up and keeps a copy; \
                 'walser dump --records' prints its files. Delete the copy when you do not need it"
            );
        }
        Ok(())
    }

    /// Lowers the saved high watermark after a cut, before other records take the place of the committed ones.
    pub(super) fn lower_saved_high_watermark(&self, to: Offset) -> Result<(), LogError> {
        let key = (self.id.topic_id.0, self.id.index);
        self.storage.dir.save_high_watermarks(|saved| {
            saved.offsets.entry(key).and_modify(|offset| *offset = to.min(*offset));
        })
    }

    /// The high watermark to save for the next process. Unlike [`Partition::high_watermark`], it needs no open log.
    #[must_use]
    pub fn committed(&self) -> Offset {
        self.state.lock().replica.committed()
    }

    /// Summarizes this replica's log for a comparison with others: its end, what is committed, and where its last epochs end. May open the
    /// log.
    pub fn holding(self: &Arc<Partition>) -> Result<LogSummary, LogError> {
        let (tail, epochs) = match self.tail() {
            Some(tail) if tail.last_epoch == LeaderEpoch::NONE => (tail, Vec::new()),
            _ => {
                let log = self.log()?;
                let tail = tail_of(&log);
                let before = |&(epoch, end): &(LeaderEpoch, Offset)| {
                    let has_older = end > tail.log_start && epoch.0 > 0;
                    log.end_of_epoch(LeaderEpoch(epoch.0 - 1)).filter(|_| has_older)
                };
                let epochs = std::iter::successors(Some((tail.last_epoch, tail.log_end)), before);
                (tail, epochs.take(EPOCHS_TOLD_MAX).collect())
            }
        };
        let committed = self.committed().clamp(tail.log_start, tail.log_end);
        Ok(LogSummary { last_epoch: tail.last_epoch, log_end: tail.log_end, committed, epochs })
    }
}
