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

use super::refusal::ScheduleError;
use super::schedule::Schedule;
use crate::drops::Drops;
use replicas::Node;
use replicas::Replicas;
use replicas::Topic;
use replicas::error::PartitionError;
use replicas::offsets::{OffsetRefusal, delete_records};
use replicas::read::wait_for_more;

/// How many steps may run at the same time, and how many loads. Each takes a thread and some megabytes.
const AT_ONCE: usize = 4;

/// The pause after a step. Records that become due meanwhile share a batch.
const PAUSE: Duration = Duration::from_millis(5);

/// The pause after a step with so many records. Each step costs a sync, which a busy partition needs for its producers.
const BUSY_PAUSE: Duration = Duration::from_millis(15);
const BUSY_RECORDS: usize = 24;

/// How often a task with waiting records reads the wall clock, which may jump.
const CLOCK_CHECK: Duration = Duration::from_millis(500);

/// The pause after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The partitions whose delayed records this node delivers.
#[derive(Debug)]
pub struct Delays {
    pub(super) replicas: Arc<Replicas>,
    pub(crate) drops: Arc<Drops>,
    shared: Arc<Shared>,
    pub(super) lanes: Mutex<HashMap<(TopicId, i32), Running>>,
}

#[derive(Debug)]
struct Shared {
    env: Env,
    node: Arc<Node>,
    steps: Semaphore,
    /// Apart from `steps`, so that long loads do not make other partitions late.
    loads: Semaphore,
}

#[derive(Debug)]
pub(super) struct Running {
    pub(super) lane: Arc<Lane>,
    /// Ends the task when it is dropped.
    _task: JoinSet<()>,
}

/// The state of the delivery task for one partition in one leader epoch.
#[derive(Debug)]
pub(super) struct Lane {
    shared: Arc<Shared>,
    pub(super) partition: Arc<Partition>,
    pub(super) epoch: LeaderEpoch,
    /// `None` while it is loaded.
    pub(super) schedule: Mutex<Option<Schedule>>,
    /// Notified when a move or a snapshot is wanted, or a request needs the schedule.
    pub(super) wanted: Notify,
    /// Held by the request that works on the schedule.
    pub(super) requests: Arc<tokio::sync::Mutex<()>>,
    /// When the next half record is due for a check.
    pub(super) next_check: AtomicI64,
}

impl Delays {
    pub(crate) fn new(replicas: Arc<Replicas>, drops: Arc<Drops>) -> Delays {
        let env = replicas.node.env.clone();
        let shared = Shared {
            env,
            node: replicas.node.clone(),
            steps: Semaphore::new(AT_ONCE),
            loads: Semaphore::new(AT_ONCE),
        };
        Delays { replicas, drops, shared: Arc::new(shared), lanes: Mutex::default() }
    }

    /// Starts a task for each partition of `topic` that this node now leads, and ends the tasks of partitions that it no longer leads.
    pub(crate) fn follow_leadership(&self, topic: &Topic) {
        if !topic.config().delivery_delay {
            return;
        }
        self.drop_resigned();
        for partition in
            topic.partitions().into_iter().filter(|it| it.is_leader() && !it.is_mirror())
        {
            self.lanes.lock().entry((topic.id, partition.id().index)).or_insert_with(|| {
                let lane = Arc::new(Lane {
                    shared: self.shared.clone(),
                    epoch: partition.leader_epoch(),
                    partition,
                    schedule: Mutex::default(),
                    wanted: Notify::new(),
                    requests: Arc::default(),
                    next_check: i64::MAX.into(),
                });
                let mut task = JoinSet::supervised(&self.shared.env.supervisor);
                task.spawn(lane.clone().run());
                Running { lane, _task: task }
            });
        }
    }

    /// Ends the tasks of partitions that were deleted or have a new leader epoch.
    pub(crate) fn drop_resigned(&self) {
        self.lanes.lock().retain(|_, running| running.lane.is_current());
    }

    /// Deletes all records below an offset, unless one of them still waits. `None` deletes all acknowledged records.
    /// Returns the new log start.
    pub fn delete_records(
        &self,
        partition: &Arc<Partition>,
        deletable: bool,
        before: Option<Offset>,
    ) -> Result<Offset, OffsetRefusal> {
        let earlier = partition.log_start();
        let check = |end| self.check_deletion(partition, end);
        let start = delete_records(&self.replicas.node, partition, deletable, before, check)?;
        if start > earlier {
            self.drops.note_request(partition, start);
        }
        Ok(start)
    }

    /// Ends all tasks.
    pub fn stop(&self) {
        self.lanes.lock().clear();
    }

    pub(super) fn lane(&self, partition: &Partition) -> Option<Arc<Lane>> {
        let id = partition.id();
        Some(self.lanes.lock().get(&(id.topic_id, id.index))?.lane.clone())
    }

    /// The offset below which no record waits for its delivery.
    pub(crate) fn floor(&self, partition: &Partition, log: &Log) -> Offset {
        // Records above the high watermark stay, because followers may still lack them.
        let high_watermark = partition.high_watermark();
        if !partition.delays_delivery() {
            return high_watermark;
        }
        if partition.is_mirror() {
            return partition.source_start().max(log.log_start()).min(high_watermark);
        }
        // A follower deletes only what its leader has deleted.
        let floor =
            self.lane(partition).and_then(|lane| Some(lane.schedule.lock().as_ref()?.floor()));
        floor.map_or(log.log_start(), |floor| floor.min(high_watermark))
    }

    /// The offsets that the partition's timers need. If they would keep a segment below `horizon`, a later call returns fewer.
    pub(crate) fn claims(
        &self,
        partition: &Arc<Partition>,
        log: &Log,
        horizon: Offset,
    ) -> OffsetSet {
        let mut claims = OffsetSet::from_iter([self.floor(partition, log)..Offset::MAX]);
        if partition.is_mirror() && partition.delays_delivery() {
            // After a failed read, everything stays claimed.
            for gap in Schedule::gaps_of_mirror(partition, log.log_start()).unwrap_or_default() {
                claims.remove(gap);
            }
        } else if let Some(lane) = self.lane(partition)
            && let Some(schedule) = lane.schedule.lock().as_mut()
        {
            for gap in schedule.gaps() {
                claims.remove(gap);
            }
            if schedule.plan_snapshot(horizon.min(log.active_segment())) {
                lane.wanted.notify_one();
            }
        }
        claims
    }

    /// The offset up to which records may be uploaded. Timers read only the disk, so waiting records move to the end of the log if they
    /// hold an upload back.
    pub(crate) fn upload_limit(
        &self,
        partition: &Partition,
        log: &Log,
    ) -> Result<Offset, LogError> {
        let floor = self.floor(partition, log);
        let image = self.replicas.node.image();
        let id = partition.id();
        // A replica that lacks the moved record could lose it in a recovery.
        let known = image.topic_by_id(id.topic_id).and_then(|topic| topic.partition(id.index));
        let may_move = known.is_some_and(metadata::PartitionImage::is_whole)
            && log.config().tiering.is_some_and(|tiering| tiering.is_uploading);

        if let Some(lane) = self.lane(partition).filter(|_| may_move) {
            let end = log.active_segment().max(log.expired(partition.high_watermark())?.0);
            let bytes = log.size_of_segments(floor..end);
            if lane.schedule.lock().as_mut().is_some_and(|schedule| schedule.plan_move(end, bytes))
            {
                lane.wanted.notify_one();
            }
        }
        Ok(floor)
    }

    /// Refuses to delete the records below `end` if a backup needs them, or one of them waits for its delivery.
    fn check_deletion(&self, partition: &Partition, end: Offset) -> Result<(), OffsetRefusal> {
        if self.replicas.holds_trims() {
            return Err(OffsetRefusal::Unavailable("a backup is being finished".to_owned()));
        }
        if !partition.delays_delivery() {
            return Ok(());
        }

        let lane = self.lane(partition).ok_or(PartitionError::EndUnknown)?;
        let mut schedule = lane.schedule.lock();
        let schedule = schedule.as_mut().ok_or(PartitionError::EndUnknown)?;
        schedule.catch_up().map_err(|_| PartitionError::Offline)?;
        match schedule.floor() {
            first if first < end => Err(OffsetRefusal::Undelivered { first }),
            _ => Ok(()),
        }
    }
}

impl Lane {
    pub(super) fn is_current(&self) -> bool {
        !self.partition.is_retired() && self.partition.leader_epoch() == self.epoch
    }

    fn now(&self) -> Timestamp {
        Timestamp(self.shared.env.clock.wall_ms())
    }

    /// Delivers the partition's delayed records until the leader epoch ends or the log fails. Reloads the schedule after other
    /// failures.
    async fn run(self: Arc<Lane>) {
        let mut last_error = String::new();
        // A partition without records needs no open log.
        while let Some((_, end)) = self.partition.at_rest().filter(|(start, end)| start == end) {
            let seen = [(self.partition.clone(), end)];
            tokio::select! {
                () = wait_for_more(&seen) => {}
                () = self.wanted.notified() => break,
            }
        }
        loop {
            let Err(error) = self.serve().await;
            if !self.is_current() || self.partition.fenced().is_some() {
                return;
            }

            if std::mem::replace(&mut last_error, error.to_string()) != last_error {
                let id = self.partition.id();
                tracing::warn!(
                    topic = %id.topic, partition = id.index, %error,
                    "cannot deliver delayed records; trying again"
                );
            }
            env::clock::sleep(RETRY_AFTER).await;
        }
    }

    /// Loads the schedule and follows it until something fails.
    async fn serve(self: &Arc<Lane>) -> Result<std::convert::Infallible, ScheduleError> {
        self.blocking(&self.shared.loads, Lane::load).await?;
        loop {
            let seen = [(self.partition.clone(), self.partition.high_watermark())];
            let (due, records) = self.blocking(&self.shared.steps, Lane::step).await?;
            env::clock::sleep(if records < BUSY_RECORDS { PAUSE } else { BUSY_PAUSE }).await;
            tokio::select! {
                () = wait_for_more(&seen) => {}
                () = self.wanted.notified() => {}
                () = self.sleep_until(due) => {}
            }
        }
    }

    fn load(&self) -> Result<(), ScheduleError> {
        // No request may append a note that the new schedule misses.
        *self.schedule.lock() = None;
        let schedule = Schedule::load(self.partition.clone(), self.epoch)?;
        *self.schedule.lock() = Some(schedule);
        Ok(())
    }

    /// Runs one step of the schedule. Returns when the next step is due, and how many delayed records this one has handled.
    fn step(&self) -> Result<(Option<Timestamp>, usize), ScheduleError> {
        let mut slot = self.schedule.lock();
        // After a failure, the schedule no longer matches the log and is not put back.
        let mut schedule = slot.take().ok_or(ScheduleError::Interrupted)?;
        let due = schedule.step(&self.shared.node, self.now())?;
        self.publish(&schedule);
        let records = std::mem::take(&mut schedule.handled);
        *slot = Some(schedule);
        Ok((due, records))
    }

    /// Stores in `next_check` when the schedule's next half record is due for a check.
    pub(super) fn publish(&self, schedule: &Schedule) {
        let next = schedule.timers.pending.next_check();
        self.next_check.store(next.map_or(i64::MAX, |key| key.due.0), Ordering::Relaxed);
    }

    async fn blocking<T: Send + 'static>(
        self: &Arc<Lane>,
        permits: &Semaphore,
        work: fn(&Lane) -> Result<T, ScheduleError>,
    ) -> Result<T, ScheduleError> {
        let _permit = permits.acquire().await;
        let lane = self.clone();
        env::blocking(move || work(&lane)).await.map_err(|_| ScheduleError::Interrupted)?
    }

    async fn sleep_until(&self, due: Option<Timestamp>) {
        let Some(due) = due else { return std::future::pending().await };
        while let Ok(left @ 1..) = u64::try_from(due.ms_since(self.now())) {
            env::clock::sleep(Duration::from_millis(left).min(CLOCK_CHECK)).await;
        }
    }
}
