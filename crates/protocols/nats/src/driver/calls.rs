//! Carries the calls of actors: from the caller to the leader of their shard, from there to a worker, and the answer back.
//!
//! The reply subject that a worker sees names the leader's node, the shard and the ticket. So an answer finds its way without
//! state at the worker's node, which adds the worker's identity.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use actors::{Call, Effect, Shard, Ticket, Turn, World};
use broker::NodeId;
use broker::internal::ACTORS_TOPIC;
use subjects::service::{Keyed, Mode};
use subjects::{Message, Peer, RESULTS};

use super::router::SubjectRouter;
use super::shards::{Actors, Job};
use super::signal::Signal;
use super::sink::{Delivery, Round};
use super::table::{Member, Table};
use crate::metrics::Dropped;

/// Stands for the shard in the reply subject of a tick.
pub(crate) const TICK: &str = "tick";

impl World for SubjectRouter {
    fn service(&self, pattern: &str) -> Option<Keyed> {
        if let Mode::Keyed(options) = self.table.read().services.get(pattern)? {
            Some(*options)
        } else {
            None
        }
    }

    /// Chooses the worker for a call: `current` if it can still serve the subject, and otherwise the next in turn. It takes `suspect` or
    /// a silent worker only if there is no other.
    fn worker(&self, subject: &str, current: Option<Peer>, suspect: Option<Peer>) -> Option<Peer> {
        let table = self.table.read();
        let selection = table.router.select(subject);
        let is_work = true;
        let can_work = |it: &&Member| self.may_serve(it, subject, "", is_work);
        let is_current = |it: &&Member| Some(it.client(self.here)) == current;
        let unchanged = current.and_then(|it| {
            selection.members(None, Some(it.node), 0).filter(is_current).find(can_work)
        });
        let replacement = || {
            let mut all = selection.members(None, None, self.turn()).filter(can_work);
            let first = all.next()?;
            [first]
                .into_iter()
                .chain(all)
                .find(|it| {
                    let worker = it.client(self.here);
                    let now = || self.remote().router.now();
                    Some(worker) != suspect && self.silence.admits(worker, now)
                })
                .or(Some(first))
        };
        unchanged.or_else(replacement).map(|it| it.client(self.here))
    }

    fn note_timeout(&self, worker: Peer) {
        self.silence.note_timeout(worker, self.remote().router.now());
    }
}

impl SubjectRouter {
    pub(crate) fn actors(&self) -> &Actors {
        &self.actors
    }

    /// Serves the shards that this node leads.
    pub(crate) async fn serve_actors(self: Arc<SubjectRouter>) {
        let perform = |number, job| match job {
            Job::Tick => _ = self.change_shard(number, Shard::tick, &mut Round::default()),
            Job::Send(effects) => self.perform(number, effects, &mut Round::default()),
        };
        self.actors().run(perform).await;
    }

    /// The node that leads a shard.
    pub(crate) fn leader_of(&self, number: i32) -> Option<i32> {
        Some(self.node().image().topic(ACTORS_TOPIC)?.partition(number)?.leader?.0)
    }

    /// Routes the call of a local connection to the leader of its shard, or refuses it if that is not possible.
    pub(crate) fn call(&self, call: Call, round: &mut Round) {
        // A node that wakes from a freeze must not forward calls, because their caller may have made newer ones elsewhere.
        let is_in_cluster =
            !self.node().is_cut_off() && self.node().image().is_alive(self.node().id);
        let number = if is_in_cluster { self.actors().partition_of(&call.actor) } else { None };
        match number.and_then(|it| Some((it, self.leader_of(it)?))) {
            Some((number, node)) if node == self.here => self.call_here(number, call, round),
            Some((number, node)) if self.send(node, &Signal::Call(number, call.clone()), round) => {
            }
            _ => self.refuse(&call, round),
        }
    }

    /// Passes a call to the local shard `number`, or refuses it if that shard is not ready.
    pub(crate) fn call_here(&self, number: i32, call: Call, round: &mut Round) {
        let mut call = Some(call);
        self.change_shard(
            number,
            |shard, turn| {
                if let Some(call) = call.take() {
                    shard.call(call, turn);
                }
            },
            round,
        );
        if let Some(call) = call {
            self.refuse(&call, round);
        }
    }

    pub(crate) fn refuse(&self, call: &Call, round: &mut Round) {
        Dropped::NoLeader.count();
        if let Some(reply) =
            call.failure(503, "The actor's partition has no leader that can take calls.")
        {
            self.reply(reply.view(), round);
        }
    }

    /// Routes the answer of a local worker to the node that its reply subject names.
    pub(crate) fn answer_call(&self, client: u64, message: Message<'_>, round: &mut Round) {
        match parse(message.subject) {
            Some((node, ..)) if node == self.here => {
                self.answer_here(self.peer(client), message.subject, Some(message), round);
            }
            Some((node, ..)) if self.node().image().broker(NodeId(node)).is_some() => {
                self.send(node, &Signal::Answer(client, message), round);
            }
            _ => {}
        }
    }

    /// Passes a worker's answer to the local shard or timer that `subject` names. Without an `answer`, the worker has not received the
    /// call.
    pub(crate) fn answer_here(
        &self,
        worker: Peer,
        subject: &str,
        answer: Option<Message<'_>>,
        round: &mut Round,
    ) {
        let Some((_, shard, ticket)) = parse(subject) else { return };
        if shard == TICK {
            return self.end_tick(worker, ticket, answer);
        }

        let Some((number, ticket)) = shard.parse().ok().zip(Ticket::parse(ticket)) else { return };
        self.silence.forget(|it| it == worker && answer.is_some());
        let change = |shard: &mut Shard, turn: &mut Turn<'_>| match answer {
            Some(answer) => shard.answer(worker, ticket, &answer, turn),
            None => shard.decline(worker, ticket, turn),
        };
        self.change_shard(number, change, round);
    }

    /// Tells the timers and shards of this node that connections have ended, here or at other nodes.
    pub(crate) fn leave(&self, is_gone: impl Fn(Peer) -> bool) {
        self.ticks.lock().retain(|_, it| !is_gone(it.0));
        self.silence.forget(&is_gone);
        for number in self.actors().led() {
            self.change_shard(
                number,
                |shard, turn| shard.leave(&is_gone, turn),
                &mut Round::default(),
            );
        }
    }

    /// Calls `change` with a local shard, and sends its immediate effects. Returns false if the shard is not ready at this node.
    pub(crate) fn change_shard(
        &self,
        number: i32,
        change: impl FnOnce(&mut Shard, &mut Turn<'_>),
        round: &mut Round,
    ) -> bool {
        self.actors()
            .change(number, self, change)
            .map(|effects| self.perform(number, effects, round))
            .is_some()
    }

    /// Sends the replies, notices and calls of shard `number`. A call that cannot be sent is declined, which may cause further effects.
    fn perform(&self, number: i32, effects: Vec<Effect>, round: &mut Round) {
        let mut effects = VecDeque::from(effects);
        while let Some(effect) = effects.pop_front() {
            match effect {
                Effect::Reply(message) => self.reply(message.view(), round),
                Effect::Notice(Peer { node, id }, message) if node == self.here => {
                    self.notice_here(id, message.view(), round);
                }
                Effect::Notice(Peer { node, id }, message) => {
                    _ = self.send(node, &Signal::Notice(id, message.view()), round);
                }
                Effect::Call(worker, ticket, message) => {
                    let reply = format!("{RESULTS}{}.{number}.{ticket}", self.here);
                    if !self.give_work(worker, Message { reply: &reply, ..message.view() }, round) {
                        let declined = self.actors().change(number, self, |shard, turn| {
                            shard.decline(worker, ticket, turn);
                        });
                        effects.extend(declined.into_iter().flatten());
                    }
                }
            }
        }
    }

    /// Sends a call or a tick to a worker on any node. Returns false if the worker certainly does not get it.
    pub(crate) fn give_work(
        &self,
        Peer { node, id }: Peer,
        message: Message<'_>,
        round: &mut Round,
    ) -> bool {
        if node == self.here {
            self.work_here(id, message, round)
        } else {
            self.send(node, &Signal::Work(id, message), round)
        }
    }

    /// Gives a call or a tick to a queue subscription of the local connection `client`. Returns whether it has one for the subject.
    pub(crate) fn work_here(&self, client: u64, message: Message<'_>, round: &mut Round) -> bool {
        let table: &Table = &self.table.read();
        if let Some(worker) = table.clients.get(&client) {
            worker.is_known.store(true, Relaxed);
        }

        let is_member = |it: &Member| {
            it.local().is_some_and(|it| it.queue.is_some() && !it.filter.starts_with(['*', '>']))
        };
        self.hand_to_client(table, client, message, is_member, round)
    }

    pub(crate) fn notice_here(&self, client: u64, message: Message<'_>, round: &mut Round) {
        let table = self.table.read();
        let delivery = Delivery::new(message, &self.budget);
        let selection = table.router.select(message.subject);
        let all = selection
            .members(None, Some(self.here), 0)
            .chain(selection.plain())
            .filter_map(Member::local);
        all.filter(|it| it.client.id == client).for_each(|it| _ = self.hand(it, &delivery, round));
    }
}

/// The node, the shard and the ticket in the subject of an answer.
fn parse(subject: &str) -> Option<(i32, &str, &str)> {
    let mut tokens = subject.strip_prefix(RESULTS)?.splitn(3, '.');
    Some((tokens.next()?.parse().ok()?, tokens.next()?, tokens.next()?))
}
