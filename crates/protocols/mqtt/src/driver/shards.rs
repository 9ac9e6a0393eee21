//! Runs a [`SessionShard`] over each partition of `__mqtt_state` that this node leads.
//!
//! The shards need records of other nodes, and their work appends to other nodes. So the session driver calls them: it passes
//! on the time and the records, and takes their jobs.

use broker::coordinator::NodeAccounts;
use std::sync::Arc;
use std::time::Duration;

use crate::machine::{Changes, Limits, Reply, Request, SessionShard, Work};
use broker::Node;
use broker::append::acknowledged;
use broker::claims::ClaimsReport;
use broker::coordinator::Token;
use broker::internal::SESSIONS_TOPIC;
use records::{ProducerId, Timestamp};
use tokio::sync::{Mutex, mpsc};

use broker::coordinator::{Coordinator, DueTask, Machine, Shard, Step, Unavailable};

/// How long a reply waits for other replicas.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The shards of this node.
#[derive(Debug)]
#[deprecated = "RN:pub:6259729:Sessions:LocalShards"]
pub struct Sessions {
    node: Arc<Node>,
    pub(crate) coordinator: Arc<Coordinator<SessionShard>>,
    jobs: Mutex<mpsc::UnboundedReceiver<DueTask<Work>>>,
}

/// Work of a shard.
#[derive(Debug)]
pub struct Job {
    due: DueTask<Work>,
}

/// What [`Sessions::change`] passes to its closure beside the shard.
#[derive(Clone, Copy, Debug)]
pub struct ShardContext {
    /// The shard's partition.
    #[deprecated = "RN:pub:5511765:number:shard_index"]
    pub number: i32,
    /// The time.
    pub now_ms: i64,
    /// The shard's limits.
    pub limits: Limits,
}

impl Job {
    /// What to do.
    #[must_use]
    pub fn work(&self) -> &Work {
        &self.due.task
    }
}

impl Sessions {
    pub(crate) fn new(node: Arc<Node>) -> Sessions {
        let (tasks, jobs) = mpsc::unbounded_channel();
        let coordinator = Coordinator::new(
            node.env.clone(),
            node.clone(),
            COMMIT_TIMEOUT,
            node.quorum.clone(),
            tasks,
        );
        Sessions { node, coordinator: Arc::new(coordinator), jobs: Mutex::new(jobs) }
    }

    /// Whether this node leads any shard.
    #[must_use]
    #[deprecated = "RN:pub:748975:leads:leads_any"]
    pub fn leads(&self) -> bool {
        !self.coordinator.shards().is_empty()
    }

    /// Passes a request to a shard, and waits for stable storage.
    #[deprecated = "RN:pub:6093353:ask:call"]
    pub async fn ask(&self, shard_index: i32, request: Request) -> Reply {
        match self.coordinator.shard(shard_index) {
            Some(shard) => self.coordinator.ask(&shard, (request, self.limits()), None).await,
            None => Reply::Later,
        }
    }

    /// Calls `inspect` with each shard that is loaded.
    #[deprecated = "RN:pub:9643129:look:inspect_all"]
    pub fn look(&self, mut inspect: impl FnMut(&SessionShard)) {
        for shard in &self.coordinator.shards() {
            shard.look(&mut inspect);
        }
    }

    /// Calls `inspect` with one shard, if it is loaded.
    #[deprecated = "RN:pub:573070:look_at:inspect"]
    pub fn look_at(&self, shard_index: i32, inspect: impl FnOnce(&SessionShard)) {
        if let Some(shard) = self.coordinator.shard(shard_index) {
            shard.look(inspect);
        }
    }

    /// Calls `change` with each shard that is loaded and can store records.
    #[deprecated = "RN:pub:3425746:change:update_all"]
    pub fn change(&self, mut change: impl FnMut(&mut SessionShard, ShardContext, &mut Changes)) {
        let limits = self.limits();
        for shard in self.coordinator.shards() {
            self.update_shard(&shard, limits, &mut change);
        }
    }

    /// The next job. `None` once the broker stops.
    pub async fn next_job(&self) -> Option<Job> {
        self.jobs.lock().await.recv().await.map(|due| Job { due })
    }

    /// Waits until the record that caused a job is committed. Returns false if this node has lost the shard's leadership meanwhile.
    #[deprecated = "RN:pub:1846640:is_due:wait_until_committed"]
    pub async fn is_due(&self, job: &Job) -> bool {
        let Some(shard) = self.shard_of(job) else { return false };
        // The records stay in the log while too few replicas have them.
        while acknowledged(shard.partition(), job.due.after, job.due.epoch).await.is_err()
            || self.node.is_cut_off()
        {
            env::clock::sleep(COMMIT_TIMEOUT / 10).await;
            if self.shard_of(job).is_none() {
                return false;
            }
        }
        true
    }

    /// Whether this node still leads the shard that has given a job.
    #[must_use]
    #[deprecated = "RN:pub:24738:has:leads_shard_of"]
    pub fn has(&self, job: &Job) -> bool {
        self.shard_of(job).is_some()
    }

    /// Like [`Sessions::has`], and waits for any metadata that a new coordinator has announced.
    #[deprecated = "RN:pub:8843209:confirm:confirm_leadership"]
    pub async fn confirm(&self, job: &Job) -> bool {
        let Some(shard) = self.shard_of(job) else { return false };
        self.coordinator.confirm(&shard).await && !self.node.is_cut_off()
    }

    /// Reports the end of a job. Returns false if that has to be repeated.
    pub fn finish(&self, job: &Job, is_refused: bool) -> bool {
        let Some(shard) = self.shard_of(job) else { return true };
        self.update_shard(&shard, Limits::default(), |machine, _, changes| {
            machine.finish(job.work(), is_refused, changes);
        })
    }

    fn shard_of(&self, job: &Job) -> Option<Arc<Shard<SessionShard>>> {
        self.coordinator.shard(job.due.shard).filter(|shard| shard.epoch() == job.due.epoch)
    }

    /// Calls `change` with a shard, and appends the resulting records. Returns false if the shard could not be changed now.
    fn update_shard(
        &self,
        shard: &Arc<Shard<SessionShard>>,
        limits: Limits,
        change: impl FnOnce(&mut SessionShard, ShardContext, &mut Changes),
    ) -> bool {
        let mut has_changed = false;
        // After a refused append, the whole shard would have to be replayed.
        if !shard.partition().lacks_replicas() && !self.node.is_cut_off() {
            self.coordinator.change(shard, |machine, _, now| {
                let shard_index = shard.partition().id().index;
                let mut changes = Changes::default();
                change(
                    machine,
                    ShardContext { number: shard_index, now_ms: now.0, limits },
                    &mut changes,
                );
                has_changed = true;
                to_step(changes, Vec::new())
            });
        }
        has_changed
    }

    fn limits(&self) -> Limits {
        let config = self.node.config();
        let image = self.node.image();
        let shard_count =
            image.topic(SESSIONS_TOPIC).map_or(1, |topic| topic.partitions.len().max(1));
        Limits {
            sessions: config.mqtt.sessions_max.div_ceil(shard_count),
            retained_bytes: config.mqtt.retained_bytes_max / shard_count,
            has_logins: config.security.is_enforced,
        }
    }
}

fn to_step(Changes { records, work }: Changes, replies: Vec<(Token, Reply)>) -> Step<SessionShard> {
    Step { records, transaction: None, replies, barrier: true, tasks: work }
}

/// The shard has no transactions and no parked requests, and [`Sessions::change`] passes on the time.
impl Machine for SessionShard {
    const TOPIC: &'static str = SESSIONS_TOPIC;
    const COPIES_RECORDS: bool = true;
    type Config = Arc<Node>;
    type Request = (Request, Limits);
    type Reply = Reply;
    type Task = Work;

    /// Reports the offset ranges that MQTT still needs in each requested partition, so that retention keeps them.
    fn report_claims(&self, report: &mut ClaimsReport) {
        for (topic, partition) in report.wanted_of_mqtt() {
            self.claims(gateway::PartitionId::of(&topic, partition), |claimant, epoch, offsets| {
                let offsets = records::Offset(offsets.start)..records::Offset(offsets.end);
                report.add(
                    (topic.id, partition),
                    claimant,
                    epoch.map(records::LeaderEpoch),
                    [offsets],
                );
            });
        }
    }

    fn create(node: Arc<Node>) -> SessionShard {
        let mut shard = SessionShard::new(Arc::new(NodeAccounts(node.clone())));
        if node.config().remote.holds_retention {
            shard.restore_at(node.env.clock.wall_ms());
        }
        shard
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, _: Option<ProducerId>) {
        SessionShard::replay(self, key, value);
    }

    fn begin(&mut self, _: Duration) {
        SessionShard::begin(self);
    }

    fn doubt_time(&mut self, ms: i64) {
        SessionShard::doubt_time(self, ms);
    }

    /// Handles one request. Its reply waits for the commit of the shard's records, unless it only reads retained messages.
    fn take(
        &mut self,
        _: Duration,
        now: Timestamp,
        token: Token,
        (request, limits): Self::Request,
    ) -> Step<Self> {
        // Retained messages follow from committed records of other partitions, so a subscriber need not wait for their copies to be
        // committed. `Request::after` has no filter, and has to wait: retention deletes those records once it has the reply.
        let barrier = !matches!(&request, Request::Retained { filter, .. } if !filter.is_empty());
        let mut changes = Changes::default();
        let reply = self.handle(request, now.0, limits, &mut changes);
        Step { barrier, ..to_step(changes, vec![(token, reply)]) }
    }

    fn deadline(&self) -> Option<Duration> {
        None
    }

    fn run_timers(&mut self, _: Duration, _: Timestamp) -> Step<Self> {
        to_step(Changes::default(), Vec::new())
    }

    fn end(&mut self, _: Unavailable) -> Vec<(Token, Reply)> {
        Vec::new()
    }

    /// Whether handling the request can append records.
    fn may_write((request, _): &Self::Request) -> bool {
        use Request::{Branches, Census, Describe, List, Members, Retained, Room};
        !matches!(
            request,
            Branches(_)
                | Census
                | Describe(_)
                | List { .. }
                | Members(_)
                | Retained { .. }
                | Room { .. }
        )
    }

    fn refuse(_: &Self::Request, _: Unavailable) -> Reply {
        Reply::Later
    }

    fn replace(_: Reply, _: Unavailable) -> Reply {
        Reply::Later
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits_for_commit(request: Request) -> bool {
        let request = (request, Limits::default());
        SessionShard::default().take(Duration::ZERO, Timestamp(0), Token(0), request).barrier
    }

    #[test]
    fn retention_waits_until_the_retained_copies_are_committed_and_a_subscriber_does_not() {
        assert!(waits_for_commit(Request::after(Vec::new())));

        let filter = "plant/#".into();
        let page = Request::Retained { filter, after: String::new(), barrier: Vec::new() };
        assert!(!waits_for_commit(page));
    }
}
