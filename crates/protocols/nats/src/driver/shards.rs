//! Runs a shard of actors over each partition of `__actors` that this node leads.
//!
//! The shards need the workers of the whole cluster, and send messages to other nodes. So the router calls them with its
//! [`World`], and takes their effects: some from the call, and the others from [`Actors::run`] once they are due.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::{Effect, Effects, Limits, Shard, Turn, World};
use broker::Node;
use broker::append::acknowledged;
use broker::coordinator::{CoordinatorRecord, Token};
use broker::internal::ACTORS_TOPIC;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use records::{LeaderEpoch, Offset, ProducerId, Timestamp};
use tokio::sync::{Mutex, mpsc};

use broker::coordinator::{self, Coordinator, DueTask, Machine, Step, Unavailable};

/// How long a purge waits for other replicas.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause while a shard cannot store records.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The shards of this node.
#[derive(Debug)]
pub struct Actors {
    node: Arc<Node>,
    pub(crate) coordinator: Arc<Coordinator<HostedActors>>,
    queues: Mutex<Queues>,
}

/// The jobs, and the last effects of shards that have ended.
type Queues = (mpsc::UnboundedReceiver<DueTask<Job>>, mpsc::UnboundedReceiver<Vec<Effect>>);

/// What a shard wants done.
#[derive(Debug)]
pub enum Job {
    /// A call of [`Shard::tick`].
    Tick,
    /// These messages, in order.
    Send(Vec<Effect>),
}

/// A shard as the coordinator runs it, with the time of its next tick, and the channel for its last effects when it ends.
#[derive(Debug)]
pub(crate) struct HostedActors {
    pub shard: Shard,
    due: Option<Duration>,
    last_effects: mpsc::UnboundedSender<Vec<Effect>>,
}

impl Actors {
    pub(crate) fn new(node: Arc<Node>) -> Actors {
        let (tasks, jobs) = mpsc::unbounded_channel();
        let (last_effects, last) = mpsc::unbounded_channel();
        let coordinator = Coordinator::new(
            node.env.clone(),
            last_effects,
            COMMIT_TIMEOUT,
            node.quorum.clone(),
            tasks,
        );
        Actors { node, coordinator: Arc::new(coordinator), queues: Mutex::new((jobs, last)) }
    }

    /// The partitions that this node leads.
    #[must_use]
    pub fn led(&self) -> Vec<i32> {
        self.coordinator.shards().iter().map(|it| it.partition().id().index).collect()
    }

    /// Calls `look` with each shard that is loaded.
    pub fn look(&self, mut look: impl FnMut(&Shard)) {
        for shard in &self.coordinator.shards() {
            shard.look(|hosted| look(&hosted.shard));
        }
    }

    /// Changes a shard, and appends its records. Returns what has to be sent at once. `None` if nothing has happened,
    /// because the shard is another node's, is being loaded, or cannot store records.
    pub fn change(
        &self,
        number: i32,
        world: &dyn World,
        change: impl FnOnce(&mut Shard, &mut Turn<'_>),
    ) -> Option<Vec<Effect>> {
        // After a refused append, the whole shard would have to be replayed.
        let shard = self
            .coordinator
            .shard(number)
            .filter(|it| !it.partition().lacks_replicas() && !self.node.is_cut_off())?;
        let limits = self.limits();
        let term = shard.epoch().0;
        let is_current = self.coordinator.is_current(&shard);
        let mut at_once = None;
        self.coordinator.change(&shard, |hosted, now, Timestamp(wall_ms)| {
            let now_ms = now.as_millis().try_into().unwrap_or(i64::MAX);
            let mut turn =
                Turn { now_ms, wall_ms, term, limits, world, effects: Effects::default() };
            change(&mut hosted.shard, &mut turn);

            let due_ms =
                hosted.shard.next_tick(now_ms, wall_ms).map(|ms| now_ms.saturating_add(ms.max(0)));
            hosted.due = due_ms.map(|it| Duration::from_millis(it.unsigned_abs()));
            let Effects { records, mut now, mut committed, limits_met } = turn.effects;
            if !is_current {
                // Another node may run these actors by now. So a reply waits, like a durable one, until that is ruled out.
                committed.extend(now.extract_if(.., |effect| matches!(effect, Effect::Reply(_))));
            }
            for limit in &limits_met {
                broker::refusals::note("nats", limit);
            }
            at_once = Some(now);
            let records =
                records.into_iter().map(|(key, value)| CoordinatorRecord { key, value }).collect();
            Step { records, ..step((!committed.is_empty()).then_some(Job::Send(committed))) }
        });
        at_once
    }

    /// Waits until a shard is loaded here and all its records are committed. Returns false if that is not so.
    pub async fn is_committed(&self, number: i32) -> bool {
        match self.coordinator.shard(number) {
            Some(shard) => self.coordinator.ask(&shard, (), None).await,
            None => false,
        }
    }

    /// Calls `perform` with each job of all shards and its partition, once the job is due. Only one task may run this.
    pub async fn run(&self, perform: impl Fn(i32, Job)) {
        let mut queues = self.queues.lock().await;
        let mut waiting = FuturesUnordered::new();
        let mut new = Vec::new();
        let (jobs, last) = &mut *queues;
        loop {
            tokio::select! {
                Some((number, effects)) = waiting.next() => perform(number, Job::Send(effects)),
                // The last effects of a shard contain no call, so their partition does not matter.
                Some(effects) = last.recv() => perform(0, Job::Send(effects)),
                count = jobs.recv_many(&mut new, 1_024) => if count == 0 { return },
            }

            // The effects of one shard that arrive together wait for one commit.
            let mut together = BTreeMap::<_, (Offset, Vec<Effect>)>::new();
            for DueTask { shard, epoch, after, task } in new.drain(..) {
                match task {
                    Job::Tick => perform(shard, Job::Tick),
                    Job::Send(effects) => {
                        let (end, all) =
                            together.entry((shard, epoch)).or_insert((after, Vec::new()));
                        *end = after.max(*end);
                        all.extend(effects);
                    }
                }
            }

            waiting.extend(together.into_iter().map(|((number, epoch), (after, effects))| {
                self.after_commit(number, epoch, after, effects)
            }));
        }
    }

    /// Waits until the shard's records below `after` are committed, and returns the partition with the effects to send.
    ///
    /// If this node has lost the shard, that is only the replies, or nothing if the commit was not confirmed.
    async fn after_commit(
        &self,
        number: i32,
        epoch: LeaderEpoch,
        after: Offset,
        mut effects: Vec<Effect>,
    ) -> (i32, Vec<Effect>) {
        while let Some(shard) = self.shard_of(number, epoch) {
            // A call that changes nothing writes no record, so only `confirm` notices that another node has taken over.
            // The records stay in the log while too few replicas have them.
            if self.coordinator.confirm(&shard).await
                && acknowledged(shard.partition(), after, epoch).await.is_ok()
                && !self.node.is_cut_off()
            {
                if self.shard_of(number, epoch).is_none() {
                    effects.retain(|it| matches!(it, Effect::Reply(_)));
                }
                return (number, effects);
            }
            env::clock::sleep(RETRY_PAUSE).await;
        }
        (number, Vec::new())
    }

    /// The shard of a partition, if this node still leads it in that epoch.
    fn shard_of(
        &self,
        number: i32,
        epoch: LeaderEpoch,
    ) -> Option<Arc<coordinator::Shard<HostedActors>>> {
        self.coordinator.shard(number).filter(|it| it.epoch() == epoch)
    }

    fn limits(&self) -> Limits {
        let config = self.node.config();
        let shards = self.coordinator.partition_count().map_or(1, |it| it.max(1) as usize);
        Limits {
            actors: config.nats.actors_max.div_ceil(shards),
            stored_bytes: config.nats.state_bytes_max / shards,
            has_logins: config.security.is_enforced,
        }
    }

    /// The partition of an actor. `None` before the first service with actors is declared.
    #[must_use]
    pub fn partition_of(&self, actor: &actors::Id) -> Option<i32> {
        self.coordinator.partition_of(actor.text())
    }
}

fn step(job: Option<Job>) -> Step<HostedActors> {
    Step {
        records: Vec::new(),
        transaction: None,
        replies: Vec::new(),
        barrier: true,
        tasks: Vec::from_iter(job),
    }
}

/// The only request asks whether all is committed. Changes come through [`Actors::change`].
impl Machine for HostedActors {
    const TOPIC: &'static str = ACTORS_TOPIC;
    type Config = mpsc::UnboundedSender<Vec<Effect>>;
    type Request = ();
    type Reply = bool;
    type Task = Job;

    fn create(last_effects: Self::Config) -> HostedActors {
        HostedActors { shard: Shard::default(), due: None, last_effects }
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, _: Option<ProducerId>) {
        self.shard.replay(key, value);
    }

    fn begin(&mut self, now: Duration) {
        self.due = Some(now);
    }

    fn take(&mut self, _: Duration, _: Timestamp, token: Token, (): ()) -> Step<Self> {
        Step { replies: vec![(token, true)], ..step(None) }
    }

    fn deadline(&self) -> Option<Duration> {
        self.due
    }

    fn run_timers(&mut self, now: Duration, _: Timestamp) -> Step<Self> {
        // The tick sets the next time, unless it is refused.
        self.due = Some(now + RETRY_PAUSE);
        step(Some(Job::Tick))
    }

    fn end(&mut self, _: Unavailable) -> Vec<(Token, bool)> {
        let _ = self.last_effects.send(self.shard.close());
        Vec::new()
    }

    fn may_write((): &()) -> bool {
        true
    }

    fn refuse((): &(), _: Unavailable) -> bool {
        false
    }

    fn replace(_: bool, _: Unavailable) -> bool {
        false
    }
}
