//! The actors of one partition: takes calls, responses and the time.
//!
//! Every change takes its actor out of the table, and [`ActorShard::advance_actor`] puts it back.
//! That starts its next work, and sets its timer. An actor without work, activation and reminder
//! has no entry.

mod disconnects;
mod scheduling;

use deadlines::Deadlines;
use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};
use share::UsageByOwner;
use subjects::service::{Keyed, Per};
use subjects::{Message, Peer, headers};

use crate::actor::{Actor, QueuedCall, RunningWork, Work};
use crate::connections::{ActorsByConnection, Departures};
use crate::limits::{
    ACTOR_MAILBOX_BYTES_MAX, ATTEMPTS_MAX, MAILBOX_BYTES_MAX, MESSAGE_ID_BYTES_MAX, RETRY_MS,
    RETRY_MS_MAX, TIMERS_PER_TICK_MAX,
};
use crate::quotas::{MemoryUsage, quota_user};
use crate::response::{self, CallError, ensure};
use crate::store::{ActorStore, Reply, StoredActor};
use crate::turn::{ActorId, Call, Dispatch, Effect, Effects, Ticket, Turn};
use crate::windows::ReminderWindows;

/// The actors of one partition.
#[derive(Debug, Default)]
pub struct ActorShard {
    store: ActorStore,
    actors: HashMap<ActorId, Actor>,
    actor_by_ticket: HashMap<Ticket, ActorId>,
    timers: Deadlines<i64, ActorId>,
    reminder_windows: ReminderWindows,
    last_sequence: i64,
    actors_by_worker: ActorsByConnection,
    actors_by_session: ActorsByConnection,
    departures: Departures,
    mailbox_bytes: MemoryUsage,
    /// How many actors each user's calls have created.
    actors_per_creator: UsageByOwner,
    stats: BTreeMap<Box<str>, ServiceStats>,
    /// Whether the replayed reminders have timers.
    has_scheduled_reminders: bool,
}

/// What the actors of a service hold and have done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStats {
    /// Actors with an activation.
    pub live: u64,
    /// Calls that wait or run.
    pub waiting: u64,
    /// Calls that have ended since the shard was loaded.
    pub calls: u64,
    /// Those of them that have failed.
    pub errors: u64,
}

impl std::ops::Add for ServiceStats {
    type Output = ServiceStats;

    fn add(self, other: ServiceStats) -> ServiceStats {
        ServiceStats {
            live: self.live + other.live,
            waiting: self.waiting + other.waiting,
            calls: self.calls + other.calls,
            errors: self.errors + other.errors,
        }
    }
}

impl ActorShard {
    /// Applies the next record of the partition.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.store.replay(key, value);
    }

    /// The stats of each service.
    pub fn stats(&self) -> impl Iterator<Item = (&str, ServiceStats)> {
        self.stats
            .iter()
            .map(|(service, stats)| (&**service, *stats))
    }

    /// The state that an actor has stored.
    #[must_use]
    pub fn state_of(&self, id: &ActorId) -> Option<&[u8]> {
        self.store.states.get(id)?.state.as_deref()
    }

    /// The name and the time of each of its reminders.
    pub fn reminders_of(&self, id: &ActorId) -> impl Iterator<Item = (&str, i64)> {
        let reminders = self
            .store
            .states
            .get(id)
            .into_iter()
            .flat_map(|stored| &stored.reminders);
        reminders.map(|reminder| (&*reminder.name, reminder.due_ms))
    }

    /// Lists each reminder (a stored timer of an actor) as its service, its due time, and whether a
    /// worker is running it.
    pub fn reminders(&self) -> impl Iterator<Item = (&str, i64, bool)> {
        self.store.states.iter().flat_map(move |(id, stored)| {
            let running = || self.actors.get(id)?.running.as_ref();
            stored.reminders.iter().map(move |reminder| {
                let is_running = running()
                    .is_some_and(|current| matches!(&current.work, Work::Reminder(running_reminder) if running_reminder == reminder));
                (id.service(), reminder.due_ms, is_running)
            })
        })
    }

    /// The memory of states, reminders and stored replies.
    #[must_use]
    pub fn stored_bytes(&self) -> usize {
        self.store.state_bytes.total() + self.store.reply_bytes.total()
    }

    /// Lists the actors of a service that are active on a worker: each with its key, that worker,
    /// and the number of its calls that wait or run.
    pub fn live_actors<'a>(
        &'a self,
        service: &'a str,
    ) -> impl Iterator<Item = (&'a str, Peer, usize)> {
        self.actors
            .iter()
            .filter(move |(id, _)| id.service() == service)
            .filter_map(|(id, actor)| {
                let activation = actor
                    .activation
                    .filter(|activation| !self.departures.has_ended(*activation))?;
                Some((
                    id.key(),
                    activation.worker,
                    actor.mailbox.len() + usize::from(actor.running.is_some()),
                ))
            })
    }

    /// In how many milliseconds [`ActorShard::tick`] has something to do: schedule the replayed
    /// reminders, clean up after a worker, fire an actor's timer, or expire a stored reply. `None`
    /// if nothing is ahead, or if the stored states are unreadable.
    #[must_use]
    pub fn next_tick_delay_ms(&self, now_ms: i64, wall_ms: i64) -> Option<i64> {
        if self.store.is_unreadable {
            return None;
        }

        let delays = [
            (!self.has_scheduled_reminders || !self.departures.is_empty()).then_some(0),
            self.timers
                .first()
                .map(|(due_ms, _)| due_ms.saturating_sub(now_ms)),
            self.store
                .next_expiry_ms()
                .map(|expiry_ms| expiry_ms.saturating_sub(wall_ms)),
        ];
        delays.into_iter().flatten().min()
    }

    /// Puts a call into its actor's mailbox, and starts it if the actor is idle. A call that
    /// exceeds a limit gets an error reply.
    ///
    /// `turn` has the current time, and collects the messages to send.
    pub fn enqueue_call(&mut self, call: Call, turn: &mut Turn<'_>) {
        let admission = self.admit_call(&call, turn);
        // A rejected call is counted too, because ending it subtracts it again.
        self.mailbox_bytes.add(call.quota_owners(), call.size());
        self.stats_mut(&call.actor).waiting += 1;
        let options = match admission {
            Ok(options) => options,
            Err(error) => return self.fail_call(&call, error, &mut turn.effects),
        };
        let is_new = !self.has_actor(&call.actor);
        let (id, mut actor) = self.take_actor(&call.actor);
        // A new actor counts against the limit of the user whose call has created it.
        if is_new {
            self.actors_per_creator.add(quota_user(&call.principal), 1);
            actor.creator = Some(call.principal.clone());
        }

        // A per-session actor ends with the connection of its caller.
        actor.session = (options.per == Per::Session).then_some(call.caller);
        actor.mailbox.push_back(QueuedCall {
            call,
            queued_at_ms: turn.now_ms,
            attempts: 0,
        });
        self.advance_actor(id, actor, turn);
    }

    /// Handles a worker's response to a call or a reminder (a stored timer). For a durable actor,
    /// it stores the new state, and the reply waits for that commit. Then the actor's next work
    /// starts.
    ///
    /// A response that is late, repeated or from another connection is dropped.
    pub fn handle_response(
        &mut self,
        worker: Peer,
        ticket: Ticket,
        response: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        let Some((id, mut actor, work)) = self.take_finished_work(worker, ticket, turn.now_ms)
        else {
            return;
        };
        let is_durable = actor
            .activation
            .is_some_and(|activation| activation.is_durable);
        let dispatch = if is_durable {
            Dispatch::AfterCommit
        } else {
            Dispatch::Immediate
        };
        let reply = Reply {
            at_ms: turn.wall_ms,
            headers: headers::sanitize_reply(response.headers).into(),
            payload: response.payload.to_vec().into(),
        };
        let outcome = if is_durable {
            self.persist_response(&id, &work, response.headers, &reply, turn)
        } else {
            ensure(
                !response::needs_storage(response.headers),
                CallError::new(500, "The service is not declared as durable."),
            )
        };

        let must_deactivate =
            outcome.is_err() || headers::get(response.headers, headers::DEACTIVATE) == Some("true");
        match (work, outcome) {
            (Work::Call(queued), Ok(())) => {
                self.complete_call(&queued.call, reply, dispatch, &mut turn.effects);
            }
            (Work::Call(queued), Err(CallError { code, text })) => {
                let error_reply = Reply {
                    headers: headers::error_block(code, text).into(),
                    payload: bytes::Bytes::new(),
                    ..reply
                };
                self.complete_call(&queued.call, error_reply, dispatch, &mut turn.effects);
            }
            (Work::Reminder(reminder), Ok(())) => {
                let has_failed = is_error(&reply);
                let stats = self.stats_mut(&id);
                stats.calls += 1;
                stats.errors += u64::from(has_failed);

                // The pause before the next attempt is as long as the reminder is overdue, so it
                // doubles with each failure.
                if self
                    .store
                    .states
                    .get(&id)
                    .is_some_and(|stored| has_failed && stored.reminders.contains(&reminder))
                {
                    let pause_ms = turn
                        .wall_ms
                        .saturating_sub(reminder.due_ms)
                        .clamp(RETRY_MS, RETRY_MS_MAX);
                    actor.postpone_reminder(reminder, turn.now_ms, pause_ms);
                }
            }
            (work, Err(error)) => self.fail_work(&id, &mut actor, work, error, turn),
        }

        // After a rejected response, the worker's memory is ahead of the stored state, so its
        // activation has to end.
        if must_deactivate {
            self.deactivate(&id, &mut actor, &mut turn.effects);
        }

        actor.idle_deadline_ms = turn.now_ms.saturating_add_unsigned(
            turn.registry
                .service_options(id.service())
                .map_or(0, |options| options.idle_ms),
        );
        self.advance_actor(id, actor, turn);
        self.start_waiting_reminders(worker, turn);
    }

    /// Handles a call or a reminder (a stored timer) that has not reached its worker. `ticket`
    /// identifies that delivery.
    ///
    /// The actor is deactivated, and avoids that worker for `RETRY_MS`. A call goes back to the
    /// front of the mailbox, up to `ATTEMPTS_MAX` times. A reminder is tried again later.
    pub fn handle_undelivered(&mut self, worker: Peer, ticket: Ticket, turn: &mut Turn<'_>) {
        let Some((id, mut actor, work)) = self.take_finished_work(worker, ticket, turn.now_ms)
        else {
            return;
        };
        self.deactivate(&id, &mut actor, &mut turn.effects);
        actor.avoided_worker = Some(worker);
        actor.idle_deadline_ms = turn.now_ms + RETRY_MS;
        match work {
            Work::Call(queued) if queued.attempts < ATTEMPTS_MAX => {
                actor.mailbox.push_front(QueuedCall {
                    attempts: queued.attempts + 1,
                    ..queued
                });
            }
            work => {
                let error = CallError::new(503, "No worker takes the call.");
                self.fail_work(&id, &mut actor, work, error, turn);
            }
        }

        self.advance_actor(id, actor, turn);
        // A reminder that has ended frees one of the worker's slots.
        self.start_waiting_reminders(worker, turn);
    }

    /// Fires the actors' timers that are due: fails calls that have timed out, starts reminders,
    /// and deactivates idle actors. Also expires stored replies, and cleans up after the workers
    /// that have left. The work of one tick is limited, so more may be due afterwards.
    pub fn tick(&mut self, turn: &mut Turn<'_>) {
        // The response to a reminder could replace a state that this node has not read.
        if self.store.is_unreadable {
            return;
        }

        // The first tick after the replay sets a timer for each actor with stored reminders.
        if !self.has_scheduled_reminders {
            self.has_scheduled_reminders = true;
            let with_reminders = self
                .store
                .states
                .iter()
                .filter(|(_, stored)| !stored.reminders.is_empty());
            for id in Vec::from_iter(with_reminders.map(|(id, _)| id.clone())) {
                let (id, actor) = self.take_actor(&id);
                self.put_actor_back(id, actor, turn);
            }
        }

        self.clean_up_after_workers(turn);
        for _ in 0..TIMERS_PER_TICK_MAX {
            let Some(((_, id), ())) = self.timers.pop_due(turn.now_ms) else {
                break;
            };
            let (id, mut actor) = self.take_actor(&id);
            actor.timer_ms = None;
            let timed_out_worker = actor
                .running
                .as_ref()
                .filter(|running| running.deadline_ms <= turn.now_ms)
                .map(|running| running.worker);
            if let Some(worker) = timed_out_worker {
                turn.registry.record_timeout(worker);
                self.abort_activation(
                    &id,
                    &mut actor,
                    "The worker has not answered in time.",
                    turn,
                );
            }

            self.advance_actor(id, actor, turn);
            if let Some(worker) = timed_out_worker {
                self.start_waiting_reminders(worker, turn);
            }
        }
        self.store.expire_replies(turn.wall_ms, &mut turn.effects);
    }

    /// Deletes all that the actors of a service have stored, by writing tombstones: their states,
    /// their reminders (stored timers), and the replies that are kept for retries. Their running
    /// calls fail.
    pub fn purge_service(&mut self, service: &str, turn: &mut Turn<'_>) {
        for id in Vec::from_iter(
            self.actors
                .keys()
                .filter(|id| id.service() == service)
                .cloned(),
        ) {
            let (id, mut actor) = self.take_actor(&id);
            self.abort_activation(&id, &mut actor, "The service was deleted.", turn);
            self.store
                .write_state(&id, StoredActor::default(), &mut turn.effects);
            self.advance_actor(id, actor, turn);
        }
        // The actors that are stored, but not in memory.
        for id in Vec::from_iter(
            self.store
                .states
                .keys()
                .filter(|id| id.service() == service)
                .cloned(),
        ) {
            self.store
                .write_state(&id, StoredActor::default(), &mut turn.effects);
        }
        for call_key in Vec::from_iter(
            self.store
                .replies
                .keys()
                .filter(|key| key.actor.service() == service)
                .cloned(),
        ) {
            self.store.write_reply(call_key, None, &mut turn.effects);
        }
    }

    /// Shuts the shard down when its partition moves to another node. Returns the error replies for
    /// its callers and the deactivation notices for its workers.
    pub fn close(&mut self) -> Vec<Effect> {
        let mut effects = Effects::default();
        for (id, mut actor) in std::mem::take(&mut self.actors) {
            // A running call gets 504, because its outcome is unknown. A waiting one gets 503,
            // because it has not run.
            if let Some(RunningWork {
                work: Work::Call(queued),
                ..
            }) = actor.running.take().map(|running| *running)
            {
                let error = CallError::new(504, "The actor has moved during the call.");
                self.fail_call(&queued.call, error, &mut effects);
            }
            for queued in std::mem::take(&mut actor.mailbox) {
                let error = CallError::new(503, "The actor moves to another node.");
                self.fail_call(&queued.call, error, &mut effects);
            }
            self.deactivate(&id, &mut actor, &mut effects);
        }

        *self = ActorShard::default();
        effects
            .immediate
            .into_iter()
            .chain(effects.after_commit)
            .collect()
    }

    fn has_actor(&self, id: &ActorId) -> bool {
        self.actors.contains_key(id) || self.store.states.contains_key(id)
    }

    /// Checks that a new call's service is declared, and that the limits on mailboxes, actors and
    /// message ids allow the call. Returns the options of its service.
    fn admit_call(&self, call: &Call, turn: &mut Turn<'_>) -> Result<Keyed, CallError> {
        let options = turn
            .registry
            .service_options(call.actor.service())
            .ok_or(CallError::new(503, "The service is not declared."))?;
        ensure(
            !self.store.is_unreadable,
            CallError::new(503, "This node cannot read the stored states."),
        )?;

        let actor = self.actors.get(&call.actor);
        let service = call.actor.service();
        let is_full = |actor: &Actor| {
            // Summing up a mailbox is needed only if its whole service has that many bytes.
            let is_large = || {
                actor
                    .mailbox
                    .iter()
                    .map(|queued| queued.call.size())
                    .sum::<usize>()
                    >= ACTOR_MAILBOX_BYTES_MAX
            };
            actor.mailbox.len() >= options.mailbox as usize
                || (self.mailbox_bytes.service_bytes(service) >= ACTOR_MAILBOX_BYTES_MAX
                    && is_large())
        };

        ensure(
            !actor.is_some_and(is_full),
            CallError::new(503, "The mailbox is full."),
        )?;
        turn.effects.ensure_within_limit(
            self.mailbox_bytes
                .has_capacity(call.quota_owners(), MAILBOX_BYTES_MAX),
            CallError::new(
                503,
                "The mailbox is full: the service or the user has its share of the waiting calls.",
            ),
        )?;
        turn.effects.ensure_within_limit(
            actor.is_some()
                || self.store.states.contains_key(&call.actor)
                || self.actors_per_creator.has_capacity_for(
                    quota_user(&call.principal),
                    1,
                    turn.limits.actors,
                ),
            CallError::new(
                503,
                "There are too many actors, in all or of this user; see service.max.actors.",
            ),
        )?;

        let has_valid_id = headers::values(&call.message.headers, headers::MESSAGE_ID)
            .all(|message_id| message_id.len() <= MESSAGE_ID_BYTES_MAX);
        ensure(
            has_valid_id,
            CallError::new(400, "A Nats-Msg-Id has at most 256 bytes."),
        )?;
        Ok(options)
    }

    /// Removes an actor from the table, or creates it. [`ActorShard::advance_actor`] has to put it
    /// back.
    fn take_actor(&mut self, id: &ActorId) -> (ActorId, Actor) {
        self.actors
            .remove_entry(id)
            .unwrap_or_else(|| (id.clone(), Actor::default()))
    }

    /// Ends the delivery of a call or a reminder (a stored timer) that `ticket` identifies. Removes
    /// its actor from the table, and returns the actor with that work. The caller has to put the
    /// actor back.
    ///
    /// `None` if the delivery is already over, or if `worker` is not the actor's worker.
    fn take_finished_work(
        &mut self,
        worker: Peer,
        ticket: Ticket,
        now_ms: i64,
    ) -> Option<(ActorId, Actor, Work)> {
        let actor = self.actors.get_mut(self.actor_by_ticket.get(&ticket)?)?;
        let is_assigned_worker = actor
            .activation
            .is_some_and(|activation| activation.worker == worker);
        let running = actor.running.take_if(|_| is_assigned_worker)?;
        let (id, actor) = self
            .actors
            .remove_entry(&self.actor_by_ticket.remove(&ticket)?)?;
        // Each worker may run only a limited number of reminders at once.
        self.release_window_slot(&running, now_ms);
        Some((id, actor, running.work))
    }

    /// Stores an actor's new state and reminders from the headers of a worker's response, and the
    /// reply if the call has a message id. It writes all or nothing, and fails if a header is
    /// malformed or a memory limit is hit.
    fn persist_response(
        &mut self,
        id: &ActorId,
        work: &Work,
        response_headers: &[u8],
        reply: &Reply,
        turn: &mut Turn<'_>,
    ) -> Result<(), CallError> {
        let mut stored = self.store.states.get(id).cloned().unwrap_or_default();
        let old_size = stored.size(id);
        let call_key = match work {
            Work::Call(queued) => queued.call.idempotency_key(),
            Work::Reminder(fired) => {
                // A reminder that has failed stays, to be retried.
                stored
                    .reminders
                    .retain(|reminder| reminder.name != fired.name || is_error(reply));
                None
            }
        };

        response::apply_response_headers(
            &mut stored,
            response_headers,
            work.subject(),
            turn.wall_ms,
        )?;
        let growth = stored.size(id).saturating_sub(old_size);
        let bytes_max = turn.limits.stored_bytes;

        // With authentication, one service may take only a share of the memory for states. The
        // memory for the reply was checked when the call began, so replies get a margin here. Only
        // very many large replies at once exceed it.
        let owner = turn.limits.has_authentication.then(|| id.service());
        let is_within_limits = (growth == 0
            || self
                .store
                .state_bytes
                .has_capacity_for(owner, growth, bytes_max))
            && (call_key.is_none()
                || self.store.reply_bytes.total() <= bytes_max.saturating_add(MAILBOX_BYTES_MAX));
        turn.effects.ensure_within_limit(is_within_limits, CallError::new(507, "The states take too much memory, in all or of this service; see service.max.state.bytes."))?;
        self.store.write_state(id, stored, &mut turn.effects);
        if let Some(call_key) = call_key {
            self.store
                .write_reply(call_key, Some(reply.clone()), &mut turn.effects);
        }
        Ok(())
    }
}

fn is_error(reply: &Reply) -> bool {
    headers::get(&reply.headers, headers::ERROR_CODE).is_some()
}
