//! The leader's appends, and whether their records are acknowledged.
//!
//! An append holds `leader_info` for reading, so the role cannot change while it writes.

use std::sync::Arc;

use log::{AppendError, AppendInfo, AppendOptions, AppendOrigin, Log, LogError};
use records::{LeaderEpoch, Offset};

use super::{AckError, AppendedBatches, LeaderInfo, Partition, PartitionAppendError, Writer};
use crate::machine;

impl Partition {
    /// Appends batches as the leader, if at least `min_isr_size` replicas are in sync.
    /// [`Partition::ack_outcome`] says whether they are acknowledged.
    pub fn append(
        self: &Arc<Partition>,
        batches: &[u8],
        origin: AppendOrigin,
        min_isr_size: usize,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        self.append_batches(batches, min_isr_size, |log, epoch| {
            log.append_as_leader(batches, epoch, origin)
        })
    }

    /// Appends a client's batches as the leader, if at least `min_isr_size` replicas are in sync.
    /// Unlike [`Partition::append`], it removes stamps (headers that the broker vouches for) that
    /// are not true of that client.
    pub fn append_from_client(
        self: &Arc<Partition>,
        batches: &[u8],
        origin: AppendOrigin,
        append_options: AppendOptions<'_>,
        min_isr_size: usize,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        self.append_batches(batches, min_isr_size, |log, epoch| {
            log.append_from_client(batches, epoch, origin, append_options)
        })
    }

    /// Runs `write`, which appends `batches`. The partition of a stream asks its owner first.
    fn append_batches(
        self: &Arc<Partition>,
        batches: &[u8],
        min_isr_size: usize,
        write: impl Fn(&Log, LeaderEpoch) -> Result<AppendInfo, AppendError>,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        if self.is_stream() {
            return self.append_through_owner(batches, min_isr_size, write);
        }
        self.append_with(min_isr_size, write)
    }

    /// Like [`Partition::append_with`], if the leader epoch is still `epoch`.
    pub(super) fn append_in_epoch(
        self: &Arc<Partition>,
        epoch: LeaderEpoch,
        min_isr_size: usize,
        write: impl Fn(&Log, LeaderEpoch) -> Result<AppendInfo, AppendError>,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        self.append_with(min_isr_size, |log, latest| {
            if latest == epoch {
                write(log, epoch)
            } else {
                Err(AppendError::StaleLeaderEpoch { epoch, latest })
            }
        })
    }

    /// Runs `write` on the log with the current leader epoch, if this node leads with at least
    /// `min_isr_size` replicas in sync, and the partition is no read-only mirror.
    pub(super) fn append_with(
        self: &Arc<Partition>,
        min_isr_size: usize,
        write: impl Fn(&Log, LeaderEpoch) -> Result<AppendInfo, AppendError>,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        self.append_as(Writer::Anybody, min_isr_size, write)
    }

    /// Runs `write` on the log as the leader, if `writer` is the one that the partition allows and
    /// at least `min_isr_size` replicas are in sync. Opens the log if it is closed, as often as
    /// needed.
    pub(super) fn append_as(
        self: &Arc<Partition>,
        writer: Writer,
        min_isr_size: usize,
        write: impl Fn(&Log, LeaderEpoch) -> Result<AppendInfo, AppendError>,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        // Borrows an open log instead of cloning the `Arc`: this is the hot path.
        if let Some(log) = &*self.log.load() {
            match self.append_to_open_log(log, writer, min_isr_size, &write) {
                // Closed because it was idle.
                Err(PartitionAppendError::Log(AppendError::Storage(LogError::Closed))) => {}
                result => return result,
            }
        }

        // If many logs share few file handles, this log may be closed again before the append.
        loop {
            Partition::ensure_leader_with_isr(*self.leader_info.read(), min_isr_size)?;
            let log = self.log().map_err(AppendError::Storage)?;
            match self.append_to_open_log(&log, writer, min_isr_size, &write) {
                Err(PartitionAppendError::Log(AppendError::Storage(LogError::Closed))) => {}
                result => return result,
            }
        }
    }

    /// Checks that this node leads, with at least `min_isr_size` replicas in sync.
    pub(super) fn ensure_leader_with_isr(
        leader_info: Option<LeaderInfo>,
        min_isr_size: usize,
    ) -> Result<LeaderInfo, PartitionAppendError> {
        let leader_info = leader_info.ok_or(PartitionAppendError::NotLeader)?;
        let isr_size = leader_info.isr_size;
        if isr_size < min_isr_size {
            return Err(PartitionAppendError::NotEnoughReplicas {
                in_sync: isr_size,
                needed: min_isr_size,
            });
        }
        // While a replica outside the ISR may be elected (KIP-966), nothing is committed until one
        // more replica is in sync.
        if leader_info.has_eligible_leader_replicas && min_isr_size > 0 {
            return Err(PartitionAppendError::NotEnoughReplicas {
                in_sync: isr_size,
                needed: isr_size + 1,
            });
        }
        Ok(leader_info)
    }

    /// Runs `write` on an open log while the role cannot change. Then requests the sync, and
    /// notifies the followers.
    fn append_to_open_log(
        self: &Arc<Partition>,
        log: &Arc<Log>,
        writer: Writer,
        min_isr_size: usize,
        write: &impl Fn(&Log, LeaderEpoch) -> Result<AppendInfo, AppendError>,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        let leader_info = self.leader_info.read();
        if leader_info.is_some_and(|info| info.allowed_writer != writer) {
            return Err(PartitionAppendError::Mirrored);
        }
        // This error makes producers retry, as they do during a change of leader.
        if self.are_appends_blocked() {
            return Err(PartitionAppendError::NotLeader);
        }

        let LeaderInfo {
            epoch,
            is_replicated,
            ..
        } = Partition::ensure_leader_with_isr(*leader_info, min_isr_size)?;
        // Keeps the log from being closed as idle.
        log.touch();
        let info = write(log, epoch)?;
        self.trace_timeline("appended", info.log_end);

        // The batches count as stored once they are durable, or at once with `durability=relaxed`.
        if log.durable_end() > info.last_offset {
            // Another sync, such as a checkpoint, may have included the batches. It notifies
            // nobody.
            self.record_stored(|| log.durable_end());
        } else if log.requires_sync_before_ack() {
            self.storage.syncer.on_append(log, &info);
        } else {
            self.record_stored(|| info.last_offset.next());
        }

        if is_replicated {
            self.notify_followers();
        }
        Ok(AppendedBatches {
            end_offset: info.last_offset.next(),
            info,
            epoch,
        })
    }

    /// Whether records that were appended in `epoch` and end at `end_offset` are committed, or why
    /// they will never be acknowledged here. `None` if that is not decided yet.
    #[must_use]
    pub fn ack_outcome(
        &self,
        end_offset: Offset,
        epoch: LeaderEpoch,
    ) -> Option<Result<(), AckError>> {
        // The high watermark is read first. If the epoch is unchanged afterwards, these very
        // records have reached it.
        let high_watermark = self.high_watermark();
        let current_epoch = self.leader_epoch();
        match machine::is_committed(end_offset, epoch, high_watermark, current_epoch) {
            Some(true) => Some(Ok(())),
            Some(false) => Some(Err(AckError::NotLeader)),
            None if self.is_stopped() => Some(Err(AckError::Deleted)),
            None if self.log_dir_failure().is_some() => Some(Err(AckError::Fenced)),
            None => None,
        }
    }
}
