//! What a shard does when connections close.
//!
//! A worker can have a million actors, and the shard is locked during each step. So the worker's
//! departure ends all its activations at once, but touches only the actors that run. Each other
//! actor notices it with its next work, or when a tick reaches it. Until then, it still counts in
//! [`ServiceStats::live`](super::ServiceStats::live).

use subjects::Peer;

use super::ActorShard;
use crate::limits::CLEANUPS_PER_STEP_MAX;
use crate::turn::{ActorId, Turn};

impl ActorShard {
    /// Handles the closed connections, for which `is_gone` returns true.
    ///
    /// If one was a worker, its running calls fail and its activations end. The reminders (stored
    /// timers) that were queued for it look for another worker. If one was a caller, the actors
    /// that exist only for its session end.
    pub fn handle_disconnects(&mut self, is_gone: impl Fn(Peer) -> bool, turn: &mut Turn<'_>) {
        let gone_workers = self.actors_by_worker.remove_where(&is_gone);
        let has_lost_worker = !gone_workers.is_empty();
        for (worker, ids) in gone_workers {
            let departure = (worker, self.last_sequence);
            self.departures.actors.insert(departure, ids.into_iter());
        }
        if has_lost_worker {
            self.abort_work_of_departed_workers(turn);
        }

        let gone_sessions = self.actors_by_session.remove_where(&is_gone);
        for id in gone_sessions.into_iter().flat_map(|(_, ids)| ids) {
            let (id, mut actor) = self.take_actor(&id);
            actor.has_lost_session = true;
            actor.indexed_session = None;
            self.advance_actor(id, actor, turn);
        }

        let waiting_reminders = self.reminder_windows.remove_workers(&is_gone);
        self.departures.reminders.extend(waiting_reminders);
        self.clean_up_after_workers(turn);
    }

    /// Fails the calls and reminders that run at a worker that has left.
    fn abort_work_of_departed_workers(&mut self, turn: &mut Turn<'_>) {
        let has_lost_worker = |id: &&ActorId| {
            let activation = self.actors.get(*id).and_then(|actor| actor.activation);
            activation.is_some_and(|activation| self.departures.has_ended(activation))
        };
        let affected = self.actor_by_ticket.values().filter(has_lost_worker);

        for id in Vec::from_iter(affected.cloned()) {
            let (id, mut actor) = self.take_actor(&id);
            self.abort_activation(
                &id,
                &mut actor,
                "The worker has left during the call.",
                turn,
            );
            self.advance_actor(id, actor, turn);
        }
    }

    /// Does a limited part of what is left to do for the workers that have left.
    pub(super) fn clean_up_after_workers(&mut self, turn: &mut Turn<'_>) {
        for _ in 0..CLEANUPS_PER_STEP_MAX {
            if let Some((id, reminder)) = self.departures.reminders.pop_front() {
                self.resume_reminder(&id, &reminder, turn);
            } else if let Some(id) = self.departures.pop_actor() {
                // The actor may have ended, or moved to another worker.
                if let Some((id, actor)) = self.actors.remove_entry(&id) {
                    self.advance_actor(id, actor, turn);
                }
            } else {
                break;
            }
        }
    }
}
