//! Decides what a message means: a plain one, a declaration, a call of a declared service, or a
//! worker's reply.
//!
//! It does no I/O, apart from filling send buffers.

use std::sync::Arc;
use std::time::Duration;

use actors::ActorShard;
use env::Clock;
use subjects::headers::{self, HeaderBlockBuilder};
use subjects::service::{Mode, Services};
use subjects::{ACTOR_NOTICE_PREFIX, CALL_RESULT_PREFIX, Message};

use super::stored::Topics;
use super::table::{RoutingTable, peer};
use super::timed::{PushTimers, TICK_REPLY_PREFIX};
use crate::json;
use crate::wire::DECLARE_SUBJECT;

/// The user of every connection, as in a broker without logins.
pub(super) const PRINCIPAL: &str = "User:ANONYMOUS";

/// The state of the hub, the in-process NATS server: its subscriptions, declared services, actors
/// and timers.
pub(super) struct HubState {
    pub clock: Arc<dyn Clock>,
    pub routes: RoutingTable,
    pub services: Services,
    pub actors: ActorShard,
    timers: PushTimers,
    topics: Topics,
    /// When the next tick is planned.
    next_tick_ms: i64,
}

impl HubState {
    pub(super) fn new(clock: Arc<dyn Clock>) -> HubState {
        HubState {
            clock,
            routes: RoutingTable::default(),
            services: Services::default(),
            actors: ActorShard::default(),
            timers: PushTimers::default(),
            topics: Topics::default(),
            next_tick_ms: 0,
        }
    }

    /// Handles a NATS message that the connection `from` has published. Reserved subjects carry a
    /// worker's reply to a timer call or an actor call, or the declaration of a service. Any other
    /// message is routed.
    pub(super) fn publish(&mut self, from: u64, message: &Message<'_>) {
        let Message { subject, reply, .. } = *message;
        if let Some(tick_id) = subject.strip_prefix(TICK_REPLY_PREFIX) {
            return self
                .timers
                .handle_reply(from, tick_id, message, &mut self.routes);
        }
        if let Some(ticket) = subject.strip_prefix(CALL_RESULT_PREFIX) {
            return self.handle_actor_reply(from, ticket, message);
        }
        if subject == DECLARE_SUBJECT {
            let error_headers = self
                .declare(message.payload)
                .err()
                .map(|reason| headers::error_block(400, &reason));
            return self
                .routes
                .reply(reply, &error_headers.unwrap_or_default(), &[]);
        }

        let message = &Message {
            headers: &headers::without_reserved(message.headers),
            ..*message
        };
        // A client must not forge the server's notices, or direct a reply at a pending actor call.
        let is_valid = subjects::is_valid_subject(subject)
            && !subject.starts_with(ACTOR_NOTICE_PREFIX)
            && !reply.starts_with(CALL_RESULT_PREFIX);
        if !(is_valid && self.route(from, message)) {
            self.routes.send_no_responders(from, reply);
        }
    }

    /// Routes a published message by the mode that its subject is declared with, and returns
    /// whether anybody has taken it.
    ///
    /// An undeclared subject is plain NATS. `Keyed` calls an actor, and `Bound` appends to a topic.
    /// `Timed` is a value that a worker computes at intervals: a request goes to a worker, and any
    /// other message to the subscribers.
    fn route(&mut self, from: u64, message: &Message<'_>) -> bool {
        match self.services.find_covering(message.subject) {
            None => self
                .routes
                .broadcast(Some(from), message, self.routes.next_member_seed()),
            Some((pattern, Mode::Keyed(keyed))) => {
                self.call_actor(from, &pattern.clone(), keyed.per, message)
            }
            Some((_, Mode::Bound(topic))) => {
                self.topics.append(topic, message, &mut self.routes);
                true
            }
            Some((_, Mode::Timed { .. })) if message.reply.is_empty() => {
                self.routes.notify(None, message);
                true
            }
            Some((_, Mode::Timed { .. })) => {
                let Some(worker) = self.routes.workers(message.subject).next() else {
                    return false;
                };
                let header_block =
                    HeaderBlockBuilder::default().with(headers::PRINCIPAL, PRINCIPAL);
                let headers = &header_block
                    .with_matching(message.headers, |_| true)
                    .finish();
                self.routes.deliver(
                    worker,
                    &Message {
                        headers,
                        ..*message
                    },
                );
                true
            }
        }
    }

    /// Adds a NATS subscription. An error is the text for `-ERR`.
    ///
    /// A subject can be declared as timed: a worker then computes its value at intervals. A
    /// subscriber outside a queue group joins that subject's timer, and is rejected if there are
    /// too many timers.
    pub(super) fn subscribe(
        &mut self,
        connection: u64,
        sid: &[u8],
        filter: &str,
        group: Option<&str>,
    ) -> Result<(), &'static str> {
        let route = self.routes.subscribe(connection, sid, filter, group)?;
        if let Some(route) = route
            && group.is_none()
            && self.is_timed(filter)
        {
            let has_joined =
                self.timers
                    .add_subscriber(filter, Some(route), self.now_ms(), &mut self.routes);
            if !has_joined {
                // A limit of 0 messages unsubscribes at once.
                self.routes.unsubscribe(connection, sid, 0);
                return Err("Maximum Subscriptions Exceeded");
            }
        }
        Ok(())
    }

    pub(super) fn remove_connection(&mut self, connection: u64) {
        self.routes.remove_connection(connection);
        self.timers
            .fail_ticks_of_worker(connection, &mut self.routes);
        self.update_actors(|shard, turn| {
            shard.handle_disconnects(|candidate| candidate == peer(connection), turn);
        });
    }

    /// Applies a service declaration, which is the JSON of a subject pattern and its mode. If the
    /// mode is timed (a worker computes a value at intervals), starts the timers for the existing
    /// subscribers.
    fn declare(&mut self, payload: &[u8]) -> Result<(), String> {
        let (pattern, mode): (String, Mode) =
            json::decode(payload).map_err(|error| error.to_string())?;
        self.services.check(&pattern, &mode)?;
        let is_new = self.services.get(&pattern).is_none();
        self.services.set(&pattern, Some(mode));

        // Subscribers may have come before the declaration.
        for filter in if is_new {
            self.routes.ungrouped_filters(&pattern)
        } else {
            Vec::new()
        } {
            if self.is_timed(&filter) {
                self.timers
                    .add_subscriber(&filter, None, self.now_ms(), &mut self.routes);
            }
        }
        Ok(())
    }

    fn is_timed(&self, filter: &str) -> bool {
        matches!(
            self.services.find_covering(filter),
            Some((_, Mode::Timed { .. }))
        ) && subjects::is_valid_subject(filter)
    }

    /// Runs the actor timeouts and timed pushes that are due. Returns the pause until the next
    /// tick.
    pub(super) fn tick(&mut self) -> Duration {
        self.update_actors(ActorShard::tick);
        self.timers
            .tick(self.now_ms(), &self.services, &mut self.routes);
        self.next_tick_ms = self.next_due_ms();
        Duration::from_millis(
            self.next_tick_ms
                .saturating_sub(self.now_ms())
                .try_into()
                .unwrap_or(0),
        )
    }

    /// Moves the planned tick forward if a change has made something due before it. Returns whether
    /// it has.
    pub(super) fn bring_tick_forward(&mut self) -> bool {
        let planned_ms = self.next_tick_ms;
        let due_ms = self.next_due_ms();
        self.next_tick_ms = planned_ms.min(due_ms);
        due_ms < planned_ms
    }

    /// The time at which the next actor timeout or timer is due, on the monotonic clock. `i64::MAX`
    /// if there is none.
    fn next_due_ms(&self) -> i64 {
        let now_ms = self.now_ms();
        let actors_ms = self
            .actors
            .next_tick_delay_ms(now_ms, self.clock.wall_ms())
            .map(|delay_ms| now_ms + delay_ms);
        actors_ms
            .into_iter()
            .chain(self.timers.due_ms())
            .min()
            .unwrap_or(i64::MAX)
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.clock
            .monotonic()
            .as_millis()
            .try_into()
            .unwrap_or(i64::MAX)
    }
}
