//! Repairs damaged replicas from other ones.
//!
//! 1. The segments in which reads met damage are examined.
//! 2. Each damaged range is overwritten with the batches of any replica that has them intact.
//! 3. Where that is impossible, the replica is copied anew. Its files go only after an in-sync replica has checked all of
//!    its own. If that is the only one in sync, they stay on the disk until the new copy is complete.
//!
//! A replica that step 2 has not repaired resigns as leader. Readers wait meanwhile. They get an error, or skip the range, only once
//! every other replica has answered that it cannot help.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use env::JoinSet;
use log::{Damage, FullSpeed, Log, LogError, Repair, RepairOutcome};
use metadata::{NodeId, PartitionImage, Trouble};
use replication::Partition;
use tokio::sync::{Notify, Semaphore};

use crate::replicas::Replicas;
use crate::requests::CHECKED_WITHIN;
use crate::requests::{CheckReplica, ReadBatches, unreadable};

/// How long another node may take to read a megabyte.
const READ_WITHIN: Duration = Duration::from_secs(5);

/// The pause after the first failed attempt. It doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The replicas that are repaired at a time.
const AT_ONCE: usize = 4;

/// How an attempt has ended, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Whole,
    /// Only a new copy can help.
    NeedsCopy,
    /// A replica that might help has not answered, or the controller has refused for now.
    Later,
    /// No other replica has the records.
    Hopeless,
}

/// Repairs the replicas of this node that report damage. Runs until the task is aborted.
pub async fn run(replicas: Arc<Replicas>) {
    let mut tasks = JoinSet::supervised(&replicas.node.env.supervisor);
    let mut busy = BTreeMap::<_, Arc<Notify>>::new();
    let permits = Arc::new(Semaphore::new(AT_ONCE));
    loop {
        tokio::select! {
            damaged = replicas.replicator.context.damaged() => for replica in damaged {
                let id = replica.id().clone();
                busy.entry(id.clone()).and_modify(|again| again.notify_one()).or_insert_with(|| {
                    let repairer = Repairer { replicas: replicas.clone(), replica, again: Arc::default() };
                    let again = repairer.again.clone();
                    let permits = permits.clone();
                    tasks.spawn(async move { Box::pin(repairer.run(&permits)).await; id });
                    again
                });
            },
            Some(Ok(id)) = tasks.join_next() => drop(busy.remove(&id)),
        }
        replicas.mended.damaged.store(busy.len() as u64, Ordering::Relaxed);
    }
}

impl Replicas {
    /// Why replicas cannot be opened, each with the number of its partition's replicas.
    #[must_use]
    pub fn open_failures(&self) -> Vec<(usize, LogError)> {
        let topics = self.topics.topics();
        let replicas = topics.iter().flat_map(|topic| topic.partitions());
        replicas
            .filter_map(|replica| Some((replica.replica_count(), replica.open_failure()?)))
            .collect()
    }

    /// How often this node has repaired damage from other replicas since it started.
    #[must_use]
    pub fn repaired_count(&self) -> u64 {
        self.mended.repaired.load(Ordering::Relaxed)
    }

    /// Whether a log is damaged. Remembers that for the time when it is closed.
    pub(crate) fn note_damage(&self, replica: &Partition, log: &Log) -> bool {
        let key = (replica.id().topic_id, replica.id().index);
        let is_damaged = unreadable(log).next().is_some();
        let mut lost = self.mended.lost.lock();
        if is_damaged && replica.replica_count() == 1 {
            lost.insert(key);
        } else {
            lost.remove(&key);
        }
        is_damaged
    }

    /// The number of replicas that are damaged now.
    #[must_use]
    pub fn damaged_count(&self) -> u64 {
        let topics = self.topics.topics();
        let single =
            topics.iter().flat_map(|it| it.partitions()).filter(|it| it.replica_count() == 1);
        let damaged = single.filter(|replica| match replica.open_log() {
            Some(log) => self.note_damage(replica, &log),
            None => {
                let key = (replica.id().topic_id, replica.id().index);
                self.mended.lost.lock().contains(&key) || replica.open_failure().is_some()
            }
        });
        self.mended.damaged.load(Ordering::Relaxed) + damaged.count() as u64
    }
}

/// The repair of one replica.
struct Repairer {
    replicas: Arc<Replicas>,
    replica: Arc<Partition>,
    /// Notified when a reader has met damage again, which ends the pause between two attempts.
    again: Arc<Notify>,
}

impl Repairer {
    /// Tries to repair the replica, with growing pauses, until it is whole or retired.
    async fn run(self, permits: &Semaphore) {
        let mut pause = PAUSE_MIN;
        let mut copy_at = Duration::ZERO;
        let unrepaired = &self.replicas.mended.unrepaired;
        let key = (self.replica.id().topic_id, self.replica.id().index);
        let clock = &self.replicas.node.env.clock;
        let id = self.replica.id();

        while !self.replica.is_retired() {
            // Damage that is found during this attempt gets another.
            let tried = self.replica.damage_digest();
            let mut outcome = {
                let _permit = permits.acquire().await;
                self.overwrite_all().await
            };
            if outcome != Outcome::Whole {
                unrepaired.lock().insert(key);
            }

            // An attempt at a copy makes another node read its whole replica.
            if outcome == Outcome::NeedsCopy && clock.monotonic() >= copy_at {
                outcome = self.copy_anew().await;
                copy_at = clock.monotonic() + pause * 4;
            }

            if outcome == Outcome::Whole {
                break;
            }
            if outcome == Outcome::Hopeless && pause == PAUSE_MIN {
                tracing::error!(topic = %id.topic, partition = id.index, "no other replica has the damaged records intact");
            }
            if outcome != Outcome::NeedsCopy {
                self.replica.set_beyond_repair((outcome == Outcome::Hopeless).then_some(tried));
            }

            env::clock::sleep(PAUSE_MIN).await;
            env::clock::timeout(pause - PAUSE_MIN, self.again.notified()).await;
            pause = env::doubled(pause, PAUSE_MAX, 1);
        }

        self.replica.set_beyond_repair(None);
        unrepaired.lock().remove(&key);
        self.replica.set_lost(Vec::new());
    }

    fn image(&self) -> Option<PartitionImage> {
        let id = self.replica.id();
        self.replicas.node.image().topic_by_id(id.topic_id)?.partition(id.index).cloned()
    }

    /// The other replicas, those in sync first.
    fn others(&self) -> Vec<NodeId> {
        let Some(image) = self.image() else { return Vec::new() };
        let is_other = |node: &NodeId| {
            *node != self.replicas.node.id && self.replicas.node.image().broker(*node).is_some()
        };
        let mut others = Vec::from_iter(image.replicas.iter().copied().filter(is_other));
        others.sort_by_key(|node| !image.isr.contains(node));
        others
    }

    /// Steps 1 and 2: finds the damaged ranges, and overwrites each with the batches of another replica.
    async fn overwrite_all(&self) -> Outcome {
        let replica = self.replica.clone();
        let examine = move || {
            let log = replica.log()?;
            // Only durable records count as damaged.
            let _ = log.sync();
            replica.storage().dir.examine_suspects(&FullSpeed);
            Ok(log)
        };

        let log = match env::blocking(examine).await {
            _ if self.others().is_empty() => {
                return Outcome::Hopeless;
            }
            // Nothing is written to that disk any more, and the replica does not lead.
            _ if self.replica.fenced().is_some() => return Outcome::Hopeless,
            Ok(Ok(log)) => log,
            Ok(Err(LogError::Io { .. } | LogError::Full { .. } | LogError::Closed)) | Err(_) => {
                return Outcome::Later;
            }
            Ok(Err(_)) => return Outcome::NeedsCopy,
        };

        let mut worst = Outcome::Whole;
        let mut has_hope = false;
        let mut hopeless = Vec::new();
        for damage in Vec::from_iter(unreadable(&log)) {
            let offsets = damage.first..damage.end;
            let outcome = self.overwrite(&log, damage).await;
            if outcome == Outcome::Hopeless {
                hopeless.push(offsets);
            }
            worst = worst.max(outcome);
            has_hope = has_hope || outcome == Outcome::Later;
        }

        self.replica.set_lost(hopeless);
        if has_hope { Outcome::Later } else { worst }
    }

    /// Overwrites one damaged range, piece by piece, with batches from whichever other replica has them.
    async fn overwrite(&self, log: &Arc<Log>, damage: Damage) -> Outcome {
        let id = self.replica.id();
        let mut repair = Repair::of(damage.clone());
        'pieces: loop {
            let missing = repair.missing();
            let mut best = Outcome::Hopeless;
            let request = ReadBatches {
                topic: id.topic_id,
                partition: id.index,
                from: missing.start.0,
                end: missing.end.0,
            };

            for node in self.others() {
                let answer = if self.replicas.node.image().is_alive(node) {
                    self.replicas.node.link().call(node, &request, READ_WITHIN).await.ok()
                } else {
                    None
                };
                let Some(Some(bytes)) = answer else {
                    // A replica whose log begins later is of use for a new copy.
                    let is_trimmed = missing.start < log.log_start();
                    best = best.min(if answer.is_none() {
                        Outcome::Later
                    } else if is_trimmed {
                        Outcome::NeedsCopy
                    } else {
                        best
                    });
                    continue;
                };

                let log = log.clone();
                let Ok((Ok(repaired), rest)) =
                    env::blocking(move || (log.repair(&mut repair, &bytes), repair)).await
                else {
                    return Outcome::Later;
                };

                repair = rest;
                match repaired {
                    RepairOutcome::Partly => continue 'pieces,
                    RepairOutcome::Misfit => best = Outcome::NeedsCopy,
                    RepairOutcome::Gone => return Outcome::Later,
                    RepairOutcome::Wholly => {
                        self.replicas.mended.repaired.fetch_add(1, Ordering::Relaxed);
                        tracing::warn!(
                            topic = %id.topic, partition = id.index, first_offset = %damage.first, end_offset = %damage.end, from = %node,
                            "repaired damaged records from another replica; check the disk"
                        );
                        return Outcome::Whole;
                    }
                }
            }
            return best;
        }
    }

    /// Step 3: has an in-sync replica verify its whole log, and then asks the controller to let this replica copy the partition anew.
    async fn copy_anew(&self) -> Outcome {
        let id = self.replica.id();
        let mut best = Outcome::Hopeless;
        let topic = id.topic_id;
        let partition = id.index;
        for node in self.others() {
            let image = self.replicas.node.image();
            let committed = self.replica.committed();
            let is_in_sync = self.image().is_some_and(|it| it.isr.contains(&node));
            let answer = match image.broker(node).filter(|it| is_in_sync && !it.fenced) {
                Some(broker) => self
                    .replicas
                    .node
                    .link()
                    .call(node, &CheckReplica { topic, partition }, CHECKED_WITHIN)
                    .await
                    .ok()
                    .map(|end| (end, broker.epoch)),
                None => None,
            };

            match answer {
                None => best = Outcome::Later,
                Some((Some(end), epoch)) if end >= committed.0 => {
                    if self.replica.is_retired()
                        || !self
                            .replicas
                            .report(Trouble::Damaged { topic, partition, intact: (node, epoch) })
                            .await
                    {
                        return Outcome::Later;
                    }

                    self.replicas.mended.repaired.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(topic = %id.topic, partition, from = %node, "this replica is damaged, and copies the partition anew; check the disk");
                    // The replica is retired by now, unless the controller has added it again in the same step.
                    return Outcome::Later;
                }
                Some(_) => {}
            }
        }
        best
    }
}
