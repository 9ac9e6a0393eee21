//! Copies the records of the partitions that this node leads.
//!
//! A [`PartitionWorker`] is either idle here, or in one task: a [`steps`] task prepares or ends it,
//! and a [`fetch`] task fetches for all ready workers of one [`FetchGroup`]. So a worker needs no
//! lock, and a slow node of the source holds up only its own partitions. The workers of quiet
//! partitions stay in their task during its long poll, so the loop does not visit them.

mod compare;
mod deletions;
mod fetch;
mod fetch_connections;
mod source_clients;
mod steps;
mod worker;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use broker::{Image, TopicRef};
use env::JoinSet;
use env::clock::sleep;
use metadata::mirrors::{Mirror, MirrorStage};

use self::fetch_connections::FetchConnections;
use self::source_clients::SourceClients;
use self::worker::{NextAction, PartitionKey, PartitionWorker};
use crate::fetch_group::FetchGroup;
use crate::limits::{ASKED_AT_ONCE, KEEPALIVE_INTERVAL, RETRY_PAUSE, STEPS_AT_ONCE};
use crate::mirrors::MirrorService;
use crate::source::Source;

/// How often to poll the workers that wait for their followers, and all other workers.
const FOLLOWER_POLL_INTERVAL: Duration = Duration::from_millis(2);
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often to reconnect to a source with failures, which reads its file again.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(30);

/// What a finished task returns.
enum TaskResult {
    Connected(Box<Result<Source, String>>),
    Prepared(Box<PartitionWorker>),
    StepsSubmitted(Vec<PartitionWorker>),
    /// The group, its workers, and the number of bytes that the source has sent.
    Fetched(FetchGroup, Vec<PartitionWorker>, u64),
    KeepaliveSent,
}

/// The state of the task that copies one mirror on this node.
struct CopyScheduler {
    mirrors: Arc<MirrorService>,
    name: String,
    source_clients: Option<Arc<SourceClients>>,
    /// The monotonic time from which a new connection to the source may be made.
    next_connect_at: Duration,
    idle_workers: HashMap<PartitionKey, PartitionWorker>,
    busy_partitions: HashSet<PartitionKey>,
    /// The groups that have a fetch in flight.
    groups_with_fetch: HashSet<FetchGroup>,
    /// The monotonic time from which a group's fetch comes with a keepalive for the other
    /// connection to its node.
    next_keepalive_at: HashMap<FetchGroup, Duration>,
    preparing_count: usize,
    is_submitting_steps: bool,
    tasks: JoinSet<TaskResult>,
    /// The monotonic time until which the fetches so far have used up the rate.
    throttled_until: Duration,
}

/// Copies the partitions of the mirror `name` that this node leads, until the mirror is deleted.
/// Each partition has a worker, which holds its state and is lent to a task for each fetch or
/// comparison.
///
/// The loop wakes when a task ends, the metadata changes or a worker is due.
pub(crate) async fn run_copy_loop(mirrors: Arc<MirrorService>, name: String) {
    let mut metadata_updates = mirrors.node().applied_version.subscribe();
    let tasks = JoinSet::supervised(&mirrors.node().env.supervisor);
    let mut scheduler = CopyScheduler {
        mirrors,
        name,
        source_clients: None,
        next_connect_at: Default::default(),
        idle_workers: Default::default(),
        busy_partitions: Default::default(),
        groups_with_fetch: Default::default(),
        next_keepalive_at: Default::default(),
        preparing_count: 0,
        is_submitting_steps: false,
        tasks,
        throttled_until: Default::default(),
    };

    let mut needs_refresh = true;
    loop {
        let image = scheduler.mirrors.node().image();
        let Some(mirror) = image.mirror(&scheduler.name) else {
            return;
        };
        if std::mem::take(&mut needs_refresh) {
            scheduler.refresh_workers(&image);
        }

        let pause = scheduler.dispatch(&image, mirror);
        tokio::select! {
            Some(first) = scheduler.tasks.join_next() => {
                let others = Vec::from_iter(std::iter::from_fn(|| scheduler.tasks.try_join_next()));
                for joined in std::iter::once(first).chain(others) {
                    // A task only fails by a panic, which stops the process. So its error and its
                    // workers can be ignored.
                    needs_refresh |= joined.is_ok_and(|result| scheduler.handle_task_result(result, mirror));
                }
            }
            Ok(()) = metadata_updates.changed() => needs_refresh = true,
            () = sleep(pause), if !scheduler.idle_workers.is_empty() => {}
        }
    }
}

impl CopyScheduler {
    fn now(&self) -> Duration {
        self.mirrors.node().env.clock.monotonic()
    }

    /// Keeps one worker, which holds the state of copying, for each partition of the mirror that
    /// this node leads. Replaces the workers of an old leader epoch. Drops those of partitions that
    /// have moved away, or that a promotion has made writable.
    fn refresh_workers(&mut self, image: &Image) {
        let mut previous = std::mem::take(&mut self.idle_workers);
        for topic in image.topics_of_mirror(&self.name) {
            let Ok(local_topic) = self
                .mirrors
                .internal_client
                .replicas
                .topic(TopicRef::Id(topic.id))
            else {
                continue;
            };
            for (partition_id, _) in topic
                .mirrored_partitions()
                .filter(|(_, state)| state.is_read_only())
            {
                let key = (partition_id.topic, partition_id.partition);
                let Ok(partition) = local_topic.leader_partition(partition_id.partition) else {
                    continue;
                };
                // Its worker is in a task, and is checked when it comes back.
                if self.busy_partitions.contains(&key) {
                    continue;
                }

                let worker = match previous.remove(&key) {
                    Some(worker) if worker.is_current() => worker,
                    stale => PartitionWorker::new(self.mirrors.clone(), partition, stale),
                };
                self.idle_workers.insert(key, worker);
            }
        }
        // What is left in `previous` are the partitions that this node no longer copies.
        self.mirrors
            .progress
            .lock()
            .retain(|key, _| !previous.contains_key(key));
    }

    /// Starts tasks for the idle partition workers that can make progress now: connecting to the
    /// source, submitting state changes to the controller, comparing logs, and fetching. Returns
    /// how long to wait before the next call.
    fn dispatch(&mut self, image: &Arc<Image>, mirror: &Mirror) -> Duration {
        let now = self.now();
        let mut pause = IDLE_POLL_INTERVAL;
        let mut steps = Vec::new();
        let mut to_prepare = Vec::new();
        let mut fetches = BTreeMap::<FetchGroup, Vec<PartitionKey>>::new();
        let mut needs_connection = false;
        for (key, worker) in &mut self.idle_workers {
            worker.refresh(image);
            match worker.next_action(mirror.stage, now) {
                NextAction::Wait => {}
                NextAction::AwaitFollowers => pause = FOLLOWER_POLL_INTERVAL,
                NextAction::Fetch(group) if self.groups_with_fetch.contains(&group) => {}
                NextAction::Fetch(_) if now < self.throttled_until => {
                    pause = pause.min(self.throttled_until - now);
                }
                NextAction::Fetch(group) => fetches.entry(group).or_default().push(*key),
                NextAction::VerifyAgainstSource | NextAction::CheckDeletions
                    if self.source_clients.is_none() =>
                {
                    needs_connection = true;
                }
                NextAction::SubmitStep(step) => steps.push((*key, step)),
                action => {
                    // A comparison that has failed may succeed with new connections, which read the
                    // source's file again.
                    needs_connection |= action == NextAction::VerifyAgainstSource
                        && worker.progress.problem.is_some();
                    to_prepare.push((worker.paused_until, *key, action));
                }
            }
        }

        // These stages need no source.
        if matches!(
            mirror.stage,
            MirrorStage::Paused | MirrorStage::Opening | MirrorStage::Promoted
        ) {
            self.source_clients = None;
            self.next_connect_at = self.next_connect_at.min(now + RETRY_PAUSE);
        } else if needs_connection && now >= self.next_connect_at {
            let mirrors = self.mirrors.clone();
            let source = mirror.source.clone();
            self.next_connect_at = now + RECONNECT_INTERVAL;
            self.tasks.spawn(async move {
                TaskResult::Connected(Box::new(mirrors.connect_source(&source).await))
            });
        }

        if !self.is_submitting_steps && !steps.is_empty() {
            let batch = steps
                .into_iter()
                .take(STEPS_AT_ONCE)
                .filter_map(|(key, step)| Some((self.take_worker(key)?, step)));
            let batch = Vec::from_iter(batch);
            let mirrors = self.mirrors.clone();
            self.is_submitting_steps = true;
            self.tasks.spawn(async move {
                TaskResult::StepsSubmitted(steps::submit_worker_steps(&mirrors, batch).await)
            });
        }

        // Serve the workers that have waited longest, so that those which keep failing slowly do
        // not starve the others.
        to_prepare.sort_unstable_by_key(|(paused_until, ..)| *paused_until);
        for (_, key, action) in to_prepare
            .into_iter()
            .take(ASKED_AT_ONCE.saturating_sub(self.preparing_count))
        {
            let clients = self.source_clients.clone();
            let cluster_id = mirror.cluster_id.clone();
            let rate = mirror.choice.rate;
            let Some(mut worker) = self.take_worker(key) else {
                continue;
            };
            self.preparing_count += 1;
            self.tasks.spawn(async move {
                steps::run_slow_action(&mut worker, action, clients.as_deref(), &cluster_id, rate)
                    .await;
                TaskResult::Prepared(Box::new(worker))
            });
        }

        for (group, keys) in fetches {
            let workers = Vec::from_iter(keys.into_iter().filter_map(|key| self.take_worker(key)));
            if let Some(cursor) = workers.first().and_then(|worker| worker.cursor.as_ref()) {
                self.keep_other_connection_alive(group, &cursor.connections, now);
            }

            let rate = mirror.choice.rate;
            let name = self.name.clone();
            self.groups_with_fetch.insert(group);
            self.tasks.spawn(async move {
                let (workers, bytes) = fetch::fetch_and_append(&name, group, workers, rate).await;
                TaskResult::Fetched(group, workers, bytes)
            });
        }
        pause
    }

    /// Sends a keepalive on the connection that `group` does not use, if one is due. The other
    /// group of that node may have no partitions for hours.
    fn keep_other_connection_alive(
        &mut self,
        group: FetchGroup,
        connections: &FetchConnections,
        now: Duration,
    ) {
        let next_at = now + KEEPALIVE_INTERVAL;
        let due_at = self.next_keepalive_at.entry(group).or_insert(next_at);
        if now < *due_at {
            return;
        }
        *due_at = next_at;

        let connection = connections.other_than(group.traffic).clone();
        self.tasks.spawn(async move {
            source_clients::send_keepalive(&connection).await;
            TaskResult::KeepaliveSent
        });
    }

    /// Takes an idle worker for a task, and marks its partition as busy until `handle_task_result`.
    fn take_worker(&mut self, key: PartitionKey) -> Option<PartitionWorker> {
        self.busy_partitions.insert(key);
        self.idle_workers.remove(&key)
    }

    /// Applies the result of a finished task, and makes its partition workers idle again. Returns
    /// whether one of them belongs to a leader epoch that has ended.
    fn handle_task_result(&mut self, result: TaskResult, mirror: &Mirror) -> bool {
        let workers = match result {
            TaskResult::Connected(connected) => {
                match *connected {
                    Ok(source) => {
                        self.source_clients = Some(Arc::new(SourceClients::new(source)));
                    }
                    Err(problem) => {
                        self.next_connect_at = self.now() + RETRY_PAUSE;
                        self.idle_workers
                            .values_mut()
                            .filter(|worker| worker.cursor.is_none())
                            .for_each(|worker| worker.fail(&problem));
                    }
                }
                Vec::new()
            }
            TaskResult::KeepaliveSent => Vec::new(),
            TaskResult::StepsSubmitted(workers) => {
                self.is_submitting_steps = false;
                workers
            }
            TaskResult::Prepared(worker) => {
                self.preparing_count -= 1;
                vec![*worker]
            }
            TaskResult::Fetched(group, workers, bytes) => {
                self.groups_with_fetch.remove(&group);
                // Delay the next fetches by the time that these bytes take at the mirror's rate
                // limit.
                if let Some(rate) = mirror.choice.rate {
                    let transfer_time =
                        Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1));
                    self.throttled_until = self.throttled_until.max(self.now()) + transfer_time;
                }
                workers
            }
        };

        let has_stale_worker = workers.iter().any(|worker| !worker.is_current());
        for worker in workers {
            worker.publish_progress();
            self.busy_partitions.remove(&worker.key());
            self.idle_workers.insert(worker.key(), worker);
        }
        has_stale_worker
    }
}
