//! The actors of one partition: takes calls, answers and the time.
//!
//! Every change takes its actor out of the table, and [`Shard::settle`] puts it back. That starts its next work, and sets
//! its timer. An actor without work, activation and reminder has no entry.

mod settling;

use deadlines::Deadlines;
use std::collections::{BTreeMap, HashMap, HashSet};

use serde::{Deserialize, Serialize};
use share::Holdings;
use subjects::service::{Keyed, Per};
use subjects::{Message, Peer, headers};

use crate::actor::{Actor, QueuedCall, RunningWork, Work};
use crate::answer::{self, Refusal, require};
use crate::limits::{
    ACTOR_MAILBOX_BYTES_MAX, ATTEMPTS_MAX, MAILBOX_BYTES_MAX, MESSAGE_ID_BYTES_MAX, RETRY_MS,
    RETRY_MS_MAX, TIMERS_PER_TICK_MAX,
};
use crate::shares::{MemoryUsage, user};
use crate::store::{Reply, Store, StoredActor};
use crate::turn::{Call, Effect, Effects, Id, Ticket, Turn};
use crate::windows::Windows;

/// The actors of one partition.
#[derive(Debug, Default)]
pub struct Shard {
    store: Store,
    actors: HashMap<Id, Actor>,
    running: HashMap<Ticket, Id>,
    timers: Deadlines<i64, Id>,
    windows: Windows,
    last_number: i64,
    /// The actors of each worker and of each session.
    by_peer: HashMap<Peer, HashSet<Id>>,
    mailbox_bytes: MemoryUsage,
    /// How many actors each user's calls have created.
    founded: Holdings,
    figures: BTreeMap<Box<str>, Figures>,
    /// Whether the replayed reminders have timers.
    has_begun: bool,
}

/// What the actors of a service hold and have done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// Actors with an activation.
    pub live: u64,
    /// Calls that wait or run.
    pub waiting: u64,
    /// Calls that have ended since the shard was loaded.
    pub calls: u64,
    /// Those of them that have failed.
    pub errors: u64,
}

impl std::ops::Add for Figures {
    type Output = Figures;

    fn add(self, other: Figures) -> Figures {
        Figures {
            live: self.live + other.live,
            waiting: self.waiting + other.waiting,
            calls: self.calls + other.calls,
            errors: self.errors + other.errors,
        }
    }
}

impl Shard {
    /// Applies the next record of the partition.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.store.replay(key, value);
    }

    /// The figures of each service.
    pub fn figures(&self) -> impl Iterator<Item = (&str, Figures)> {
        self.figures.iter().map(|(service, figures)| (&**service, *figures))
    }

    /// The state that an actor has stored.
    #[must_use]
    pub fn state_of(&self, id: &Id) -> Option<&[u8]> {
        self.store.states.get(id)?.state.as_deref()
    }

    /// The name and the time of each of its reminders.
    pub fn reminders_of(&self, id: &Id) -> impl Iterator<Item = (&str, i64)> {
        let all = self.store.states.get(id).into_iter().flat_map(|it| &it.reminders);
        all.map(|it| (&*it.name, it.due_ms))
    }

    /// Each stored reminder: its service, when it is due, and whether a worker has it.
    pub fn reminders(&self) -> impl Iterator<Item = (&str, i64, bool)> {
        self.store.states.iter().flat_map(move |(id, kept)| {
            let running = || self.actors.get(id)?.running.as_ref();
            kept.reminders.iter().map(move |it| {
                let runs = running()
                    .is_some_and(|own| matches!(&own.work, Work::Reminder(due) if due == it));
                (id.service(), it.due_ms, runs)
            })
        })
    }

    /// The memory of states, reminders and stored replies.
    #[must_use]
    pub fn stored_bytes(&self) -> usize {
        self.store.state_bytes.total() + self.store.reply_bytes.total()
    }

    /// The live actors of a service: the key, the worker, and the calls that wait or run.
    pub fn live<'a>(&'a self, service: &'a str) -> impl Iterator<Item = (&'a str, Peer, usize)> {
        self.actors.iter().filter(move |it| it.0.service() == service).filter_map(|(id, it)| {
            Some((
                id.key(),
                it.activation?.worker,
                it.mailbox.len() + usize::from(it.running.is_some()),
            ))
        })
    }

    /// In how many milliseconds [`Shard::tick`] has something to do.
    #[must_use]
    pub fn next_tick(&self, now_ms: i64, wall_ms: i64) -> Option<i64> {
        if self.store.is_unreadable {
            return None;
        }

        let times = [
            (!self.has_begun).then_some(0),
            self.timers.first().map(|it| it.0.saturating_sub(now_ms)),
            self.store.next_expiry_ms().map(|it| it.saturating_sub(wall_ms)),
        ];
        times.into_iter().flatten().min()
    }

    /// Puts a call into its actor's mailbox.
    pub fn call(&mut self, call: Call, turn: &mut Turn<'_>) {
        let admitted = self.admit(&call, turn);
        self.mailbox_bytes.add(call.owners(), call.size());
        self.count(&call.actor).waiting += 1;
        let options = match admitted {
            Ok(options) => options,
            Err(refusal) => return self.fail(&call, refusal, &mut turn.effects),
        };
        let is_new = !self.knows(&call.actor);
        let (id, mut actor) = self.take(&call.actor);
        if is_new {
            self.founded.add(user(&call.principal), 1);
            actor.founder = Some(call.principal.clone());
        }

        actor.session = (options.per == Per::Session).then_some(call.caller);
        actor.mailbox.push_back(QueuedCall { call, since_ms: turn.now_ms, attempts: 0 });
        self.settle(id, actor, turn);
    }

    /// Takes a worker's answer. One that is late, repeated or from another connection is dropped.
    pub fn answer(
        &mut self,
        worker: Peer,
        ticket: Ticket,
        answer: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        let Some((id, mut actor, work)) = self.finish(worker, ticket, turn.now_ms) else { return };
        let is_durable = actor.activation.is_some_and(|it| it.is_durable);
        let reply = Reply {
            at_ms: turn.wall_ms,
            headers: headers::of_answer(answer.headers).into(),
            payload: answer.payload.to_vec().into(),
        };
        let accepted = if is_durable {
            self.commit(&id, &work, answer.headers, &reply, turn)
        } else {
            require(
                !answer::needs_storage(answer.headers),
                Refusal::new(500, "The service is not declared as durable."),
            )
        };

        let is_ended =
            accepted.is_err() || headers::get(answer.headers, headers::DEACTIVATE) == Some("true");
        match (work, accepted) {
            (Work::Call(it), Ok(())) => self.reply(&it.call, reply, is_durable, &mut turn.effects),
            (Work::Call(it), Err(Refusal { code, text })) => {
                let refusal = Reply {
                    headers: headers::error(code, text).into(),
                    payload: bytes::Bytes::new(),
                    ..reply
                };
                self.reply(&it.call, refusal, is_durable, &mut turn.effects);
            }
            (Work::Reminder(it), Ok(())) => {
                let has_failed = is_error(&reply);
                let figures = self.count(&id);
                (figures.calls, figures.errors) =
                    (figures.calls + 1, figures.errors + u64::from(has_failed));

                // The pause before the next attempt is as long as the reminder is overdue, so it doubles with each failure.
                if self
                    .store
                    .states
                    .get(&id)
                    .is_some_and(|kept| has_failed && kept.reminders.contains(&it))
                {
                    let pause_ms =
                        turn.wall_ms.saturating_sub(it.due_ms).clamp(RETRY_MS, RETRY_MS_MAX);
                    actor.put_off(it, turn.now_ms, pause_ms);
                }
            }
            (work, Err(refusal)) => self.give_up(&id, &mut actor, work, refusal, turn),
        }

        // After a refusal, the worker's memory is ahead of the stored state, so its activation has to end.
        if is_ended {
            self.deactivate(&id, &mut actor, &mut turn.effects);
        }

        actor.idle_ms = turn
            .now_ms
            .saturating_add_unsigned(turn.world.service(id.service()).map_or(0, |it| it.idle_ms));
        self.settle(id, actor, turn);
        self.fill_window(worker, turn);
    }

    /// Handles a call that has not reached its worker: ends the activation, and queues the call again for up to `ATTEMPTS_MAX` attempts.
    pub fn decline(&mut self, worker: Peer, ticket: Ticket, turn: &mut Turn<'_>) {
        let Some((id, mut actor, work)) = self.finish(worker, ticket, turn.now_ms) else { return };
        self.deactivate(&id, &mut actor, &mut turn.effects);
        actor.suspect = Some(worker);
        actor.idle_ms = turn.now_ms + RETRY_MS;
        match work {
            Work::Call(it) if it.attempts < ATTEMPTS_MAX => {
                actor.mailbox.push_front(QueuedCall { attempts: it.attempts + 1, ..it });
            }
            work => {
                let refusal = Refusal::new(503, "No worker takes the call.");
                self.give_up(&id, &mut actor, work, refusal, turn);
            }
        }

        self.settle(id, actor, turn);
        self.fill_window(worker, turn);
    }

    /// Handles the connections that have ended: actors lose those workers, and per-session actors of those callers end.
    pub fn leave(&mut self, is_gone: impl Fn(Peer) -> bool, turn: &mut Turn<'_>) {
        let has_lost_worker = |actor: &Actor| actor.activation.is_some_and(|it| is_gone(it.worker));
        let touched = self.by_peer.iter().filter(|it| is_gone(*it.0)).flat_map(|it| it.1);
        for id in Vec::from_iter(touched.cloned()) {
            let (id, mut actor) = self.take(&id);
            actor.is_orphan |= actor.session.is_some_and(&is_gone);
            if has_lost_worker(&actor) {
                self.abandon(&id, &mut actor, "The worker has left during the call.", turn);
            }
            self.settle(id, actor, turn);
        }

        for (id, name) in self.windows.leave(&is_gone) {
            self.resume(&id, &name, turn);
        }
    }

    /// Runs what is due. There may be more afterwards.
    pub fn tick(&mut self, turn: &mut Turn<'_>) {
        // The answer to a reminder could replace a state that this node has not read.
        if self.store.is_unreadable {
            return;
        }

        if !std::mem::replace(&mut self.has_begun, true) {
            let reminded = self.store.states.iter().filter(|it| !it.1.reminders.is_empty());
            for id in Vec::from_iter(reminded.map(|it| it.0.clone())) {
                let (id, actor) = self.take(&id);
                self.put_back(id, actor, turn);
            }
        }

        for _ in 0..TIMERS_PER_TICK_MAX {
            let Some(((_, id), ())) = self.timers.pop_due(turn.now_ms) else { break };
            let (id, mut actor) = self.take(&id);
            actor.timer_ms = None;
            let late =
                actor.running.as_ref().filter(|it| it.until_ms <= turn.now_ms).map(|it| it.worker);
            if let Some(worker) = late {
                turn.world.note_timeout(worker);
                self.abandon(&id, &mut actor, "The worker has not answered in time.", turn);
            }

            self.settle(id, actor, turn);
            if let Some(worker) = late {
                self.fill_window(worker, turn);
            }
        }
        self.store.expire(turn.wall_ms, &mut turn.effects);
    }

    /// Deletes all that a service has stored.
    pub fn purge(&mut self, service: &str, turn: &mut Turn<'_>) {
        for id in Vec::from_iter(self.actors.keys().filter(|it| it.service() == service).cloned()) {
            let (id, mut actor) = self.take(&id);
            self.abandon(&id, &mut actor, "The service was deleted.", turn);
            self.store.write_state(&id, StoredActor::default(), &mut turn.effects);
            self.settle(id, actor, turn);
        }
        for id in
            Vec::from_iter(self.store.states.keys().filter(|it| it.service() == service).cloned())
        {
            self.store.write_state(&id, StoredActor::default(), &mut turn.effects);
        }
        for call_key in Vec::from_iter(
            self.store.replies.keys().filter(|it| it.actor.service() == service).cloned(),
        ) {
            self.store.write_reply(call_key, None, &mut turn.effects);
        }
    }

    /// Ends the shard. Returns what its callers and workers have to hear.
    pub fn close(&mut self) -> Vec<Effect> {
        let mut effects = Effects::default();
        for (id, mut actor) in std::mem::take(&mut self.actors) {
            if let Some(RunningWork { work: Work::Call(it), .. }) =
                actor.running.take().map(|it| *it)
            {
                let refusal = Refusal::new(504, "The actor has moved during the call.");
                self.fail(&it.call, refusal, &mut effects);
            }
            for it in std::mem::take(&mut actor.mailbox) {
                let refusal = Refusal::new(503, "The actor moves to another node.");
                self.fail(&it.call, refusal, &mut effects);
            }
            self.deactivate(&id, &mut actor, &mut effects);
        }

        *self = Shard::default();
        effects.now.into_iter().chain(effects.committed).collect()
    }

    fn knows(&self, id: &Id) -> bool {
        self.actors.contains_key(id) || self.store.states.contains_key(id)
    }

    /// Checks a new call against the declarations and the limits. Returns the options of its service.
    fn admit(&self, call: &Call, turn: &mut Turn<'_>) -> Result<Keyed, Refusal> {
        let options = turn
            .world
            .service(call.actor.service())
            .ok_or(Refusal::new(503, "The service is not declared."))?;
        require(
            !self.store.is_unreadable,
            Refusal::new(503, "This node cannot read the stored states."),
        )?;

        let actor = self.actors.get(&call.actor);
        let service = call.actor.service();
        let is_full = |it: &Actor| {
            let is_large = || {
                it.mailbox.iter().map(|it| it.call.size()).sum::<usize>() >= ACTOR_MAILBOX_BYTES_MAX
            };
            it.mailbox.len() >= options.mailbox as usize
                || (self.mailbox_bytes.of(service) >= ACTOR_MAILBOX_BYTES_MAX && is_large())
        };

        require(!actor.is_some_and(is_full), Refusal::new(503, "The mailbox is full."))?;
        turn.effects.require_room(
            self.mailbox_bytes.has_room(call.owners(), MAILBOX_BYTES_MAX),
            Refusal::new(
                503,
                "The mailbox is full: the service or the user has its share of the waiting calls.",
            ),
        )?;
        turn.effects.require_room(
            actor.is_some()
                || self.store.states.contains_key(&call.actor)
                || self.founded.admit(user(&call.principal), 1, turn.limits.actors),
            Refusal::new(
                503,
                "There are too many actors, in all or of this user; see service.max.actors.",
            ),
        )?;

        let is_short = headers::values(&call.message.headers, headers::MESSAGE_ID)
            .all(|it| it.len() <= MESSAGE_ID_BYTES_MAX);
        require(is_short, Refusal::new(400, "A Nats-Msg-Id has at most 256 bytes."))?;
        Ok(options)
    }

    fn take(&mut self, id: &Id) -> (Id, Actor) {
        self.actors.remove_entry(id).unwrap_or_else(|| (id.clone(), Actor::default()))
    }

    /// Takes the actor and its running work, if that is this worker's under this ticket.
    fn finish(&mut self, worker: Peer, ticket: Ticket, now_ms: i64) -> Option<(Id, Actor, Work)> {
        let actor = self.actors.get_mut(self.running.get(&ticket)?)?;
        let is_own = actor.activation.is_some_and(|it| it.worker == worker);
        let running = actor.running.take_if(|_| is_own)?;
        let (id, actor) = self.actors.remove_entry(&self.running.remove(&ticket)?)?;
        self.note_end(&running, now_ms);
        Some((id, actor, running.work))
    }

    /// Stores the state and the reminders from a worker's answer, and its reply if the call has a message id. It writes all or nothing.
    fn commit(
        &mut self,
        id: &Id,
        work: &Work,
        block: &[u8],
        reply: &Reply,
        turn: &mut Turn<'_>,
    ) -> Result<(), Refusal> {
        let mut stored = self.store.states.get(id).cloned().unwrap_or_default();
        let before = stored.size(id);
        let call_key = match work {
            Work::Call(it) => it.call.key(),
            Work::Reminder(done) => {
                stored.reminders.retain(|it| it.name != done.name || is_error(reply));
                None
            }
        };

        answer::apply(&mut stored, block, work.subject(), turn.wall_ms)?;
        let growth = stored.size(id).saturating_sub(before);
        let most = turn.limits.stored_bytes;

        // There was room for a reply when the call began. Only very many large ones at once pass the second limit.
        let owner = turn.limits.has_logins.then(|| id.service());
        let has_room = (growth == 0 || self.store.state_bytes.admit(owner, growth, most))
            && (call_key.is_none()
                || self.store.reply_bytes.total() <= most.saturating_add(MAILBOX_BYTES_MAX));
        turn.effects.require_room(has_room, Refusal::new(507, "The states take too much memory, in all or of this service; see service.max.state.bytes."))?;
        self.store.write_state(id, stored, &mut turn.effects);
        if let Some(call_key) = call_key {
            self.store.write_reply(call_key, Some(reply.clone()), &mut turn.effects);
        }
        Ok(())
    }
}

fn is_error(reply: &Reply) -> bool {
    headers::get(&reply.headers, headers::ERROR_CODE).is_some()
}
