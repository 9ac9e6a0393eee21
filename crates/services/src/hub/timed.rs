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
use subjects::{Message, Owned};

use super::table::{Route, Table};
use crate::limits::{LAST_VALUE_BYTES_MAX, TICK_MS_MAX, TIMERS_MAX};

/// The answers to ticks go to subjects that begin with this.
pub(super) const TICKS: &str = "_CALL.tick.";

#[derive(Default)]
pub(super) struct Timers {
    timers: HashMap<Arc<str>, Timer>,
    /// Each timer once, at its next tick.
    schedule: Deadlines<i64, Arc<str>>,
    /// By number, which is also the order of their deadlines.
    running: BTreeMap<u64, Tick>,
    last_number: u64,
}

struct Timer {
    due_ms: i64,
    running: Option<u64>,
    last: Option<Owned>,
}

struct Tick {
    subject: Arc<str>,
    worker: u64,
    until_ms: i64,
    mutes_empty: bool,
}

impl Timers {
    /// Starts a subject's timer, or gives a further subscriber its last value. Returns false if there is no room.
    pub(super) fn join(
        &mut self,
        subject: &str,
        subscriber: Option<Route>,
        now_ms: i64,
        table: &mut Table,
    ) -> bool {
        let has_other_subscribers = table.router.exactly(subject).plain().nth(1).is_some();
        if has_other_subscribers && let Some(timer) = self.timers.get(subject) {
            if let (Some(route), Some(last)) = (subscriber, &timer.last) {
                table.deliver(route, &last.view());
            }
            return true;
        }

        // A timer may have outlived its last subscriber, and its value is then too old.
        self.end(subject);
        let has_room = self.timers.len() < TIMERS_MAX;
        if has_room {
            let subject = Arc::<str>::from(subject);
            self.schedule.set(now_ms, subject.clone());
            self.timers.insert(subject, Timer { due_ms: now_ms, running: None, last: None });
        }
        has_room
    }

    pub(super) fn due_ms(&self) -> Option<i64> {
        let deadline_ms = self.running.first_key_value().map(|it| it.1.until_ms);
        self.schedule.first().map(|it| it.0).into_iter().chain(deadline_ms).min()
    }

    /// Fails the ticks that have timed out, and calls a worker for each timer that is due.
    pub(super) fn tick(&mut self, now_ms: i64, services: &Services, table: &mut Table) {
        while let Some((&number, _)) =
            self.running.first_key_value().filter(|it| it.1.until_ms <= now_ms)
        {
            self.fail(number, "The worker has not answered in time.", table);
        }
        while let Some(((due_ms, subject), ())) = self.schedule.pop_due(now_ms) {
            let is_wanted = table.router.exactly(&subject).plain().next().is_some();
            let (true, Some((_, &Mode::Timed { every_ms, mutes_empty })), Some(timer)) =
                (is_wanted, services.of(&subject), self.timers.get_mut(&subject))
            else {
                self.end(&subject);
                continue;
            };

            // The period does not drift, and missed ticks are not made up for.
            let next_ms = due_ms.saturating_add_unsigned(every_ms);
            timer.due_ms = if next_ms > now_ms { next_ms } else { now_ms + (next_ms - due_ms) };
            self.schedule.set(timer.due_ms, subject.clone());
            if timer.running.is_some() {
                continue;
            }

            let Some(worker) = table.workers(&subject).next() else {
                timer.push(
                    &subject,
                    &headers::error(503, "The service has no worker."),
                    &[],
                    table,
                );
                continue;
            };

            self.last_number += 1;
            timer.running = Some(self.last_number);
            let reply = &format!("{TICKS}{}", self.last_number);
            table.deliver(worker, &Message { subject: &subject, reply, ..Message::default() });
            let until_ms = now_ms + TICK_MS_MAX;
            let tick = Tick { subject, worker: worker.connection, until_ms, mutes_empty };
            self.running.insert(self.last_number, tick);
        }
    }

    /// Pushes a worker's answer to the tick `number` to the subscribers. It ignores an answer from any other connection.
    pub(super) fn answer(
        &mut self,
        from: u64,
        number: &str,
        answer: &Message<'_>,
        table: &mut Table,
    ) {
        let is_own = |it: &u64| self.running.get(it).is_some_and(|it| it.worker == from);
        let number = number.parse().ok().filter(is_own);
        let Some((tick, timer)) = number.and_then(|it| self.finish(it)) else { return };
        let block = headers::of_answer(answer.headers);
        let is_error = headers::get(answer.headers, headers::ERROR_CODE).is_some();
        if is_error || !(tick.mutes_empty && answer.payload.is_empty()) {
            timer.push(&tick.subject, &block, answer.payload, table);
        }
    }

    pub(super) fn leave(&mut self, connection: u64, table: &mut Table) {
        let lost = self.running.iter().filter(|it| it.1.worker == connection);
        for number in Vec::from_iter(lost.map(|it| *it.0)) {
            self.fail(number, "The worker has left during the call.", table);
        }
    }

    fn fail(&mut self, number: u64, reason: &str, table: &mut Table) {
        if let Some((tick, timer)) = self.finish(number) {
            timer.push(&tick.subject, &headers::error(504, reason), &[], table);
        }
    }

    fn finish(&mut self, number: u64) -> Option<(Tick, &mut Timer)> {
        let tick = self.running.remove(&number)?;
        let timer = self.timers.get_mut(&tick.subject)?;
        timer.running = None;
        Some((tick, timer))
    }

    fn end(&mut self, subject: &str) {
        if let Some((subject, timer)) = self.timers.remove_entry(subject) {
            self.schedule.cancel(timer.due_ms, subject);
            timer.running.map(|it| self.running.remove(&it));
        }
    }
}

impl Timer {
    fn push(&mut self, subject: &str, headers: &[u8], payload: &[u8], table: &mut Table) {
        let push = Message { subject, reply: "", headers, payload };
        self.last = (push.size() <= LAST_VALUE_BYTES_MAX).then(|| push.owned());
        table.notify(None, &push);
    }
}
