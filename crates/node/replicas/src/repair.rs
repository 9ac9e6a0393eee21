//! Repairs damaged replicas from other ones.
//!
//! 1. The segments in which reads met damage are examined.
//! 2. Each damaged range is overwritten with the batches of any replica that has them intact.
//! 3. Where that is impossible, the replica is copied from scratch. Its files go only after an
//!    in-sync replica has checked all of its own. If that is the only one in sync, they stay on the
//!    disk until the new copy is complete.
//!
//! A replica that step 2 has not repaired resigns as leader. Readers wait meanwhile. They get an
//! error, or skip the range, only once every other replica has answered that it cannot help.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use env::JoinSet;
use log::{DamagedRange, Log, LogError, RangeRepair, RepairOutcome, Unthrottled};
use metadata::{NodeId, PartitionImage, ReplicaProblem};
use replication::Partition;
use tokio::sync::{Notify, Semaphore};

use crate::replicas::Replicas;
use crate::requests::REPLICA_CHECK_TIMEOUT;
use crate::requests::{CheckReplica, ReadBatches, damaged_ranges};

/// How long another node may take to read a megabyte.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after the first failed attempt. It doubles up to `RETRY_BACKOFF_MAX`.
const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(250);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The replicas that are repaired at a time.
const CONCURRENT_REPAIRS_MAX: usize = 4;

/// How an attempt has ended, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum AttemptOutcome {
    Repaired,
    /// Only a new copy can help.
    NeedsFullCopy,
    /// A replica that might help has not responded, or the controller has rejected the request for
    /// now.
    RetryLater,
    /// No other replica has the records.
    Unrecoverable,
}

/// Starts a repair task for each replica of this node that reports damaged records, at most one per
/// replica. A further report makes that task retry at once. Runs until the task is aborted.
pub async fn run(replicas: Arc<Replicas>) {
    let mut tasks = JoinSet::supervised(&replicas.node.env.supervisor);
    let mut repairs_in_progress = BTreeMap::<_, Arc<Notify>>::new();
    let permits = Arc::new(Semaphore::new(CONCURRENT_REPAIRS_MAX));
    loop {
        tokio::select! {
            damaged = replicas.replicator.context.wait_for_damaged_replicas() => for replica in damaged {
                let id = replica.id().clone();
                repairs_in_progress.entry(id.clone()).and_modify(|retry_now| retry_now.notify_one()).or_insert_with(|| {
                    let repairer = ReplicaRepair { replicas: replicas.clone(), replica, retry_now: Arc::default() };
                    let retry_now = repairer.retry_now.clone();
                    let permits = permits.clone();
                    tasks.spawn(async move { Box::pin(repairer.run(&permits)).await; id });
                    retry_now
                });
            },
            Some(Ok(id)) = tasks.join_next() => drop(repairs_in_progress.remove(&id)),
        }
        replicas
            .repair_stats
            .under_repair
            .store(repairs_in_progress.len() as u64, Ordering::Relaxed);
    }
}

impl Replicas {
    /// The errors of the replicas whose logs cannot be opened, each with the replication factor of
    /// its partition.
    #[must_use]
    pub fn open_failures(&self) -> Vec<(usize, LogError)> {
        let topics = self.topics.topics();
        let replicas = topics.iter().flat_map(|topic| topic.local_partitions());
        replicas
            .filter_map(|replica| Some((replica.replica_count(), replica.open_failure()?)))
            .collect()
    }

    /// How often this node has repaired damage from other replicas since it started.
    #[must_use]
    pub fn repaired_count(&self) -> u64 {
        self.repair_stats.repaired.load(Ordering::Relaxed)
    }

    /// Returns whether a log has damaged records. For a partition's only replica, also remembers
    /// that for the time when the log is closed.
    pub(crate) fn record_damage_state(&self, replica: &Partition, log: &Log) -> bool {
        let key = (replica.id().topic_id, replica.id().index);
        let is_damaged = damaged_ranges(log).next().is_some();
        let mut damaged_sole_replicas = self.repair_stats.damaged_sole_replicas.lock();
        if is_damaged && replica.replica_count() == 1 {
            damaged_sole_replicas.insert(key);
        } else {
            damaged_sole_replicas.remove(&key);
        }
        is_damaged
    }

    /// The number of this node's replicas that are damaged now: those under repair, and those that
    /// are the only replica of their partition.
    #[must_use]
    pub fn damaged_count(&self) -> u64 {
        let topics = self.topics.topics();
        let sole_replicas = topics
            .iter()
            .flat_map(|topic| topic.local_partitions())
            .filter(|replica| replica.replica_count() == 1);
        let damaged_sole_replicas = sole_replicas.filter(|replica| match replica.log_if_open() {
            Some(log) => self.record_damage_state(replica, &log),
            None => {
                let key = (replica.id().topic_id, replica.id().index);
                self.repair_stats
                    .damaged_sole_replicas
                    .lock()
                    .contains(&key)
                    || replica.open_failure().is_some()
            }
        });
        self.repair_stats.under_repair.load(Ordering::Relaxed)
            + damaged_sole_replicas.count() as u64
    }
}

/// The repair of one replica.
struct ReplicaRepair {
    replicas: Arc<Replicas>,
    replica: Arc<Partition>,
    /// Notified when a reader has met damage again, which ends the pause between two attempts.
    retry_now: Arc<Notify>,
}

impl ReplicaRepair {
    /// Tries to repair a damaged replica from the others, with growing pauses, until it is intact
    /// or out of service. Each attempt overwrites the damaged ranges, and falls back to a copy from
    /// scratch. `permits` limits how many replicas are repaired at a time.
    async fn run(self, permits: &Semaphore) {
        let mut backoff = RETRY_BACKOFF_MIN;
        let mut next_full_copy_at = Duration::ZERO;
        let unrepaired = &self.replicas.repair_stats.unrepaired;
        let key = (self.replica.id().topic_id, self.replica.id().index);
        let clock = &self.replicas.node.env.clock;
        let id = self.replica.id();

        while !self.replica.is_stopped() {
            // Damage that is found during this attempt gets another.
            let attempted_damage = self.replica.damage_digest();
            let mut outcome = {
                let _permit = permits.acquire().await;
                self.repair_damaged_ranges().await
            };
            // The controller learns of these replicas, and moves their leadership away.
            if outcome != AttemptOutcome::Repaired {
                unrepaired.lock().insert(key);
            }

            // An attempt at a copy from scratch makes another node read its whole replica, so it is
            // made less often.
            if outcome == AttemptOutcome::NeedsFullCopy && clock.monotonic() >= next_full_copy_at {
                outcome = self.request_full_copy().await;
                next_full_copy_at = clock.monotonic() + backoff * 4;
            }

            if outcome == AttemptOutcome::Repaired {
                break;
            }
            // Logged only after the first attempt.
            if outcome == AttemptOutcome::Unrecoverable && backoff == RETRY_BACKOFF_MIN {
                tracing::error!(topic = %id.topic, partition = id.index, "no other replica has the damaged records intact");
            }
            // Consumers stop waiting for a repair of damage that is marked as beyond repair.
            if outcome != AttemptOutcome::NeedsFullCopy {
                self.replica.set_unrepairable_damage(
                    (outcome == AttemptOutcome::Unrecoverable).then_some(attempted_damage),
                );
            }

            env::clock::sleep(RETRY_BACKOFF_MIN).await;
            env::clock::timeout(backoff - RETRY_BACKOFF_MIN, self.retry_now.notified()).await;
            backoff = env::exponential_backoff(backoff, RETRY_BACKOFF_MAX, 1);
        }

        self.replica.set_unrepairable_damage(None);
        unrepaired.lock().remove(&key);
        self.replica.set_lost_ranges(Vec::new());
    }

    fn partition_image(&self) -> Option<PartitionImage> {
        let id = self.replica.id();
        self.replicas
            .node
            .image()
            .topic_by_id(id.topic_id)?
            .partition(id.index)
            .cloned()
    }

    /// The other registered nodes with a replica of this partition, those in sync first.
    fn other_replicas(&self) -> Vec<NodeId> {
        let Some(image) = self.partition_image() else {
            return Vec::new();
        };
        let is_other = |node: &NodeId| {
            *node != self.replicas.node.id && self.replicas.node.image().broker(*node).is_some()
        };
        let mut nodes = Vec::from_iter(image.replicas.iter().copied().filter(is_other));
        nodes.sort_by_key(|node| if image.isr.contains(node) { 0 } else { 1 });
        nodes
    }

    /// Finds the damaged offset ranges of this replica, and overwrites each with the batches of
    /// another replica. Marks those that no replica has as lost. Returns `RetryLater` if any range
    /// may still be repaired, and otherwise the worst outcome.
    async fn repair_damaged_ranges(&self) -> AttemptOutcome {
        let replica = self.replica.clone();
        let examine_log = move || {
            let log = replica.log()?;
            // Only durable records count as damaged.
            let _ = log.sync();
            replica.storage().dir.scrub_suspect_segments(&Unthrottled);
            Ok(log)
        };

        let log = match env::blocking(examine_log).await {
            _ if self.other_replicas().is_empty() => {
                return AttemptOutcome::Unrecoverable;
            }
            // Nothing is written to that disk any more, and the replica does not lead.
            _ if self.replica.log_dir_failure().is_some() => return AttemptOutcome::Unrecoverable,
            Ok(Ok(log)) => log,
            Ok(Err(LogError::Io { .. } | LogError::Full { .. } | LogError::Closed)) | Err(_) => {
                return AttemptOutcome::RetryLater;
            }
            // The log cannot be opened at all.
            Ok(Err(_)) => return AttemptOutcome::NeedsFullCopy,
        };

        let mut worst_outcome = AttemptOutcome::Repaired;
        let mut should_retry = false;
        let mut lost_ranges = Vec::new();
        for damage in Vec::from_iter(damaged_ranges(&log)) {
            let offsets = damage.start_offset..damage.end_offset;
            let outcome = self.repair_range(&log, damage).await;
            if outcome == AttemptOutcome::Unrecoverable {
                lost_ranges.push(offsets);
            }
            worst_outcome = worst_outcome.max(outcome);
            should_retry = should_retry || outcome == AttemptOutcome::RetryLater;
        }

        self.replica.set_lost_ranges(lost_ranges);
        if should_retry {
            AttemptOutcome::RetryLater
        } else {
            worst_outcome
        }
    }

    /// Overwrites one damaged offset range, piece by piece, with batches from whichever other
    /// replica has them. If none can supply a piece, returns the most hopeful outcome among them.
    async fn repair_range(&self, log: &Arc<Log>, damage: DamagedRange) -> AttemptOutcome {
        let id = self.replica.id();
        let mut repair = RangeRepair::new(damage.clone());
        'pieces: loop {
            let missing = repair.missing_offsets();
            let mut best_outcome = AttemptOutcome::Unrecoverable;
            let request = ReadBatches {
                topic: id.topic_id,
                partition: id.index,
                from: missing.start.0,
                end: missing.end.0,
            };

            for node in self.other_replicas() {
                let response = if self.replicas.node.image().is_alive(node) {
                    self.replicas
                        .node
                        .link()
                        .call(node, &request, READ_TIMEOUT)
                        .await
                        .ok()
                } else {
                    None
                };
                // The outer `None` means no response, and the inner one that the node cannot read
                // these offsets.
                let Some(Some(bytes)) = response else {
                    // A replica that has deleted these offsets, as this one has, is of use for a
                    // copy from scratch.
                    let is_below_log_start = missing.start < log.log_start();
                    best_outcome = best_outcome.min(if response.is_none() {
                        AttemptOutcome::RetryLater
                    } else if is_below_log_start {
                        AttemptOutcome::NeedsFullCopy
                    } else {
                        best_outcome
                    });
                    continue;
                };

                let log = log.clone();
                let Ok((Ok(piece_outcome), updated_repair)) =
                    env::blocking(move || (log.repair(&mut repair, &bytes), repair)).await
                else {
                    return AttemptOutcome::RetryLater;
                };

                repair = updated_repair;
                match piece_outcome {
                    RepairOutcome::Incomplete => continue 'pieces,
                    // The log rejects the other replica's batches, for example because they differ
                    // from the damaged ones.
                    RepairOutcome::Rejected => best_outcome = AttemptOutcome::NeedsFullCopy,
                    RepairOutcome::RangeGone => return AttemptOutcome::RetryLater,
                    RepairOutcome::Complete => {
                        self.replicas
                            .repair_stats
                            .repaired
                            .fetch_add(1, Ordering::Relaxed);
                        tracing::warn!(
                            topic = %id.topic, partition = id.index, first_offset = %damage.start_offset, end_offset = %damage.end_offset, from = %node,
                            "repaired damaged records from another replica; check the disk"
                        );
                        return AttemptOutcome::Repaired;
                    }
                }
            }
            return best_outcome;
        }
    }

    /// Has an in-sync replica verify its whole log, and then requests from the controller that this
    /// damaged replica copies the partition from scratch. Returns `Unrecoverable` if every other
    /// replica has responded that it is damaged or too short, and otherwise `RetryLater`.
    async fn request_full_copy(&self) -> AttemptOutcome {
        let id = self.replica.id();
        let mut outcome = AttemptOutcome::Unrecoverable;
        let topic = id.topic_id;
        let partition = id.index;
        for node in self.other_replicas() {
            let image = self.replicas.node.image();
            let committed = self.replica.high_watermark_to_checkpoint();
            let is_in_sync = self
                .partition_image()
                .is_some_and(|partition_image| partition_image.isr.contains(&node));
            let response = match image
                .broker(node)
                .filter(|broker| is_in_sync && !broker.fenced)
            {
                Some(broker) => self
                    .replicas
                    .node
                    .link()
                    .call(
                        node,
                        &CheckReplica { topic, partition },
                        REPLICA_CHECK_TIMEOUT,
                    )
                    .await
                    .ok()
                    .map(|log_end| (log_end, broker.epoch)),
                None => None,
            };

            match response {
                None => outcome = AttemptOutcome::RetryLater,
                Some((Some(log_end), broker_epoch)) if log_end >= committed.0 => {
                    if self.replica.is_stopped()
                        || !self
                            .replicas
                            .report_to_controller(ReplicaProblem::Damaged {
                                topic,
                                partition,
                                intact: (node, broker_epoch),
                            })
                            .await
                    {
                        return AttemptOutcome::RetryLater;
                    }

                    self.replicas
                        .repair_stats
                        .repaired
                        .fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(topic = %id.topic, partition, from = %node, "this replica is damaged, and copies the partition anew; check the disk");
                    // The replica is retired by now, unless the controller has added it again in
                    // the same step.
                    return AttemptOutcome::RetryLater;
                }
                Some(_) => {}
            }
        }
        outcome
    }
}
