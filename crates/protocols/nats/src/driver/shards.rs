//! Runs a shard of actors over each partition of `__actors` that this node leads.
//!
//! The shards need the workers of the whole cluster, and send messages to other nodes. So the
//! router calls them with its [`ServiceRegistry`], and takes their effects: some from the call, and
//! the others from [`ActorShards::run`] once they are due.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::{ActorShard, Effect, Effects, Limits, ServiceRegistry, Turn};
use broker::Node;
use broker::append::wait_for_acks;
use broker::coordinator::{CoordinatorRecord, RequestToken};
use broker::internal::ACTORS_TOPIC;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use records::{LeaderEpoch, Offset, ProducerId, Timestamp};
use tokio::sync::{Mutex, mpsc};

use broker::coordinator::{self, Coordinator, DueTask, Machine, ShardError, Step};

/// How long a purge waits for other replicas.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause while a shard cannot store records.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The shards of this node.
#[derive(Debug)]
pub struct ActorShards {
    node: Arc<Node>,
    pub(crate) coordinator: Arc<Coordinator<HostedActors>>,
    queues: Mutex<Queues>,
}

/// The jobs, and the last effects of shards that have ended.
type Queues = (
    mpsc::UnboundedReceiver<DueTask<ShardJob>>,
    mpsc::UnboundedReceiver<Vec<Effect>>,
);

/// What a shard wants done.
#[derive(Debug)]
pub enum ShardJob {
    /// A call of [`ActorShard::tick`].
    Tick,
    /// These messages, in order.
    Send(Vec<Effect>),
}

/// A shard as the coordinator runs it, with the time of its next tick, and the channel for its last
/// effects when it ends.
#[derive(Debug)]
pub(crate) struct HostedActors {
    pub shard: ActorShard,
    next_tick_at: Option<Duration>,
    last_effects: mpsc::UnboundedSender<Vec<Effect>>,
}

impl ActorShards {
    /// Sets up the coordinator that loads a shard of actors for each partition of `__actors` that
    /// this node leads.
    ///
    /// One channel carries the shards' due work. The other carries the final messages of shards
    /// that shut down, such as error replies to their callers.
    pub(crate) fn new(node: Arc<Node>) -> ActorShards {
        let (tasks, jobs) = mpsc::unbounded_channel();
        let (last_effects, last_effects_receiver) = mpsc::unbounded_channel();
        let coordinator = Coordinator::new(
            node.env.clone(),
            last_effects,
            COMMIT_TIMEOUT,
            node.quorum.clone(),
            tasks,
        );
        ActorShards {
            node,
            coordinator: Arc::new(coordinator),
            queues: Mutex::new((jobs, last_effects_receiver)),
        }
    }

    /// The partitions that this node leads.
    #[must_use]
    pub fn leader_partitions(&self) -> Vec<i32> {
        self.coordinator
            .shards()
            .iter()
            .map(|shard| shard.partition().id().index)
            .collect()
    }

    /// Calls `visit` with each shard that is loaded.
    pub fn for_each_shard(&self, mut visit: impl FnMut(&ActorShard)) {
        for shard in &self.coordinator.shards() {
            shard.with_machine(|hosted| visit(&hosted.shard));
        }
    }

    /// Runs `change` on the actors of one partition, and appends the resulting records. Returns the
    /// messages to send at once. The others are queued until the records are committed.
    ///
    /// `None` if nothing has happened, because the shard is another node's, is being loaded, or
    /// cannot store records.
    pub fn update(
        &self,
        shard_index: i32,
        registry: &dyn ServiceRegistry,
        change: impl FnOnce(&mut ActorShard, &mut Turn<'_>),
    ) -> Option<Vec<Effect>> {
        // Check first that an append can succeed: after a failed one, the whole shard would have to
        // be replayed.
        let shard = self.coordinator.shard(shard_index).filter(|shard| {
            !shard.partition().is_under_min_isr() && !self.node.is_cut_off_from_quorum()
        })?;
        let limits = self.shard_limits();
        let leader_epoch = shard.epoch().0;
        let is_leadership_confirmed = self.coordinator.is_confirmed_leader(&shard);
        let mut immediate_effects = None;
        self.coordinator
            .update_machine(&shard, |hosted, now, Timestamp(wall_ms)| {
                let now_ms = now.as_millis().try_into().unwrap_or(i64::MAX);
                let mut turn = Turn {
                    now_ms,
                    wall_ms,
                    leader_epoch,
                    limits,
                    registry,
                    effects: Effects::default(),
                };
                change(&mut hosted.shard, &mut turn);

                let due_ms = hosted
                    .shard
                    .next_tick_delay_ms(now_ms, wall_ms)
                    .map(|ms| now_ms.saturating_add(ms.max(0)));
                hosted.next_tick_at = due_ms.map(|ms| Duration::from_millis(ms.unsigned_abs()));
                let Effects {
                    records,
                    mut immediate,
                    mut after_commit,
                    limit_violations,
                } = turn.effects;
                if !is_leadership_confirmed {
                    // Another node may run these actors by now. So a reply waits, like a durable
                    // one, until that is ruled out.
                    after_commit.extend(
                        immediate.extract_if(.., |effect| matches!(effect, Effect::Reply(_))),
                    );
                }
                for limit in &limit_violations {
                    broker::refusals::record_limit_hit("nats", limit);
                }
                immediate_effects = Some(immediate);
                let records = records
                    .into_iter()
                    .map(|(key, value)| CoordinatorRecord { key, value })
                    .collect();
                Step {
                    records,
                    ..barrier_step(
                        (!after_commit.is_empty()).then_some(ShardJob::Send(after_commit)),
                    )
                }
            });
        immediate_effects
    }

    /// Waits until a shard is loaded here and all its records are committed. Returns false if that
    /// is not so.
    pub async fn wait_for_commit(&self, shard_index: i32) -> bool {
        match self.coordinator.shard(shard_index) {
            Some(shard) => self.coordinator.submit(&shard, (), None).await,
            None => false,
        }
    }

    /// Calls `run_job` with each job of the actor shards and its partition: a timer tick at once,
    /// and messages once the shard's records are committed. Only one task may run this.
    pub async fn run(&self, run_job: impl Fn(i32, ShardJob)) {
        let mut queues = self.queues.lock().await;
        let mut awaiting_commit = FuturesUnordered::new();
        let mut due_tasks = Vec::new();
        let (jobs, last_effects) = &mut *queues;
        loop {
            tokio::select! {
                Some((shard_index, effects)) = awaiting_commit.next() => run_job(shard_index, ShardJob::Send(effects)),
                // The last effects of a shard contain no call, so their partition does not matter.
                Some(effects) = last_effects.recv() => run_job(0, ShardJob::Send(effects)),
                count = jobs.recv_many(&mut due_tasks, 1_024) => if count == 0 { return },
            }

            // The effects of one shard that arrive together wait for one commit.
            let mut by_shard = BTreeMap::<_, (Offset, Vec<Effect>)>::new();
            for DueTask {
                shard,
                epoch,
                after_offset: commit_offset,
                task,
            } in due_tasks.drain(..)
            {
                match task {
                    ShardJob::Tick => run_job(shard, ShardJob::Tick),
                    ShardJob::Send(effects) => {
                        let (end, merged) = by_shard
                            .entry((shard, epoch))
                            .or_insert((commit_offset, Vec::new()));
                        *end = commit_offset.max(*end);
                        merged.extend(effects);
                    }
                }
            }

            awaiting_commit.extend(by_shard.into_iter().map(
                |((shard_index, epoch), (commit_offset, effects))| {
                    self.after_commit(shard_index, epoch, commit_offset, effects)
                },
            ));
        }
    }

    /// Waits until an actor shard's records below `commit_offset` are committed. Returns its
    /// partition, and those of the `effects` (outgoing messages) that may then be sent.
    ///
    /// If this node loses the shard before the commit, none may. If it loses it just after, only
    /// the replies may, because another node now calls the workers.
    async fn after_commit(
        &self,
        shard_index: i32,
        epoch: LeaderEpoch,
        commit_offset: Offset,
        mut effects: Vec<Effect>,
    ) -> (i32, Vec<Effect>) {
        while let Some(shard) = self.shard_in_epoch(shard_index, epoch) {
            // A call that changes nothing writes no record, so only `confirm_leadership` notices
            // that another node has taken over. A failed wait is retried, because the records stay
            // in the log and may still be committed.
            if self.coordinator.confirm_leadership(&shard).await
                && wait_for_acks(shard.partition(), commit_offset, epoch)
                    .await
                    .is_ok()
                && !self.node.is_cut_off_from_quorum()
            {
                if self.shard_in_epoch(shard_index, epoch).is_none() {
                    effects.retain(|effect| matches!(effect, Effect::Reply(_)));
                }
                return (shard_index, effects);
            }
            env::clock::sleep(RETRY_PAUSE).await;
        }
        (shard_index, Vec::new())
    }

    /// The shard of a partition, if this node still leads it in that epoch.
    fn shard_in_epoch(
        &self,
        shard_index: i32,
        epoch: LeaderEpoch,
    ) -> Option<Arc<coordinator::Shard<HostedActors>>> {
        self.coordinator
            .shard(shard_index)
            .filter(|shard| shard.epoch() == epoch)
    }

    /// The limits of one shard, which gets an equal part of the configured totals.
    fn shard_limits(&self) -> Limits {
        let config = self.node.config();
        let shards = self
            .coordinator
            .partition_count()
            .map_or(1, |count| count.max(1) as usize);
        Limits {
            actors: config.nats.actors_max.div_ceil(shards),
            stored_bytes: config.nats.state_bytes_max / shards,
            has_authentication: config.security.enforces_acls,
        }
    }

    /// The partition of an actor. `None` before the first service with actors is declared.
    #[must_use]
    pub fn partition_of(&self, actor: &actors::ActorId) -> Option<i32> {
        self.coordinator.partition_of(actor.text())
    }
}

/// Builds a step for the coordinator that writes nothing, and runs `job` after the shard's earlier
/// appends.
fn barrier_step(job: Option<ShardJob>) -> Step<HostedActors> {
    Step {
        records: Vec::new(),
        transaction: None,
        replies: Vec::new(),
        awaits_earlier_appends: true,
        tasks: Vec::from_iter(job),
    }
}

/// The only request asks whether all is committed. Changes come through [`ActorShards::update`].
impl Machine for HostedActors {
    const TOPIC: &'static str = ACTORS_TOPIC;
    type Config = mpsc::UnboundedSender<Vec<Effect>>;
    type Request = ();
    type Reply = bool;
    type Task = ShardJob;

    fn create(last_effects: Self::Config) -> HostedActors {
        HostedActors {
            shard: ActorShard::default(),
            next_tick_at: None,
            last_effects,
        }
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, _: Option<ProducerId>) {
        self.shard.replay(key, value);
    }

    fn finish_replay(&mut self, now: Duration) {
        self.next_tick_at = Some(now);
    }

    /// Handles the only request that a shard has: whether all its records are committed. The
    /// coordinator holds the reply back until they are.
    fn handle_request(
        &mut self,
        _: Duration,
        _: Timestamp,
        token: RequestToken,
        (): (),
    ) -> Step<Self> {
        Step {
            replies: vec![(token, true)],
            ..barrier_step(None)
        }
    }

    fn deadline(&self) -> Option<Duration> {
        self.next_tick_at
    }

    fn run_timers(&mut self, now: Duration, _: Timestamp) -> Step<Self> {
        // The tick sets the next time. If the shard cannot run it, this retries.
        self.next_tick_at = Some(now + RETRY_PAUSE);
        barrier_step(Some(ShardJob::Tick))
    }

    fn shut_down(&mut self, _: ShardError) -> Vec<(RequestToken, bool)> {
        let _ = self.last_effects.send(self.shard.close());
        Vec::new()
    }

    fn may_write((): &()) -> bool {
        true
    }

    fn reject_request((): &(), _: ShardError) -> bool {
        false
    }

    fn fail_reply(_: bool, _: ShardError) -> bool {
        false
    }
}
