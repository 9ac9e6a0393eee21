//! The router of one node: its state, and its work in the background. The files beside this one add its operations.
//!
//! Lock order: a shard of actors, the table, a feed or a client, a sink. So nothing calls a shard under the table's lock.

use super::shards::Actors;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use actors::Figures;
use broker::budget::Budget;
use broker::security::Guard;
use broker::{Node, NodeId};
use env::clock::{sleep, timeout};
use gateway::Remote;
use gateway::limits::OBSTACLE_TIME_MAX;
use parking_lot::{Mutex, RwLock};
use subjects::{Owned, Peer};
use tokio::sync::{Notify, oneshot};

use super::clients::Subscription;
use super::signal::{NodeAnswer, Signal};
use super::sink::{Notice, Round};
use super::table::Table;
use crate::limits::{BEAT_PERIOD, CROWDED_LINK_BYTES};
use crate::metrics::Dropped;

pub(crate) struct SubjectRouter {
    pub(crate) remote: Arc<Remote>,
    /// The shards of actors that this node leads.
    pub(crate) actors: Actors,
    pub(crate) budget: Budget,
    /// The id of this node.
    pub(crate) here: i32,
    pub(crate) table: RwLock<Table>,
    /// It starts at random, so that a restarted node has other ids than its predecessor.
    next: AtomicU64,
    /// Subscriptions that have delivered their last message under the table's read lock. [`SubjectRouter::reap`] removes them.
    pub(crate) spent: Mutex<Vec<Arc<Subscription>>>,
    pub(crate) has_spent: AtomicBool,
    pub(crate) ticks: Mutex<HashMap<u64, Tick>>,
    pub(crate) asked: Mutex<HashMap<u64, oneshot::Sender<NodeAnswer>>>,
    pub(crate) counts: Mutex<Counts>,
    pub(crate) used: Notify,
    pub(crate) silence: super::silence::WorkerTimeouts,
}

/// The worker of a tick that runs, and where its answer goes. `None` says that the worker has not received it.
type Tick = (Peer, oneshot::Sender<Option<Owned>>);

#[derive(Default)]
pub(crate) struct Counts {
    /// The figures of the services without actors.
    pub figures: BTreeMap<Arc<str>, Figures>,
    /// For each service: its figures at the last beat, and its calls and errors per second.
    pub rates: BTreeMap<Arc<str>, (Figures, [f64; 2])>,
}

impl SubjectRouter {
    pub(crate) fn new(remote: Arc<Remote>, budget: Budget) -> SubjectRouter {
        let node = remote.node();
        let here = node.id.0;
        let first = node.env.random.next_u64() >> 16;
        let table = RwLock::new(Table { version: first, ..Table::default() });
        SubjectRouter {
            actors: Actors::new(remote.replicas.node.clone()),
            remote,
            budget,
            here,
            table,
            next: first.into(),
            spent: Default::default(),
            has_spent: Default::default(),
            ticks: Default::default(),
            asked: Default::default(),
            counts: Default::default(),
            used: Default::default(),
            silence: Default::default(),
        }
    }

    pub(crate) fn remote(&self) -> &Arc<Remote> {
        &self.remote
    }

    pub(crate) fn node(&self) -> &Node {
        self.remote.node()
    }

    pub(crate) fn guard(&self) -> &Guard {
        &self.remote.guard
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.next.fetch_add(1, Relaxed)
    }

    pub(crate) fn peer(&self, id: u64) -> Peer {
        Peer { node: self.here, id }
    }

    /// Sends a control signal to a node, also if the link is overloaded.
    pub(crate) fn tell(&self, node: i32, signal: &Signal<'_>) {
        let _ = self.remote().router.signal(NodeId(node), signal, false);
    }

    /// Sends a signal that carries a message, unless the link is overloaded. Returns whether it was sent.
    pub(crate) fn send(&self, node: i32, signal: &Signal<'_>, round: &mut Round) -> bool {
        let backlog = self.remote().router.signal(NodeId(node), signal, true);
        round.is_crowded |= backlog.is_none_or(|it| it > CROWDED_LINK_BYTES);
        if backlog.is_none() {
            Dropped::Overloaded.count();
        }

        backlog.is_some()
    }

    /// Counts calls of a service without actors.
    pub(crate) fn count(&self, pattern: &Arc<str>, calls: u64, errors: u64) {
        let mut counts = self.counts.lock();
        let figures = counts.figures.entry(pattern.clone()).or_default();
        *figures = *figures + Figures { calls, errors, ..Figures::default() };
    }

    /// Follows the metadata, and keeps the other nodes in step. It sleeps until a client or another node uses subjects.
    pub(crate) async fn patrol(self: Arc<SubjectRouter>) {
        self.used.notified().await;
        let mut applied = self.node().applied.subscribe();
        let mut cut_off = Duration::ZERO;
        let mut reviewed = None;
        loop {
            let following = async {
                loop {
                    self.follow_metadata();
                    let policy = self.guard().policy();
                    if reviewed.replace(policy.clone()).is_none_or(|it| !Arc::ptr_eq(&it, &policy))
                    {
                        self.review_timers(&mut self.table.write());
                    }
                    if applied.changed().await.is_err() {
                        sleep(BEAT_PERIOD).await;
                    }
                }
            };

            let began = self.node().env.clock.monotonic();
            timeout(BEAT_PERIOD, following).await;
            // After a freeze or a lost network, the answers to running ticks may be lost. End those ticks, because the other nodes rely
            // on these timers again.
            if self.node().is_cut_off()
                || self.node().env.clock.monotonic() > began + 3 * BEAT_PERIOD
            {
                self.ticks.lock().clear();
            }

            self.table.write().inboxes.age();
            self.reap();
            self.beat();
            self.measure_rates();

            // A node that stays cut off ends its connections. Its subscribers would wait for ever, because it still answers their pings.
            cut_off = if self.node().is_cut_off() { cut_off + BEAT_PERIOD } else { Duration::ZERO };
            if cut_off >= OBSTACLE_TIME_MAX {
                self.table.read().clients.values().for_each(|it| it.sink.notify(Notice::End));
            }
        }
    }

    /// Brings the nodes, the services, the timers and the feeds in line with the metadata.
    pub(crate) fn follow_metadata(self: &Arc<SubjectRouter>) {
        let image = self.node().image();
        let is_current = |table: &Table| table.followed.is_some_and(|it| it >= image.version());
        if is_current(&self.table.read()) {
            return;
        }

        let mut table = self.table.write();
        if is_current(&table) {
            return;
        }

        self.used.notify_one();
        table.followed = Some(image.version());
        let lost = self.follow_nodes(&mut table, &image);
        if table.services != *image.services() {
            table.services = image.services().clone();
            self.counts.lock().figures.retain(|pattern, _| table.services.get(pattern).is_some());
            self.follow_timed(&mut table);
            SubjectRouter::count_wanted(&mut table);
        }

        self.follow_topics(&mut table);
        drop(table);
        if !lost.is_empty() {
            self.leave(|it| lost.contains(&it.node));
        }
    }
}
