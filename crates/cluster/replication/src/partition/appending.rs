//! The leader's appends, and whether their records are acknowledged.
//!
//! An append holds `leading` for reading, so the role cannot change while it writes.

use std::sync::Arc;

use log::{AppendError, AppendInfo, Intake, Log, LogError, Origin};
use records::{LeaderEpoch, Offset};

use super::{AppendRefusal, Appended, LeaderInfo, Partition, Unacknowledged, Writer};
use crate::machine;

impl Partition {
    /// Appends batches as the leader. [`Partition::outcome`] says whether they are acknowledged.
    pub fn append(
        self: &Arc<Partition>,
        batches: &[u8],
        origin: Origin,
        replicas_min: usize,
    ) -> Result<Appended, AppendRefusal> {
        self.append_with(replicas_min, |log, epoch| log.append_as_leader(batches, epoch, origin))
    }

    /// Like [`Partition::append`], and removes the stamps that are not true of the client.
    pub fn append_from_client(
        self: &Arc<Partition>,
        batches: &[u8],
        origin: Origin,
        intake: Intake<'_>,
        replicas_min: usize,
    ) -> Result<Appended, AppendRefusal> {
        self.append_with(replicas_min, |log, epoch| {
            log.append_from_client(batches, epoch, origin, intake)
        })
    }

    /// Appends what `write` writes to the log in the leader's epoch.
    pub(super) fn append_with(
        self: &Arc<Partition>,
        replicas_min: usize,
        write: impl Fn(&Log, LeaderEpoch) -> Result<AppendInfo, AppendError>,
    ) -> Result<Appended, AppendRefusal> {
        self.append_by(Writer::Anybody, replicas_min, write)
    }

    /// Appends on behalf of `writer`. Opens the log if it is closed, as often as needed.
    pub(super) fn append_by(
        self: &Arc<Partition>,
        writer: Writer,
        replicas_min: usize,
        write: impl Fn(&Log, LeaderEpoch) -> Result<AppendInfo, AppendError>,
    ) -> Result<Appended, AppendRefusal> {
        // Borrows an open log instead of cloning the `Arc`: this is the hot path.
        if let Some(log) = &*self.log.load() {
            match self.append_to(log, writer, replicas_min, &write) {
                // Closed because it was idle.
                Err(AppendRefusal::Log(AppendError::Storage(LogError::Closed))) => {}
                appended => return appended,
            }
        }

        // If many logs share few file handles, this log may be closed again before the append.
        loop {
            Partition::admit(*self.leading.read(), replicas_min)?;
            let log = self.log().map_err(AppendError::Storage)?;
            match self.append_to(&log, writer, replicas_min, &write) {
                Err(AppendRefusal::Log(AppendError::Storage(LogError::Closed))) => {}
                appended => return appended,
            }
        }
    }

    /// Checks that this node leads, with at least `needed` replicas in sync.
    pub(super) fn admit(
        leading: Option<LeaderInfo>,
        needed: usize,
    ) -> Result<LeaderInfo, AppendRefusal> {
        let leading = leading.ok_or(AppendRefusal::NotLeader)?;
        let in_sync = leading.in_sync;
        if in_sync < needed {
            return Err(AppendRefusal::NotEnoughReplicas { in_sync, needed });
        }
        if leading.is_held_up && needed > 0 {
            return Err(AppendRefusal::NotEnoughReplicas { in_sync, needed: in_sync + 1 });
        }
        Ok(leading)
    }

    /// Appends to an open log while the role cannot change. Then requests the sync, and tells the followers.
    fn append_to(
        self: &Arc<Partition>,
        log: &Arc<Log>,
        writer: Writer,
        replicas_min: usize,
        write: &impl Fn(&Log, LeaderEpoch) -> Result<AppendInfo, AppendError>,
    ) -> Result<Appended, AppendRefusal> {
        let leading = self.leading.read();
        if leading.is_some_and(|it| it.writer != writer) {
            return Err(AppendRefusal::Mirrored);
        }
        if self.is_sealed() {
            return Err(AppendRefusal::NotLeader);
        }

        let LeaderInfo { epoch, is_replicated, .. } = Partition::admit(*leading, replicas_min)?;
        log.touch();
        let info = write(log, epoch)?;
        self.trace("appended", info.log_end);

        // Acknowledges the batches once they are durable, or at once if the topic is relaxed.
        if log.durable_end() > info.last {
            // Another sync, such as a checkpoint, may have included the batches. It notifies nobody.
            self.hold(|| log.durable_end());
        } else if log.acknowledges_synced() {
            self.storage.syncer.appended(log, &info);
        } else {
            self.hold(|| info.last.next());
        }

        if is_replicated {
            self.offer();
        }
        Ok(Appended { acknowledged_at: info.last.next(), info, epoch })
    }

    /// What became of records that were appended in `epoch` and end at `offset`. `None` if that is not
    /// decided yet.
    #[must_use]
    pub fn outcome(
        &self,
        offset: Offset,
        epoch: LeaderEpoch,
    ) -> Option<Result<(), Unacknowledged>> {
        // In this order; see `is_committed`.
        let high_watermark = self.high_watermark();
        let current = self.leader_epoch();
        match machine::is_committed(offset, epoch, high_watermark, current) {
            Some(true) => Some(Ok(())),
            Some(false) => Some(Err(Unacknowledged::NotLeader)),
            None if self.is_retired() => Some(Err(Unacknowledged::Deleted)),
            None if self.fenced().is_some() => Some(Err(Unacknowledged::Fenced)),
            None => None,
        }
    }
}
