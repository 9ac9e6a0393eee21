//! Decides what a message means: a plain one, a declaration, a call of a declared service, or a worker's answer.
//!
//! It does no I/O, apart from filling outboxes.

use std::sync::Arc;
use std::time::Duration;

use actors::Shard;
use env::Clock;
use subjects::headers::{self, Block};
use subjects::service::{Mode, Services};
use subjects::{Message, NOTICES, RESULTS};

use super::stored::Topics;
use super::table::{Table, peer};
use super::timed::{TICKS, Timers};
use crate::json;
use crate::wire::DECLARE;

/// The user of every connection, as in a broker without logins.
pub(super) const PRINCIPAL: &str = "User:ANONYMOUS";

pub(super) struct Switch {
    pub clock: Arc<dyn Clock>,
    pub table: Table,
    pub services: Services,
    pub shard: Shard,
    timers: Timers,
    topics: Topics,
    /// When the next tick is planned.
    tick_ms: i64,
}

impl Switch {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Switch {
        Switch {
            clock,
            table: Table::default(),
            services: Services::default(),
            shard: Shard::default(),
            timers: Timers::default(),
            topics: Topics::default(),
            tick_ms: 0,
        }
    }

    /// Handles a message of the connection `from`: a worker's answer, a declaration, or a message to route.
    pub(super) fn publish(&mut self, from: u64, message: &Message<'_>) {
        let Message { subject, reply, .. } = *message;
        if let Some(number) = subject.strip_prefix(TICKS) {
            return self.timers.answer(from, number, message, &mut self.table);
        }
        if let Some(ticket) = subject.strip_prefix(RESULTS) {
            return self.answer_of_actor(from, ticket, message);
        }
        if subject == DECLARE {
            let refusal = self.declare(message.payload).err().map(|it| headers::error(400, &it));
            return self.table.reply(reply, &refusal.unwrap_or_default(), &[]);
        }

        let message = &Message { headers: &headers::checked(message.headers), ..*message };
        let is_valid = subjects::is_subject(subject)
            && !subject.starts_with(NOTICES)
            && !reply.starts_with(RESULTS);
        if !(is_valid && self.route(from, message)) {
            self.table.no_responders(from, reply);
        }
    }

    /// Routes a message by the declaration of its subject, if it has one. Returns whether anybody has taken it.
    fn route(&mut self, from: u64, message: &Message<'_>) -> bool {
        match self.services.of(message.subject) {
            None => self.table.broadcast(Some(from), message, self.table.next_turn()),
            Some((pattern, Mode::Keyed(keyed))) => {
                self.call_actor(from, &pattern.clone(), keyed.per, message)
            }
            Some((_, Mode::Bound(topic))) => {
                self.topics.append(topic, message, &mut self.table);
                true
            }
            Some((_, Mode::Timed { .. })) if message.reply.is_empty() => {
                self.table.notify(None, message);
                true
            }
            Some((_, Mode::Timed { .. })) => {
                let Some(worker) = self.table.workers(message.subject).next() else { return false };
                let block = Block::default().with(headers::PRINCIPAL, PRINCIPAL);
                let headers = &block.with_those(message.headers, |_| true).finish();
                self.table.deliver(worker, &Message { headers, ..*message });
                true
            }
        }
    }

    /// Adds a subscription, and joins the timer if its subject is timed. An error is the text for `-ERR`.
    pub(super) fn subscribe(
        &mut self,
        connection: u64,
        sid: &[u8],
        filter: &str,
        group: Option<&str>,
    ) -> Result<(), &'static str> {
        let route = self.table.subscribe(connection, sid, filter, group)?;
        if let Some(route) = route
            && group.is_none()
            && self.is_timed(filter)
            && !self.timers.join(filter, Some(route), self.now_ms(), &mut self.table)
        {
            self.table.unsubscribe(connection, sid, 0);
            return Err("Maximum Subscriptions Exceeded");
        }
        Ok(())
    }

    pub(super) fn leave(&mut self, connection: u64) {
        self.table.leave(connection);
        self.timers.leave(connection, &mut self.table);
        self.step(|shard, turn| shard.leave(|it| it == peer(connection), turn));
    }

    /// Applies a declaration, which is the JSON of a pattern and a mode, and starts the timers that it needs.
    fn declare(&mut self, payload: &[u8]) -> Result<(), String> {
        let (pattern, mode): (String, Mode) = json::decode(payload).map_err(|it| it.to_string())?;
        self.services.check(&pattern, &mode)?;
        let is_new = self.services.get(&pattern).is_none();
        self.services.set(&pattern, Some(mode));

        // Subscribers may have come before the declaration.
        for filter in if is_new { self.table.plain_filters(&pattern) } else { Vec::new() } {
            if self.is_timed(&filter) {
                self.timers.join(&filter, None, self.now_ms(), &mut self.table);
            }
        }
        Ok(())
    }

    fn is_timed(&self, filter: &str) -> bool {
        matches!(self.services.of(filter), Some((_, Mode::Timed { .. })))
            && subjects::is_subject(filter)
    }

    /// Runs what is due. Returns the pause until the next tick.
    pub(super) fn tick(&mut self) -> Duration {
        self.step(Shard::tick);
        self.timers.tick(self.now_ms(), &self.services, &mut self.table);
        self.tick_ms = self.due_ms();
        Duration::from_millis(self.tick_ms.saturating_sub(self.now_ms()).try_into().unwrap_or(0))
    }

    /// Whether a change has made something due before the planned tick.
    pub(super) fn is_due_earlier(&mut self) -> bool {
        let planned_ms = self.tick_ms;
        let due_ms = self.due_ms();
        self.tick_ms = planned_ms.min(due_ms);
        due_ms < planned_ms
    }

    fn due_ms(&self) -> i64 {
        let now_ms = self.now_ms();
        let actors_ms = self.shard.next_tick(now_ms, self.clock.wall_ms()).map(|it| now_ms + it);
        actors_ms.into_iter().chain(self.timers.due_ms()).min().unwrap_or(i64::MAX)
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.clock.monotonic().as_millis().try_into().unwrap_or(i64::MAX)
    }
}
