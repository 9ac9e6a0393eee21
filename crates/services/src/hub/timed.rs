//! Timed pushes: one timer for each subject with subscribers, and one computation for all of them.
//!
//! Invariants:
//! - a subject has at most one running tick, and only its worker's answer is accepted;
//! - a timer that is due without a subscriber ends, and calls nobody.

use deadlines::Deadlines;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use subjects::headers;
use subjects::service::{Mode, Services};
use subjects::{Message, OwnedMessage};

use super::table::{Route, RoutingTable};
use crate::limits::{LAST_VALUE_BYTES_MAX, TICK_MS_MAX, TIMERS_MAX};

/// The replies to ticks go to subjects that begin with this.
pub(super) const TICK_REPLY_PREFIX: &str = "_CALL.tick.";

#[derive(Default)]
pub(super) struct PushTimers {
    timers: HashMap<Arc<str>, Timer>,
    /// Each timer once, at its next tick.
    schedule: Deadlines<i64, Arc<str>>,
    /// By id, which is also the order of their deadlines.
    running_ticks: BTreeMap<u64, Tick>,
    last_tick_id: u64,
}

struct Timer {
    due_ms: i64,
    running_tick: Option<u64>,
    last_value: Option<OwnedMessage>,
}

struct Tick {
    subject: Arc<str>,
    worker: u64,
    deadline_ms: i64,
    mutes_empty: bool,
}

impl PushTimers {
    /// Adds a subscriber to a timed subject, whose value a worker computes at intervals. Returns
    /// false if there are too many timers.
    ///
    /// The first subscriber starts the subject's timer. A further one gets the last value at once,
    /// unless `subscriber` is `None`.
    pub(super) fn add_subscriber(
        &mut self,
        subject: &str,
        subscriber: Option<Route>,
        now_ms: i64,
        table: &mut RoutingTable,
    ) -> bool {
        // The routing table already has the new subscriber, so any other is the second one.
        let has_other_subscribers = table
            .router
            .with_exact_filter(subject)
            .ungrouped()
            .nth(1)
            .is_some();
        if has_other_subscribers && let Some(timer) = self.timers.get(subject) {
            if let (Some(route), Some(last_value)) = (subscriber, &timer.last_value) {
                table.deliver(route, &last_value.view());
            }
            return true;
        }

        // A timer may have outlived its last subscriber, and its value is then too old.
        self.remove_timer(subject);
        let has_capacity = self.timers.len() < TIMERS_MAX;
        if has_capacity {
            let subject = Arc::<str>::from(subject);
            self.schedule.set(now_ms, subject.clone());
            self.timers.insert(
                subject,
                Timer {
                    due_ms: now_ms,
                    running_tick: None,
                    last_value: None,
                },
            );
        }
        has_capacity
    }

    pub(super) fn due_ms(&self) -> Option<i64> {
        let deadline_ms = self
            .running_ticks
            .first_key_value()
            .map(|(_, tick)| tick.deadline_ms);
        self.schedule
            .first()
            .map(|(due_ms, _)| due_ms)
            .into_iter()
            .chain(deadline_ms)
            .min()
    }

    /// Drives the timed pushes, whose values a worker computes at intervals for the subscribers of
    /// a subject. Fails the worker calls that have timed out, and calls a worker for each timer
    /// that is due. A timer without subscribers ends.
    pub(super) fn tick(&mut self, now_ms: i64, services: &Services, table: &mut RoutingTable) {
        while let Some((&tick_id, _)) = self
            .running_ticks
            .first_key_value()
            .filter(|(_, tick)| tick.deadline_ms <= now_ms)
        {
            self.fail_tick(tick_id, "The worker has not answered in time.", table);
        }
        while let Some(((due_ms, subject), ())) = self.schedule.pop_due(now_ms) {
            let has_subscribers = table
                .router
                .with_exact_filter(&subject)
                .ungrouped()
                .next()
                .is_some();
            let (
                true,
                Some((
                    _,
                    &Mode::Timed {
                        every_ms,
                        mutes_empty,
                    },
                )),
                Some(timer),
            ) = (
                has_subscribers,
                services.find_covering(&subject),
                self.timers.get_mut(&subject),
            )
            else {
                self.remove_timer(&subject);
                continue;
            };

            // The period does not drift, and missed ticks are not made up for.
            let next_ms = due_ms.saturating_add_unsigned(every_ms);
            timer.due_ms = if next_ms > now_ms {
                next_ms
            } else {
                now_ms + (next_ms - due_ms)
            };
            self.schedule.set(timer.due_ms, subject.clone());
            if timer.running_tick.is_some() {
                continue;
            }

            let Some(worker) = table.workers(&subject).next() else {
                timer.push(
                    &subject,
                    &headers::error_block(503, "The service has no worker."),
                    &[],
                    table,
                );
                continue;
            };

            self.last_tick_id += 1;
            timer.running_tick = Some(self.last_tick_id);
            let reply = &format!("{TICK_REPLY_PREFIX}{}", self.last_tick_id);
            table.deliver(
                worker,
                &Message {
                    subject: &subject,
                    reply,
                    ..Message::default()
                },
            );
            let deadline_ms = now_ms + TICK_MS_MAX;
            let tick = Tick {
                subject,
                worker: worker.connection,
                deadline_ms,
                mutes_empty,
            };
            self.running_ticks.insert(self.last_tick_id, tick);
        }
    }

    /// Handles a worker's reply to the timer call `tick_id`, which has computed the next value of a
    /// timed subject. Sends the value or the error to the subject's subscribers. An empty value is
    /// dropped if the service has `mutes_empty`.
    ///
    /// A reply from any other connection than that worker's is ignored.
    pub(super) fn handle_reply(
        &mut self,
        from: u64,
        tick_id: &str,
        reply: &Message<'_>,
        table: &mut RoutingTable,
    ) {
        let is_from_worker = |id: &u64| {
            self.running_ticks
                .get(id)
                .is_some_and(|tick| tick.worker == from)
        };
        let tick_id = tick_id.parse().ok().filter(is_from_worker);
        let Some((tick, timer)) = tick_id.and_then(|id| self.finish_tick(id)) else {
            return;
        };
        let header_block = headers::sanitize_reply(reply.headers);
        let is_error = headers::get(reply.headers, headers::ERROR_CODE).is_some();
        if is_error || !(tick.mutes_empty && reply.payload.is_empty()) {
            timer.push(&tick.subject, &header_block, reply.payload, table);
        }
    }

    pub(super) fn fail_ticks_of_worker(&mut self, connection: u64, table: &mut RoutingTable) {
        let lost = self
            .running_ticks
            .iter()
            .filter(|(_, tick)| tick.worker == connection);
        for tick_id in Vec::from_iter(lost.map(|(id, _)| *id)) {
            self.fail_tick(tick_id, "The worker has left during the call.", table);
        }
    }

    fn fail_tick(&mut self, tick_id: u64, reason: &str, table: &mut RoutingTable) {
        if let Some((tick, timer)) = self.finish_tick(tick_id) {
            timer.push(
                &tick.subject,
                &headers::error_block(504, reason),
                &[],
                table,
            );
        }
    }

    fn finish_tick(&mut self, tick_id: u64) -> Option<(Tick, &mut Timer)> {
        let tick = self.running_ticks.remove(&tick_id)?;
        let timer = self.timers.get_mut(&tick.subject)?;
        timer.running_tick = None;
        Some((tick, timer))
    }

    fn remove_timer(&mut self, subject: &str) {
        if let Some((subject, timer)) = self.timers.remove_entry(subject) {
            self.schedule.cancel(timer.due_ms, subject);
            timer
                .running_tick
                .map(|tick_id| self.running_ticks.remove(&tick_id));
        }
    }
}

impl Timer {
    fn push(&mut self, subject: &str, headers: &[u8], payload: &[u8], table: &mut RoutingTable) {
        let push = Message {
            subject,
            reply: "",
            headers,
            payload,
        };
        self.last_value = (push.size() <= LAST_VALUE_BYTES_MAX).then(|| push.to_owned_message());
        table.notify(None, &push);
    }
}
