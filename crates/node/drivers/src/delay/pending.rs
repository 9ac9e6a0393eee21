//! Half records, recalls and purges: what clients can ask of the schedule of a partition. A half
//! record is a transactional message of RocketMQ, hidden until its producer commits it. A change
//! record is a hidden record that stores one such change in the log.
//!
//! Each operation decides and appends under the schedule's lock. It then waits until the replicas
//! have everything that it saw, so no response rests on a change that a failover can undo.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use coordinators::delay::{FiringKey, HalfOutcome, PendingMessageChange};
use coordinators::queue::{DeadLetterBatch, DeadLetterCause, DeadRange};
use log::{LogError, ReadError};
use records::{LeaderEpoch, Offset, Record, Timestamp};
use replication::Partition;

use super::error::{PendingMessageError, ScheduleError, unavailable};
use super::scan;
use super::schedule::{DelaySchedule, DelayedBacklog};
use super::workers::Delays;
use replicas::DeadLetterTopicCreation;
use replicas::append::wait_for_acks;
use replicas::entries::Entry;

/// One call returns at most this many half records to check, and stops at this many bytes.
const CHECKS_PER_CALL_MAX: usize = 64;
const CHECK_BYTES_MAX: usize = 4 << 20;

/// How many of the newest open half records are compared with one that is sent again.
const DEDUPLICATION_WINDOW: usize = 4_096;

/// The group name in the dead letter of a half record, which has no real group.
const HALF_RECORD_GROUP: &str = "transaction-check";

/// A function that returns the user who sent a record, if a user did.
pub(super) type OwnerOf = fn(&Record<'_>) -> Option<String>;

/// The outcome of work on a schedule. It is final once the replicas have acknowledged the log up to
/// `changes_end` in `epoch`.
struct UncommittedOutcome<T> {
    outcome: Result<T, PendingMessageError>,
    changes_end: Offset,
    epoch: LeaderEpoch,
}

/// Appends a change that takes up memory in the partition's delivery schedule: a new half record
/// (an uncommitted transactional message), or a recall (which cancels a delayed record). Charges it
/// to the per-user limit of `owner`, and returns its offset.
///
/// `record` is the message of a half record. `owner_of` reads the user from the record of an
/// earlier entry.
fn append_change_for_user(
    schedule: &mut DelaySchedule,
    partition: &Arc<Partition>,
    owner: Option<String>,
    owner_of: OwnerOf,
    change: PendingMessageChange,
    record: Option<&Record<'_>>,
) -> Result<Offset, PendingMessageError> {
    let owner = match owner {
        Some(owner) if schedule.timers.pending.has_capacity_for(change) => owner,
        // Either there is no user to charge, or the partition's own limit is reached, which this
        // call reports.
        _ => return schedule.append_change(change, record),
    };

    let owner_at = |original_offset| {
        let entry = scan::read_entry(partition, original_offset).ok()??;
        owner_of(&entry.record())
    };
    if !schedule
        .timers
        .pending
        .is_within_user_limit(change, &owner, owner_at)
    {
        return Err(PendingMessageError::UserLimitReached);
    }

    let offset = schedule.append_change(change, record)?;
    schedule
        .timers
        .pending
        .charge_to_user(change, offset, &owner);
    Ok(offset)
}

impl Delays {
    /// Stores the first record of `batch` as a half record: a transactional message of RocketMQ,
    /// which stays hidden until [`Delays::end_half_record`] commits it. If it is still open at
    /// `first_check`, its producer is asked for the outcome. Returns its offset.
    ///
    /// Pass `is_same` for a retry, whose record an earlier leader may have stored. If an open half
    /// record matches, its offset is returned and nothing is appended.
    pub async fn append_half_record(
        &self,
        partition: &Arc<Partition>,
        batch: Bytes,
        first_check: Timestamp,
        owner_of: OwnerOf,
        is_same: Option<impl Fn(&Record<'_>, &Record<'_>) -> bool + Send + 'static>,
    ) -> Result<Offset, PendingMessageError> {
        self.with_schedule(partition, move |schedule, partition| {
            // The batch is not in the log yet, so its first record has offset zero.
            let entry =
                scan::extract_entry(&batch, Offset::ZERO).ok_or(PendingMessageError::NotWaiting)?;
            if let Some(is_same) = is_same {
                for offset in schedule
                    .timers
                    .pending
                    .half_offsets_newest_first()
                    .take(DEDUPLICATION_WINDOW)
                {
                    let open_half = scan::read_entry(partition, offset)?;
                    if open_half.is_some_and(|half| is_same(&half.record(), &entry.record())) {
                        return Ok(offset);
                    }
                }
            }

            let record = entry.record();
            let change = PendingMessageChange::Half(first_check);
            append_change_for_user(
                schedule,
                partition,
                owner_of(&record),
                owner_of,
                change,
                Some(&record),
            )
        })
        .await
    }

    /// Commits, rolls back or dead-letters the half record (an uncommitted transactional message of
    /// RocketMQ) at `offset`. `is_requested_record` confirms that the record there is the one that
    /// the client means.
    ///
    /// A repeated request succeeds, but one with another outcome fails.
    pub async fn end_half_record(
        &self,
        partition: &Arc<Partition>,
        offset: Offset,
        outcome: HalfOutcome,
        is_requested_record: impl FnOnce(&Record<'_>) -> bool + Send + 'static,
    ) -> Result<(), PendingMessageError> {
        self.with_schedule(partition, move |schedule, partition| {
            let entry = scan::read_entry(partition, offset)?
                .filter(|entry| is_requested_record(&entry.record()));
            let entry = entry.ok_or(PendingMessageError::NotWaiting)?;
            let pending = &schedule.timers.pending;
            // Only a half record without an outcome has a count of check-backs.
            let is_open = pending.check_count(offset).is_some();
            if is_open {
                // A commit appends a copy that consumers can see.
                let copy = (outcome == HalfOutcome::Committed).then(|| entry.record());
                return schedule
                    .append_change(PendingMessageChange::Ended(offset, outcome), copy.as_ref())
                    .map(drop);
            }

            match pending
                .recent_outcome(offset)
                .ok_or(PendingMessageError::NotWaiting)?
            {
                earlier if earlier == outcome => Ok(()),
                earlier => Err(PendingMessageError::AlreadyEnded(earlier)),
            }
        })
        .await
    }

    /// Cancels a delayed record that is not due yet. `key` has its due time and its original
    /// offset, and `is_requested_record` confirms that the record there is the one that the client
    /// means.
    ///
    /// The cancellation (a recall) counts against the per-user limit of `owner`. `owner_of` reads
    /// the user from the record of an earlier one. A repeated request succeeds.
    pub async fn recall(
        &self,
        partition: &Arc<Partition>,
        key: FiringKey,
        owner: Option<String>,
        owner_of: OwnerOf,
        is_requested_record: impl FnOnce(&Record<'_>) -> bool + Send + 'static,
    ) -> Result<(), PendingMessageError> {
        self.with_schedule(partition, move |schedule, partition| {
            if schedule.timers.pending.is_recalled(key) {
                return Ok(());
            }

            let exists = match scan::read_entry(partition, key.original_offset)? {
                Some(entry) => {
                    coordinators::delay::is_delayed_until(&entry.record(), key.due_time)
                        && is_requested_record(&entry.record())
                }
                // The record may have been moved to the end of the log before its original was
                // deleted. Then only its key can identify it.
                None => {
                    let log_start = partition.log().map_err(unavailable)?.log_start();
                    (Offset::ZERO..log_start).contains(&key.original_offset)
                }
            };
            if !exists || !schedule.timers.has_yet_to_fire(key, partition.now()) {
                return Err(PendingMessageError::NotWaiting);
            }
            append_change_for_user(
                schedule,
                partition,
                owner,
                owner_of,
                PendingMessageChange::Recalled(key),
                None,
            )
            .map(drop)
        })
        .await
    }

    /// Counts the delayed records that consumers cannot read yet. Does not wait for any replica.
    pub async fn delayed_backlog(
        &self,
        partition: &Arc<Partition>,
    ) -> Result<DelayedBacklog, PendingMessageError> {
        self.with_schedule_uncommitted(partition, |schedule, _| Ok(schedule.backlog()?))
            .await?
            .outcome
    }

    /// Discards all delayed records of a partition, and returns their count and size. Those that
    /// are due already become visible first.
    pub async fn discard_delayed(
        &self,
        partition: &Arc<Partition>,
    ) -> Result<DelayedBacklog, PendingMessageError> {
        self.with_schedule(partition, |schedule, _| Ok(schedule.discard()?))
            .await
    }

    /// The partitions with half records (uncommitted transactional messages) that are due for a
    /// check with their producer.
    #[must_use]
    pub fn partitions_to_check(&self) -> Vec<Arc<Partition>> {
        let now = self.replicas.node.env.clock.wall_ms();
        let workers = self.workers.lock();
        let due = workers
            .values()
            .filter(|handle| handle.worker.next_check_ms.load(Ordering::Relaxed) <= now);
        due.map(|handle| handle.worker.partition.clone()).collect()
    }

    /// Returns some half records (uncommitted transactional messages of RocketMQ) whose producer
    /// should now be asked for the outcome, each with its number of checks so far. They are due
    /// again at `next_check`.
    #[env::boxed]
    pub async fn take_due_half_records(
        &self,
        partition: &Arc<Partition>,
        next_check: Timestamp,
    ) -> Result<Vec<(Entry, i16)>, PendingMessageError> {
        // Stays before `next_check`, or the loop would take the same record again.
        let now = partition.now().min(next_check.plus_ms(-1));
        self.with_schedule(partition, move |schedule, partition| {
            let mut due = Vec::new();
            let mut bytes = 0;
            while due.len() < CHECKS_PER_CALL_MAX
                && bytes < CHECK_BYTES_MAX
                && let Some(FiringKey {
                    original_offset: offset,
                    ..
                }) = schedule
                    .timers
                    .pending
                    .next_check()
                    .filter(|key| key.due_time <= now)
            {
                schedule.timers.pending.postpone_check(FiringKey {
                    due_time: next_check,
                    original_offset: offset,
                });
                match scan::read_entry(partition, offset) {
                    Ok(Some(entry)) => {
                        bytes += entry.bytes.len();
                        due.push((
                            entry,
                            schedule.timers.pending.check_count(offset).unwrap_or(0),
                        ));
                    }
                    // The log no longer has the record, so it can never be committed.
                    Ok(None) => {
                        schedule.append_change(
                            PendingMessageChange::Ended(offset, HalfOutcome::RolledBack),
                            None,
                        )?;
                    }
                    // The partition has moved or is deleted, which needs no operator.
                    Err(
                        error @ (ScheduleError::Log(LogError::Closed)
                        | ScheduleError::Read(ReadError::Storage(LogError::Closed))),
                    ) => {
                        return Err(error.into());
                    }
                    // The half record stays open, because another replica may have it intact.
                    Err(error) => {
                        let id = partition.id();
                        tracing::error!(
                            topic = %id.topic,
                            partition = id.index,
                            origin = %offset,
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

    /// Stores that the broker has asked the producer of each of these half records (uncommitted
    /// transactional messages) for the outcome once more. Each key has the record's offset and the
    /// time at which to ask again.
    #[env::boxed]
    pub async fn record_checks(
        &self,
        partition: &Arc<Partition>,
        keys: Vec<FiringKey>,
    ) -> Result<(), PendingMessageError> {
        self.with_schedule(partition, move |schedule, _| {
            keys.into_iter().try_for_each(|key| {
                schedule
                    .append_change(PendingMessageChange::Checked(key), None)
                    .map(drop)
            })
        })
        .await
    }

    /// Gives up on a half record (an uncommitted transactional message) whose producer has not
    /// resolved it after `check_count` checks. Copies it to the dead-letter topic `topic`, and ends
    /// it once that topic has it.
    #[env::boxed]
    pub async fn dead_letter_half_record(
        &self,
        partition: &Arc<Partition>,
        entry: &Entry,
        check_count: i16,
        topic: &str,
    ) -> Result<(), PendingMessageError> {
        let topic = self
            .replicas
            .dead_letter_topic(topic, DeadLetterTopicCreation::Always)
            .await
            .map_err(unavailable)?;
        let id = partition.id();
        let offsets = entry.offset..entry.offset.next();
        let dead_ranges = vec![DeadRange {
            offsets,
            deliveries: check_count,
            cause: DeadLetterCause::Unresolved,
        }];

        // Without a size limit, because a dead letter that only refers to a hidden record would
        // lose its content.
        let mut dead_letters = DeadLetterBatch::new(
            (HALF_RECORD_GROUP.into(), id.topic.clone(), id.index),
            dead_ranges,
            partition.new_record_timestamp(),
            usize::MAX,
        );

        dead_letters.add(Some(&entry.record()));
        let batch = dead_letters.finish().0.build().map_err(unavailable)?;
        // The ACLs that deny reading the source have to cover the copy before it exists.
        self.replicas
            .node
            .protect_copies(&id.topic, &topic.name)
            .await
            .map_err(unavailable)?;
        // An earlier attempt may have written this dead letter, so the topic's leader looks for a
        // duplicate.
        let duplicates = replicas::DuplicateSearch::Recent;
        // All these dead letters go to partition 0 of the topic.
        self.replicas
            .write_dead_letters(&topic, 0, batch, duplicates)
            .await
            .map_err(unavailable)?;
        self.end_half_record(partition, entry.offset, HalfOutcome::DeadLettered, |_| true)
            .await
    }

    /// Runs `work` on a partition's schedule of delayed and transactional messages. Then waits
    /// until the replicas have acknowledged all changes to that schedule, so that a failover cannot
    /// undo the outcome.
    async fn with_schedule<T: Send + 'static>(
        &self,
        partition: &Arc<Partition>,
        work: impl FnOnce(&mut DelaySchedule, &Arc<Partition>) -> Result<T, PendingMessageError>
        + Send
        + 'static,
    ) -> Result<T, PendingMessageError> {
        let UncommittedOutcome {
            outcome,
            changes_end,
            epoch,
        } = self.with_schedule_uncommitted(partition, work).await?;
        wait_for_acks(partition, changes_end, epoch)
            .await
            .map_err(unavailable)?;
        outcome
    }

    /// Runs `work` under the lock of a partition's schedule of delayed records, on a thread that
    /// may read the disk. Waits for no replica, but returns the offset that has to be acknowledged
    /// for the outcome to be final.
    async fn with_schedule_uncommitted<T: Send + 'static>(
        &self,
        partition: &Arc<Partition>,
        work: impl FnOnce(&mut DelaySchedule, &Arc<Partition>) -> Result<T, PendingMessageError>
        + Send
        + 'static,
    ) -> Result<UncommittedOutcome<T>, PendingMessageError> {
        let worker = self
            .worker_of(partition)
            .filter(|worker| worker.is_current());
        let worker = worker.ok_or_else(|| unavailable("this node does not run them"))?;
        // A busy partition takes one thread, however many requests wait for it.
        let permit = worker.request_lock.clone().lock_owned().await;
        let epoch = worker.epoch;
        let task = self.replicas.cold_reads.run(move || {
            let _permit = permit;
            let mut slot = worker.schedule.lock();
            let Some(schedule) = slot.as_mut() else {
                // The worker of an empty partition loads its schedule only on demand.
                worker.wakeup.notify_one();
                return Err(unavailable("they are being loaded"));
            };
            let outcome = work(schedule, &worker.partition);
            worker.update_next_check(schedule);
            Ok(UncommittedOutcome {
                outcome,
                changes_end: schedule.changes_end(),
                epoch,
            })
        });
        task.await.map_err(unavailable)?
    }
}
