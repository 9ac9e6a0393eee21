//! What a replica knows of the records in the bucket: the offsets from the metadata, and nothing else.
//!
//! Replication deals only with the local log. Invariant on a leader: the log ends at or after the end of the bucket's part.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use log::{AppendError, Log, LogError, Marker};
use metadata::{PartitionAtEpoch, PartitionImage, Remote};
use records::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

use super::Partition;

/// Longer than a transaction lasts, and shorter than it takes a log to forget an idle producer.
const TRANSACTION_MS_MAX: i64 = 3_600_000;

/// How a new leader has to compare its log with the part in the bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct BucketComparison {
    /// The leader epoch for the transaction markers that it writes. `None` for a mirror, which gets them from its source.
    marker_epoch: Option<LeaderEpoch>,
    /// The log may have other records than the bucket at the same offsets.
    is_doubted: bool,
}

impl Partition {
    /// The part in the bucket, as the metadata has it.
    #[must_use]
    pub fn remote(&self) -> Option<Arc<Remote>> {
        self.remote.load_full()
    }

    /// The first offset of the partition, on the disk or in the bucket.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        self.start_beside(self.local_start())
    }

    /// [`Partition::log_start`] for a given local start. The caller has to read the local start first: it moves only after an
    /// upload is known here, so the two values then fit together.
    #[must_use]
    #[inline]
    pub fn start_beside(&self, local_start: Offset) -> Offset {
        match self.remote_start.load(Ordering::Acquire) {
            -1 => local_start,
            start => Offset(start),
        }
    }

    /// Like [`Log::end_of_epoch`], over both tiers.
    #[must_use]
    pub fn end_of_epoch(&self, log: &Log, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let (known, end) = log.end_of_epoch(epoch)?;
        let cut = self.remote().and_then(|it| it.end_of_epoch(epoch));
        Some((known, cut.map_or(end, |cut| cut.min(end))))
    }

    /// Stores the partition's range in the bucket from `image`, before the role changes. Returns the log, if a new leader has
    /// opened it for [`Partition::check_remote`].
    pub(super) fn set_remote(self: &Arc<Partition>, image: &PartitionImage) -> Option<Arc<Log>> {
        if image.remote.is_some() || self.remote.load().is_some() {
            self.remote.store(image.remote.clone());
            self.remote_start
                .store(image.remote.as_ref().map_or(-1, |it| it.start), Ordering::Release);
        }
        if self.owe_comparison(image) { self.log().ok() } else { None }
    }

    /// Notes whether this replica begins to lead with a log that may not fit the records in the bucket, and so has to be compared
    /// with them. Returns whether it does.
    fn owe_comparison(&self, image: &PartitionImage) -> bool {
        let will_lead = image.leader == Some(self.storage.node);
        let remote = if will_lead { image.remote.as_deref() } else { None };
        let Some(remote) = remote else {
            *self.owed_comparison.lock() = None;
            return false;
        };

        let is_doubted =
            remote.last_epoch.is_some_and(|it| image.safety.may_be_cut_after(LeaderEpoch(it)));
        if image.leader_epoch <= self.leader_epoch() && self.is_leader() {
            return false;
        }
        let fits = !is_doubted
            && remote.crossing.is_empty()
            && self.ends().is_some_and(|it| it.log_end.0 >= remote.end);
        if fits {
            return false;
        }

        let is_mirror = image.mirror.as_ref().is_some_and(|it| it.is_read_only());
        let marker_epoch = (!is_mirror).then_some(image.leader_epoch);
        *self.owed_comparison.lock() = Some(BucketComparison { marker_epoch, is_doubted });
        true
    }

    /// Makes a new leader's log continue after the records in the bucket. Returns an image without a leader if that fails, so
    /// that this replica does not lead. The caller holds `cutting` until the role has changed, because as a follower it may still
    /// be about to truncate.
    pub(super) fn check_remote(&self, image: &PartitionImage) -> Option<PartitionImage> {
        if !self.owe_comparison(image) {
            return None;
        }

        // A log that is closed now is compared when it opens.
        let log = self.open_log()?;
        match self.continue_after_bucket(&log) {
            Ok(()) | Err(LogError::Closed) => None,
            Err(error) => {
                let why = "the log cannot continue after the records in the bucket";
                Some(self.decline(image, &error, why))
            }
        }
    }

    /// Declines to lead: logs `why`, asks for another leader, and returns the image without one.
    pub(super) fn decline(
        &self,
        image: &PartitionImage,
        error: &LogError,
        why: &str,
    ) -> PartitionImage {
        tracing::error!(
            topic = %self.id.topic, partition = self.id.index, %error,
            "{why}, so this node does not lead it; repair the disk, and restart the node"
        );
        if image.replicas.len() > 1 {
            self.context.dispute(PartitionAtEpoch {
                topic: self.id.topic_id,
                partition: self.id.index,
                leader_epoch: image.leader_epoch.0,
            });
        }
        PartitionImage { leader: None, ..image.clone() }
    }

    /// Carries out the pending comparison of a new leader's log with the bucket, if there is one. A leader that lacks uploaded
    /// records, after an unclean election or a crash, continues after them. They were acknowledged, and the bucket has the last
    /// copy.
    pub(super) fn continue_after_bucket(&self, log: &Log) -> Result<(), LogError> {
        let owed = *self.owed_comparison.lock();
        if let Some((owed, remote)) = owed.zip(self.remote()) {
            self.continue_after(log, &remote, owed)?;
            *self.owed_comparison.lock() = None;
        }
        Ok(())
    }

    /// Restarts the log at the end of the bucket's range if it ends earlier or has other records there. Then writes the
    /// transaction markers that it lacks.
    fn continue_after(
        &self,
        log: &Log,
        remote: &Remote,
        comparison: BucketComparison,
    ) -> Result<(), LogError> {
        let BucketComparison { marker_epoch: epoch, is_doubted } = comparison;
        let end = Offset(remote.end);
        let has_other_records = is_doubted
            && log.log_start() < end
            && remote
                .last_epoch
                .is_some_and(|last| log.epoch_of(end - 1) != Some(LeaderEpoch(last)));
        if log.log_end() >= end && !has_other_records {
            return end_crossing(log, remote, epoch, is_doubted);
        }

        tracing::warn!(
            topic = %self.id.topic, partition = self.id.index, own_end = %log.log_end(), %end,
            "the new leader lacks records that the bucket has, and continues after them"
        );

        // The last leader may have moved a waiting record to the end that is lost now. This log may have an earlier copy. It must not
        // be delivered from here, because the skipped offsets may hold its delivery or its recall.
        if log.log_end() >= end || self.delays_delivery() {
            self.set_aside(log, log.log_start())?;
        }

        log.restart_at(end)?;
        log.advance_log_start(end)?;
        end_crossing(log, remote, epoch, is_doubted)?;
        self.note_cut(log)
    }
}

/// Writes the markers that a log lacks for transactions in the bucket. A log that is restored from a backup knows the outcomes only by them.
fn end_crossing(
    log: &Log,
    remote: &Remote,
    epoch: Option<LeaderEpoch>,
    is_doubted: bool,
) -> Result<(), LogError> {
    let end = Offset(remote.end);
    let producers = log.active_producers();
    let is_bare = log.log_end() == end;
    let mut has_written = false;
    for (crossing, epoch) in remote.crossing.iter().zip(epoch.into_iter().cycle()) {
        let producer_id = ProducerId(crossing.producer);
        let producer_epoch = ProducerEpoch(crossing.epoch);
        let open = producers.iter().find(|producer| {
            // A new replica may have begun inside the transaction. It has then seen no marker of that producer.
            let continues_crossing = |start| {
                is_doubted
                    && producer.epoch == producer_epoch
                    && producer.coordinator_epoch.is_none()
                    && log.epoch_of(start).map(|it| it.0) == remote.last_epoch
                    && producer.last_timestamp.0.saturating_sub(remote.max_timestamp)
                        < TRANSACTION_MS_MAX
            };
            producer.producer_id == producer_id
                && producer.txn_start.is_some_and(|start| start < end || continues_crossing(start))
        });

        // A new replica may have begun after the transaction's last batch.
        if is_bare || open.is_some() || (is_doubted && !log.knows_producer(producer_id)) {
            let marker = Marker {
                producer_id,
                epoch: producer_epoch,
                committed: crossing.is_committed,
                coordinator_epoch: open.and_then(|it| it.coordinator_epoch).unwrap_or(0),
                version: 0,
            };
            if let Err(AppendError::Storage(error)) = log.append_marker(&marker, epoch) {
                return Err(error);
            }
            has_written = true;
        }
    }
    if is_bare || has_written { log.sync().map(drop) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use env::sim::Sim;
    use log::{LogConfig, LogDir};
    use metadata::CrossingTransaction;
    use records::{BatchBuilder, Codec, Timestamp};

    use super::*;

    /// The bucket ends at offset 100, inside a committed transaction. The replica has copied one more batch of it.
    #[test]
    fn a_recovered_replica_that_began_inside_a_transaction_ends_it_once() {
        let sim = Sim::new(1);
        let epoch = LeaderEpoch(3);
        let dir = LogDir::open(&sim.env(), "/data".as_ref(), 1).unwrap();
        let log = dir.open_log("t", 0, Default::default(), LogConfig::default()).unwrap();
        let copy = |sequence| {
            let mut batch = BatchBuilder::new(Codec::None)
                .base_offset(log.log_end())
                .leader_epoch(epoch)
                .producer(ProducerId(7), ProducerEpoch(0), sequence)
                .transactional();
            log.append_as_follower(&batch.push(Timestamp(1), None, None, &[]).build().unwrap())
                .unwrap();
        };

        let crossing = vec![CrossingTransaction { producer: 7, epoch: 0, is_committed: true }];
        let remote = Remote { end: 100, last_epoch: Some(epoch.0), crossing, ..Remote::default() };
        log.restart_at(Offset(100)).unwrap();
        copy(1);
        end_crossing(&log, &remote, Some(epoch), true).unwrap();
        assert_eq!(log.last_stable(log.log_end()), Offset(102), "the marker is missing");

        copy(2);
        end_crossing(&log, &remote, Some(epoch), true).unwrap();
        assert_eq!(log.last_stable(log.log_end()), Offset(102), "the next transaction has ended");
    }
}
