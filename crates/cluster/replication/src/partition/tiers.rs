//! What a replica knows of the records in the bucket: the offsets from the metadata, and nothing else.
//!
//! Replication deals only with the local log. Invariant on a leader: the log ends at or after the end of the bucket's part.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use log::{AppendError, Log, LogError, Marker};
use metadata::{Led, PartitionImage, Remote};
use records::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

use super::Partition;

/// Longer than a transaction lasts, and shorter than it takes a log to forget an idle producer.
const TRANSACTION_MS_MAX: i64 = 3_600_000;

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

    /// The same, given the local start. That has to be read first, because it moves only after an upload is known here.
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

    /// Takes over the part in the bucket, before the role changes. Returns the log, if a new leader has opened it for
    /// [`Partition::check_remote`].
    pub(super) fn set_remote(self: &Arc<Partition>, image: &PartitionImage) -> Option<Arc<Log>> {
        if image.remote.is_some() || self.remote.load().is_some() {
            self.remote.store(image.remote.clone());
            self.remote_start
                .store(image.remote.as_ref().map_or(-1, |it| it.start), Ordering::Release);
        }
        self.owe_comparison(image).then(|| self.log().ok()).flatten()
    }

    /// Notes whether this replica begins to lead with a log that may not fit the part in the bucket.
    fn owe_comparison(&self, image: &PartitionImage) -> bool {
        let remote = image.remote.as_deref();
        let Some(remote) = remote.filter(|_| image.leader == Some(self.storage.node)) else {
            *self.owed_comparison.lock() = None;
            return false;
        };

        let is_doubted =
            remote.last_epoch.is_some_and(|it| image.safety.may_be_cut_after(LeaderEpoch(it)));
        if (image.leader_epoch <= self.leader_epoch() && self.is_leader())
            || (!is_doubted
                && remote.crossing.is_empty()
                && self.ends().is_some_and(|it| it.log_end.0 >= remote.end))
        {
            return false;
        }

        // A mirror gets the markers from its source.
        let is_mirror = image.mirror.as_ref().is_some_and(|it| it.is_read_only());
        let own_epoch = (!is_mirror).then_some(image.leader_epoch);
        *self.owed_comparison.lock() = Some((own_epoch, is_doubted));
        true
    }

    /// Returns an image without a leader if this replica must not lead. The caller holds `cutting` until the role has changed,
    /// because the follower may still have a cut to make.
    pub(super) fn check_remote(&self, image: &PartitionImage) -> Option<PartitionImage> {
        // A log that is closed now is compared when it opens.
        let log = self.owe_comparison(image).then(|| self.open_log()).flatten()?;
        let error =
            self.continue_after_bucket(&log).err().filter(|it| !matches!(it, LogError::Closed))?;
        Some(self.decline(image, &error, "the log cannot continue after the records in the bucket"))
    }

    /// Asks for another leader, and returns the image without one.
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
            self.context.dispute(Led {
                topic: self.id.topic_id,
                partition: self.id.index,
                leader_epoch: image.leader_epoch.0,
            });
        }
        PartitionImage { leader: None, ..image.clone() }
    }

    /// A new leader that lacks uploaded records, after an unclean election or a crash, continues after them. They were
    /// acknowledged, and the bucket has the last copy.
    pub(super) fn continue_after_bucket(&self, log: &Log) -> Result<(), LogError> {
        let owed = *self.owed_comparison.lock();
        if let Some((owed, remote)) = owed.zip(self.remote()) {
            self.continue_after(log, &remote, owed)?;
            *self.owed_comparison.lock() = None;
        }
        Ok(())
    }

    fn continue_after(
        &self,
        log: &Log,
        remote: &Remote,
        (epoch, is_doubted): (Option<LeaderEpoch>, bool),
    ) -> Result<(), LogError> {
        let end = Offset(remote.end);
        let last_epoch = remote.last_epoch.filter(|_| is_doubted).map(LeaderEpoch);
        let has_others =
            log.log_start() < end && last_epoch.is_some_and(|it| log.epoch_of(end - 1) != Some(it));
        if log.log_end() >= end && !has_others {
            return end_crossing(log, remote, epoch, is_doubted);
        }

        tracing::warn!(
            topic = %self.id.topic, partition = self.id.index, own_end = %log.log_end(), %end,
            "the new leader lacks records that the bucket has, and continues after them"
        );

        // The last leader may have moved a waiting record to the end that is lost now.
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
    for (it, epoch) in remote.crossing.iter().zip(epoch.into_iter().cycle()) {
        let producer_id = ProducerId(it.producer);
        let producer_epoch = ProducerEpoch(it.epoch);
        let open = producers.iter().find(|it| {
            // A new replica may have begun inside the transaction. It has then seen no marker of that producer.
            let goes_on = |start| {
                is_doubted
                    && (it.epoch, it.coordinator_epoch) == (producer_epoch, None)
                    && log.epoch_of(start).map(|it| it.0) == remote.last_epoch
                    && it.last_timestamp.0.saturating_sub(remote.max_timestamp) < TRANSACTION_MS_MAX
            };
            it.producer_id == producer_id
                && it.txn_start.is_some_and(|start| start < end || goes_on(start))
        });

        // A new replica may have begun after the transaction's last batch.
        if is_bare || open.is_some() || (is_doubted && !log.knows_producer(producer_id)) {
            let marker = Marker {
                producer_id,
                epoch: producer_epoch,
                committed: it.is_committed,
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
    use metadata::Crossing;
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

        let crossing = vec![Crossing { producer: 7, epoch: 0, is_committed: true }];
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
