//! The task of each partition with delayed records, and the table of these tasks.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use env::{Env, JoinSet};
use log::{Log, LogError, OffsetSet};
use metadata::TopicId;
use parking_lot::Mutex;
use records::{LeaderEpoch, Offset, Timestamp};
use replication::Partition;
use tokio::sync::{Notify, Semaphore};

use super::error::ScheduleError;
use super::schedule::DelaySchedule;
use crate::drops::DropCounters;
use replicas::Node;
use replicas::Replicas;
use replicas::Topic;
use replicas::error::PartitionError;
use replicas::offsets::{OffsetError, delete_records};
use replicas::read::wait_for_records;

/// How many steps may run at the same time, and how many loads. Each takes a thread and some
/// megabytes.
const CONCURRENCY_MAX: usize = 4;

/// The pause after a step. Records that become due meanwhile share a batch.
const STEP_PAUSE: Duration = Duration::from_millis(5);

/// The pause after a step with so many records. Each step costs a sync, which a busy partition
/// needs for its producers.
const BUSY_STEP_PAUSE: Duration = Duration::from_millis(15);
const BUSY_STEP_RECORDS: usize = 24;

/// How often a task with waiting records reads the wall clock, which may jump.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The pause after a failure.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The partitions whose delayed records this node delivers.
#[derive(Debug)]
pub struct Delays {
    pub(super) replicas: Arc<Replicas>,
    pub(crate) drops: Arc<DropCounters>,
    context: Arc<WorkerContext>,
    pub(super) workers: Mutex<HashMap<(TopicId, i32), WorkerHandle>>,
}

#[derive(Debug)]
struct WorkerContext {
    env: Env,
    node: Arc<Node>,
    step_permits: Semaphore,
    /// Apart from `step_permits`, so that long loads do not make other partitions late.
    load_permits: Semaphore,
}

#[derive(Debug)]
pub(super) struct WorkerHandle {
    pub(super) worker: Arc<DelayWorker>,
    /// Ends the task when it is dropped.
    _task: JoinSet<()>,
}

/// The state of the task that delivers the delayed records of one partition in one leader epoch.
#[derive(Debug)]
pub(super) struct DelayWorker {
    context: Arc<WorkerContext>,
    pub(super) partition: Arc<Partition>,
    pub(super) epoch: LeaderEpoch,
    /// `None` while it is being loaded.
    pub(super) schedule: Mutex<Option<DelaySchedule>>,
    /// Notified when a move or a snapshot is planned, or a request needs the schedule.
    pub(super) wakeup: Notify,
    /// Held by the request that works on the schedule.
    pub(super) request_lock: Arc<tokio::sync::Mutex<()>>,
    /// When the next half record is due for a check.
    pub(super) next_check_ms: AtomicI64,
}

impl Delays {
    pub(crate) fn new(replicas: Arc<Replicas>, drops: Arc<DropCounters>) -> Delays {
        let env = replicas.node.env.clone();
        let context = WorkerContext {
            env,
            node: replicas.node.clone(),
            step_permits: Semaphore::new(CONCURRENCY_MAX),
            load_permits: Semaphore::new(CONCURRENCY_MAX),
        };
        Delays {
            replicas,
            drops,
            context: Arc::new(context),
            workers: Mutex::default(),
        }
    }

    /// If `topic` has delayed delivery, starts a worker for each partition that this node now
    /// leads, and ends the workers of partitions that it no longer leads. A mirror's partition gets
    /// none, because it only copies its source's log.
    pub(crate) fn follow_leadership(&self, topic: &Topic) {
        if !topic.config().delivery_delay {
            return;
        }
        self.stop_outdated_workers();
        for partition in topic
            .local_partitions()
            .into_iter()
            .filter(|partition| partition.is_leader() && !partition.is_mirror())
        {
            self.workers
                .lock()
                .entry((topic.id, partition.id().index))
                .or_insert_with(|| {
                    let worker = Arc::new(DelayWorker {
                        context: self.context.clone(),
                        epoch: partition.leader_epoch(),
                        partition,
                        schedule: Mutex::default(),
                        wakeup: Notify::new(),
                        request_lock: Arc::default(),
                        // No transactional message is due for a check with its producer yet.
                        next_check_ms: i64::MAX.into(),
                    });
                    let mut task = JoinSet::supervised(&self.context.env.supervisor);
                    task.spawn(worker.clone().run());
                    WorkerHandle {
                        worker,
                        _task: task,
                    }
                });
        }
    }

    /// Ends the workers of partitions that were deleted or have a new leader epoch.
    pub(crate) fn stop_outdated_workers(&self) {
        self.workers
            .lock()
            .retain(|_, handle| handle.worker.is_current());
    }

    /// Serves a DeleteRecords request: deletes all records below `before`, or without it all
    /// acknowledged records. Fails if one of them still waits for its delayed delivery. The caller
    /// checks the topic's `cleanup.policy`.
    ///
    /// Returns the new log start offset.
    pub fn delete_records(
        &self,
        partition: &Arc<Partition>,
        before: Option<Offset>,
    ) -> Result<Offset, OffsetError> {
        let old_start = partition.log_start();
        let check = |end| self.check_deletion(partition, end);
        let start = delete_records(&self.replicas.node, partition, before, check)?;
        if start > old_start {
            // So that queues which lose records can name the request as the reason.
            self.drops.record_delete_request(partition, start);
        }
        Ok(start)
    }

    /// Ends all tasks.
    pub fn stop(&self) {
        self.workers.lock().clear();
    }

    pub(super) fn worker_of(&self, partition: &Partition) -> Option<Arc<DelayWorker>> {
        let id = partition.id();
        Some(
            self.workers
                .lock()
                .get(&(id.topic_id, id.index))?
                .worker
                .clone(),
        )
    }

    /// The offset below which retention may delete as far as delayed delivery is concerned: no
    /// record below it still waits for its delivery time. It is at most the high watermark.
    pub(crate) fn first_undelivered_offset(&self, partition: &Partition, log: &Log) -> Offset {
        // Records above the high watermark stay, because followers may still lack them.
        let high_watermark = partition.high_watermark();
        if !partition.delays_delivery() {
            return high_watermark;
        }
        if partition.is_mirror() {
            // The source cluster deletes no waiting record, so a mirror may delete what its source
            // has.
            return partition
                .mirror_source_start()
                .max(log.log_start())
                .min(high_watermark);
        }
        // Without a loaded schedule, as on a follower, nothing may go. A follower deletes only what
        // its leader has deleted.
        let first_waiting = self
            .worker_of(partition)
            .and_then(|worker| Some(worker.schedule.lock().as_ref()?.first_waiting_offset()));
        first_waiting.map_or(log.log_start(), |first_waiting| {
            first_waiting.min(high_watermark)
        })
    }

    /// The offsets of a partition that delayed delivery still needs, so that retention has to keep
    /// them. That is everything from the new log start on, except for some gaps. Those are the
    /// ranges without waiting records in the last acknowledged snapshot of the timers.
    ///
    /// Other readers keep the log from `others_start` on. A delivered record may stay there too,
    /// and without its checkpoint or a snapshot, the next leader would deliver it again.
    ///
    /// Retention would like to delete up to `deletable_end`. If the result prevents that, this asks
    /// for a new snapshot, so that a later call returns less.
    pub(crate) fn claimed_offsets(
        &self,
        partition: &Arc<Partition>,
        log: &Log,
        others_start: Offset,
        deletable_end: Offset,
    ) -> OffsetSet {
        let mut start = self.first_undelivered_offset(partition, log);
        if partition.delays_delivery() {
            start = start.min(others_start);
        }

        let mut claims = OffsetSet::from_iter([start..Offset::MAX]);
        if partition.is_mirror() && partition.delays_delivery() {
            // After a failed read, everything stays claimed.
            for gap in DelaySchedule::unneeded_ranges_of_mirror(partition, log.log_start())
                .unwrap_or_default()
            {
                claims.remove(gap);
            }
        } else if let Some(worker) = self.worker_of(partition)
            && let Some(schedule) = worker.schedule.lock().as_mut()
        {
            for gap in schedule.unneeded_ranges() {
                claims.remove(gap);
            }
            if schedule.plan_snapshot(start..deletable_end.min(log.active_base_offset())) {
                worker.wakeup.notify_one();
            }
        }
        claims
    }

    /// The offset up to which records may be uploaded to tiered storage: that of the first delayed
    /// record that still waits, because delivery reads only the local disk.
    ///
    /// If waiting records hold back enough data, has them appended again at the end of the log, so
    /// that a later call returns more.
    pub(crate) fn upload_limit(
        &self,
        partition: &Partition,
        log: &Log,
    ) -> Result<Offset, LogError> {
        let first_waiting = self.first_undelivered_offset(partition, log);
        let image = self.replicas.node.image();
        let id = partition.id();
        // Records move only while all replicas are in sync. One that lacks the moved record could
        // lose it in an unclean election.
        let metadata = image
            .topic_by_id(id.topic_id)
            .and_then(|topic| topic.partition(id.index));
        let may_move = metadata.is_some_and(metadata::PartitionImage::is_fully_in_sync)
            && log
                .config()
                .tiering
                .is_some_and(|tiering| tiering.is_uploading);

        if let Some(worker) = self.worker_of(partition).filter(|_| may_move) {
            // The upload would take the sealed segments, and also the active one if retention has
            // expired it.
            let uploadable_end = log
                .active_base_offset()
                .max(log.preview_retention(partition.high_watermark())?.0);
            let blocked_bytes = log.size_of_segments(first_waiting..uploadable_end);
            if worker
                .schedule
                .lock()
                .as_mut()
                .is_some_and(|schedule| schedule.plan_move(uploadable_end, blocked_bytes))
            {
                worker.wakeup.notify_one();
            }
        }
        Ok(first_waiting)
    }

    /// Rejects the deletion of the records below `end` if a backup is being finished, or if one of
    /// them still waits for its delayed delivery.
    fn check_deletion(&self, partition: &Partition, end: Offset) -> Result<(), OffsetError> {
        if self.replicas.are_deletions_blocked() {
            return Err(OffsetError::Unavailable(
                "a backup is being finished".to_owned(),
            ));
        }
        if !partition.delays_delivery() {
            return Ok(());
        }

        // Without a loaded schedule, nobody knows which records wait. The client gets a retriable
        // error.
        let worker = self
            .worker_of(partition)
            .ok_or(PartitionError::HighWatermarkUnknown)?;
        let mut schedule = worker.schedule.lock();
        let schedule = schedule
            .as_mut()
            .ok_or(PartitionError::HighWatermarkUnknown)?;
        schedule.catch_up().map_err(|_| PartitionError::Offline)?;
        match schedule.first_waiting_offset() {
            first if first < end => Err(OffsetError::Undelivered { first }),
            _ => Ok(()),
        }
    }
}

impl DelayWorker {
    /// Whether the partition still exists, and is in the worker's leader epoch.
    pub(super) fn is_current(&self) -> bool {
        !self.partition.is_stopped() && self.partition.leader_epoch() == self.epoch
    }

    fn now(&self) -> Timestamp {
        Timestamp(self.context.env.clock.wall_ms())
    }

    /// Delivers the partition's delayed records until the leader epoch ends or a disk failure
    /// fences the log. After other failures, it reloads its schedule from the log and goes on.
    async fn run(self: Arc<DelayWorker>) {
        let mut last_error = String::new();
        // A closed, empty log need not be opened, so this waits for its first record or a request.
        while let Some((_, end)) = self
            .partition
            .closed_log_offsets()
            .filter(|(start, end)| start == end)
        {
            let watched = [(self.partition.clone(), end)];
            tokio::select! {
                () = wait_for_records(&watched) => {}
                () = self.wakeup.notified() => break,
            }
        }
        loop {
            let Err(error) = self.load_and_deliver().await;
            if !self.is_current() || self.partition.log_dir_failure().is_some() {
                return;
            }

            // A failure that repeats is logged once.
            let message = error.to_string();
            if message != last_error {
                last_error = message;
                let id = self.partition.id();
                tracing::warn!(
                    topic = %id.topic, partition = id.index, %error,
                    "cannot deliver delayed records; trying again"
                );
            }
            env::clock::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Loads the partition's schedule of delayed records, and then delivers what is due whenever
    /// the high watermark moves or a timer expires. Returns only on an error.
    async fn load_and_deliver(
        self: &Arc<DelayWorker>,
    ) -> Result<std::convert::Infallible, ScheduleError> {
        self.run_blocking(&self.context.load_permits, DelayWorker::load_schedule)
            .await?;
        loop {
            let watched = [(self.partition.clone(), self.partition.high_watermark())];
            let (next_due, record_count) = self
                .run_blocking(&self.context.step_permits, DelayWorker::run_step)
                .await?;
            // Each step costs a sync, so records that become due during this pause share one.
            env::clock::sleep(if record_count < BUSY_STEP_RECORDS {
                STEP_PAUSE
            } else {
                BUSY_STEP_PAUSE
            })
            .await;
            tokio::select! {
                () = wait_for_records(&watched) => {}
                () = self.wakeup.notified() => {}
                () = self.sleep_until(next_due) => {}
            }
        }
    }

    fn load_schedule(&self) -> Result<(), ScheduleError> {
        // Requests are rejected meanwhile, so that none appends a change that the new schedule
        // misses.
        *self.schedule.lock() = None;
        let schedule = DelaySchedule::load(self.partition.clone(), self.epoch)?;
        *self.schedule.lock() = Some(schedule);
        Ok(())
    }

    /// Delivers some of the delayed records that are due. Returns when the next step is due, and
    /// how many delayed records this one has found or appended.
    fn run_step(&self) -> Result<(Option<Timestamp>, usize), ScheduleError> {
        let mut slot = self.schedule.lock();
        // After a failure, the schedule no longer matches the log and is not put back.
        let mut schedule = slot.take().ok_or(ScheduleError::Interrupted)?;
        let next_due = schedule.step(&self.context.node, self.now())?;
        self.update_next_check(&schedule);
        let record_count = std::mem::take(&mut schedule.handled_count);
        *slot = Some(schedule);
        Ok((next_due, record_count))
    }

    /// Stores in `next_check_ms` when the next half record (an uncommitted transactional message)
    /// is due for a check with its producer.
    pub(super) fn update_next_check(&self, schedule: &DelaySchedule) {
        let next = schedule.timers.pending.next_check();
        self.next_check_ms.store(
            next.map_or(i64::MAX, |key| key.due_time.0),
            Ordering::Relaxed,
        );
    }

    /// Runs `work` on a blocking thread, once one of `permits` is free. Those limit how many
    /// partitions do such work at a time.
    async fn run_blocking<T: Send + 'static>(
        self: &Arc<DelayWorker>,
        permits: &Semaphore,
        work: fn(&DelayWorker) -> Result<T, ScheduleError>,
    ) -> Result<T, ScheduleError> {
        let _permit = permits.acquire().await;
        let worker = self.clone();
        env::blocking(move || work(&worker))
            .await
            .map_err(|_| ScheduleError::Interrupted)?
    }

    /// Sleeps until the wall time `due`, or for ever without one. Wakes regularly, because the wall
    /// clock may jump.
    async fn sleep_until(&self, due: Option<Timestamp>) {
        let Some(due) = due else {
            return std::future::pending().await;
        };
        while let Ok(remaining_ms @ 1..) = u64::try_from(due.ms_since(self.now())) {
            env::clock::sleep(Duration::from_millis(remaining_ms).min(CLOCK_CHECK_INTERVAL)).await;
        }
    }
}
