//! Decides what an actor does next, and ends calls and activations.

use subjects::service::Keyed;
use subjects::{OwnedMessage, Peer, headers};

use super::{ActorShard, ServiceStats};
use crate::actor::{Activation, Actor, QueuedCall, RunningWork, Work};
use crate::limits::{IN_LINE_MS, RETRY_MS, SUSPECT_MS};
use crate::quotas::quota_user;
use crate::response::{CallError, ensure};
use crate::store::{Reminder, Reply};
use crate::turn::{ActorId, Call, Dispatch, Effect, Effects, Ticket, Turn};

/// How a call has ended, for the stats of its service.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallOutcome {
    Succeeded,
    Failed,
}

impl ActorShard {
    /// Advances an actor after any change, and puts it back into the table. Fails the calls that
    /// have waited too long, starts the next call or reminder if nothing runs, and deactivates the
    /// actor if it is idle.
    pub(super) fn advance_actor(&mut self, id: ActorId, mut actor: Actor, turn: &mut Turn<'_>) {
        if actor
            .activation
            .is_some_and(|activation| self.departures.has_ended(activation))
        {
            self.deactivate(&id, &mut actor, &mut turn.effects);
        }

        let options = turn.registry.service_options(id.service());
        // If the service is no longer declared, all its waiting calls fail.
        let is_expired = |queued: &mut QueuedCall| {
            options.is_none_or(|options| {
                queued
                    .queued_at_ms
                    .saturating_add_unsigned(options.timeout_ms)
                    < turn.now_ms
            })
        };
        for expired in Vec::from_iter(std::iter::from_fn(|| {
            actor.mailbox.pop_front_if(is_expired)
        })) {
            self.fail_call(
                &expired.call,
                CallError::new(503, "The call has waited too long."),
                &mut turn.effects,
            );
        }

        while actor.running.is_none()
            && let Some(work) = self.next_work(&id, &mut actor, turn)
        {
            match (work, options) {
                // The service is gone or no longer durable, and its reminders wait for a new
                // declaration.
                (
                    Work::Reminder(reminder),
                    None
                    | Some(Keyed {
                        is_durable: false, ..
                    }),
                ) => {
                    actor.postpone_reminder(reminder, turn.now_ms, 5 * RETRY_MS);
                }
                (work, options) => {
                    self.start_work(&id, &mut actor, work, options.unwrap_or_default(), turn);
                }
            }
        }

        if actor.running.is_none()
            && (actor.idle_deadline_ms <= turn.now_ms || actor.has_lost_session)
        {
            actor.avoided_worker = None;
            self.deactivate(&id, &mut actor, &mut turn.effects);
        }
        self.put_actor_back(id, actor, turn);
    }

    /// Tells the limiter of concurrent reminders (stored timers of actors) that one has ended at
    /// its worker. The limiter frees the slot, and adapts the worker's limit to how much of its
    /// timeout the reminder took. Does nothing for a call.
    pub(super) fn release_window_slot(&mut self, running: &RunningWork, now_ms: i64) {
        if let RunningWork {
            work: Work::Reminder(_),
            worker,
            started_at_ms,
            deadline_ms,
            ..
        } = *running
        {
            let elapsed_ms = now_ms.abs_diff(started_at_ms);
            let timeout_ms = deadline_ms.abs_diff(started_at_ms);
            self.reminder_windows
                .record_completion(worker, elapsed_ms, timeout_ms);
        }
    }

    /// Starts the reminders that have waited for a free slot at a worker.
    pub(super) fn start_waiting_reminders(&mut self, worker: Peer, turn: &mut Turn<'_>) {
        while let Some((id, name)) = self.reminder_windows.pop_waiting(worker) {
            self.resume_reminder(&id, &name, turn);
        }
    }

    /// Ends the delay of a reminder that has waited for a free slot at a worker, so that it can
    /// start.
    pub(super) fn resume_reminder(&mut self, id: &ActorId, reminder: &str, turn: &mut Turn<'_>) {
        if let Some((id, mut actor)) = self.actors.remove_entry(id) {
            actor.reminder_retries.retain(|(name, _)| name != reminder);
            self.advance_actor(id, actor, turn);
        }
    }

    /// Chooses an actor's next work: the first call of its mailbox or a due reminder, whichever has
    /// waited longer.
    fn next_work(&self, id: &ActorId, actor: &mut Actor, turn: &Turn<'_>) -> Option<Work> {
        let oldest_call_ms = actor
            .mailbox
            .front()
            .map_or(turn.now_ms + 1, |queued| queued.queued_at_ms);
        match self
            .next_reminder(id, actor, turn)
            .filter(|(due_ms, _)| *due_ms < oldest_call_ms)
        {
            Some((_, reminder)) => Some(Work::Reminder(reminder.clone())),
            None => actor.mailbox.pop_front().map(Work::Call),
        }
    }

    /// Returns the actor's earliest reminder (a stored timer). Its due time is converted from the
    /// wall clock to the monotonic `turn.now_ms`, and includes any delay for a retry.
    fn next_reminder(
        &self,
        id: &ActorId,
        actor: &Actor,
        turn: &Turn<'_>,
    ) -> Option<(i64, &Reminder)> {
        let due_ms = |reminder: &Reminder| {
            let retry_ms = actor
                .reminder_retries
                .iter()
                .find(|(name, _)| *name == reminder.name)
                .map_or(i64::MIN, |(_, retry_ms)| *retry_ms);
            reminder
                .due_ms
                .saturating_sub(turn.wall_ms)
                .saturating_add(turn.now_ms)
                .max(retry_ms)
        };
        self.store
            .states
            .get(id)?
            .reminders
            .iter()
            .map(|reminder| (due_ms(reminder), reminder))
            .min_by_key(|(due_ms, _)| *due_ms)
    }

    /// Sends a call or a reminder (a stored timer) to a worker, and activates the actor there if
    /// necessary.
    ///
    /// A repeated call gets its stored reply instead, and a reminder is delayed if the worker
    /// already runs as many as its window allows.
    fn start_work(
        &mut self,
        id: &ActorId,
        actor: &mut Actor,
        work: Work,
        options: Keyed,
        turn: &mut Turn<'_>,
    ) {
        let is_durable = options.is_durable;
        let dispatch = if is_durable {
            Dispatch::AfterCommit
        } else {
            Dispatch::Immediate
        };
        if is_durable
            && let Work::Call(QueuedCall { call, .. }) = &work
            && let Some(call_key) = call.idempotency_key()
        {
            if let Some(reply) = self.store.replies.get(&call_key).cloned() {
                return self.complete_call(call, reply, dispatch, &mut turn.effects);
            }
            if let Err(error) = turn.effects.ensure_within_limit(
                self.store
                    .reply_bytes
                    .has_capacity(call.quota_owners(), turn.limits.stored_bytes),
                CallError::new(
                    503,
                    "The stored replies take too much memory; see service.max.state.bytes.",
                ),
            ) {
                return self.fail_call(call, error, &mut turn.effects);
            }
        }

        let current_worker = actor.activation.map(|activation| activation.worker);
        let Some(worker) =
            turn.registry
                .choose_worker(work.subject(), current_worker, actor.avoided_worker)
        else {
            return self.fail_work(
                id,
                actor,
                work,
                CallError::new(503, "The service has no worker."),
                turn,
            );
        };

        let work = match work {
            Work::Reminder(reminder) if !self.reminder_windows.try_start(worker, id, &reminder) => {
                return actor.postpone_reminder(reminder, turn.now_ms, IN_LINE_MS);
            }
            work => work,
        };
        if actor.activation.is_some_and(|activation| {
            (activation.worker, activation.is_durable) != (worker, is_durable)
        }) {
            self.deactivate(id, actor, &mut turn.effects);
        }

        // A ticket identifies this delivery. Its number follows the clock, so that it keeps rising
        // if the shard is reloaded within a leader epoch.
        self.last_sequence = (self.last_sequence + 1).max(turn.wall_ms.saturating_mul(1_000));
        let ticket = Ticket {
            leader_epoch: turn.leader_epoch,
            sequence: self.last_sequence,
        };
        let activation = *actor.activation.get_or_insert(Activation {
            worker,
            epoch: ticket,
            is_durable,
        });
        // The first ticket of an activation is its epoch, so this activation is new.
        if activation.epoch == ticket {
            self.stats_mut(id).live += 1;
            turn.effects
                .add(dispatch, activation.notice(id, "activated"));
        }

        let state = if is_durable {
            self.store.states.get(id)
        } else {
            None
        };
        let message = work.to_worker_message(id, activation, state);
        turn.effects
            .add(dispatch, Effect::Call(worker, ticket, message));
        let deadline_ms = turn.now_ms.saturating_add_unsigned(options.timeout_ms);
        actor.running = Some(Box::new(RunningWork {
            work,
            ticket,
            worker,
            started_at_ms: turn.now_ms,
            deadline_ms,
        }));
        self.actor_by_ticket.insert(ticket, id.clone());
    }

    /// Returns an actor to the table, and updates its timer and the index of actors by connection.
    ///
    /// The timer is for the next thing that is due: the timeout of running work, a reminder (a
    /// stored timer), or the end of the idle time. An actor with nothing due is dropped from
    /// memory, and no longer counts against the limit of the user who created it.
    pub(super) fn put_actor_back(&mut self, id: ActorId, mut actor: Actor, turn: &Turn<'_>) {
        let due_ms = match &actor.running {
            Some(running) => Some(running.deadline_ms),
            None => {
                let reminder_ms = self
                    .next_reminder(&id, &actor, turn)
                    .map(|(due_ms, _)| due_ms);
                // The idle deadline ends the activation, and also the avoidance of a worker that
                // has failed.
                (actor.activation.is_some() || actor.avoided_worker.is_some())
                    .then_some(actor.idle_deadline_ms)
                    .into_iter()
                    .chain(reminder_ms)
                    .min()
            }
        };

        // A timer that is too early stays, so that most calls do not touch the timers.
        if due_ms.is_none_or(|due_ms| actor.timer_ms.is_none_or(|timer_ms| timer_ms > due_ms)) {
            self.timers
                .reschedule(&id, std::mem::replace(&mut actor.timer_ms, due_ms), due_ms);
        }
        if actor.mailbox.is_empty() {
            actor.mailbox.shrink_to_fit();
        }

        let session = if due_ms.is_some() {
            actor.session
        } else {
            None
        };
        let worker = actor.activation.map(|activation| activation.worker);
        self.actors_by_worker
            .relist(&id, &mut actor.indexed_worker, worker);
        self.actors_by_session
            .relist(&id, &mut actor.indexed_session, session);

        if due_ms.is_some() {
            self.actors.insert(id, actor);
        } else if let Some(creator) = &actor.creator {
            self.actors_per_creator.remove(quota_user(creator), 1);
        }
    }

    /// Deactivates an actor without waiting for its worker, as after a timeout or a disconnect.
    /// Running work fails with `reason` and the status 504, since its outcome is unknown. The actor
    /// then prefers other workers for a while.
    pub(super) fn abort_activation(
        &mut self,
        id: &ActorId,
        actor: &mut Actor,
        reason: &'static str,
        turn: &mut Turn<'_>,
    ) {
        if let Some(running) = actor.running.take() {
            self.actor_by_ticket.remove(&running.ticket);
            self.release_window_slot(&running, turn.now_ms);
            self.fail_work(id, actor, running.work, CallError::new(504, reason), turn);
        }
        actor.avoided_worker = actor.activation.map(|activation| activation.worker);
        // The avoidance ends with the idle deadline.
        actor.idle_deadline_ms = turn.now_ms + SUSPECT_MS;
        self.deactivate(id, actor, &mut turn.effects);
    }

    /// Ends the actor's assignment to its worker, and notifies that worker unless it has left. For
    /// a durable actor, the notice waits until the actor's records are committed.
    pub(super) fn deactivate(&mut self, id: &ActorId, actor: &mut Actor, effects: &mut Effects) {
        if let Some(activation) = actor.activation.take() {
            self.stats_mut(id).live -= 1;
            if self.departures.has_ended(activation) {
                // The worker's list has moved to the departures as a whole.
                actor.indexed_worker = None;
                return;
            }
            effects.add(
                if activation.is_durable {
                    Dispatch::AfterCommit
                } else {
                    Dispatch::Immediate
                },
                activation.notice(id, "deactivated"),
            );
        }
    }

    /// Ends an actor's work that has failed: a call gets an error reply, and a reminder (a stored
    /// timer) is tried again later.
    pub(super) fn fail_work(
        &mut self,
        id: &ActorId,
        actor: &mut Actor,
        work: Work,
        error: CallError,
        turn: &mut Turn<'_>,
    ) {
        match work {
            Work::Call(queued) => self.fail_call(&queued.call, error, &mut turn.effects),
            Work::Reminder(reminder) => {
                actor.postpone_reminder(reminder, turn.now_ms, RETRY_MS);
                let stats = self.stats_mut(id);
                stats.calls += 1;
                stats.errors += 1;
            }
        }
    }

    /// Ends a call as failed, and sends the error to its caller if that expects a reply.
    pub(super) fn fail_call(&mut self, call: &Call, error: CallError, effects: &mut Effects) {
        effects
            .immediate
            .extend(call.error_reply(error.code, error.text).map(Effect::Reply));
        self.record_call_end(call, CallOutcome::Failed);
    }

    /// Ends a call to an actor, and sends the reply if the caller has given a reply subject.
    /// `dispatch` says whether the reply waits until the actor's new state is committed.
    pub(super) fn complete_call(
        &mut self,
        call: &Call,
        Reply {
            headers, payload, ..
        }: Reply,
        dispatch: Dispatch,
        effects: &mut Effects,
    ) {
        let outcome = match headers::get(&headers, headers::ERROR_CODE) {
            Some(_) => CallOutcome::Failed,
            None => CallOutcome::Succeeded,
        };
        self.record_call_end(call, outcome);
        if !call.message.reply.is_empty() {
            let subject = call.message.reply.clone();
            effects.add(
                dispatch,
                Effect::Reply(OwnedMessage {
                    subject,
                    reply: String::new(),
                    headers,
                    payload,
                }),
            );
        }
    }

    /// Releases the mailbox memory of a finished call, and counts it in its service's stats.
    fn record_call_end(&mut self, call: &Call, outcome: CallOutcome) {
        self.mailbox_bytes.remove(call.quota_owners(), call.size());
        let stats = self.stats_mut(&call.actor);
        stats.waiting -= 1;
        stats.calls += 1;
        stats.errors += u64::from(outcome == CallOutcome::Failed);
    }

    pub(super) fn stats_mut(&mut self, id: &ActorId) -> &mut ServiceStats {
        let service = id.service();
        if !self.stats.contains_key(service) {
            self.stats.insert(service.into(), ServiceStats::default());
        }
        self.stats.get_mut(service).expect("it was just added")
    }
}

impl Effects {
    /// Like [`ensure`] for a limit that callers share, whose rejections the driver logs and counts.
    pub(super) fn ensure_within_limit(
        &mut self,
        condition: bool,
        error: CallError,
    ) -> Result<(), CallError> {
        ensure(condition, error).inspect_err(|error| self.limit_violations.push(error.text))
    }

    fn add(&mut self, dispatch: Dispatch, effect: Effect) {
        match dispatch {
            Dispatch::Immediate => self.immediate.push(effect),
            Dispatch::AfterCommit => self.after_commit.push(effect),
        }
    }
}
