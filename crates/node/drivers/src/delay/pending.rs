//! Half records, recalls and purges: what clients can ask of the schedule of a partition.
//!
//! Each operation decides and appends under the schedule's lock. It then waits until the replicas have
//! everything that it saw, so no answer rests on a note that a failover can undo.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use coordinators::delay::{End, Key, Note};
use coordinators::queue::{Cause, DeadRange, Letters};
use records::{LeaderEpoch, Offset, Record, Timestamp};
use replication::Partition;

use super::lanes::Delays;
use super::refusal::{PendingRefusal, unavailable};
use super::schedule::{Schedule, Waiting};
use super::walk;
use replicas::append::acknowledged;
use replicas::entries::Entry;

/// One call returns at most so many half records to check, and stops at so many bytes.
const CHECKS_AT_ONCE: usize = 64;
const CHECK_BYTES: usize = 4 << 20;

/// So many of the newest open half records are compared with one that is sent again.
const COMPARED_MAX: usize = 4_096;

/// Stands for the group in the letter about a half record.
const CHECKER: &str = "transaction-check";

/// Who has sent a record, if that was a user.
pub(super) type OwnerOf = fn(&Record<'_>) -> Option<String>;

/// Appends a note that takes a part of its owner's share.
fn note_for(
    schedule: &mut Schedule,
    partition: &Arc<Partition>,
    (owner, owner_of): (Option<String>, OwnerOf),
    note: Note,
    record: Option<&Record<'_>>,
) -> Result<Offset, PendingRefusal> {
    let Some(owner) = owner.filter(|_| schedule.timers.pending.has_room_for(note)) else {
        return schedule.note(note, record);
    };
    let read = |origin| owner_of(&walk::entry(partition, origin).ok()??.record());
    if !schedule.timers.pending.has_share_for(note, &owner, read) {
        return Err(PendingRefusal::NoShare);
    }
    let offset = schedule.note(note, record)?;
    schedule.timers.pending.charge(note, offset, &owner);
    Ok(offset)
}

impl Delays {
    /// Stores the first record of a batch hidden, until [`Delays::end_half`]. Returns its offset.
    ///
    /// With `is_same`, an earlier leader may have stored it. Then an open half record that is the same counts instead.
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
            note_for(schedule, partition, (owner_of(&record), owner_of), note, Some(&record))
        })
        .await
    }

    /// Ends the half record at an offset, if `is_meant` recognizes it. A repeated request succeeds.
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
        owner: (Option<String>, OwnerOf),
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
                None => (Offset::ZERO..partition.log().map_err(unavailable)?.log_start())
                    .contains(&key.origin),
            };
            if !is_there || !schedule.timers.is_ahead(key, partition.now()) {
                return Err(PendingRefusal::NotWaiting);
            }
            note_for(schedule, partition, owner, Note::Recalled(key), None).map(drop)
        })
        .await
    }

    /// The delayed records that consumers cannot read yet. It waits for no replica.
    pub async fn waiting(&self, partition: &Arc<Partition>) -> Result<Waiting, PendingRefusal> {
        self.decide(partition, |schedule, _| Ok(schedule.waiting()?)).await?.0
    }

    /// Gives up all delayed records of a partition. Those that are due already become visible first.
    pub async fn discard(&self, partition: &Arc<Partition>) -> Result<Waiting, PendingRefusal> {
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

    /// Some half records that are due, each with its checks so far. They are due again at `next`.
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
                    // It stays open, because another replica may be intact.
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

    /// Counts a check of each of these half records. The keys have the times of the next ones.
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
        let topic = self.replicas.dead_letter_topic(topic, true).await.map_err(unavailable)?;
        let id = partition.id();
        let offsets = entry.offset..entry.offset.next();
        let dead = vec![DeadRange { offsets, deliveries: checks, cause: Cause::Unresolved }];

        // Without a limit, because a letter that only names a hidden record would lose it.
        let mut letters = Letters::new(
            (CHECKER.into(), id.topic.clone(), id.index),
            dead,
            partition.stamp(),
            usize::MAX,
        );

        letters.add(Some(&entry.record()));
        let batch = letters.finish().0.build().map_err(unavailable)?;
        self.replicas.node.protect_copies(&id.topic, &topic.name).await.map_err(unavailable)?;
        self.replicas.append_anywhere(&topic, 0, batch).await.map_err(unavailable)?;
        self.end_half(partition, entry.offset, End::SetAside, |_| true).await
    }

    async fn with_schedule<T: Send + 'static>(
        &self,
        partition: &Arc<Partition>,
        work: impl FnOnce(&mut Schedule, &Arc<Partition>) -> Result<T, PendingRefusal> + Send + 'static,
    ) -> Result<T, PendingRefusal> {
        let (outcome, noted, epoch) = self.decide(partition, work).await?;
        acknowledged(partition, noted, epoch).await.map_err(unavailable)?;
        outcome
    }

    /// Also returns what has to be acknowledged before the outcome counts.
    async fn decide<T: Send + 'static>(
        &self,
        partition: &Arc<Partition>,
        work: impl FnOnce(&mut Schedule, &Arc<Partition>) -> Result<T, PendingRefusal> + Send + 'static,
    ) -> Result<(Result<T, PendingRefusal>, Offset, LeaderEpoch), PendingRefusal> {
        let lane = self.lane(partition).filter(|lane| lane.is_current());
        let lane = lane.ok_or_else(|| unavailable("this node does not run them"))?;
        // A busy partition takes one thread, however many requests wait for it.
        let turn = lane.requests.clone().lock_owned().await;
        let epoch = lane.epoch;
        let working = self.replicas.cold_reads.run(move || {
            let _turn = turn;
            let mut slot = lane.schedule.lock();
            let Some(schedule) = slot.as_mut() else {
                lane.wanted.notify_one();
                return Err(unavailable("they are being loaded"));
            };
            let outcome = work(schedule, &lane.partition);
            lane.publish(schedule);
            Ok((outcome, schedule.noted(), epoch))
        });
        working.await.map_err(unavailable)?
    }
}
