//! The open queues of this node, and what they share.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use coordinators::queue::limits::CHECKPOINT_BYTES_MIN;
use coordinators::queue::{Rules, StateShard, anchored};
use parking_lot::Mutex;
use records::Timestamp;
use tokio::sync::{Semaphore, mpsc};

use super::group::Group;
use super::index::Indexes;
use super::led::LedQueue;
use super::machine::Checkpoint;
use super::terms::{Deleted, Floors, Style};
use crate::delay::Delays;
use crate::groups::Groups;
use coordinators::queue::limits::OPEN_RECORDS_MAX;
use metadata::Feature;
use records::delivery::QueueId;
use replicas::{Node, Replicas};
use replication::Partition;
use std::sync::atomic::Ordering;
use tokio::sync::Notify;

use crate::coordinator::{Coordinator, Due};

/// Queues that all consumers of a node name together. Each takes up to a kilobyte.
const PLACES_MAX: usize = 250_000;

/// The first level of `share.version` with dead-letter topics.
const DEAD_LETTERS_SINCE: i16 = 2;

type Inboxes = (mpsc::UnboundedReceiver<Arc<Group>>, mpsc::UnboundedReceiver<Due<Checkpoint>>);

/// The queues that this broker leads, and those whose state it stores.
#[derive(Debug)]
pub struct Queues {
    pub(super) node: Arc<Node>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) groups: Arc<Groups>,
    pub(super) delays: Arc<Delays>,
    pub(crate) coordinator: Arc<Coordinator<StateShard>>,
    /// The groups with open queues.
    pub(super) open: Mutex<HashMap<Arc<str>, Arc<Group>>>,
    /// Groups that need their task.
    started: mpsc::UnboundedSender<Arc<Group>>,
    pub(super) places: Arc<Semaphore>,
    pub(super) indexes: Indexes,
    pub(super) forgotten: AtomicU64,
    pub(super) floors: Floors,
    /// Deleted topics whose waiting records are not counted yet.
    pub(super) deleted: Mutex<Vec<Deleted>>,
    /// Taken by [`Queues::run_queues`].
    pub(super) inboxes: Mutex<Option<Inboxes>>,
}

impl Queues {
    pub(crate) fn new(replicas: Arc<Replicas>, groups: Arc<Groups>, delays: Arc<Delays>) -> Queues {
        let node = replicas.node.clone();
        let env = node.env.clone();
        let commit_timeout = node.config().share_write_timeout;
        let quorum = node.quorum.clone();
        let (tasks, checkpoints) = mpsc::unbounded_channel();
        let (started, to_run) = mpsc::unbounded_channel();
        let coordinator = Coordinator::new(
            env,
            (env::scheduler::limit(CHECKPOINT_BYTES_MIN, 2 << 10), node.clone()),
            commit_timeout,
            quorum,
            tasks,
        );

        Queues {
            coordinator: Arc::new(coordinator),
            node,
            replicas,
            groups,
            delays,
            open: Mutex::default(),
            started,
            indexes: Indexes::default(),
            forgotten: AtomicU64::new(0),
            floors: Floors::default(),
            deleted: Mutex::default(),
            places: Arc::new(Semaphore::new(PLACES_MAX)),
            inboxes: Mutex::new(Some((to_run, checkpoints))),
        }
    }
}

impl Queues {
    pub(super) fn queue_rules(&self, group: &str, style: Style) -> Rules {
        let settings = self.node.group_settings(group);
        let settings = style.settings(&settings);
        let uptime_ms = i64::try_from(self.node.env.clock.monotonic().as_millis()).unwrap_or(0);
        let rules = Rules {
            origin: Timestamp(self.node.env.clock.wall_ms() - uptime_ms),
            lock: settings.record_lock_duration,
            deliveries_max: settings.delivery_count_limit,
            held_max: settings.record_locks_max.into(),
            backoff: settings.retry_backoff,
            backoff_max: settings.retry_backoff_max,
            has_dead_letters: settings.dead_letter_topic.is_some()
                && self.node.feature(Feature::Share) >= DEAD_LETTERS_SINCE,
        };

        let deliveries_max = anchored::start_of(group).map_or(rules.deliveries_max, |_| i16::MAX);
        match style {
            Style::Batches => rules,
            // A lease includes the wait for the retry.
            Style::Leases | Style::Direct => Rules {
                backoff: Duration::ZERO,
                deliveries_max,
                held_max: OPEN_RECORDS_MAX,
                has_dead_letters: true,
                ..rules
            },
        }
    }
}

impl Queues {
    /// A queue that is open.
    pub(super) fn find(&self, group: &str, id: QueueId) -> Option<Arc<LedQueue>> {
        let group = self.open.lock().get(group)?.clone();
        group.queues.lock().get(&id).filter(|queue| queue.is_current()).cloned()
    }

    /// Adds a consumer to a queue, and opens the queue if necessary.
    pub(super) fn join(
        &self,
        group: &Arc<str>,
        style: Style,
        id: QueueId,
        partition: Arc<Partition>,
        consumer: Arc<Notify>,
    ) -> Arc<LedQueue> {
        let mut groups = self.open.lock();
        let group = groups.entry(group.clone()).or_insert_with(|| {
            let group = Arc::new(Group {
                id: group.clone(),
                queues: Default::default(),
                signals: Default::default(),
                has_leases: Default::default(),
                is_direct: style == Style::Direct,
            });
            // Fails if the broker is stopping.
            let _ = self.started.send(group.clone());
            group
        });

        group.has_leases.fetch_or(style == Style::Leases, Ordering::Relaxed);
        let mut queues = group.queues.lock();
        let queue =
            queues.get(&id).filter(|queue| queue.is_current()).cloned().unwrap_or_else(|| {
                let owner = (&*group.id, group.signals.clone());
                let recovered_in = self.state_recovered_in(&group.id);
                let queue = Arc::new(LedQueue::new(id, partition, owner, recovered_in));
                if let Some(old) = queues.insert(id, queue.clone()) {
                    old.close();
                }
                group.signals.load.notify_one();
                queue
            });
        queue.join(consumer);
        queue
    }
}
