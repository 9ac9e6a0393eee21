//! Drives the broker's state machine of actors. Its records are dropped, so each step is committed
//! at once.

use std::collections::VecDeque;

use actors::{ActorId, ActorShard, Call, Effect, Effects, ServiceRegistry, Ticket, Turn};
use subjects::service::{Keyed, Mode, Per, Services};
use subjects::{CALL_RESULT_PREFIX, Message, Peer};

use super::switch::{HubState, PRINCIPAL};
use super::table::{RoutingTable, peer};
use crate::limits::ACTORS;

/// The hub's services and workers, as the shard of actors sees them.
struct HubWorld<'a> {
    services: &'a Services,
    table: &'a RoutingTable,
}

impl HubState {
    /// Passes a message of the connection `from` to an actor of the service that is declared with
    /// the subject `pattern`. `per` says whether the subject, the connection or nothing
    /// distinguishes the service's actors. Returns false if the actor's key is too long.
    pub(super) fn call_actor(
        &mut self,
        from: u64,
        pattern: &str,
        per: Per,
        message: &Message<'_>,
    ) -> bool {
        let caller = peer(from);
        let Some(actor) = ActorId::for_call(pattern, per, message.subject, caller) else {
            return false;
        };
        let call = Call {
            actor,
            caller,
            principal: PRINCIPAL.into(),
            message: message.to_owned_message(),
        };
        self.update_actors(|shard, turn| shard.enqueue_call(call, turn));
        true
    }

    pub(super) fn handle_actor_reply(&mut self, from: u64, ticket: &str, reply: &Message<'_>) {
        if let Some(ticket) = Ticket::parse(ticket) {
            self.update_actors(|shard, turn| {
                shard.handle_response(peer(from), ticket, reply, turn);
            });
        }
    }

    /// Applies `change` to the state machine that manages all actors, and sends the replies,
    /// notices and calls that result. A worker is a connection that runs actors.
    pub(super) fn update_actors(&mut self, change: impl FnOnce(&mut ActorShard, &mut Turn<'_>)) {
        let mut effects = VecDeque::from_iter(self.collect_effects(change));
        while let Some(effect) = effects.pop_front() {
            match effect {
                Effect::Reply(reply) => {
                    self.routes
                        .reply(&reply.subject, &reply.headers, &reply.payload);
                }
                Effect::Notice(worker, notice) => {
                    self.routes.notify(Some(worker.id), &notice.view());
                }
                Effect::Call(worker, ticket, call) => {
                    let route = self
                        .routes
                        .workers(&call.subject)
                        .find(|route| route.connection == worker.id);
                    // The ticket in the reply subject identifies the call when the worker responds.
                    let reply = &format!("{CALL_RESULT_PREFIX}{ticket}");
                    match route {
                        Some(route) => {
                            self.routes.deliver(
                                route,
                                &Message {
                                    reply,
                                    ..call.view()
                                },
                            );
                        }
                        // The worker has no subscription for the call. Telling the state machine
                        // may cause further effects.
                        None => effects.extend(self.collect_effects(|shard, turn| {
                            shard.handle_undelivered(worker, ticket, turn);
                        })),
                    }
                }
            }
        }
    }

    /// Calls `change` with the state machine that manages all actors and with its context (`Turn`),
    /// and returns the resulting messages to send. The in-process server stores nothing, so no
    /// message has to wait for a commit.
    fn collect_effects(
        &mut self,
        change: impl FnOnce(&mut ActorShard, &mut Turn<'_>),
    ) -> Vec<Effect> {
        let mut turn = Turn {
            now_ms: self.now_ms(),
            wall_ms: self.clock.wall_ms(),
            // There is one server and no election, so the epoch never changes.
            leader_epoch: 0,
            limits: ACTORS,
            registry: &HubWorld {
                services: &self.services,
                table: &self.routes,
            },
            effects: Effects::default(),
        };
        change(&mut self.actors, &mut turn);
        turn.effects
            .immediate
            .append(&mut turn.effects.after_commit);
        turn.effects.immediate
    }
}

impl ServiceRegistry for HubWorld<'_> {
    fn service_options(&self, pattern: &str) -> Option<Keyed> {
        match self.services.get(pattern)? {
            Mode::Keyed(keyed) => Some(*keyed),
            _ => None,
        }
    }

    /// Chooses the connection that runs an actor, among the queue subscribers of `subject`.
    /// `current` runs it now, and `suspect` is one to avoid if there is another.
    fn choose_worker(
        &self,
        subject: &str,
        current: Option<Peer>,
        suspect: Option<Peer>,
    ) -> Option<Peer> {
        let workers = self
            .table
            .workers(subject)
            .map(|route| peer(route.connection));
        // `false` sorts first: prefer the current worker, and then any that is not the suspect.
        workers.min_by_key(|worker| (Some(*worker) != current, Some(*worker) == suspect))
    }
}
