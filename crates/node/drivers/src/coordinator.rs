//! Drives state machines over the partitions of an internal topic.
//!
//! Each partition that this broker leads is a shard: a state machine, its parked requests, and the end
//! offset of its records. The machine handles a request under the shard's lock, and its records are
//! appended inline as one batch. The reply waits until that batch is acknowledged, so that no client sees
//! what a crash could undo. The lock is held for the machine and the page-cache write, and never while
//! waiting.

mod batches;
mod leadership;
mod load;
mod machine;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use env::Env;
use log::{Marker, Origin, Verification};
use metadata::{Image, Quorum};
use parking_lot::{Mutex, RwLock};
use records::{BatchBuilder, Codec, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use replication::{AppendRefusal, Appended, Partition, Unacknowledged};
use tokio::sync::{Notify, mpsc, oneshot};

pub use coordinators::accounts::Accounts;
pub use coordinators::{CoordinatorRecord, Token, partition_for};

pub use self::machine::{Machine, Step, Unavailable};
pub use crate::accounts::NodeAccounts;
pub use crate::positions::fresh_recovery;
use replicas::append::acknowledged;

/// How long timers wait while their partition cannot take records.
const ROOM_PAUSE: Duration = Duration::from_millis(200);

/// All shards that this broker coordinates.
#[derive(Debug)]
pub struct Coordinator<M: Machine> {
    env: Env,
    config: M::Config,
    /// How long a reply waits for other replicas.
    commit_timeout: Duration,
    quorum: Quorum,
    shards: RwLock<BTreeMap<i32, Arc<Shard<M>>>>,
    partition_count: RwLock<Option<u32>>,
    /// Notified when a deadline may be earlier than before.
    sooner: Notify,
    /// Notified when the leadership has changed.
    led: Notify,
    tasks: mpsc::UnboundedSender<DueTask<M::Task>>,
}

/// A task of a machine.
#[derive(Debug)]
pub struct DueTask<T> {
    /// The partition of the machine.
    pub shard: i32,
    /// The leader epoch in which this broker coordinates the shard.
    pub epoch: LeaderEpoch,
    /// The task begins once everything below this offset of the partition is acknowledged. If that never happens, the shard that
    /// replays the partition next issues the task again.
    pub after: Offset,
    /// What has to be done.
    pub task: T,
}

/// One partition of the topic.
#[derive(Debug)]
pub struct Shard<M: Machine> {
    partition: Arc<Partition>,
    /// The leader epoch in which this broker coordinates the shard.
    epoch: LeaderEpoch,
    state: Mutex<State<M>>,
}

#[derive(Debug)]
struct State<M: Machine> {
    /// `None` while the partition is replayed.
    machine: Option<M>,
    parked: HashMap<Token, oneshot::Sender<Answer<M::Reply>>>,
    token_next: u64,
    /// The log refused records of the machine, so the shard has to be replayed.
    stale: bool,
    /// The end offset of the shard's records.
    appended: Offset,
    deadline: Option<Duration>,
    /// Another broker coordinates the shard now.
    resigned: bool,
}

/// A reply, and the high watermark at which it may be sent.
type Answer<R> = (R, Offset);

impl<M: Machine> Default for State<M> {
    fn default() -> State<M> {
        State {
            machine: None,
            parked: HashMap::new(),
            token_next: 0,
            stale: false,
            appended: Offset::ZERO,
            deadline: None,
            resigned: false,
        }
    }
}

impl<M: Machine> Coordinator<M> {
    /// Tasks of the machines are sent to `tasks`.
    pub fn new(
        env: Env,
        config: M::Config,
        commit_timeout: Duration,
        quorum: Quorum,
        tasks: mpsc::UnboundedSender<DueTask<M::Task>>,
    ) -> Coordinator<M> {
        Coordinator {
            env,
            config,
            commit_timeout,
            quorum,
            shards: RwLock::default(),
            partition_count: RwLock::default(),
            sooner: Notify::new(),
            led: Notify::new(),
            tasks,
        }
    }

    /// `None` if the topic does not exist yet.
    pub fn partition_count(&self) -> Option<u32> {
        *self.partition_count.read()
    }

    /// The partition that holds a key; `None` if the topic does not exist yet.
    pub fn partition_of(&self, key: &str) -> Option<i32> {
        let count = self.partition_count()?;
        i32::try_from(coordinators::partition_for(key, count)).ok()
    }

    /// The shard that holds a key, if this broker coordinates it.
    pub(crate) fn shard_of(&self, key: &str) -> Option<Arc<Shard<M>>> {
        self.shard(self.partition_of(key)?)
    }

    /// The shard of a partition, if this broker coordinates it.
    pub fn shard(&self, partition: i32) -> Option<Arc<Shard<M>>> {
        self.shards.read().get(&partition).cloned()
    }

    /// All shards that this broker coordinates.
    pub fn shards(&self) -> Vec<Arc<Shard<M>>> {
        self.shards.read().values().cloned().collect()
    }

    /// The shards that the metadata on this node still gives to this broker.
    pub fn led_shards(&self) -> Vec<Arc<Shard<M>>> {
        let image = self.quorum.image();
        self.shards.read().values().filter(|shard| !shard.has_ended_in(&image)).cloned().collect()
    }

    /// Passes a request to a shard. Waits for the reply and for stable storage. `verification` is needed for
    /// the first records of a transaction.
    #[env::boxed]
    pub async fn ask(
        &self,
        shard: &Arc<Shard<M>>,
        request: M::Request,
        verification: Option<Verification>,
    ) -> M::Reply {
        if self.quorum.is_cut_off() {
            return M::refuse(&request, Unavailable::NotCoordinator);
        }

        // Refuse early what the log would refuse, because the whole shard has to be replayed after a refused append.
        if M::may_write(&request)
            && (shard.partition.lacks_replicas() || !M::has_room(&shard.partition, Some(&request)))
        {
            return M::refuse(&request, Unavailable::NotAvailable);
        }

        // The machine consumes the request, so this builds the refusal in advance.
        let refusal_if_replaced =
            (!self.is_current(shard)).then(|| M::refuse(&request, Unavailable::NotCoordinator));

        let has_records;
        let waiting = {
            let mut state = shard.state.lock();
            // Checked under the lock, because the machine cannot take back what the log refuses.
            if let Some((producer, epoch)) = M::transaction(&request)
                && shard.partition.check_transaction(producer, epoch, verification).is_err()
            {
                return M::refuse(&request, Unavailable::NotAvailable);
            }

            let token = Token(state.token_next);
            state.token_next += 1;
            let resigned = state.resigned;
            let Some(machine) = state.machine.as_mut() else {
                let why = if resigned { Unavailable::NotCoordinator } else { Unavailable::Loading };
                return M::refuse(&request, why);
            };

            let (now, wall) = self.now_for(machine);
            let step = machine.take(now, wall, token, request);
            has_records = !step.records.is_empty();
            self.carry_out(shard, &mut state, step, Some(token), verification)
        };

        let is_write = has_records && waiting.is_ok();
        let answered = match waiting {
            Ok(answer) => Ok(answer),
            Err(parked) => parked.await,
        };
        let Ok((reply, visible_at)) = answered else {
            // The broker is stopping, and will end the connection.
            return std::future::pending().await;
        };

        // A write needs no such check, because a coordinator that was replaced cannot commit it.
        if let Some(refusal) = refusal_if_replaced
            && !is_write
            && !self.confirm(shard).await
        {
            return refusal;
        }

        match self.committed(shard, visible_at).await {
            Ok(()) => reply,
            Err(why) => M::replace(reply, why),
        }
    }

    /// Whether no other node has taken over the shard. Waits if this node has heard of metadata that it lacks. A node that is cut off
    /// hears of nothing, so the caller has to check that too.
    pub async fn confirm(&self, shard: &Shard<M>) -> bool {
        self.is_current(shard)
            || env::clock::timeout(self.commit_timeout, self.quorum.announced_image())
                .await
                .is_some_and(|image| !shard.has_ended_in(&image))
    }

    /// Whether the node has all metadata that it has heard of, and that metadata leaves the shard here.
    #[must_use]
    pub fn is_current(&self, shard: &Shard<M>) -> bool {
        self.quorum.current_image().is_some_and(|image| !shard.has_ended_in(&image))
    }

    /// Waits until all records of the shard below an offset are acknowledged.
    async fn committed(&self, shard: &Shard<M>, offset: Offset) -> Result<(), Unavailable> {
        let stored = acknowledged(&shard.partition, offset, shard.epoch);
        match env::clock::timeout(self.commit_timeout, stored).await {
            // Another node may coordinate the shard by now, and know newer state. Checked last, because this
            // process may have been frozen meanwhile.
            Some(Ok(())) if self.quorum.is_cut_off() => Err(Unavailable::NotCoordinator),
            Some(Ok(())) => Ok(()),
            Some(Err(Unacknowledged::NotLeader)) => Err(Unavailable::NotCoordinator),
            Some(Err(_)) | None => Err(Unavailable::NotAvailable),
        }
    }

    /// Changes a machine without a client's request. Does nothing while the shard is replayed.
    pub fn change(
        &self,
        shard: &Arc<Shard<M>>,
        change: impl FnOnce(&mut M, Duration, Timestamp) -> Step<M>,
    ) {
        let mut state = shard.state.lock();
        if let Some(machine) = state.machine.as_mut() {
            let (now, wall) = self.now_for(machine);
            let step = change(machine, now, wall);
            let _ = self.carry_out(shard, &mut state, step, None, None);
        }
    }

    /// Writes a transaction's end marker to the shard's partition and tells the machine. `None` if the shard
    /// is still being replayed.
    pub(crate) fn write_marker(
        &self,
        shard: &Shard<M>,
        marker: &Marker,
    ) -> Option<Result<Appended, AppendRefusal>> {
        let mut state = shard.state.lock();
        state.machine.as_ref()?;
        let appended = shard.partition.append_marker(marker);
        if let (Ok(appended), Some(machine)) = (&appended, state.machine.as_mut()) {
            machine.end_transaction(marker.producer_id, marker.committed);
            state.appended = state.appended.max(appended.acknowledged_at);
        }
        Some(appended)
    }

    /// Appends the records of a step, sends its tasks, and releases the replies to parked requests. Returns the reply to the request
    /// `current`, or a receiver for that reply if the machine has parked the request.
    fn carry_out(
        &self,
        shard: &Arc<Shard<M>>,
        state: &mut State<M>,
        mut step: Step<M>,
        current: Option<Token>,
        verification: Option<Verification>,
    ) -> Result<Answer<M::Reply>, oneshot::Receiver<Answer<M::Reply>>> {
        let visible_at = if step.records.is_empty() {
            if step.barrier { state.appended } else { Offset::ZERO }
        } else {
            match self.append(shard, &step.records, step.transaction, verification) {
                Ok(end) => {
                    state.appended = end;
                    end
                }
                Err(error) => {
                    // Happens whenever too few replicas are in sync. Clients try again.
                    tracing::warn!(
                        topic = M::TOPIC,
                        partition = shard.partition.id().index,
                        error,
                        "records of a coordinator were not appended"
                    );
                    self.fail(state, &mut step);
                    Offset::ZERO
                }
            }
        };

        for task in std::mem::take(&mut step.tasks) {
            let epoch = shard.epoch;
            let shard = shard.partition.id().index;
            // Fails if the broker is stopping.
            let _ = self.tasks.send(DueTask { shard, epoch, after: visible_at, task });
        }

        let current_reply = current.and_then(|current| {
            let at = step.replies.iter().position(|(token, _)| *token == current)?;
            Some(step.replies.swap_remove(at).1)
        });
        state.release(step.replies, visible_at);

        let deadline = state.machine.as_ref().and_then(M::deadline);
        if deadline.is_some_and(|new| state.deadline.is_none_or(|known| new < known)) {
            self.sooner.notify_one();
        }

        state.deadline = deadline;
        match (current_reply, current) {
            (Some(reply), _) => Ok((reply, visible_at)),
            (None, current) => {
                let (sender, receiver) = oneshot::channel();
                if let Some(current) = current {
                    state.parked.insert(current, sender);
                }
                Err(receiver)
            }
        }
    }

    /// Appends the records of one step to the shard's partition. Returns the high watermark at which they are acknowledged.
    fn append(
        &self,
        shard: &Shard<M>,
        records: &[CoordinatorRecord],
        transaction: Option<(ProducerId, ProducerEpoch)>,
        verification: Option<Verification>,
    ) -> Result<Offset, String> {
        let (_, wall) = self.now();
        // Records that are all tombstones are accepted on a full disk as well.
        let is_removal = records.iter().all(|record| record.value.is_none());
        let origin = match verification {
            Some(verification) if transaction.is_some() => Origin::TransactionOffsets(verification),
            _ if is_removal => Origin::Internal,
            _ => Origin::Coordinator,
        };

        let mut end = Offset::ZERO;
        // Every prefix of the records can be replayed, so a large change may take several batches.
        for records in batches::split(records, M::HAS_FULL_RECORDS, M::belong_together) {
            let mut batch = BatchBuilder::new(Codec::None);
            if let Some((producer, epoch)) = transaction {
                // As in Kafka. The log does not check the sequence numbers of coordinators.
                batch = batch.producer(producer, epoch, 0).transactional();
            }

            for record in records {
                batch.push(wall, Some(&record.key), record.value.as_deref(), &[]);
            }

            let batch = batch.build().map_err(|error| error.to_string())?;
            let appended = shard.partition.append(&batch, origin, shard.partition.min_in_sync());
            end = appended.map_err(|error| error.to_string())?.acknowledged_at;
        }
        Ok(end)
    }

    /// Handles a failed append: all clients have to retry, and the shard is replayed from the log. If the
    /// log is fenced, the shard stays closed until a restart.
    fn fail(&self, state: &mut State<M>, step: &mut Step<M>) {
        step.tasks.clear();
        let replies = std::mem::take(&mut step.replies).into_iter();
        let refuse = |(token, reply)| (token, M::replace(reply, Unavailable::NotAvailable));
        step.replies.extend(replies.map(refuse));
        state.stale = true;
        self.sooner.notify_one();
        if let Some(mut machine) = state.machine.take() {
            step.replies.extend(machine.end(Unavailable::NotAvailable));
        }
    }

    /// Runs the timers of all shards, as long as the broker runs.
    pub async fn keep_time(self: Arc<Self>) {
        loop {
            self.replay_stale();
            let due = {
                let shards = self.shards.read();
                shards.values().filter_map(|shard| shard.state.lock().deadline).min()
            };
            let now = self.env.clock.monotonic();

            match due {
                Some(due) if due <= now => self.tick(now),
                Some(due) => {
                    let _ = env::clock::timeout(due - now, self.sooner.notified()).await;
                }
                None => self.sooner.notified().await,
            }
        }
    }

    /// Runs the timers of each shard whose deadline has passed. Postpones those of a shard whose partition has no room.
    fn tick(&self, now: Duration) {
        for shard in self.shards() {
            let mut state = shard.state.lock();
            if state.deadline.is_none_or(|deadline| deadline > now) {
                continue;
            }

            let (now, _) = self.now();
            match state.machine.as_mut() {
                Some(_) if !M::has_room(&shard.partition, None) => {
                    state.deadline = Some(now + ROOM_PAUSE);
                }
                Some(machine) => {
                    let (now, wall) = self.now_for(machine);
                    let step = machine.run_timers(now, wall);
                    let _ = self.carry_out(&shard, &mut state, step, None, None);
                }
                None => state.deadline = None,
            }
        }
    }

    /// Returns the monotonic and the wall time, after telling the machine how uncertain the wall time is.
    fn now_for(&self, machine: &mut M) -> (Duration, Timestamp) {
        machine.doubt_time(self.quorum.time_doubt_ms());
        self.now()
    }

    fn now(&self) -> (Duration, Timestamp) {
        (self.env.clock.monotonic(), Timestamp(self.env.clock.wall_ms()))
    }
}

impl<M: Machine> Shard<M> {
    /// The partition.
    pub fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    /// The leader epoch in which this broker coordinates the shard.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The number of its partition.
    #[must_use]
    pub fn number(&self) -> i32 {
        self.partition.id().index
    }

    /// Calls `look` with the machine, unless the shard is being replayed.
    pub fn look(&self, look: impl FnOnce(&M)) {
        if let Some(machine) = &self.state.lock().machine {
            look(machine);
        }
    }

    /// Enters the claims of the machine's readers, unless the shard is being replayed.
    pub(crate) fn report_claims(&self, report: &mut crate::claims::ClaimsReport) {
        let state = self.state.lock();
        if let Some(machine) = &state.machine {
            machine.report_claims(report);
            let copied_end = M::COPIES_RECORDS.then_some(state.appended);
            report.cover(self.partition.clone(), self.epoch, copied_end);
        }
    }

    /// Whether the partition has a later leader epoch in the metadata. The replica may not have its new role yet.
    fn has_ended_in(&self, image: &Image) -> bool {
        let id = self.partition.id();
        let partition = image.topic_by_id(id.topic_id).and_then(|topic| topic.partition(id.index));
        partition.is_none_or(|partition| partition.leader_epoch > self.epoch)
    }
}

impl<M: Machine> State<M> {
    /// Sends each reply to its parked request, with the high watermark that the request has to wait for.
    fn release(&mut self, replies: Vec<(Token, M::Reply)>, visible_at: Offset) {
        for (token, reply) in replies {
            if let Some(parked) = self.parked.remove(&token) {
                // Fails if the connection was closed.
                let _ = parked.send((reply, visible_at));
            }
        }
    }
}
