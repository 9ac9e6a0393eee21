//! What a mirror needs of a partition: its leader stores the batches of another cluster, and takes no others.
//!
//! These batches keep their leader epochs. All replicas have prefixes of the same log, so those epochs show where two differ.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use log::{AppendError, Log, LogError, Marker};
use metadata::PartitionImage;
use metadata::mirrors::Phase;
use records::{LeaderEpoch, Offset};

use super::{AppendRefusal, Appended, Partition, Writer};

impl Partition {
    /// Whether this node leads it, and only a mirror may write.
    #[must_use]
    pub fn is_mirror(&self) -> bool {
        self.leading.read().is_some_and(|it| it.writer == Writer::Mirror)
    }

    /// Appends whole batches of the source unchanged, if the leader epoch is still `epoch`. That has to be above the batches'
    /// epochs.
    pub fn append_mirrored(
        self: &Arc<Partition>,
        batches: &[u8],
        epoch: LeaderEpoch,
    ) -> Result<Appended, AppendRefusal> {
        self.append_in(epoch, |log| {
            let info = log.append_as_follower(batches)?;
            // The append has forgotten this epoch, which has no record.
            log.begin_epoch(epoch)?;
            Ok(info)
        })
    }

    /// Aborts the transactions that the source has left open. Returns the end of the log.
    pub fn abort_mirrored(
        self: &Arc<Partition>,
        epoch: LeaderEpoch,
    ) -> Result<Offset, AppendRefusal> {
        let log = self.log().map_err(AppendError::Storage)?;
        for open in log.active_producers().iter().filter(|it| it.txn_start.is_some()) {
            let marker = Marker {
                producer_id: open.producer_id,
                epoch: open.epoch,
                committed: false,
                coordinator_epoch: open.coordinator_epoch.unwrap_or(0),
                version: 1,
            };
            self.append_in(epoch, |log| log.append_marker(&marker, epoch))?;
        }
        Ok(log.log_end())
    }

    /// Deletes the acknowledged records below an offset.
    pub fn trim_mirrored(self: &Arc<Partition>, to: Offset) -> Result<(), LogError> {
        self.log()?.advance_log_start(to.min(self.high_watermark()))?;
        self.announce_log_start();
        Ok(())
    }

    /// Appends what `write` writes on behalf of the mirror, if the leader epoch is still `epoch`.
    fn append_in(
        self: &Arc<Partition>,
        epoch: LeaderEpoch,
        write: impl Fn(&Log) -> Result<log::AppendInfo, AppendError>,
    ) -> Result<Appended, AppendRefusal> {
        let appended = self.append_by(Writer::Mirror, self.min_in_sync(), |log, latest| {
            if latest == epoch {
                write(log)
            } else {
                Err(AppendError::StaleLeaderEpoch { epoch, latest })
            }
        });
        appended
            .map_err(|it| if self.leader_epoch() == epoch { it } else { AppendRefusal::NotLeader })
    }

    /// The log start offset of the mirror's source. No delayed record waits below it, because the source has deleted those.
    #[must_use]
    pub fn source_start(&self) -> Offset {
        Offset(self.source_start.load(Ordering::Acquire))
    }

    /// Sets [`Partition::source_start`]. To be called once the replicas have all records that the source had when its log began
    /// at `start`.
    pub fn set_source_start(&self, start: Offset) {
        self.source_start.store(start.0, Ordering::Release);
    }

    /// Whether `image` makes this replica the leader of a mirrored partition whose log may need a change first: it ends before
    /// the mirror's start, or has to be truncated to follow a promoted copy.
    pub(super) fn needs_fit_to_mirror(&self, image: &PartitionImage) -> bool {
        let begins =
            image.leader == Some(self.storage.node) && image.leader_epoch > self.leader_epoch();
        let Some(mirror) = &image.mirror else { return false };
        if !begins {
            return false;
        }

        matches!(mirror.phase, Phase::Cutting(_))
            || (mirror.start > 0 && self.ends().is_none_or(|ends| ends.log_end.0 < mirror.start))
    }

    /// Makes a new leader's log fit the state of its mirror. Returns an image without a leader if that fails. The caller holds `cutting` until the role has changed.
    pub(super) fn fit_to_mirror(&self, image: &PartitionImage) -> Option<PartitionImage> {
        let mirror = image.mirror.as_ref()?;
        if !self.needs_fit_to_mirror(image) {
            return None;
        }

        // Without a role, this replica neither appends nor moves its high watermark.
        let between = PartitionImage {
            leader: None,
            leader_epoch: self.leader_epoch(),
            partition_epoch: i32::MAX,
            ..image.clone()
        };

        let mut leading = self.leading.write();
        let ends = self.ends();
        self.change(|replica| replica.assign(&between, ends));
        *leading = None;
        drop(leading);

        let fitted = self.open_log().ok_or(LogError::Closed).and_then(|log| {
            match mirror.phase {
                Phase::Cutting(at) => self.cut_at(&log, Offset(at))?,
                _ if log.log_end().0 >= mirror.start => return Ok(()),
                _ => {
                    log.restart_at(Offset(mirror.start))?;
                    log.advance_log_start(Offset(mirror.start))?;
                }
            }
            self.note_cut(&log)
        });
        Some(self.decline(image, &fitted.err()?, "the log cannot continue where its mirror does"))
    }

    /// Quarantines the records from `at` on and truncates them. If the log begins later or may be compacted there, it quarantines
    /// all records and restarts empty.
    fn cut_at(&self, log: &Log, at: Offset) -> Result<(), LogError> {
        if log.log_end() <= at {
            return Ok(());
        }
        // Compaction may have removed earlier records in favour of those that go now.
        if at < log.log_start() || self.may_be_compacted(log, at) {
            self.set_aside(log, log.log_start())?;
            return log.restart_at(Offset::ZERO);
        }
        self.set_aside(log, at)?;
        log.truncate_to(at)
    }
}
