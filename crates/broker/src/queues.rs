//! Queues: the state machines of `coordinators::queue`, driven at the leaders of partitions and over the
//! partitions of `__share_group_state`.
//!
//! A front end keeps a [`Consumer`] for each of its clients. A queue is opened when the first consumer asks for
//! it, and closed when nobody needs it. One task for each group stores progress, runs timers and writes dead
//! letters, so a request that is cancelled leaves nothing half done.
//!
//! Lock order: an index of keys, the subscriptions, a consumer, the table of groups, a group's queues, one queue.

mod census;
mod consumer;
mod dead_letters;
mod fetch;
mod forget;
mod group;
mod keys;
mod leases;
mod led;
mod offsets;
mod scan;
mod store;

// Front ends use the terms of the state machine.
pub use coordinators::queue::limits::{NAME_BYTES_MAX, OPEN_RECORDS_MAX};
pub use coordinators::queue::{
    Allowance, Delivery, Extension, Holder, Lease, Line, NotHeld, Settlement, Verdict, keyed,
};

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use coordinators::queue::limits::CHECKPOINT_BYTES_MIN;
use coordinators::queue::{Rules, StateShard};
use env::Env;
use env::clock::{Deadline, Timer};
use metadata::{Quorum, TopicId};
use parking_lot::Mutex;
use records::Timestamp;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use uuid::Uuid;

pub use self::census::{Census, Uncounted};
pub use self::consumer::{Consumer, SettleError, TooManyQueues};
pub use self::fetch::{Acquired, Demand, Fetched};
pub use self::forget::Outdated;
use self::group::Group;
use self::keys::Indexes;
use self::leases::Subscriptions;
pub use self::leases::{ANSWER_BYTES, Disposal, Leased, Selector, Subscription};
pub(crate) use self::scan::{is_aborted, load};
use self::store::Checkpoint;
use crate::Feature;
use crate::broker::Broker;
use crate::config::{GroupSettings, QueueSettings};
use crate::coordinator::{Coordinator, Due};
pub use crate::topics::SHARE_STATE_TOPIC;

/// Queues that all consumers of a node name together. Each takes up to a kilobyte.
const PLACES_MAX: usize = 250_000;

/// The first level of `share.version` with dead-letter topics.
const DEAD_LETTERS_SINCE: i16 = 2;

type Inboxes = (mpsc::UnboundedReceiver<Arc<Group>>, mpsc::UnboundedReceiver<Due<Checkpoint>>);

/// How consumers take records. The settings of their group have other defaults for each style.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Style {
    Batches,
    Leases,
}

impl Style {
    fn settings(self, group: &GroupSettings) -> &QueueSettings {
        match self {
            Style::Batches => &group.queue,
            Style::Leases => &group.leases,
        }
    }
}

/// The queues that this broker leads, and those whose state it stores.
#[derive(Debug)]
pub(crate) struct Queues {
    pub(crate) coordinator: Arc<Coordinator<StateShard>>,
    /// The groups with open queues.
    groups: Mutex<HashMap<Arc<str>, Arc<Group>>>,
    /// Groups that need their task.
    started: mpsc::UnboundedSender<Arc<Group>>,
    places: Arc<Semaphore>,
    subscriptions: Subscriptions,
    indexes: Indexes,
    forgotten: AtomicU64,
    /// Taken by [`Broker::run_queues`].
    inboxes: Mutex<Option<Inboxes>>,
}

impl Queues {
    pub(crate) fn new(env: Env, commit_timeout: Duration, quorum: Quorum) -> Queues {
        let (tasks, checkpoints) = mpsc::unbounded_channel();
        let (started, groups) = mpsc::unbounded_channel();
        let coordinator =
            Coordinator::new(env, CHECKPOINT_BYTES_MIN, commit_timeout, quorum, tasks);
        Queues {
            coordinator: Arc::new(coordinator),
            groups: Mutex::default(),
            started,
            subscriptions: Subscriptions::default(),
            indexes: Indexes::default(),
            forgotten: AtomicU64::new(0),
            places: Arc::new(Semaphore::new(PLACES_MAX)),
            inboxes: Mutex::new(Some((groups, checkpoints))),
        }
    }
}

impl Broker {
    /// Runs all tasks of queues, as long as the broker runs.
    pub(crate) async fn run_queues(self: Arc<Broker>) {
        let Some((mut groups, mut checkpoints)) = self.queues.inboxes.lock().take() else { return };
        let mut running = JoinSet::new();
        let starting = async {
            loop {
                tokio::select! {
                    Some(group) = groups.recv() => drop(running.spawn(group.run(self.clone()))),
                    Some(due) = checkpoints.recv() => drop(running.spawn(self.clone().prune(due))),
                    Some(_) = running.join_next() => {}
                    else => return,
                }
            }
        };
        tokio::join!(
            starting,
            self.queues.coordinator.clone().keep_time(),
            self.sweep_queues(),
            self.sweep_subscriptions(),
            self.sweep_indexes()
        );
    }

    fn queue_rules(&self, group: &str, style: Style) -> Rules {
        let settings = self.group_settings(group);
        let settings = style.settings(&settings);
        let uptime_ms = i64::try_from(self.env.clock.monotonic().as_millis()).unwrap_or(0);
        let rules = Rules {
            origin: Timestamp(self.env.clock.wall_ms() - uptime_ms),
            lock: settings.record_lock_duration,
            deliveries_max: settings.delivery_count_limit,
            held_max: settings.record_locks_max.into(),
            backoff: settings.retry_backoff,
            backoff_max: settings.retry_backoff_max,
            has_dead_letters: settings.dead_letter_topic.is_some()
                && self.feature(Feature::Share) >= DEAD_LETTERS_SINCE,
        };
        match style {
            Style::Batches => rules,
            // A lease includes the wait for the retry.
            Style::Leases => Rules {
                backoff: Duration::ZERO,
                held_max: OPEN_RECORDS_MAX,
                has_dead_letters: true,
                ..rules
            },
        }
    }
}

async fn sleep_until(deadline: Deadline) {
    let mut timer = Timer::at(deadline);
    std::future::poll_fn(|context| timer.poll(context)).await;
}

fn topic_id(bytes: [u8; 16]) -> TopicId {
    TopicId(Uuid::from_bytes(bytes))
}
