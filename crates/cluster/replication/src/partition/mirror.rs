//! What a mirror needs of a partition: its leader stores the batches of another cluster, and takes
//! no others.
//!
//! These batches keep their leader epochs. All replicas have prefixes of the same log, so those
//! epochs show where two differ.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use log::{AppendError, Log, LogError, TransactionMarker};
use metadata::PartitionImage;
use metadata::mirrors::MirrorPhase;
use records::{LeaderEpoch, Offset};

use super::{AppendedBatches, Partition, PartitionAppendError, Writer};

impl Partition {
    /// Whether this node leads the partition, and only a mirror may write to it.
    #[must_use]
    pub fn is_mirror(&self) -> bool {
        self.leader_info
            .read()
            .is_some_and(|info| info.allowed_writer == Writer::Mirror)
    }

    /// Appends whole batches from the mirror's source cluster unchanged, with their offsets and
    /// epochs, if the leader epoch is still `epoch`. That has to be above the batches' epochs.
    pub fn append_mirrored(
        self: &Arc<Partition>,
        batches: &[u8],
        epoch: LeaderEpoch,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        self.append_as_mirror(epoch, |log| {
            let info = log.append_as_follower(batches)?;
            // The append has forgotten this epoch, which has no record.
            log.begin_epoch(epoch)?;
            Ok(info)
        })
    }

    /// Writes abort markers for the transactions that the mirror's source cluster has left open, if
    /// the leader epoch is still `epoch`. Returns the log end offset.
    pub fn abort_mirrored_transactions(
        self: &Arc<Partition>,
        epoch: LeaderEpoch,
    ) -> Result<Offset, PartitionAppendError> {
        let log = self.log().map_err(AppendError::Storage)?;
        for producer in log
            .active_producers()
            .iter()
            .filter(|producer| producer.txn_start.is_some())
        {
            let marker = TransactionMarker {
                producer_id: producer.producer_id,
                epoch: producer.epoch,
                committed: false,
                coordinator_epoch: producer.coordinator_epoch.unwrap_or(0),
                version: 1,
            };
            self.append_as_mirror(epoch, |log| log.append_marker(&marker, epoch))?;
        }
        Ok(log.log_end())
    }

    /// Deletes the acknowledged records below an offset.
    pub fn delete_mirrored_records(
        self: &Arc<Partition>,
        before_offset: Offset,
    ) -> Result<(), LogError> {
        self.log()?
            .advance_log_start(before_offset.min(self.high_watermark()))?;
        self.announce_log_start();
        Ok(())
    }

    /// Runs `write` on the log on behalf of the mirror, which copies another cluster's partition,
    /// if the leader epoch is still `epoch`. Once that epoch is over, every error becomes
    /// `NotLeader`.
    fn append_as_mirror(
        self: &Arc<Partition>,
        epoch: LeaderEpoch,
        write: impl Fn(&Log) -> Result<log::AppendInfo, AppendError>,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        let result = self.append_as(Writer::Mirror, self.min_in_sync(), |log, current_epoch| {
            if current_epoch == epoch {
                write(log)
            } else {
                Err(AppendError::StaleLeaderEpoch {
                    epoch,
                    latest: current_epoch,
                })
            }
        });
        result.map_err(|error| {
            if self.leader_epoch() == epoch {
                error
            } else {
                PartitionAppendError::NotLeader
            }
        })
    }

    /// The log start offset of the mirror's source. No delayed record waits below it, because the
    /// source has deleted those.
    #[must_use]
    pub fn mirror_source_start(&self) -> Offset {
        Offset(self.mirror_source_start.load(Ordering::Acquire))
    }

    /// Sets [`Partition::mirror_source_start`]. To be called once the replicas have all records
    /// that the source had when its log began at `start`.
    pub fn set_mirror_source_start(&self, start: Offset) {
        self.mirror_source_start.store(start.0, Ordering::Release);
    }

    /// Whether `image` makes this replica the new leader of a mirror (a copy of another cluster's
    /// partition) whose log may need a change first: it ends before the offset at which mirroring
    /// starts, or has to be truncated to follow a promoted copy.
    pub(super) fn needs_mirror_alignment(&self, image: &PartitionImage) -> bool {
        let becomes_leader =
            image.leader == Some(self.storage.node) && image.leader_epoch > self.leader_epoch();
        let Some(mirror) = &image.mirror else {
            return false;
        };
        if !becomes_leader {
            return false;
        }

        matches!(mirror.phase, MirrorPhase::Cutting(_))
            || (mirror.start > 0
                && self
                    .log_ends()
                    .is_none_or(|ends| ends.log_end.0 < mirror.start))
    }

    /// Aligns the log of a new leader with its mirror's source cluster: truncates it where the
    /// metadata says, or restarts it at the offset at which mirroring starts. If that fails,
    /// returns `image` without a leader, to be applied instead; otherwise `None`. The caller holds
    /// `truncation_lock` until the role has changed.
    pub(super) fn align_with_mirror(&self, image: &PartitionImage) -> Option<PartitionImage> {
        let mirror = image.mirror.as_ref()?;
        if !self.needs_mirror_alignment(image) {
            return None;
        }

        // Without a role, this replica neither appends nor moves its high watermark.
        let leaderless = PartitionImage {
            leader: None,
            leader_epoch: self.leader_epoch(),
            partition_epoch: i32::MAX,
            ..image.clone()
        };

        let mut leader_info = self.leader_info.write();
        let ends = self.log_ends();
        self.apply_event(|replica| replica.apply_metadata(&leaderless, ends));
        *leader_info = None;
        drop(leader_info);

        let aligned = self.log_if_open().ok_or(LogError::Closed).and_then(|log| {
            match mirror.phase {
                MirrorPhase::Cutting(offset) => {
                    self.quarantine_and_truncate(&log, Offset(offset))?;
                }
                _ if log.log_end().0 >= mirror.start => return Ok(()),
                _ => {
                    log.truncate_fully_and_start_at(Offset(mirror.start))?;
                    log.advance_log_start(Offset(mirror.start))?;
                }
            }
            self.on_log_truncated(&log)
        });
        let error = aligned.err()?;
        Some(self.decline_leadership(
            image,
            &error,
            "the log cannot continue where its mirror does",
        ))
    }

    /// Truncates the log to `offset`, after it has quarantined the removed records in a separate
    /// directory. If the log begins later or may be compacted there, it quarantines all records and
    /// restarts empty.
    fn quarantine_and_truncate(&self, log: &Log, offset: Offset) -> Result<(), LogError> {
        if log.log_end() <= offset {
            return Ok(());
        }
        // Compaction may have removed earlier records in favour of those that go now.
        if offset < log.log_start() || self.may_be_compacted(log, offset) {
            self.quarantine_from(log, log.log_start())?;
            return log.truncate_fully_and_start_at(Offset::ZERO);
        }
        self.quarantine_from(log, offset)?;
        log.truncate_to(offset)
    }
}
