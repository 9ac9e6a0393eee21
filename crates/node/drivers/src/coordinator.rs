//! Drives state machines over the partitions of an internal topic.
//!
//! Each partition that this broker leads is a shard: a state machine, its parked requests, and the
//! end offset of its records. The machine handles a request under the shard's lock, and its records
//! are appended inline as one batch. The reply waits until that batch is acknowledged, so that no
//! client sees what a crash could undo. The lock is held for the machine and the page-cache write,
//! and never while waiting.

mod batches;
mod leadership;
mod load;
mod machine;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use env::Env;
use log::{AppendOrigin, TransactionMarker, VerificationGuard};
use metadata::{Image, Quorum};
use parking_lot::{Mutex, RwLock};
use records::{BatchBuilder, Codec, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use replication::{AckError, AppendedBatches, Partition, PartitionAppendError};
use tokio::sync::{Notify, mpsc, oneshot};

pub use coordinators::accounts::Accounts;
pub use coordinators::{CoordinatorRecord, RequestToken, partition_for};

use self::batches::LargeRecord;
pub use self::machine::{Machine, ShardError, Step};
pub use crate::accounts::NodeAccounts;
pub use crate::elections::unhandled_unclean_election;
use replicas::append::wait_for_acks;

/// How long timers wait while their partition cannot take records.
const NO_CAPACITY_PAUSE: Duration = Duration::from_millis(200);

/// Runs the state machines of one internal topic: one for each partition that this broker leads,
/// which is called a shard.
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
    timer_wakeup: Notify,
    /// Notified when the leadership has changed.
    leadership_changed: Notify,
    tasks: mpsc::UnboundedSender<DueTask<M::Task>>,
}

/// A task of a machine.
#[derive(Debug)]
pub struct DueTask<T> {
    /// The partition of the machine.
    pub shard: i32,
    /// The leader epoch in which this broker coordinates the shard.
    pub epoch: LeaderEpoch,
    /// The task begins once everything below this offset of the partition is acknowledged. If that
    /// never happens, the shard that replays the partition next issues the task again.
    pub after_offset: Offset,
    /// What has to be done.
    pub task: T,
}

/// One partition of the internal topic that this broker leads, with its state machine.
#[derive(Debug)]
pub struct Shard<M: Machine> {
    partition: Arc<Partition>,
    /// The leader epoch in which this broker coordinates the shard.
    epoch: LeaderEpoch,
    state: Mutex<ShardState<M>>,
}

#[derive(Debug)]
struct ShardState<M: Machine> {
    /// `None` while the partition is replayed.
    machine: Option<M>,
    /// The requests that the machine will reply to later, such as a JoinGroup during a rebalance.
    parked_requests: HashMap<RequestToken, oneshot::Sender<PendingReply<M::Reply>>>,
    next_token: u64,
    /// The log rejected records of the machine, so the shard has to be replayed.
    needs_reload: bool,
    /// The end offset of the shard's records.
    end_offset: Offset,
    deadline: Option<Duration>,
    /// Another broker coordinates the shard now.
    has_resigned: bool,
}

/// A reply, and the high watermark at which it may be sent.
type PendingReply<R> = (R, Offset);

/// What has become of a request after its machine has handled it.
enum RequestState<R> {
    Replied(PendingReply<R>),
    /// The machine will reply later, through this channel.
    Parked(oneshot::Receiver<PendingReply<R>>),
}

impl<M: Machine> Default for ShardState<M> {
    fn default() -> ShardState<M> {
        ShardState {
            machine: None,
            parked_requests: HashMap::new(),
            next_token: 0,
            needs_reload: false,
            end_offset: Offset::ZERO,
            deadline: None,
            has_resigned: false,
        }
    }
}

impl<M: Machine> Coordinator<M> {
    /// Creates a coordinator that leads no partition of its internal topic yet. It will run one
    /// state machine (a shard) for each, created from `config`. Their follow-up work is sent to
    /// `tasks`. A reply waits up to `commit_timeout` for replication.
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
            timer_wakeup: Notify::new(),
            leadership_changed: Notify::new(),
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
    pub fn leader_shards(&self) -> Vec<Arc<Shard<M>>> {
        let image = self.quorum.image();
        self.shards
            .read()
            .values()
            .filter(|shard| !shard.is_superseded_in(&image))
            .cloned()
            .collect()
    }

    /// Passes a request to the state machine of a shard (a partition of the internal topic), and
    /// appends the resulting records. Returns the reply once those are committed, or an error reply
    /// if this broker cannot coordinate the shard now.
    ///
    /// `verification` proves that the partition belongs to the producer's transaction, which the
    /// first records of a transaction need.
    #[env::boxed]
    pub async fn submit(
        &self,
        shard: &Arc<Shard<M>>,
        request: M::Request,
        verification: Option<VerificationGuard>,
    ) -> M::Reply {
        if self.quorum.has_lost_contact() {
            // Without contact to the quorum, this broker may have been replaced unawares.
            return M::reject_request(&request, ShardError::NotCoordinator);
        }

        // Rejects early what the log would reject, because the whole shard has to be replayed after
        // a failed append.
        if M::may_write(&request)
            && (shard.partition.is_under_min_isr()
                || !M::has_capacity(&shard.partition, Some(&request)))
        {
            return M::reject_request(&request, ShardError::NotAvailable);
        }

        // If this broker's metadata may be outdated, the reply may have to be an error. The machine
        // consumes the request, so this builds that error in advance.
        let error_if_replaced = (!self.is_confirmed_leader(shard))
            .then(|| M::reject_request(&request, ShardError::NotCoordinator));

        let has_records;
        let request_state = {
            let mut state = shard.state.lock();
            // Checked under the lock, because the machine cannot take back what the log rejects.
            if let Some((producer, epoch)) = M::transaction_of(&request)
                && shard
                    .partition
                    .check_transaction(producer, epoch, verification)
                    .is_err()
            {
                return M::reject_request(&request, ShardError::NotAvailable);
            }

            let token = RequestToken(state.next_token);
            state.next_token += 1;
            let has_resigned = state.has_resigned;
            let Some(machine) = state.machine.as_mut() else {
                let error = if has_resigned {
                    ShardError::NotCoordinator
                } else {
                    ShardError::Loading
                };
                return M::reject_request(&request, error);
            };

            let (now, wall_time) = self.read_clocks_for(machine);
            let step = machine.handle_request(now, wall_time, token, request);
            has_records = !step.records.is_empty();
            self.apply_step(shard, &mut state, step, Some(token), verification)
        };

        let is_write = has_records && matches!(request_state, RequestState::Replied(_));
        let pending = match request_state {
            RequestState::Replied(pending_reply) => Ok(pending_reply),
            RequestState::Parked(receiver) => receiver.await,
        };
        let Ok((reply, required_offset)) = pending else {
            // The broker is stopping, and will end the connection.
            return std::future::pending().await;
        };

        // A write needs no such check, because a coordinator that was replaced cannot commit it.
        if let Some(error_reply) = error_if_replaced
            && !is_write
            && !self.confirm_leadership(shard).await
        {
            return error_reply;
        }

        match self.await_commit(shard, required_offset).await {
            Ok(()) => reply,
            Err(error) => M::fail_reply(reply, error),
        }
    }

    /// Whether this broker still leads the shard's partition. If the node has heard of newer
    /// metadata, waits for that first. A node without contact to the quorum hears of nothing, so
    /// the caller has to check that too.
    pub async fn confirm_leadership(&self, shard: &Shard<M>) -> bool {
        self.is_confirmed_leader(shard)
            || env::clock::timeout(self.commit_timeout, self.quorum.announced_image())
                .await
                .is_some_and(|image| !shard.is_superseded_in(&image))
    }

    /// Whether the node has all metadata that it has heard of, and still leads the shard's
    /// partition according to it.
    #[must_use]
    pub fn is_confirmed_leader(&self, shard: &Shard<M>) -> bool {
        self.quorum
            .current_image()
            .is_some_and(|image| !shard.is_superseded_in(&image))
    }

    /// Waits until all records of the shard's partition below `offset` are acknowledged by its
    /// replicas. Fails after the commit timeout, or if this broker may no longer be the
    /// coordinator.
    async fn await_commit(&self, shard: &Shard<M>, offset: Offset) -> Result<(), ShardError> {
        let acknowledgement = wait_for_acks(&shard.partition, offset, shard.epoch);
        match env::clock::timeout(self.commit_timeout, acknowledgement).await {
            // Another node may coordinate the shard by now, and know newer state. Checked last,
            // because this process may have been frozen meanwhile.
            Some(Ok(())) if self.quorum.has_lost_contact() => Err(ShardError::NotCoordinator),
            Some(Ok(())) => Ok(()),
            Some(Err(AckError::NotLeader)) => Err(ShardError::NotCoordinator),
            Some(Err(_)) | None => Err(ShardError::NotAvailable),
        }
    }

    /// Changes a shard's state machine without a client's request, and appends the resulting
    /// records. `change` also gets the monotonic and the wall time. Does nothing while the shard is
    /// loading.
    pub fn update_machine(
        &self,
        shard: &Arc<Shard<M>>,
        change: impl FnOnce(&mut M, Duration, Timestamp) -> Step<M>,
    ) {
        let mut state = shard.state.lock();
        if let Some(machine) = state.machine.as_mut() {
            let (now, wall_time) = self.read_clocks_for(machine);
            let step = change(machine, now, wall_time);
            self.apply_step(shard, &mut state, step, None, None);
        }
    }

    /// Writes a transaction's commit or abort marker to the shard's partition, and tells its state
    /// machine the outcome. `None` if the shard is still loading.
    pub(crate) fn write_marker(
        &self,
        shard: &Shard<M>,
        marker: &TransactionMarker,
    ) -> Option<Result<AppendedBatches, PartitionAppendError>> {
        let mut state = shard.state.lock();
        // The machine has to learn the outcome, so nothing is appended without one.
        state.machine.as_ref()?;
        let appended = shard.partition.append_marker(marker);
        if let (Ok(appended), Some(machine)) = (&appended, state.machine.as_mut()) {
            machine.end_transaction(marker.producer_id, marker.committed);
            state.end_offset = state.end_offset.max(appended.end_offset);
        }
        Some(appended)
    }

    /// Carries out what a state machine has decided in one step: appends its records, sends its
    /// follow-up tasks, and passes its replies to the requests that wait for them. Also updates the
    /// shard's timer.
    ///
    /// `request_token` identifies the request that caused the step, if any. The result has that
    /// request's reply, or a channel on which it will arrive.
    fn apply_step(
        &self,
        shard: &Arc<Shard<M>>,
        state: &mut ShardState<M>,
        mut step: Step<M>,
        request_token: Option<RequestToken>,
        verification: Option<VerificationGuard>,
    ) -> RequestState<M::Reply> {
        // Replies and tasks have to wait until the high watermark reaches this offset.
        let required_offset = if step.records.is_empty() {
            if step.awaits_earlier_appends {
                state.end_offset
            } else {
                Offset::ZERO
            }
        } else {
            match self.append_records(shard, &step.records, step.transaction, verification) {
                Ok(end) => {
                    state.end_offset = end;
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
                    self.handle_failed_append(state, &mut step);
                    // The replies are errors now, so they wait for nothing.
                    Offset::ZERO
                }
            }
        };

        for task in std::mem::take(&mut step.tasks) {
            let epoch = shard.epoch;
            let shard = shard.partition.id().index;
            // Fails if the broker is stopping.
            let _ = self.tasks.send(DueTask {
                shard,
                epoch,
                after_offset: required_offset,
                task,
            });
        }

        let request_reply = request_token.and_then(|request_token| {
            let index = step
                .replies
                .iter()
                .position(|(token, _)| *token == request_token)?;
            let (_, reply) = step.replies.swap_remove(index);
            Some(reply)
        });
        state.send_parked_replies(step.replies, required_offset);

        let deadline = state.machine.as_ref().and_then(M::deadline);
        if deadline.is_some_and(|new| state.deadline.is_none_or(|old| new < old)) {
            self.timer_wakeup.notify_one();
        }

        state.deadline = deadline;
        if let Some(reply) = request_reply {
            return RequestState::Replied((reply, required_offset));
        }
        // Without a request, the caller ignores this channel.
        let (sender, receiver) = oneshot::channel();
        if let Some(request_token) = request_token {
            state.parked_requests.insert(request_token, sender);
        }
        RequestState::Parked(receiver)
    }

    /// Appends a state machine's records to the shard's partition, as part of `transaction` if
    /// there is one. Returns the high watermark at which they are acknowledged.
    fn append_records(
        &self,
        shard: &Shard<M>,
        records: &[CoordinatorRecord],
        transaction: Option<(ProducerId, ProducerEpoch)>,
        verification: Option<VerificationGuard>,
    ) -> Result<Offset, String> {
        let (_, wall_time) = self.read_clocks();
        // Records that are all tombstones are accepted on a full disk as well.
        let only_tombstones = records.iter().all(|record| record.value.is_none());
        let origin = match verification {
            Some(verification) if transaction.is_some() => {
                AppendOrigin::TransactionOffsets(verification)
            }
            _ if only_tombstones => AppendOrigin::Internal,
            _ => AppendOrigin::Coordinator,
        };

        let mut end = Offset::ZERO;
        let large_record = if M::HAS_LARGE_RECORDS {
            LargeRecord::BeginsBatch
        } else {
            LargeRecord::JoinsBatch
        };
        // Every prefix of the records can be replayed, so a large change may take several batches.
        for records in batches::split_into_batches(records, large_record, M::must_share_batch) {
            let mut batch = BatchBuilder::new(Codec::None);
            if let Some((producer, epoch)) = transaction {
                // Sequence number 0, as in Kafka. The log does not check the sequence numbers of
                // coordinators.
                batch = batch.producer(producer, epoch, 0).transactional();
            }

            for record in records {
                batch.push(wall_time, Some(&record.key), record.value.as_deref(), &[]);
            }

            let batch = batch.build().map_err(|error| error.to_string())?;
            let appended = shard
                .partition
                .append(&batch, origin, shard.partition.min_in_sync());
            end = appended.map_err(|error| error.to_string())?.end_offset;
        }
        Ok(end)
    }

    /// Handles a failed append, after which the state machine is ahead of its log. Drops the
    /// machine, turns all its replies into retriable errors, and has the shard replayed from the
    /// log. If the log is fenced, the shard stays closed until a restart.
    fn handle_failed_append(&self, state: &mut ShardState<M>, step: &mut Step<M>) {
        step.tasks.clear();
        let replies = std::mem::take(&mut step.replies).into_iter();
        let into_error = |(token, reply)| (token, M::fail_reply(reply, ShardError::NotAvailable));
        step.replies.extend(replies.map(into_error));
        state.needs_reload = true;
        self.timer_wakeup.notify_one();
        if let Some(mut machine) = state.machine.take() {
            step.replies
                .extend(machine.shut_down(ShardError::NotAvailable));
        }
    }

    /// Runs the timers of all shards' state machines, and reloads the shards whose append has
    /// failed, as long as the broker runs.
    pub async fn run_timer_loop(self: Arc<Self>) {
        loop {
            self.reload_failed_shards();
            let deadline = {
                let shards = self.shards.read();
                shards
                    .values()
                    .filter_map(|shard| shard.state.lock().deadline)
                    .min()
            };
            let now = self.env.clock.monotonic();

            match deadline {
                Some(deadline) if deadline <= now => self.run_due_timers(now),
                Some(deadline) => {
                    let _ = env::clock::timeout(deadline - now, self.timer_wakeup.notified()).await;
                }
                None => self.timer_wakeup.notified().await,
            }
        }
    }

    /// Runs the timers of each coordinator state machine whose deadline has passed. Postpones them
    /// if its partition could not take the records that they may write, because a rejected append
    /// forces a replay.
    fn run_due_timers(&self, now: Duration) {
        for shard in self.shards() {
            let mut state = shard.state.lock();
            if state.deadline.is_none_or(|deadline| deadline > now) {
                continue;
            }

            let (now, _) = self.read_clocks();
            match state.machine.as_mut() {
                Some(_) if !M::has_capacity(&shard.partition, None) => {
                    state.deadline = Some(now + NO_CAPACITY_PAUSE);
                }
                Some(machine) => {
                    let (now, wall_time) = self.read_clocks_for(machine);
                    let step = machine.run_timers(now, wall_time);
                    self.apply_step(&shard, &mut state, step, None, None);
                }
                // The shard is loading, and gets a new deadline afterwards.
                None => state.deadline = None,
            }
        }
    }

    /// Returns the monotonic and the wall time, after telling the machine how uncertain the wall
    /// time is.
    fn read_clocks_for(&self, machine: &mut M) -> (Duration, Timestamp) {
        machine.set_clock_uncertainty(self.quorum.time_uncertainty_ms());
        self.read_clocks()
    }

    fn read_clocks(&self) -> (Duration, Timestamp) {
        (
            self.env.clock.monotonic(),
            Timestamp(self.env.clock.wall_ms()),
        )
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

    /// The index of its partition.
    #[must_use]
    pub fn partition_index(&self) -> i32 {
        self.partition.id().index
    }

    /// Calls `read` with the state machine, unless the shard is loading.
    pub fn with_machine(&self, read: impl FnOnce(&M)) {
        if let Some(machine) = &self.state.lock().machine {
            read(machine);
        }
    }

    /// Adds to `report` the offsets that retention has to keep, because a reader has not finished
    /// them (its claims). The readers are the groups, queues or MQTT sessions of this coordinator
    /// partition. Does nothing while its state is loading.
    pub(crate) fn report_claims(&self, report: &mut crate::claims::ClaimsReport) {
        let state = self.state.lock();
        if let Some(machine) = &state.machine {
            machine.report_claims(report);
            // MQTT's state machine copies records into its own log. It needs the originals until
            // that log is acknowledged up to here.
            let copied_end = M::COPIES_RECORDS.then_some(state.end_offset);
            report.mark_shard_reported(self.partition.clone(), self.epoch, copied_end);
        }
    }

    /// Whether the metadata shows that the shard's partition is deleted, or has a later leader
    /// epoch. The local replica may not have its new role yet.
    fn is_superseded_in(&self, image: &Image) -> bool {
        let id = self.partition.id();
        let partition = image
            .topic_by_id(id.topic_id)
            .and_then(|topic| topic.partition(id.index));
        partition.is_none_or(|partition| partition.leader_epoch > self.epoch)
    }
}

impl<M: Machine> ShardState<M> {
    /// Sends each reply to the request that waits for it, with the high watermark that has to be
    /// reached before the client gets it.
    fn send_parked_replies(
        &mut self,
        replies: Vec<(RequestToken, M::Reply)>,
        required_offset: Offset,
    ) {
        for (token, reply) in replies {
            if let Some(sender) = self.parked_requests.remove(&token) {
                // Fails if the connection was closed.
                let _ = sender.send((reply, required_offset));
            }
        }
    }
}
