//! What a replica knows of the remote log, which is the part in tiered storage: the offsets from
//! the metadata, and nothing else.
//!
//! Replication deals only with the local log. Invariant on a leader: the log ends at or after the
//! end of the remote log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use log::{AppendError, Log, LogError, TransactionMarker};
use metadata::{PartitionAtEpoch, PartitionImage, RemoteLogRange};
use records::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

use super::Partition;

/// Longer than a transaction lasts, and shorter than it takes a log to forget an idle producer.
const TRANSACTION_MS_MAX: i64 = 3_600_000;

/// Stands in `Partition::remote_log_start` while there is no remote log.
pub(super) const NO_REMOTE_LOG: i64 = -1;

/// How a new leader has to compare its log with the remote log.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemoteLogCheck {
    /// The leader epoch for the transaction markers that it writes. `None` for a mirror, which gets
    /// them from its source.
    marker_epoch: Option<LeaderEpoch>,
    /// The log may have other records than the remote log at the same offsets.
    may_diverge: bool,
}

impl Partition {
    /// The part of the log that is in tiered storage, as the metadata has it.
    #[must_use]
    pub fn remote_log(&self) -> Option<Arc<RemoteLogRange>> {
        self.remote_log.load_full()
    }

    /// The first offset of the partition, on the disk or in tiered storage.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        self.log_start_given_local(self.local_start())
    }

    /// The first offset over both tiers, for a given local log start. The caller has to read the
    /// local start first: it moves only after an upload is known here, so the two values then fit
    /// together.
    #[must_use]
    #[inline]
    pub fn log_start_given_local(&self, local_start: Offset) -> Offset {
        match self.remote_log_start.load(Ordering::Acquire) {
            NO_REMOTE_LOG => local_start,
            start => Offset(start),
        }
    }

    /// Like [`Log::end_offset_for_epoch`], over both tiers.
    #[must_use]
    pub fn end_of_epoch(&self, log: &Log, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let (floor_epoch, local_end) = log.end_offset_for_epoch(epoch)?;
        let remote_end = self
            .remote_log()
            .and_then(|remote| remote.end_of_epoch(epoch));
        Some((
            floor_epoch,
            remote_end.map_or(local_end, |remote_end| remote_end.min(local_end)),
        ))
    }

    /// Stores the partition's range in tiered storage from `image`, before the role changes. If
    /// this replica becomes the leader and has to compare its log with that range, opens the log
    /// and returns it.
    pub(super) fn update_remote_log(
        self: &Arc<Partition>,
        image: &PartitionImage,
    ) -> Option<Arc<Log>> {
        if image.remote.is_some() || self.remote_log.load().is_some() {
            self.remote_log.store(image.remote.clone());
            self.remote_log_start.store(
                image
                    .remote
                    .as_ref()
                    .map_or(NO_REMOTE_LOG, |remote| remote.start),
                Ordering::Release,
            );
        }
        let needs_check = self.schedule_remote_check(image);
        if needs_check { self.log().ok() } else { None }
    }

    /// Decides whether this replica becomes the leader with a log that may not continue the remote
    /// log (tiered storage). If so, marks a comparison of the two as pending, and returns true.
    fn schedule_remote_check(&self, image: &PartitionImage) -> bool {
        let will_lead = image.leader == Some(self.storage.node);
        let remote = if will_lead {
            image.remote.as_deref()
        } else {
            None
        };
        let Some(remote) = remote else {
            *self.pending_remote_check.lock() = None;
            return false;
        };

        // An unclean election or a crash since the last upload may have replaced the uploaded
        // records here.
        let may_diverge = remote.last_epoch.is_some_and(|last_epoch| {
            image
                .election_state
                .may_be_truncated_after(LeaderEpoch(last_epoch))
        });
        // This replica already leads in this epoch.
        if image.leader_epoch <= self.leader_epoch() && self.is_leader() {
            return false;
        }
        let has_unfinished_transactions = !remote.crossing_transactions.is_empty();
        let continues_remote_log = !may_diverge
            && !has_unfinished_transactions
            && self
                .log_ends()
                .is_some_and(|ends| ends.log_end.0 >= remote.end);
        if continues_remote_log {
            return false;
        }

        let is_mirror = image
            .mirror
            .as_ref()
            .is_some_and(|mirror| mirror.is_read_only());
        // A read-only mirror gets its transaction markers from its source cluster.
        let marker_epoch = (!is_mirror).then_some(image.leader_epoch);
        *self.pending_remote_check.lock() = Some(RemoteLogCheck {
            marker_epoch,
            may_diverge,
        });
        true
    }

    /// Makes a new leader's log continue after the records in tiered storage. If that fails,
    /// returns `image` without a leader, to be applied instead; otherwise `None`. The caller holds
    /// `truncation_lock` until the role has changed, because as a follower it may still be about to
    /// truncate.
    pub(super) fn align_with_remote_log(&self, image: &PartitionImage) -> Option<PartitionImage> {
        let needs_check = self.schedule_remote_check(image);
        if !needs_check {
            return None;
        }

        // A log that is closed now is compared when it opens.
        let log = self.log_if_open()?;
        match self.run_pending_remote_check(&log) {
            Ok(()) | Err(LogError::Closed) => None,
            Err(error) => {
                let reason = "the log cannot continue after the records in the bucket";
                Some(self.decline_leadership(image, &error, reason))
            }
        }
    }

    /// Declines to lead: logs `reason`, asks the controller for another leader if there are other
    /// replicas, and returns `image` without a leader.
    pub(super) fn decline_leadership(
        &self,
        image: &PartitionImage,
        error: &LogError,
        reason: &str,
    ) -> PartitionImage {
        tracing::error!(
            topic = %self.id.topic, partition = self.id.index, %error,
            "{reason}, so this node does not lead it; repair the disk, and restart the node"
        );
        if image.replicas.len() > 1 {
            self.context.events.request_election(PartitionAtEpoch {
                topic: self.id.topic_id,
                partition: self.id.index,
                leader_epoch: image.leader_epoch.0,
            });
        }
        PartitionImage {
            leader: None,
            ..image.clone()
        }
    }

    /// Carries out the pending comparison of a new leader's log with the remote log (tiered
    /// storage), if there is one. A leader that lacks uploaded records, after an unclean election
    /// or a crash, continues after them. They were acknowledged, and the remote log has the last
    /// copy.
    pub(super) fn run_pending_remote_check(&self, log: &Log) -> Result<(), LogError> {
        let pending = *self.pending_remote_check.lock();
        if let Some((pending, remote)) = pending.zip(self.remote_log()) {
            self.continue_after_remote_log(log, &remote, pending)?;
            *self.pending_remote_check.lock() = None;
        }
        Ok(())
    }

    /// Restarts the local log at the end of the remote log (tiered storage), if it ends earlier or
    /// has other records there. Then writes the markers that it lacks for transactions that began
    /// in the remote log.
    fn continue_after_remote_log(
        &self,
        log: &Log,
        remote: &RemoteLogRange,
        check: RemoteLogCheck,
    ) -> Result<(), LogError> {
        let remote_end = Offset(remote.end);
        let has_other_records = check.may_diverge
            && log.log_start() < remote_end
            && remote.last_epoch.is_some_and(|last_epoch| {
                log.epoch_for_offset(remote_end - 1) != Some(LeaderEpoch(last_epoch))
            });
        if log.log_end() >= remote_end && !has_other_records {
            return write_missing_markers(log, remote, check);
        }

        tracing::warn!(
            topic = %self.id.topic, partition = self.id.index, own_end = %log.log_end(), end = %remote_end,
            "the new leader lacks records that the bucket has, and continues after them"
        );

        // The last leader may have moved a delayed record to the end that is lost now. This log may
        // have an earlier copy. It must not be delivered from here, because the skipped offsets may
        // hold its delivery or its cancellation.
        if log.log_end() >= remote_end || self.delays_delivery() {
            self.quarantine_from(log, log.log_start())?;
        }

        log.truncate_fully_and_start_at(remote_end)?;
        log.advance_log_start(remote_end)?;
        write_missing_markers(log, remote, check)?;
        self.on_log_truncated(log)
    }
}

/// Writes the markers that a log lacks for the transactions that cross the end of the remote log
/// (tiered storage): their records were uploaded, but their markers were not. A log that is
/// restored from a backup knows the outcomes only by them.
fn write_missing_markers(
    log: &Log,
    remote: &RemoteLogRange,
    check: RemoteLogCheck,
) -> Result<(), LogError> {
    let RemoteLogCheck {
        marker_epoch,
        may_diverge,
    } = check;
    let remote_end = Offset(remote.end);
    let producers = log.active_producers();
    let ends_with_remote_log = log.log_end() == remote_end;
    let mut has_written = false;
    for crossing in &remote.crossing_transactions {
        // A mirror has no epoch for markers, because it gets them from its source cluster.
        let Some(epoch) = marker_epoch else { break };
        let producer_id = ProducerId(crossing.producer);
        let producer_epoch = ProducerEpoch(crossing.epoch);
        let open_producer = producers.iter().find(|producer| {
            // A new replica may have begun inside the transaction. It has then seen no marker of
            // that producer.
            let continues_crossing = |start| {
                may_diverge
                    && producer.epoch == producer_epoch
                    && producer.coordinator_epoch.is_none()
                    && log.epoch_for_offset(start).map(|epoch| epoch.0) == remote.last_epoch
                    && producer
                        .last_timestamp
                        .0
                        .saturating_sub(remote.max_timestamp)
                        < TRANSACTION_MS_MAX
            };
            producer.producer_id == producer_id
                && producer
                    .txn_start
                    .is_some_and(|start| start < remote_end || continues_crossing(start))
        });

        // A new replica may have begun after the transaction's last batch.
        if ends_with_remote_log
            || open_producer.is_some()
            || (may_diverge && !log.knows_producer(producer_id))
        {
            let marker = TransactionMarker {
                producer_id,
                epoch: producer_epoch,
                committed: crossing.is_committed,
                coordinator_epoch: open_producer
                    .and_then(|producer| producer.coordinator_epoch)
                    .unwrap_or(0),
                version: 0,
            };
            if let Err(AppendError::Storage(error)) = log.append_marker(&marker, epoch) {
                return Err(error);
            }
            has_written = true;
        }
    }
    if ends_with_remote_log || has_written {
        log.sync().map(drop)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use env::sim::Sim;
    use log::{LogConfig, LogDir};
    use metadata::CrossingTransaction;
    use records::{BatchBuilder, Codec, Timestamp};

    use super::*;

    /// The bucket ends at offset 100, inside a committed transaction. The replica has copied one
    /// more batch of it.
    #[test]
    fn a_recovered_replica_that_began_inside_a_transaction_ends_it_once() {
        let sim = Sim::new(1);
        let epoch = LeaderEpoch(3);
        let dir = LogDir::open(&sim.env(), "/data".as_ref(), 1).unwrap();
        let log = dir
            .open_log("t", 0, Default::default(), LogConfig::default())
            .unwrap();
        let copy = |sequence| {
            let mut batch = BatchBuilder::new(Codec::None)
                .base_offset(log.log_end())
                .leader_epoch(epoch)
                .producer(ProducerId(7), ProducerEpoch(0), sequence)
                .transactional();
            log.append_as_follower(&batch.push(Timestamp(1), None, None, &[]).build().unwrap())
                .unwrap();
        };

        let crossing = vec![CrossingTransaction {
            producer: 7,
            epoch: 0,
            is_committed: true,
        }];
        let remote = RemoteLogRange {
            end: 100,
            last_epoch: Some(epoch.0),
            crossing_transactions: crossing,
            ..RemoteLogRange::default()
        };
        log.truncate_fully_and_start_at(Offset(100)).unwrap();
        copy(1);
        let check = RemoteLogCheck {
            marker_epoch: Some(epoch),
            may_diverge: true,
        };
        write_missing_markers(&log, &remote, check).unwrap();
        assert_eq!(
            log.last_stable_offset(log.log_end()),
            Offset(102),
            "the marker is missing"
        );

        copy(2);
        write_missing_markers(&log, &remote, check).unwrap();
        assert_eq!(
            log.last_stable_offset(log.log_end()),
            Offset(102),
            "the next transaction has ended"
        );
    }
}
