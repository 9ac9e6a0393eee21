//! The router of one node: its state, and its work in the background. The files beside this one add
//! its operations.
//!
//! Lock order: a shard of actors, the table, a feed or a client, a sink. So nothing calls a shard
//! under the table's lock.

use super::shards::ActorShards;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use actors::ServiceStats;
use broker::budget::Budget;
use broker::security::SecurityGuard;
use broker::{Node, NodeId};
use env::clock::{sleep, timeout};
use futures_util::future::join;
use gateway::InternalClient;
use gateway::limits::UNAVAILABLE_TIME_MAX;
use parking_lot::{Mutex, RwLock};
use subjects::{OwnedMessage, Peer};
use tokio::sync::{Notify, oneshot};

use super::clients::Subscription;
use super::jetstream::state::JetStream;
use super::signal::{NodeResponse, Signal};
use super::sink::{DeliveryBatch, NodeEvent};
use super::table::RoutingTable;
use crate::limits::{BEAT_PERIOD, CROWDED_LINK_BYTES};
use crate::metrics::DropReason;

pub(crate) struct SubjectRouter {
    pub(crate) internal_client: Arc<InternalClient>,
    /// The shards of actors that this node leads.
    pub(crate) actor_shards: ActorShards,
    pub(crate) jetstream: JetStream,
    pub(crate) budget: Budget,
    /// The id of this node.
    pub(crate) node_id: i32,
    pub(crate) table: RwLock<RoutingTable>,
    /// It starts at random, so that a restarted node has other ids than its predecessor.
    id_counter: AtomicU64,
    /// Subscriptions that have delivered their last message under the table's read lock.
    /// [`SubjectRouter::remove_exhausted`] removes them.
    pub(crate) exhausted_subscriptions: Mutex<Vec<Arc<Subscription>>>,
    pub(crate) has_exhausted: AtomicBool,
    pub(crate) pending_ticks: Mutex<HashMap<u64, Tick>>,
    pub(crate) pending_requests: Mutex<HashMap<u64, oneshot::Sender<NodeResponse>>>,
    pub(crate) service_counters: Mutex<ServiceCounters>,
    /// Notified when a client or another node first uses subjects.
    pub(crate) first_use: Notify,
    pub(crate) worker_timeouts: super::worker_timeouts::WorkerTimeouts,
}

/// The worker of a tick that runs, and where its response goes. `None` says that the worker has not
/// received it.
type Tick = (Peer, oneshot::Sender<Option<OwnedMessage>>);

#[derive(Default)]
pub(crate) struct ServiceCounters {
    /// The stats of the services without actors.
    pub stats: BTreeMap<Arc<str>, ServiceStats>,
    /// For each service: its stats at the last heartbeat, and its calls and errors per second.
    pub rates: BTreeMap<Arc<str>, (ServiceStats, [f64; 2])>,
}

impl SubjectRouter {
    /// Creates the NATS router of a node. Its ids and versions start at a random number, so that a
    /// restarted node does not reuse those of its predecessor.
    pub(crate) fn new(internal_client: Arc<InternalClient>, budget: Budget) -> SubjectRouter {
        let node = internal_client.node();
        let node_id = node.id.0;
        // The shift leaves the counters room to grow without overflowing.
        let first_id = node.env.random.next_u64() >> 16;
        let table = RwLock::new(RoutingTable {
            version: first_id,
            ..RoutingTable::default()
        });
        SubjectRouter {
            actor_shards: ActorShards::new(internal_client.replicas.node.clone()),
            jetstream: JetStream::new(&internal_client.replicas.node),
            internal_client,
            budget,
            node_id,
            table,
            id_counter: first_id.into(),
            exhausted_subscriptions: Default::default(),
            has_exhausted: Default::default(),
            pending_ticks: Default::default(),
            pending_requests: Default::default(),
            service_counters: Default::default(),
            first_use: Default::default(),
            worker_timeouts: Default::default(),
        }
    }

    pub(crate) fn internal_client(&self) -> &Arc<InternalClient> {
        &self.internal_client
    }

    pub(crate) fn node(&self) -> &Node {
        self.internal_client.node()
    }

    pub(crate) fn auth(&self) -> &SecurityGuard {
        &self.internal_client.guard
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.id_counter.fetch_add(1, Relaxed)
    }

    pub(crate) fn local_peer(&self, id: u64) -> Peer {
        Peer {
            node: self.node_id,
            id,
        }
    }

    /// Sends a control signal to a node, also if the link is overloaded.
    pub(crate) fn send_control(&self, node: i32, signal: &Signal<'_>) {
        let _ = self
            .internal_client()
            .router
            .send_signal(NodeId(node), signal, false);
    }

    /// Sends a signal that carries a client's message to another node, unless the link is
    /// overloaded. Returns whether it was sent. A long queue on the link marks the batch as
    /// congested, which slows the publisher down.
    pub(crate) fn send_data(
        &self,
        node: i32,
        signal: &Signal<'_>,
        batch: &mut DeliveryBatch,
    ) -> bool {
        let queued_bytes = self
            .internal_client()
            .router
            .send_signal(NodeId(node), signal, true);
        batch.is_congested |= queued_bytes.is_none_or(|bytes| bytes > CROWDED_LINK_BYTES);
        if queued_bytes.is_none() {
            DropReason::Overloaded.record();
        }

        queued_bytes.is_some()
    }

    /// Counts calls of a service without actors.
    pub(crate) fn record_calls(&self, pattern: &Arc<str>, calls: u64, errors: u64) {
        let mut counters = self.service_counters.lock();
        let stats = counters.stats.entry(pattern.clone()).or_default();
        *stats = *stats
            + ServiceStats {
                calls,
                errors,
                ..ServiceStats::default()
            };
    }

    /// The router's background task. Applies changes of the cluster metadata and the ACLs, and once
    /// per `BEAT_PERIOD` sends heartbeats and cleans up. It sleeps until a client or another node
    /// uses subjects.
    pub(crate) async fn run_maintenance(self: Arc<SubjectRouter>) {
        self.first_use.notified().await;
        let mut applied = self.node().applied_version.subscribe();
        let mut isolated_for = Duration::ZERO;
        let mut last_policy = None;
        loop {
            let watch_metadata = async {
                loop {
                    self.apply_metadata();
                    let policy = self.auth().policy();
                    let previous = last_policy.replace(policy.clone());
                    if previous.is_none_or(|previous| !Arc::ptr_eq(&previous, &policy)) {
                        self.reauthorize_timers(&mut self.table.write());
                    }
                    if applied.changed().await.is_err() {
                        sleep(BEAT_PERIOD).await;
                    }
                }
            };

            let period_start = self.node().env.clock.monotonic();
            timeout(BEAT_PERIOD, join(watch_metadata, self.watch_links())).await;
            // After a freeze or a lost network, the responses to running timer ticks may be lost.
            // End those ticks, because the other nodes rely on these timers again.
            if self.node().is_cut_off_from_quorum()
                || self.node().env.clock.monotonic() > period_start + 3 * BEAT_PERIOD
            {
                self.pending_ticks.lock().clear();
            }

            self.table.write().inbox_owners.expire_reservations();
            self.remove_exhausted();
            self.send_heartbeats();
            self.update_rates();

            // A node that stays cut off from the quorum closes its connections. Its subscribers
            // would wait for ever, because it still responds to their pings.
            isolated_for = if self.node().is_cut_off_from_quorum() {
                isolated_for + BEAT_PERIOD
            } else {
                Duration::ZERO
            };
            if isolated_for >= UNAVAILABLE_TIME_MAX {
                self.table
                    .read()
                    .clients
                    .values()
                    .for_each(|client| client.sink.notify(NodeEvent::Close));
            }
        }
    }

    /// Brings the router in line with the newest cluster metadata: the other nodes, the streams, the
    /// services, the timers of periodic services, and the readers of the topics that store
    /// messages. It does nothing if that version is applied already.
    pub(crate) fn apply_metadata(self: &Arc<SubjectRouter>) {
        let image = self.node().image();
        let is_current = |table: &RoutingTable| {
            table
                .metadata_version
                .is_some_and(|version| version >= image.version())
        };
        if is_current(&self.table.read()) {
            return;
        }

        let mut table = self.table.write();
        // Another thread may have applied it between the two locks.
        if is_current(&table) {
            return;
        }

        // Starts the router's background task, which sleeps until NATS is first used.
        self.first_use.notify_one();
        table.metadata_version = Some(image.version());
        let lost_nodes = self.reconcile_nodes(&mut table, &image);
        table.streams.follow(image.streams());
        if table.services != *image.services() {
            table.services = image.services().clone();
            self.service_counters
                .lock()
                .stats
                .retain(|pattern, _| table.services.get(pattern).is_some());
            self.reconcile_timers(&mut table);
            SubjectRouter::recount_feed_demand(&mut table);
            table.recount_group_members();
        }

        self.reconcile_feeds(&mut table);
        self.reconcile_group_feeds(&mut table);
        // Actor shards must not be called under the table's lock.
        drop(table);
        if !lost_nodes.is_empty() {
            self.handle_disconnects(|peer| lost_nodes.contains(&peer.node));
        }
    }
}
