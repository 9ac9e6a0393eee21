//! Half records, recalls and purges: what clients can ask of the schedule of a partition. A half record is a transactional message of
//! RocketMQ, hidden until its producer commits it. A note is a hidden record that stores one such change in the log.
//!
//! Each operation decides and appends under the schedule's lock. It then waits until the replicas have
//! everything that it saw, so no answer rests on a note that a failover can undo.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use coordinators::delay::{End, Key, Note};
use coordinators::queue::{Cause, DeadLetterBatch, DeadRange};
use records::{LeaderEpoch, Offset, Record, Timestamp};
use replication::Partition;

use super::lanes::Delays;
use super::refusal::{PendingRefusal, unavailable};
use super::schedule::{DelayedBacklog, Schedule};
use super::walk;
use replicas::append::acknowledged;
use replicas::entries::Entry;

/// One call returns at most this many half records to check, and stops at this many bytes.
const CHECKS_AT_ONCE: usize = 64;
const CHECK_BYTES: usize = 4 << 20;

/// How many of the newest open half records are compared with one that is sent again.
const COMPARED_MAX: usize = 4_096;

/// The group name in the dead letter of a half record, which has no real group.
const CHECKER: &str = "transaction-check";

/// A function that returns the user who sent a record, if a user did.
pub(super) type OwnerOf = fn(&Record<'_>) -> Option<String>;

/// The outcome of work on a schedule. It is final once the replicas have acknowledged the log up to `noted` in `epoch`.
struct Decision<T> {
    outcome: Result<T, PendingRefusal>,
    noted: Offset,
    epoch: LeaderEpoch,
}

/// Appends a note, and counts it against the per-user limit of `owner`.
fn note_for(
    schedule: &mut Schedule,
    partition: &Arc<Partition>,
    owner: Option<String>,
    owner_of: OwnerOf,
    note: Note,
    record: Option<&Record<'_>>,
) -> Result<Offset, PendingRefusal> {
    let owner = match owner {
        Some(owner) if schedule.timers.pending.has_room_for(note) => owner,
        _ => return schedule.note(note, record),
    };

    let owner_at = |origin| {
        let entry = walk::entry(partition, origin).ok()??;
        owner_of(&entry.record())
    };
    if !schedule.timers.pending.has_share_for(note, &owner, owner_at) {
        return Err(PendingRefusal::NoShare);
    }

    let offset = schedule.note(note, record)?;
    schedule.timers.pending.charge(note, offset, &owner);
    Ok(offset)
}

impl Delays {
    /// Stores the first record of `batch` as a half record, which stays hidden until [`Delays::end_half`]. Returns its offset.
    ///
    /// Pass `is_same` for a retry, whose record an earlier leader may have stored. If an open half record matches, its offset is
    /// returned and nothing is appended.
    pub async fn prepare_half(
        &self,
        partition: &Arc<Partition>,
        batch: Bytes,
        first_check: Timestamp,
        owner_of: OwnerOf,
        is_same: Option<impl Fn(&Record<'_>, &Record<'_>) -> bool + Send + 'static>,
    ) -> Result<Offset, PendingRefusal> {
        self.with_schedule(partition, move |schedule, partition| {
            let entry = walk::unpack(&batch, Offset::ZERO).ok_or(PendingRefusal::NotWaiting)?;
            if let Some(is_same) = is_same {
                for origin in schedule.timers.pending.newest_halves().take(COMPARED_MAX) {
                    let open = walk::entry(partition, origin)?;
                    if open.is_some_and(|it| is_same(&it.record(), &entry.record())) {
                        return Ok(origin);
                    }
                }
            }

            let record = entry.record();
            let note = Note::Half(first_check);
            note_for(schedule, partition, owner_of(&record), owner_of, note, Some(&record))
        })
        .await
    }

    /// Commits, rolls back or quarantines the half record at `origin`, if `is_meant` recognizes it. A repeated request succeeds.
    pub async fn end_half(
        &self,
        partition: &Arc<Partition>,
        origin: Offset,
        end: End,
        is_meant: impl FnOnce(&Record<'_>) -> bool + Send + 'static,
    ) -> Result<(), PendingRefusal> {
        self.with_schedule(partition, move |schedule, partition| {
            let entry = walk::entry(partition, origin)?.filter(|it| is_meant(&it.record()));
            let entry = entry.ok_or(PendingRefusal::NotWaiting)?;
            let pending = &schedule.timers.pending;
            if pending.checks_of(origin).is_some() {
                let copy = (end == End::Committed).then(|| entry.record());
                return schedule.note(Note::Ended(origin, end), copy.as_ref()).map(drop);
            }

            match pending.end_of(origin).ok_or(PendingRefusal::NotWaiting)? {
                earlier if earlier == end => Ok(()),
                earlier => Err(PendingRefusal::Ended(earlier)),
            }
        })
        .await
    }

    /// Cancels a delayed record that is not due yet, if `is_meant` recognizes it.
    pub async fn recall(
        &self,
        partition: &Arc<Partition>,
        key: Key,
        owner: Option<String>,
        owner_of: OwnerOf,
        is_meant: impl FnOnce(&Record<'_>) -> bool + Send + 'static,
    ) -> Result<(), PendingRefusal> {
        self.with_schedule(partition, move |schedule, partition| {
            if schedule.timers.pending.is_recalled(key) {
                return Ok(());
            }

            let is_there = match walk::entry(partition, key.origin)? {
                Some(entry) => {
                    coordinators::delay::is_delayed_until(&entry.record(), key.due)
                        && is_meant(&entry.record())
                }
                // Retention has moved the record, and only its key can identify it.
                None => {
                    let log_start = partition.log().map_err(unavailable)?.log_start();
                    (Offset::ZERO..log_start).contains(&key.origin)
                }
            };
            if !is_there || !schedule.timers.is_ahead(key, partition.now()) {
                return Err(PendingRefusal::NotWaiting);
            }
            note_for(schedule, partition, owner, owner_of, Note::Recalled(key), None).map(drop)
        })
        .await
    }

    /// Counts the delayed records that consumers cannot read yet. Does not wait for any replica.
    pub async fn waiting(
        &self,
        partition: &Arc<Partition>,
    ) -> Result<DelayedBacklog, PendingRefusal> {
        self.decide(partition, |schedule, _| Ok(schedule.waiting()?)).await?.outcome
    }

    /// Discards all delayed records of a partition, and returns their count and size. Those that are due already become visible first.
    pub async fn discard(
        &self,
        partition: &Arc<Partition>,
    ) -> Result<DelayedBacklog, PendingRefusal> {
        self.with_schedule(partition, |schedule, _| Ok(schedule.discard()?)).await
    }

    /// The partitions with half records that are due for a check.
    #[must_use]
    pub fn partitions_to_check(&self) -> Vec<Arc<Partition>> {
        let now = self.replicas.node.env.clock.wall_ms();
        let lanes = self.lanes.lock();
        let due = lanes.values().filter(|it| it.lane.next_check.load(Ordering::Relaxed) <= now);
        due.map(|running| running.lane.partition.clone()).collect()
    }

    /// Returns some half records that are due for a check with their producer, each with its number of checks so far. They are due
    /// again at `next`.
    #[env::boxed]
    pub async fn halves_to_check(
        &self,
        partition: &Arc<Partition>,
        next: Timestamp,
    ) -> Result<Vec<(Entry, i16)>, PendingRefusal> {
        let now = partition.now().min(next.plus_ms(-1));
        self.with_schedule(partition, move |schedule, partition| {
            let mut due = Vec::new();
            let mut bytes = 0;
            while due.len() < CHECKS_AT_ONCE
                && bytes < CHECK_BYTES
                && let Some(Key { origin, .. }) =
                    schedule.timers.pending.next_check().filter(|it| it.due <= now)
            {
                schedule.timers.pending.postpone(Key { due: next, origin });
                match walk::entry(partition, origin) {
                    Ok(Some(entry)) => {
                        bytes += entry.bytes.len();
                        due.push((entry, schedule.timers.pending.checks_of(origin).unwrap_or(0)));
                    }
                    Ok(None) => drop(schedule.note(Note::Ended(origin, End::RolledBack), None)?),
                    // The half record stays open, because another replica may have it intact.
                    Err(error) => {
                        let id = partition.id();
                        tracing::error!(
                            topic = %id.topic,
                            partition = id.index,
                            %origin,
                            %error,
                            "cannot read a half message; its check waits"
                        );
                    }
                }
            }
            Ok(due)
        })
        .await
    }

    /// Stores that each of these half records was checked once more. Each key has the time of the record's next check.
    #[env::boxed]
    pub async fn count_checks(
        &self,
        partition: &Arc<Partition>,
        keys: Vec<Key>,
    ) -> Result<(), PendingRefusal> {
        self.with_schedule(partition, move |schedule, _| {
            keys.into_iter().try_for_each(|key| schedule.note(Note::Checked(key), None).map(drop))
        })
        .await
    }

    /// Copies a half record to a dead-letter topic, and ends it once that topic has it.
    #[env::boxed]
    pub async fn set_half_aside(
        &self,
        partition: &Arc<Partition>,
        entry: &Entry,
        checks: i16,
        topic: &str,
    ) -> Result<(), PendingRefusal> {
        let is_required = true;
        let topic =
            self.replicas.dead_letter_topic(topic, is_required).await.map_err(unavailable)?;
        let id = partition.id();
        let offsets = entry.offset..entry.offset.next();
        let dead = vec![DeadRange { offsets, deliveries: checks, cause: Cause::Unresolved }];

        // Without a size limit, because a dead letter that only refers to a hidden record would lose its content.
        let mut letters = DeadLetterBatch::new(
            (CHECKER.into(), id.topic.clone(), id.index),
            dead,
            partition.stamp(),
            usize::MAX,
        );

        letters.add(Some(&entry.record()));
        let batch = letters.finish().0.build().map_err(unavailable)?;
        self.replicas.node.protect_copies(&id.topic, &topic.name).await.map_err(unavailable)?;
        let earlier = replicas::EarlierLetters::Recent;
        self.replicas.write_letters(&topic, 0, batch, earlier).await.map_err(unavailable)?;
        self.end_half(partition, entry.offset, End::SetAside, |_| true).await
    }

    /// Runs `work` on a partition's schedule, and waits until the replicas have every note that it has seen.
    async fn with_schedule<T: Send + 'static>(
        &self,
        partition: &Arc<Partition>,
        work: impl FnOnce(&mut Schedule, &Arc<Partition>) -> Result<T, PendingRefusal> + Send + 'static,
    ) -> Result<T, PendingRefusal> {
        let Decision { outcome, noted, epoch } = self.decide(partition, work).await?;
        acknowledged(partition, noted, epoch).await.map_err(unavailable)?;
        outcome
    }

    /// Runs `work` under the lock of a partition's schedule, on a thread that may read the disk. Waits for no replica.
    async fn decide<T: Send + 'static>(
        &self,
        partition: &Arc<Partition>,
        work: impl FnOnce(&mut Schedule, &Arc<Partition>) -> Result<T, PendingRefusal> + Send + 'static,
    ) -> Result<Decision<T>, PendingRefusal> {
        let lane = self.lane(partition).filter(|lane| lane.is_current());
        let lane = lane.ok_or_else(|| unavailable("this node does not run them"))?;
        // A busy partition takes one thread, however many requests wait for it.
        let permit = lane.requests.clone().lock_owned().await;
        let epoch = lane.epoch;
        let working = self.replicas.cold_reads.run(move || {
            let _permit = permit;
            let mut slot = lane.schedule.lock();
            let Some(schedule) = slot.as_mut() else {
                lane.wanted.notify_one();
                return Err(unavailable("they are being loaded"));
            };
            let outcome = work(schedule, &lane.partition);
            lane.publish(schedule);
            Ok(Decision { outcome, noted: schedule.noted(), epoch })
        });
        working.await.map_err(unavailable)?
    }
}
