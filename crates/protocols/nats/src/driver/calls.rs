//! Carries the calls of actors: from the caller to the leader of their shard, from there to a
//! worker, and the response back.
//!
//! The reply subject that a worker sees names the leader's node, the shard and the ticket. So a
//! response finds its way without state at the worker's node, which adds the worker's identity.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use actors::{ActorShard, Call, Effect, ServiceRegistry, Ticket, Turn};
use broker::NodeId;
use broker::internal::ACTORS_TOPIC;
use subjects::service::{Keyed, Mode};
use subjects::{CALL_RESULT_PREFIX, Message, Peer};

use super::router::SubjectRouter;
use super::routing::DeliveryKind;
use super::shards::{ActorShards, ShardJob};
use super::signal::Signal;
use super::sink::{Delivery, DeliveryBatch};
use super::table::{RoutingTable, Subscriber};
use crate::metrics::DropReason;

/// Stands for the shard in the reply subject of a tick.
pub(crate) const TICK: &str = "tick";

impl ServiceRegistry for SubjectRouter {
    /// The options of the service with this subject pattern. `None` unless it is declared as a
    /// service of actors.
    fn service_options(&self, pattern: &str) -> Option<Keyed> {
        if let Mode::Keyed(options) = self.table.read().services.get(pattern)? {
            Some(*options)
        } else {
            None
        }
    }

    /// Chooses the worker, a member of a queue group, for an actor's call: `current` if it can
    /// still serve the subject, and otherwise any other. It takes `avoided`, or a worker that keeps
    /// timing out, only if there is no other.
    fn choose_worker(
        &self,
        subject: &str,
        current: Option<Peer>,
        avoided: Option<Peer>,
    ) -> Option<Peer> {
        let table = self.table.read();
        let selection = table.subject_tree.select(subject);
        let can_work =
            // No topic stores a call, so the topic for the ACL check is empty.
            |member: &&Subscriber| self.is_eligible_member(member, subject, "", DeliveryKind::Call);
        let is_current = |member: &&Subscriber| Some(member.connection(self.node_id)) == current;
        let unchanged = current.and_then(|worker| {
            selection
                .members(None, Some(worker.node), 0)
                .filter(is_current)
                .find(can_work)
        });
        let replacement = || {
            let mut candidates = selection
                .members(None, None, self.random_start_index())
                .filter(can_work);
            let first = candidates.next()?;
            [first]
                .into_iter()
                .chain(candidates)
                .find(|member| {
                    let worker = member.connection(self.node_id);
                    let now = || self.internal_client().router.now();
                    Some(worker) != avoided && self.worker_timeouts.try_assign(worker, now)
                })
                .or(Some(first))
        };
        unchanged
            .or_else(replacement)
            .map(|member| member.connection(self.node_id))
    }

    fn record_timeout(&self, worker: Peer) {
        self.worker_timeouts
            .record_timeout(worker, self.internal_client().router.now());
    }
}

impl SubjectRouter {
    pub(crate) fn actors(&self) -> &ActorShards {
        &self.actor_shards
    }

    /// Runs the timers of the actor shards that this node leads, and sends their messages once
    /// their records are committed.
    pub(crate) async fn serve_actors(self: Arc<SubjectRouter>) {
        let run_job = |shard_index, job| match job {
            ShardJob::Tick => {
                _ = self.update_shard(shard_index, ActorShard::tick, &mut DeliveryBatch::default());
            }
            ShardJob::Send(effects) => {
                self.send_effects(shard_index, effects, &mut DeliveryBatch::default());
            }
        };
        self.actors().run(run_job).await;
    }

    /// The node that leads a shard.
    pub(crate) fn shard_leader(&self, shard_index: i32) -> Option<i32> {
        Some(
            self.node()
                .image()
                .topic(ACTORS_TOPIC)?
                .partition(shard_index)?
                .leader?
                .0,
        )
    }

    /// Routes an actor call of a local connection to the node that leads the actor's shard (its
    /// partition of `__actors`). Replies with an error if that is not possible.
    pub(crate) fn route_call(&self, call: Call, batch: &mut DeliveryBatch) {
        // A node that wakes from a freeze must not forward calls, because their caller may have
        // made newer ones elsewhere.
        let is_in_cluster =
            !self.node().is_cut_off_from_quorum() && self.node().image().is_alive(self.node().id);
        let shard_index = if is_in_cluster {
            self.actors().partition_of(&call.actor)
        } else {
            None
        };
        match shard_index.and_then(|index| Some((index, self.shard_leader(index)?))) {
            Some((shard_index, node)) if node == self.node_id => {
                self.enqueue_local_call(shard_index, call, batch);
            }
            // The match guard sends the call to the other node. If the link is overloaded, the call
            // is rejected below.
            Some((shard_index, node))
                if self.send_data(node, &Signal::ActorCall(shard_index, call.clone()), batch) => {}
            _ => self.reject_call(&call, batch),
        }
    }

    /// Passes a call to an actor shard that this node leads, or rejects it if that shard is not
    /// ready.
    pub(crate) fn enqueue_local_call(
        &self,
        shard_index: i32,
        call: Call,
        batch: &mut DeliveryBatch,
    ) {
        // The closure runs only if the shard is ready. Otherwise the call stays here.
        let mut call = Some(call);
        self.update_shard(
            shard_index,
            |shard, turn| {
                if let Some(call) = call.take() {
                    shard.enqueue_call(call, turn);
                }
            },
            batch,
        );
        if let Some(call) = call {
            self.reject_call(&call, batch);
        }
    }

    /// Replies with 503 to an actor call whose shard has no leader that is ready.
    pub(crate) fn reject_call(&self, call: &Call, batch: &mut DeliveryBatch) {
        DropReason::NoLeader.record();
        if let Some(reply) = call.error_reply(
            503,
            "The actor's partition has no leader that can take calls.",
        ) {
            self.send_broker_reply(reply.view(), batch);
        }
    }

    /// Routes a local worker's response to an actor call or timer tick to the node that its subject
    /// names. A malformed subject, or one with an unknown node, is dropped.
    pub(crate) fn route_worker_response(
        &self,
        connection_id: u64,
        message: Message<'_>,
        batch: &mut DeliveryBatch,
    ) {
        match parse_response_subject(message.subject) {
            Some((node, ..)) if node == self.node_id => {
                self.handle_worker_response(
                    self.local_peer(connection_id),
                    message.subject,
                    Some(message),
                    batch,
                );
            }
            Some((node, ..)) if self.node().image().broker(NodeId(node)).is_some() => {
                self.send_data(node, &Signal::WorkerResponse(connection_id, message), batch);
            }
            _ => {}
        }
    }

    /// Passes a worker's response to whatever on this node has called the worker: an actor shard,
    /// or the timer of a periodic service. `subject` is the reply subject of that call, and says
    /// which.
    ///
    /// A `response` of `None` means that the worker has not received the call.
    pub(crate) fn handle_worker_response(
        &self,
        worker: Peer,
        subject: &str,
        response: Option<Message<'_>>,
        batch: &mut DeliveryBatch,
    ) {
        let Some((_, shard, ticket)) = parse_response_subject(subject) else {
            return;
        };
        if shard == TICK {
            return self.complete_tick(worker, ticket, response);
        }

        let Some((shard_index, ticket)) = shard.parse().ok().zip(Ticket::parse(ticket)) else {
            return;
        };
        // A worker that responds is no longer considered unresponsive.
        self.worker_timeouts
            .forget(|peer| peer == worker && response.is_some());
        let change = |shard: &mut ActorShard, turn: &mut Turn<'_>| match response {
            Some(response) => shard.handle_response(worker, ticket, &response, turn),
            None => shard.handle_undelivered(worker, ticket, turn),
        };
        self.update_shard(shard_index, change, batch);
    }

    /// Tells this node's actor shards that the connections for which `is_gone` is true have closed,
    /// here or at other nodes. Also fails the periodic calls (ticks) that those connections were
    /// running as workers, and forgets their timeouts.
    pub(crate) fn handle_disconnects(&self, is_gone: impl Fn(Peer) -> bool) {
        self.pending_ticks
            .lock()
            .retain(|_, (worker, _)| !is_gone(*worker));
        self.worker_timeouts.forget(&is_gone);
        for shard_index in self.actors().leader_partitions() {
            self.update_shard(
                shard_index,
                |shard, turn| shard.handle_disconnects(&is_gone, turn),
                &mut DeliveryBatch::default(),
            );
        }
    }

    /// Runs `change` on an actor shard that this node leads, and sends the resulting messages that
    /// need no commit. Returns false if the shard is not ready at this node.
    pub(crate) fn update_shard(
        &self,
        shard_index: i32,
        change: impl FnOnce(&mut ActorShard, &mut Turn<'_>),
        batch: &mut DeliveryBatch,
    ) -> bool {
        self.actors()
            .update(shard_index, self, change)
            .map(|effects| self.send_effects(shard_index, effects, batch))
            .is_some()
    }

    /// Sends the replies, activation notices and calls that an actor shard has produced. A call
    /// that cannot be sent goes back to the shard, which may cause further effects.
    fn send_effects(&self, shard_index: i32, effects: Vec<Effect>, batch: &mut DeliveryBatch) {
        let mut effects = VecDeque::from(effects);
        while let Some(effect) = effects.pop_front() {
            match effect {
                Effect::Reply(message) => self.send_broker_reply(message.view(), batch),
                Effect::Notice(Peer { node, id }, message) if node == self.node_id => {
                    self.deliver_local_notice(id, message.view(), batch);
                }
                Effect::Notice(Peer { node, id }, message) => {
                    _ = self.send_data(node, &Signal::Notice(id, message.view()), batch);
                }
                Effect::Call(worker, ticket, message) => {
                    let reply = format!(
                        "{CALL_RESULT_PREFIX}{}.{shard_index}.{ticket}",
                        self.node_id
                    );
                    if !self.send_to_worker(
                        worker,
                        Message {
                            reply: &reply,
                            ..message.view()
                        },
                        batch,
                    ) {
                        let further_effects =
                            self.actors().update(shard_index, self, |shard, turn| {
                                shard.handle_undelivered(worker, ticket, turn);
                            });
                        effects.extend(further_effects.into_iter().flatten());
                    }
                }
            }
        }
    }

    /// Sends an actor call or a timer tick to a worker on any node. Returns false if the worker
    /// certainly does not get it.
    pub(crate) fn send_to_worker(
        &self,
        Peer { node, id }: Peer,
        message: Message<'_>,
        batch: &mut DeliveryBatch,
    ) -> bool {
        if node == self.node_id {
            self.deliver_to_local_worker(id, message, batch)
        } else {
            self.send_data(node, &Signal::WorkerCall(id, message), batch)
        }
    }

    /// Delivers a service's call to a worker: a local connection that subscribes to the subject in
    /// a queue group. Returns whether it has such a subscription.
    ///
    /// A filter that begins with a wildcard does not make a connection a worker.
    pub(crate) fn deliver_to_local_worker(
        &self,
        connection_id: u64,
        message: Message<'_>,
        batch: &mut DeliveryBatch,
    ) -> bool {
        let table: &RoutingTable = &self.table.read();
        // Shards have to be told when this connection closes.
        if let Some(worker) = table.clients.get(&connection_id) {
            worker.is_tracked_by_shards.store(true, Relaxed);
        }

        let is_worker_subscription = |member: &Subscriber| {
            member.as_local().is_some_and(|subscription| {
                subscription.queue.is_some() && !subscription.filter.starts_with(['*', '>'])
            })
        };
        self.deliver_to_connection(table, connection_id, message, is_worker_subscription, batch)
    }

    /// Delivers the notice that an actor was activated or deactivated to all matching subscriptions
    /// of a local connection.
    pub(crate) fn deliver_local_notice(
        &self,
        connection_id: u64,
        message: Message<'_>,
        batch: &mut DeliveryBatch,
    ) {
        let table = self.table.read();
        let delivery = Delivery::new(message, &self.budget);
        let selection = table.subject_tree.select(message.subject);
        let subscriptions = selection
            .members(None, Some(self.node_id), 0)
            .chain(selection.ungrouped())
            .filter_map(Subscriber::as_local);
        subscriptions
            .filter(|subscription| subscription.client.id == connection_id)
            .for_each(|subscription| _ = self.deliver(subscription, &delivery, batch));
    }
}

/// Splits the subject of a worker's response into the node, the shard and the ticket that
/// identifies the call.
fn parse_response_subject(subject: &str) -> Option<(i32, &str, &str)> {
    let mut tokens = subject.strip_prefix(CALL_RESULT_PREFIX)?.splitn(3, '.');
    Some((tokens.next()?.parse().ok()?, tokens.next()?, tokens.next()?))
}
