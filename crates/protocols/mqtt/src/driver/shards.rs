//! Runs a [`SessionShard`] over each partition of `__mqtt_state` that this node leads.
//!
//! The shards need records of other nodes, and their work appends to other nodes. So the session
//! driver calls them: it passes on the time and the records, and takes their jobs.

use broker::coordinator::NodeAccounts;
use std::sync::Arc;
use std::time::Duration;

use crate::machine::{Changes, Limits, Reply, Request, SessionShard, ShardLoad, Work};
use broker::Node;
use broker::append::wait_for_acks;
use broker::claims::ClaimsReport;
use broker::coordinator::RequestToken;
use broker::internal::SESSIONS_TOPIC;
use records::{ProducerId, Timestamp};
use tokio::sync::{Mutex, mpsc};

use broker::coordinator::{Coordinator, DueTask, Machine, Shard, ShardError, Step};

/// How long a reply waits for other replicas.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The shards of this node.
#[derive(Debug)]
pub struct LocalShards {
    node: Arc<Node>,
    pub(crate) coordinator: Arc<Coordinator<SessionShard>>,
    jobs: Mutex<mpsc::UnboundedReceiver<DueTask<IssuedWork>>>,
}

/// Work of a shard.
#[derive(Debug)]
pub struct Job {
    due: DueTask<IssuedWork>,
}

/// Work, and the load of the shard that has requested it. Each load requests all unfinished work
/// again, so the work of an earlier load has to stop.
#[derive(Debug)]
pub struct IssuedWork {
    load: ShardLoad,
    work: Work,
}

/// What [`LocalShards::update_all`] passes to its closure beside the shard.
#[derive(Clone, Copy, Debug)]
pub struct ShardContext {
    /// The shard's partition.
    pub shard_index: i32,
    /// The time.
    pub now_ms: i64,
    /// The shard's limits.
    pub limits: Limits,
}

impl Job {
    /// What to do.
    #[must_use]
    pub fn work(&self) -> &Work {
        &self.due.task.work
    }

    /// Whether the load of the shard that has given this job still lasts.
    fn is_current(&self) -> bool {
        self.due.task.load.is_current()
    }
}

impl LocalShards {
    pub(crate) fn new(node: Arc<Node>) -> LocalShards {
        let (tasks, jobs) = mpsc::unbounded_channel();
        let coordinator = Coordinator::new(
            node.env.clone(),
            node.clone(),
            COMMIT_TIMEOUT,
            node.quorum.clone(),
            tasks,
        );
        LocalShards {
            node,
            coordinator: Arc::new(coordinator),
            jobs: Mutex::new(jobs),
        }
    }

    /// Whether this node leads any shard.
    #[must_use]
    pub fn leads_any(&self) -> bool {
        !self.coordinator.shards().is_empty()
    }

    /// Passes a request to a shard, and waits for stable storage.
    pub async fn call(&self, shard_index: i32, request: Request) -> Reply {
        match self.coordinator.shard(shard_index) {
            Some(shard) => {
                self.coordinator
                    .submit(&shard, (request, self.limits()), None)
                    .await
            }
            None => Reply::Later,
        }
    }

    /// Calls `inspect` with each shard that is loaded.
    pub fn inspect_all(&self, mut inspect: impl FnMut(&SessionShard)) {
        for shard in &self.coordinator.shards() {
            shard.with_machine(&mut inspect);
        }
    }

    /// Calls `inspect` with one shard, if it is loaded.
    pub fn inspect(&self, shard_index: i32, inspect: impl FnOnce(&SessionShard)) {
        if let Some(shard) = self.coordinator.shard(shard_index) {
            shard.with_machine(inspect);
        }
    }

    /// Calls `change` with each shard that is loaded and can store records.
    pub fn update_all(
        &self,
        mut change: impl FnMut(&mut SessionShard, ShardContext, &mut Changes),
    ) {
        let limits = self.limits();
        for shard in self.coordinator.shards() {
            self.update_shard(&shard, limits, &mut change);
        }
    }

    /// The next job. `None` once the broker stops.
    pub async fn next_job(&self) -> Option<Job> {
        self.jobs.lock().await.recv().await.map(|due| Job { due })
    }

    /// Waits until the shard's record that caused `job` (work such as publishing a will) is
    /// committed. Returns false if this node has lost or reloaded the shard meanwhile.
    pub async fn wait_until_committed(&self, job: &Job) -> bool {
        let Some(shard) = self.shard_of(job) else {
            return false;
        };
        // Keep waiting after a failure. The record stays in the log while too few replicas have it,
        // and may still be committed.
        while wait_for_acks(shard.partition(), job.due.after_offset, job.due.epoch)
            .await
            .is_err()
            || self.node.is_cut_off_from_quorum()
        {
            env::clock::sleep(COMMIT_TIMEOUT / 10).await;
            if self.shard_of(job).is_none() {
                return false;
            }
        }
        job.is_current()
    }

    /// Whether this node still leads the shard that has given a job, and has not reloaded it.
    #[must_use]
    pub fn leads_shard_of(&self, job: &Job) -> bool {
        self.shard_of(job).is_some()
    }

    /// Like [`LocalShards::leads_shard_of`], and waits for any metadata that a new coordinator has
    /// announced.
    pub async fn confirm_leadership(&self, job: &Job) -> bool {
        let Some(shard) = self.shard_of(job) else {
            return false;
        };
        self.coordinator.confirm_leadership(&shard).await
            && !self.node.is_cut_off_from_quorum()
            && job.is_current()
    }

    /// Reports the end of a job. Returns false if that has to be repeated.
    pub fn finish(&self, job: &Job, is_refused: bool) -> bool {
        let Some(shard) = self.shard_of(job) else {
            return true;
        };
        self.update_shard(&shard, Limits::default(), |machine, _, changes| {
            // Checked again under the shard's lock. A later load may have equal work under way.
            if job.is_current() {
                machine.finish(job.work(), is_refused, changes);
            }
        })
    }

    fn shard_of(&self, job: &Job) -> Option<Arc<Shard<SessionShard>>> {
        self.coordinator
            .shard(job.due.shard)
            .filter(|shard| shard.epoch() == job.due.epoch && job.is_current())
    }

    /// Calls `change` with a shard, and appends the resulting records. Returns false if the shard
    /// could not be changed now.
    fn update_shard(
        &self,
        shard: &Arc<Shard<SessionShard>>,
        limits: Limits,
        change: impl FnOnce(&mut SessionShard, ShardContext, &mut Changes),
    ) -> bool {
        let mut has_changed = false;
        // Change nothing if the append would be rejected. The state in memory would be ahead of the
        // log, and the whole shard would have to be replayed.
        if !shard.partition().is_under_min_isr() && !self.node.is_cut_off_from_quorum() {
            self.coordinator.update_machine(shard, |machine, _, now| {
                let shard_index = shard.partition().id().index;
                let mut changes = Changes::default();
                change(
                    machine,
                    ShardContext {
                        shard_index,
                        now_ms: now.0,
                        limits,
                    },
                    &mut changes,
                );
                has_changed = true;
                to_step(machine, changes, Vec::new())
            });
        }
        has_changed
    }

    /// One shard's equal part of the cluster's limits on sessions and retained bytes.
    fn limits(&self) -> Limits {
        let config = self.node.config();
        let image = self.node.image();
        let shard_count = image
            .topic(SESSIONS_TOPIC)
            .map_or(1, |topic| topic.partitions.len().max(1));
        Limits {
            sessions: config.mqtt.sessions_max.div_ceil(shard_count),
            retained_bytes: config.mqtt.retained_bytes_max / shard_count,
            has_authentication: config.security.enforces_acls,
        }
    }
}

fn to_step(
    shard: &SessionShard,
    Changes { records, work }: Changes,
    replies: Vec<(RequestToken, Reply)>,
) -> Step<SessionShard> {
    let issue = |work| IssuedWork {
        load: shard.load(),
        work,
    };
    Step {
        records,
        transaction: None,
        replies,
        awaits_earlier_appends: true,
        tasks: work.into_iter().map(issue).collect(),
    }
}

/// The shard has no transactions and no parked requests, and [`LocalShards::update_all`] passes on
/// the time.
impl Machine for SessionShard {
    const TOPIC: &'static str = SESSIONS_TOPIC;
    const COPIES_RECORDS: bool = true;
    type Config = Arc<Node>;
    type Request = (Request, Limits);
    type Reply = Reply;
    type Task = IssuedWork;

    /// Reports the offset ranges that MQTT still needs in each requested partition, so that
    /// retention keeps them.
    fn report_claims(&self, report: &mut ClaimsReport) {
        for (topic, partition) in report.requested_mqtt_partitions() {
            self.retention_claims(
                gateway::PartitionId::of(&topic, partition),
                |claimant, epoch, offsets| {
                    let offsets = records::Offset(offsets.start)..records::Offset(offsets.end);
                    report.add(
                        (topic.id, partition),
                        claimant,
                        epoch.map(records::LeaderEpoch),
                        [offsets],
                    );
                },
            );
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

    fn finish_replay(&mut self, _: Duration) {
        SessionShard::finish_replay(self);
    }

    fn set_clock_uncertainty(&mut self, ms: i64) {
        SessionShard::set_clock_uncertainty(self, ms);
    }

    /// Handles one request. Its reply waits for the commit of the shard's records, unless it only
    /// reads retained messages.
    fn handle_request(
        &mut self,
        _: Duration,
        now: Timestamp,
        token: RequestToken,
        (request, limits): Self::Request,
    ) -> Step<Self> {
        // A read of retained messages need not wait for the commit, because they are copies of
        // records that are committed in other partitions.
        //
        // The exception is an empty filter, which `Request::wait_for_scan` sends. Retention deletes
        // the original records after that reply, so the copies must be committed.
        let must_await_commit =
            !matches!(&request, Request::Retained { filter, .. } if !filter.is_empty());
        let mut changes = Changes::default();
        let reply = self.handle(request, now.0, limits, &mut changes);
        Step {
            awaits_earlier_appends: must_await_commit,
            ..to_step(self, changes, vec![(token, reply)])
        }
    }

    fn deadline(&self) -> Option<Duration> {
        None
    }

    fn run_timers(&mut self, _: Duration, _: Timestamp) -> Step<Self> {
        to_step(self, Changes::default(), Vec::new())
    }

    fn shut_down(&mut self, _: ShardError) -> Vec<(RequestToken, Reply)> {
        Vec::new()
    }

    /// Whether handling the request can append records.
    fn may_write((request, _): &Self::Request) -> bool {
        use Request::{Branches, Describe, List, Members, ReserveRetained, Retained, Stats};
        !matches!(
            request,
            Branches(_)
                | Stats
                | Describe(_)
                | List { .. }
                | Members(_)
                | Retained { .. }
                | ReserveRetained { .. }
        )
    }

    fn reject_request(_: &Self::Request, _: ShardError) -> Reply {
        Reply::Later
    }

    fn fail_reply(_: Reply, _: ShardError) -> Reply {
        Reply::Later
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits_for_commit(request: Request) -> bool {
        let request = (request, Limits::default());
        SessionShard::default()
            .handle_request(Duration::ZERO, Timestamp(0), RequestToken(0), request)
            .awaits_earlier_appends
    }

    /// A job of `shard`, always in the same partition and leader epoch.
    fn job_of(shard: &SessionShard) -> Job {
        let changes = Changes {
            records: Vec::new(),
            work: vec![Work::DeleteShareQueues(1, Vec::new())],
        };
        let due = DueTask {
            shard: 0,
            epoch: records::LeaderEpoch(1),
            after_offset: records::Offset::ZERO,
            task: to_step(shard, changes, Vec::new()).tasks.remove(0),
        };
        Job { due }
    }

    #[test]
    fn a_reload_in_the_same_epoch_ends_the_jobs_of_the_earlier_load() {
        let shard = SessionShard::default();
        let earlier = job_of(&shard);
        assert!(earlier.is_current());

        drop(shard);
        let reloaded = SessionShard::default();
        let repeated = job_of(&reloaded);
        assert_eq!(earlier.work(), repeated.work());
        assert!(!earlier.is_current());
        assert!(repeated.is_current());
    }

    #[test]
    fn retention_waits_until_the_retained_copies_are_committed_and_a_subscriber_does_not() {
        assert!(waits_for_commit(Request::wait_for_scan(Vec::new())));

        let filter = "plant/#".into();
        let page = Request::Retained {
            filter,
            after: String::new(),
            barrier: Vec::new(),
        };
        assert!(!waits_for_commit(page));
    }
}
