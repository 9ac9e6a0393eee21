//! The open queues of this node, and what they share.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use coordinators::queue::limits::{CHECKPOINT_BYTES_MIN, OPEN_RECORDS_MAX};
use coordinators::queue::{QueueConfig, ShareStateShard, anchored};
use metadata::Feature;
use parking_lot::Mutex;
use records::Timestamp;
use records::delivery::QueueId;
use replicas::{Node, Replicas};
use replication::Partition;
use tokio::sync::{Notify, Semaphore, mpsc};

use super::common::{ConsumerStyle, DeletedTopic};
use super::group::QueueGroup;
use super::key_index::KeyIndexes;
use super::leader_queue::LeaderQueue;
use super::machine::Checkpoint;
use crate::coordinator::{Coordinator, DueTask};
use crate::delay::Delays;
use crate::groups::Groups;

/// The most queue subscriptions of all consumers of a node together. Each takes up to a kilobyte.
const QUEUE_SLOTS_MAX: usize = 250_000;

/// The first level of `share.version` with dead-letter topics.
const DEAD_LETTERS_SINCE_SHARE_VERSION: i16 = 2;

/// The work for which [`Queues::run`] starts tasks.
#[derive(Debug)]
pub(super) struct Inboxes {
    pub(super) groups: mpsc::UnboundedReceiver<Arc<QueueGroup>>,
    pub(super) checkpoints: mpsc::UnboundedReceiver<DueTask<Checkpoint>>,
}

/// The queues that this broker leads, and those whose state it stores. A queue is one group's view
/// of one partition, which Kafka calls a share partition.
#[derive(Debug)]
pub struct Queues {
    pub(super) node: Arc<Node>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) groups: Arc<Groups>,
    pub(super) delays: Arc<Delays>,
    pub(crate) coordinator: Arc<Coordinator<ShareStateShard>>,
    /// The groups with open queues.
    pub(super) open_groups: Mutex<HashMap<Arc<str>, Arc<QueueGroup>>>,
    /// Groups that need their task.
    new_groups: mpsc::UnboundedSender<Arc<QueueGroup>>,
    /// A consumer takes one permit for each queue that it subscribes to.
    pub(super) slot_permits: Arc<Semaphore>,
    pub(super) key_indexes: KeyIndexes,
    /// How many resets and deletions of groups this node has heard of.
    pub(super) invalidation_count: AtomicU64,
    /// Deleted topics whose waiting records are not counted yet.
    pub(super) deleted_topics: Mutex<Vec<DeletedTopic>>,
    /// Taken by [`Queues::run`].
    pub(super) inboxes: Mutex<Option<Inboxes>>,
}

impl Queues {
    /// Creates the table of this node's queues (share partitions), and the share coordinator that
    /// stores their state. No queue is open yet.
    pub(crate) fn new(replicas: Arc<Replicas>, groups: Arc<Groups>, delays: Arc<Delays>) -> Queues {
        let node = replicas.node.clone();
        let env = node.env.clone();
        let commit_timeout = node.config().share_write_timeout;
        let quorum = node.quorum.clone();
        let (tasks, checkpoints) = mpsc::unbounded_channel();
        let (new_groups_sender, new_groups_receiver) = mpsc::unbounded_channel();
        let coordinator = Coordinator::new(
            env,
            // The least bytes between two checkpoints of all state. Simulation tests may use the
            // second, tiny value.
            (
                env::scheduler::limit_or_tiny(CHECKPOINT_BYTES_MIN, 2 << 10),
                node.clone(),
            ),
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
            open_groups: Mutex::default(),
            new_groups: new_groups_sender,
            key_indexes: KeyIndexes::default(),
            invalidation_count: AtomicU64::new(0),
            deleted_topics: Mutex::default(),
            slot_permits: Arc::new(Semaphore::new(QUEUE_SLOTS_MAX)),
            inboxes: Mutex::new(Some(Inboxes {
                groups: new_groups_receiver,
                checkpoints,
            })),
        }
    }

    /// Builds the configuration of a group's queues (share partitions) from the group's settings.
    /// `style` is how its consumers take records: in batches as in Kafka, under leases on single
    /// records as in RocketMQ, or directly as in AMQP.
    pub(super) fn queue_config(&self, group: &str, style: ConsumerStyle) -> QueueConfig {
        let settings = self.node.group_settings(group);
        let settings = style.settings(&settings);
        let uptime_ms = i64::try_from(self.node.env.clock.monotonic().as_millis()).unwrap_or(0);
        let config = QueueConfig {
            // The wall time at which the monotonic clock was zero, to convert deadlines for
            // storage.
            clock_origin: Timestamp(self.node.env.clock.wall_ms() - uptime_ms),
            lock_duration: settings.record_lock_duration,
            deliveries_max: settings.delivery_count_limit,
            acquired_max: settings.record_locks_max.into(),
            backoff: settings.retry_backoff,
            backoff_max: settings.retry_backoff_max,
            has_dead_letter_topic: settings.dead_letter_topic.is_some()
                && self.node.feature_level(Feature::Share) >= DEAD_LETTERS_SINCE_SHARE_VERSION,
        };

        // AMQP queues and MQTT's shared subscriptions, whose names contain their start offset,
        // never discard a record.
        let is_anchored = anchored::start_offset_of(group).is_some();
        let deliveries_max = if is_anchored {
            i16::MAX
        } else {
            config.deliveries_max
        };
        match style {
            ConsumerStyle::Batches => config,
            // No backoff, because a lease already includes the wait before the retry. A group
            // without a dead-letter topic gets a default one.
            ConsumerStyle::Leases | ConsumerStyle::Direct => QueueConfig {
                backoff: Duration::ZERO,
                deliveries_max,
                acquired_max: OPEN_RECORDS_MAX,
                has_dead_letter_topic: true,
                ..config
            },
        }
    }

    /// Looks up an open queue of a group.
    pub(super) fn find_open_queue(&self, group: &str, id: QueueId) -> Option<Arc<LeaderQueue>> {
        let group = self.open_groups.lock().get(group)?.clone();
        group
            .queues
            .lock()
            .get(&id)
            .filter(|queue| queue.is_current())
            .cloned()
    }

    /// Adds a consumer to a group's queue (share partition), and returns the queue. Creates the
    /// group and the queue if necessary, and the group's task then loads the queue's state.
    /// `consumer` is notified when there may be records.
    pub(super) fn join_queue(
        &self,
        group: &Arc<str>,
        style: ConsumerStyle,
        id: QueueId,
        partition: Arc<Partition>,
        consumer: Arc<Notify>,
    ) -> Arc<LeaderQueue> {
        let mut groups = self.open_groups.lock();
        let group = groups
            .entry(group.clone())
            .or_insert_with(|| self.start_group(group, style));
        group
            .has_leases
            .fetch_or(style == ConsumerStyle::Leases, Ordering::Relaxed);

        let mut queues = group.queues.lock();
        let queue = match queues.get(&id) {
            Some(queue) if queue.is_current() => queue.clone(),
            _ => {
                let signals = group.signals.clone();
                let election_epoch = self.state_election_epoch(&group.id);
                let queue = Arc::new(LeaderQueue::new(
                    id,
                    partition,
                    &group.id,
                    signals,
                    election_epoch,
                ));
                if let Some(outdated) = queues.insert(id, queue.clone()) {
                    outdated.close();
                }
                group.signals.load.notify_one();
                queue
            }
        };

        queue.add_consumer(consumer);
        queue
    }

    /// Creates a group without open queues (share partitions), and has its background task started.
    fn start_group(&self, id: &Arc<str>, style: ConsumerStyle) -> Arc<QueueGroup> {
        let group = Arc::new(QueueGroup {
            id: id.clone(),
            queues: Mutex::default(),
            signals: Arc::default(),
            has_leases: AtomicBool::new(false),
            is_amqp_queue: style == ConsumerStyle::Direct,
            dead_letter_error: Mutex::default(),
        });
        // Fails if the broker is stopping.
        let _ = self.new_groups.send(group.clone());
        group
    }
}
