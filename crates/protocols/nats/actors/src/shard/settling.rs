//! Decides what an actor does next, and ends calls and activations.

use subjects::service::Keyed;
use subjects::{Owned, Peer, headers};

use super::{Figures, Shard};
use crate::actor::{Activation, Actor, QueuedCall, RunningWork, Work};
use crate::answer::{Refusal, require};
use crate::limits::{IN_LINE_MS, RETRY_MS, SUSPECT_MS};
use crate::shares::user;
use crate::store::{Reminder, Reply};
use crate::turn::{Call, Effect, Effects, Id, Ticket, Turn};

impl Shard {
    /// Starts the actor's next work if it has none, and puts it back.
    pub(super) fn settle(&mut self, id: Id, mut actor: Actor, turn: &mut Turn<'_>) {
        let options = turn.world.service(id.service());
        let is_stale = |it: &mut QueuedCall| {
            options.is_none_or(|options| {
                it.since_ms.saturating_add_unsigned(options.timeout_ms) < turn.now_ms
            })
        };
        for stale in Vec::from_iter(std::iter::from_fn(|| actor.mailbox.pop_front_if(is_stale))) {
            self.fail(
                &stale.call,
                Refusal::new(503, "The call has waited too long."),
                &mut turn.effects,
            );
        }

        while actor.running.is_none()
            && let Some(work) = self.next_work(&id, &mut actor, turn)
        {
            match (work, options) {
                // The service is gone, and its reminders wait for a new declaration.
                (Work::Reminder(it), None | Some(Keyed { is_durable: false, .. })) => {
                    actor.put_off(it, turn.now_ms, 5 * RETRY_MS);
                }
                (work, options) => {
                    self.start(&id, &mut actor, work, options.unwrap_or_default(), turn);
                }
            }
        }

        if actor.running.is_none() && (actor.idle_ms <= turn.now_ms || actor.is_orphan) {
            actor.suspect = None;
            self.deactivate(&id, &mut actor, &mut turn.effects);
        }
        self.put_back(id, actor, turn);
    }

    /// Frees the slot of a finished reminder in its worker's window. It does nothing for a call.
    pub(super) fn note_end(&mut self, running: &RunningWork, now_ms: i64) {
        if let RunningWork { work: Work::Reminder(_), worker, since_ms, until_ms, .. } = *running {
            self.windows.end(worker, now_ms.abs_diff(since_ms), until_ms.abs_diff(since_ms));
        }
    }

    /// Starts the reminders that have waited for room at a worker.
    pub(super) fn fill_window(&mut self, worker: Peer, turn: &mut Turn<'_>) {
        while let Some((id, name)) = self.windows.next(worker) {
            self.resume(&id, &name, turn);
        }
    }

    /// Ends the delay of a reminder that has waited for room at a worker, so that it can start.
    pub(super) fn resume(&mut self, id: &Id, reminder: &str, turn: &mut Turn<'_>) {
        if let Some((id, mut actor)) = self.actors.remove_entry(id) {
            actor.retries.retain(|it| it.0 != reminder);
            self.settle(id, actor, turn);
        }
    }

    /// The first call or a due reminder, whichever has waited longer.
    fn next_work(&self, id: &Id, actor: &mut Actor, turn: &Turn<'_>) -> Option<Work> {
        let first_ms = actor.mailbox.front().map_or(turn.now_ms + 1, |it| it.since_ms);
        match self.next_reminder(id, actor, turn).filter(|it| it.0 < first_ms) {
            Some((_, reminder)) => Some(Work::Reminder(reminder.clone())),
            None => actor.mailbox.pop_front().map(Work::Call),
        }
    }

    /// The actor's earliest reminder, with its due time on the clock of `turn.now_ms`, including any delay for a retry.
    fn next_reminder(&self, id: &Id, actor: &Actor, turn: &Turn<'_>) -> Option<(i64, &Reminder)> {
        let due_ms = |reminder: &Reminder| {
            let retry_ms =
                actor.retries.iter().find(|it| it.0 == reminder.name).map_or(i64::MIN, |it| it.1);
            reminder.due_ms.saturating_sub(turn.wall_ms).saturating_add(turn.now_ms).max(retry_ms)
        };
        self.store.states.get(id)?.reminders.iter().map(|it| (due_ms(it), it)).min_by_key(|it| it.0)
    }

    /// Sends a call or a reminder to a worker, and activates the actor there if necessary.
    ///
    /// A repeated call gets its stored reply instead, and a reminder is delayed if the worker's window is full.
    fn start(
        &mut self,
        id: &Id,
        actor: &mut Actor,
        work: Work,
        options: Keyed,
        turn: &mut Turn<'_>,
    ) {
        let is_durable = options.is_durable;
        if is_durable
            && let Work::Call(QueuedCall { call, .. }) = &work
            && let Some(call_key) = call.key()
        {
            if let Some(reply) = self.store.replies.get(&call_key).cloned() {
                return self.reply(call, reply, is_durable, &mut turn.effects);
            }
            if let Err(refusal) = turn.effects.require_room(
                self.store.reply_bytes.has_room(call.owners(), turn.limits.stored_bytes),
                Refusal::new(
                    503,
                    "The stored replies take too much memory; see service.max.state.bytes.",
                ),
            ) {
                return self.fail(call, refusal, &mut turn.effects);
            }
        }

        let current = actor.activation.map(|it| it.worker);
        let Some(worker) = turn.world.worker(work.subject(), current, actor.suspect) else {
            return self.give_up(
                id,
                actor,
                work,
                Refusal::new(503, "The service has no worker."),
                turn,
            );
        };

        let work = match work {
            Work::Reminder(it) if !self.windows.admit(worker, id, &it) => {
                return actor.put_off(it, turn.now_ms, IN_LINE_MS);
            }
            work => work,
        };
        if actor.activation.is_some_and(|it| (it.worker, it.is_durable) != (worker, is_durable)) {
            self.deactivate(id, actor, &mut turn.effects);
        }

        self.last_number = (self.last_number + 1).max(turn.wall_ms.saturating_mul(1_000));
        let ticket = Ticket { term: turn.term, number: self.last_number };
        let activation =
            *actor.activation.get_or_insert(Activation { worker, epoch: ticket, is_durable });
        if activation.epoch == ticket {
            self.count(id).live += 1;
            turn.effects.add(is_durable, activation.notice(id, "activated"));
        }

        let state = if is_durable { self.store.states.get(id) } else { None };
        let message = work.message(id, activation, state);
        turn.effects.add(is_durable, Effect::Call(worker, ticket, message));
        let until_ms = turn.now_ms.saturating_add_unsigned(options.timeout_ms);
        actor.running =
            Some(Box::new(RunningWork { work, ticket, worker, since_ms: turn.now_ms, until_ms }));
        self.running.insert(ticket, id.clone());
    }

    /// Returns an actor to the table, and updates its timer and its entries in `by_peer`. An actor with nothing ahead of it is dropped.
    pub(super) fn put_back(&mut self, id: Id, mut actor: Actor, turn: &Turn<'_>) {
        let due_ms = match &actor.running {
            Some(running) => Some(running.until_ms),
            None => {
                let reminder_ms = self.next_reminder(&id, &actor, turn).map(|it| it.0);
                (actor.activation.is_some() || actor.suspect.is_some())
                    .then_some(actor.idle_ms)
                    .into_iter()
                    .chain(reminder_ms)
                    .min()
            }
        };

        // An entry that is too early stays, so that most calls do not touch the timers.
        if due_ms.is_none_or(|due_ms| actor.timer_ms.is_none_or(|it| it > due_ms)) {
            self.timers.change(&id, std::mem::replace(&mut actor.timer_ms, due_ms), due_ms);
        }
        if actor.mailbox.is_empty() {
            actor.mailbox.shrink_to_fit();
        }

        let session = if due_ms.is_some() { actor.session } else { None };
        let peers = [actor.activation.map(|it| it.worker), session];
        self.index(&id, std::mem::replace(&mut actor.indexed, peers), peers);
        if due_ms.is_some() {
            self.actors.insert(id, actor);
        } else if let Some(founder) = &actor.founder {
            self.founded.remove(user(founder), 1);
        }
    }

    /// Moves an actor in `by_peer` from the connections in `before` to those in `after`.
    fn index(&mut self, id: &Id, before: [Option<Peer>; 2], after: [Option<Peer>; 2]) {
        if before == after {
            return;
        }
        for peer in before.into_iter().flatten() {
            if self.by_peer.get_mut(&peer).is_some_and(|ids| ids.remove(id) && ids.is_empty()) {
                self.by_peer.remove(&peer);
            }
        }
        for peer in after.into_iter().flatten() {
            self.by_peer.entry(peer).or_default().insert(id.clone());
        }
    }

    /// Ends the activation without waiting for its worker. Running work fails with `why`, and the worker becomes a suspect.
    pub(super) fn abandon(
        &mut self,
        id: &Id,
        actor: &mut Actor,
        why: &'static str,
        turn: &mut Turn<'_>,
    ) {
        if let Some(running) = actor.running.take() {
            self.running.remove(&running.ticket);
            self.note_end(&running, turn.now_ms);
            self.give_up(id, actor, running.work, Refusal::new(504, why), turn);
        }
        actor.suspect = actor.activation.map(|it| it.worker);
        actor.idle_ms = turn.now_ms + SUSPECT_MS;
        self.deactivate(id, actor, &mut turn.effects);
    }

    pub(super) fn deactivate(&mut self, id: &Id, actor: &mut Actor, effects: &mut Effects) {
        if let Some(activation) = actor.activation.take() {
            self.count(id).live -= 1;
            effects.add(activation.is_durable, activation.notice(id, "deactivated"));
        }
    }

    /// Ends work that has failed: a call gets an error reply, and a reminder is tried again later.
    pub(super) fn give_up(
        &mut self,
        id: &Id,
        actor: &mut Actor,
        work: Work,
        why: Refusal,
        turn: &mut Turn<'_>,
    ) {
        match work {
            Work::Call(it) => self.fail(&it.call, why, &mut turn.effects),
            Work::Reminder(it) => {
                actor.put_off(it, turn.now_ms, RETRY_MS);
                let figures = self.count(id);
                figures.calls += 1;
                figures.errors += 1;
            }
        }
    }

    /// Ends a call as failed, and sends the refusal to its caller if that expects a reply.
    pub(super) fn fail(&mut self, call: &Call, refusal: Refusal, effects: &mut Effects) {
        effects.now.extend(call.failure(refusal.code, refusal.text).map(Effect::Reply));
        let has_failed = true;
        self.end(call, has_failed);
    }

    /// Ends a call, and sends its reply if it has a reply subject. The reply of a durable actor waits for the commit.
    pub(super) fn reply(
        &mut self,
        call: &Call,
        Reply { headers, payload, .. }: Reply,
        is_durable: bool,
        effects: &mut Effects,
    ) {
        self.end(call, headers::get(&headers, headers::ERROR_CODE).is_some());
        if !call.message.reply.is_empty() {
            let subject = call.message.reply.clone();
            effects.add(
                is_durable,
                Effect::Reply(Owned { subject, reply: String::new(), headers, payload }),
            );
        }
    }

    /// Releases the mailbox memory of a finished call, and counts it in its service's figures.
    fn end(&mut self, call: &Call, has_failed: bool) {
        self.mailbox_bytes.remove(call.owners(), call.size());
        let figures = self.count(&call.actor);
        (figures.waiting, figures.calls, figures.errors) =
            (figures.waiting - 1, figures.calls + 1, figures.errors + u64::from(has_failed));
    }

    pub(super) fn count(&mut self, id: &Id) -> &mut Figures {
        let service = id.service();
        if !self.figures.contains_key(service) {
            self.figures.insert(service.into(), Figures::default());
        }
        self.figures.get_mut(service).expect("it was just added")
    }
}

impl Effects {
    /// Like [`require`] for a limit that callers share, whose refusals the driver logs and counts.
    pub(super) fn require_room(&mut self, holds: bool, otherwise: Refusal) -> Result<(), Refusal> {
        require(holds, otherwise).inspect_err(|it| self.limits_met.push(it.text))
    }

    fn add(&mut self, is_durable: bool, effect: Effect) {
        if is_durable { &mut self.committed } else { &mut self.now }.push(effect);
    }
}
