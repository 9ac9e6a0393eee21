//! Drives the broker's state machine of actors. Its records are dropped, so each step is committed at once.

use std::collections::VecDeque;

use actors::{Call, Effect, Effects, Id, Shard, Ticket, Turn, World};
use subjects::service::{Keyed, Mode, Per, Services};
use subjects::{Message, Peer, RESULTS};

use super::switch::{PRINCIPAL, Switch};
use super::table::{Table, peer};
use crate::limits::ACTORS;

/// The hub's services and workers, as the shard of actors sees them.
struct HubWorld<'a> {
    services: &'a Services,
    table: &'a Table,
}

impl Switch {
    /// Passes a message of the connection `from` to its actor. Returns false if the actor's key is too long.
    pub(super) fn call_actor(
        &mut self,
        from: u64,
        pattern: &str,
        per: Per,
        message: &Message<'_>,
    ) -> bool {
        let caller = peer(from);
        let Some(actor) = Id::of(pattern, per, message.subject, caller) else { return false };
        let call = Call { actor, caller, principal: PRINCIPAL.into(), message: message.owned() };
        self.step(|shard, turn| shard.call(call, turn));
        true
    }

    pub(super) fn answer_of_actor(&mut self, from: u64, ticket: &str, answer: &Message<'_>) {
        if let Some(ticket) = Ticket::parse(ticket) {
            self.step(|shard, turn| shard.answer(peer(from), ticket, answer, turn));
        }
    }

    /// Changes the shard, and sends what follows from that.
    pub(super) fn step(&mut self, change: impl FnOnce(&mut Shard, &mut Turn<'_>)) {
        let mut effects = VecDeque::from_iter(self.effects_of(change));
        while let Some(effect) = effects.pop_front() {
            match effect {
                Effect::Reply(it) => self.table.reply(&it.subject, &it.headers, &it.payload),
                Effect::Notice(worker, it) => self.table.notify(Some(worker.id), &it.view()),
                Effect::Call(worker, ticket, call) => {
                    let route =
                        self.table.workers(&call.subject).find(|it| it.connection == worker.id);
                    let reply = &format!("{RESULTS}{ticket}");
                    match route {
                        Some(route) => self.table.deliver(route, &Message { reply, ..call.view() }),
                        None => effects
                            .extend(self.effects_of(|it, turn| it.decline(worker, ticket, turn))),
                    }
                }
            }
        }
    }

    /// Calls `change` with the shard, and returns all its effects. The hub stores nothing, so none waits for a commit.
    fn effects_of(&mut self, change: impl FnOnce(&mut Shard, &mut Turn<'_>)) -> Vec<Effect> {
        let mut turn = Turn {
            now_ms: self.now_ms(),
            wall_ms: self.clock.wall_ms(),
            term: 0,
            limits: ACTORS,
            world: &HubWorld { services: &self.services, table: &self.table },
            effects: Effects::default(),
        };
        change(&mut self.shard, &mut turn);
        turn.effects.now.append(&mut turn.effects.committed);
        turn.effects.now
    }
}

impl World for HubWorld<'_> {
    fn service(&self, pattern: &str) -> Option<Keyed> {
        match self.services.get(pattern)? {
            Mode::Keyed(keyed) => Some(*keyed),
            _ => None,
        }
    }

    fn worker(&self, subject: &str, current: Option<Peer>, suspect: Option<Peer>) -> Option<Peer> {
        let workers = self.table.workers(subject).map(|it| peer(it.connection));
        workers.min_by_key(|it| (Some(*it) != current, Some(*it) == suspect))
    }
}
