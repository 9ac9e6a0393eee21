//! A connection after its login: reads within the budget, sends what has come for it, pings it, and cuts it off if it is too slow.

mod greeting;
pub(crate) mod handshake;
mod outbox;
mod session;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use broker::security::Logout;
use env::clock::{Deadline, Timer};
use env::net::Stream;
use listeners::{Backlog, Decoded, Input, Output, Reading, UnsentBytes, is_due, linger};

use self::greeting::ListenerInfo;
use self::outbox::put_error;
use self::session::{End, Next, Session};
use crate::limits::{
    CROWDED_PENDING_BYTES_MAX, MESSAGE_TIME, PINGS_MAX, READS_MAX, STALL_TIME, UNCOUNTED_BYTES,
};
use crate::metrics::{DELIVERED, SLOW_CONSUMERS};

/// Operations are carried out straight from the input buffer, so they need no further memory.
const DECODED: Decoded = Decoded { requests: 0, partial: 0 };

/// The state of one connection's task.
pub(crate) struct ClientConnection {
    stream: Stream,
    input: Input,
    session: Session,
    listener_info: Arc<ListenerInfo>,
    /// The bytes that the task has taken from the outbox and not sent yet.
    sending: Output,
    /// How many bytes the task has ever taken from the outbox.
    taken: u64,
    backlog: Backlog,
    logout: Logout,
    ping: Timer,
    /// The pings since the client last sent something.
    unanswered_pings: u8,
    /// Runs while a large message is incomplete.
    arrival: Option<Timer>,
    /// Runs while the socket takes nothing.
    stall: Option<Timer>,
    /// Runs while the client is above its quota.
    throttle: Option<broker::security::Pause>,
}

/// What the task finds when it looks into its outbox.
struct OutboxPoll {
    /// The messages that it has just taken for sending.
    taken_messages: u64,
    /// The bytes that it has just taken for sending.
    taken_bytes: usize,
    /// The bytes that stay in the outbox.
    left_bytes: usize,
    /// The part of `left_bytes` that the memory budget does not count.
    left_own_bytes: usize,
    has_overflowed: bool,
    must_end: bool,
}

impl ClientConnection {
    pub(crate) fn new(
        stream: Stream,
        mut input: Input,
        session: Session,
        listener_info: Arc<ListenerInfo>,
    ) -> ClientConnection {
        let gateway = &listener_info.gateway;
        let agent = session.client.agent();
        let ping = Timer::at(Deadline::after(gateway.config().nats.ping_interval));
        input.charge_to(gateway.budget().payer(agent.caller(), "nats"));
        let logout = agent.logout();

        ClientConnection {
            stream,
            input,
            session,
            listener_info,
            sending: Output::default(),
            taken: 0,
            backlog: Backlog::default(),
            logout,
            ping,
            unanswered_pings: 0,
            arrival: None,
            stall: None,
            throttle: None,
        }
    }

    /// Serves the connection until it ends.
    pub(crate) async fn run(mut self) {
        let end = poll_fn(|context| match self.poll(context) {
            Ok(()) => Poll::Pending,
            Err(end) => Poll::Ready(end),
        })
        .await;
        Box::pin(self.close(end)).await;
    }

    /// Ends the subscriptions, and sends what is left unless the client is too slow.
    async fn close(self, end: End) {
        let ClientConnection {
            mut stream,
            session: Session { client, outbox, .. },
            mut sending,
            ..
        } = self;
        let user = client.agent().caller().clone();
        drop(client);

        let mut rest = std::mem::take(&mut outbox.queued.lock().output);
        match end {
            End::Closed => {}
            End::Error(text) => put_error(&mut rest, text),
            End::SlowConsumer => {
                SLOW_CONSUMERS.fetch_add(1, Relaxed);
                tracing::info!(user = user.name(), address = %user.address(), "a slow NATS subscriber was cut off");
                return;
            }
        }

        let sent = env::clock::timeout(
            STALL_TIME / 5,
            poll_fn(|context| sending.poll_send(context, &mut stream, 0)),
        );
        if let Some(Ok(())) = sent.await {
            linger(stream, rest).await;
        }
    }

    /// Does all that can be done now. An error ends the connection.
    fn poll(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        if self.logout.poll(context).is_ready() {
            self.session.outbox.write(|it| *it = Output::default());
            return Err(End::Error("User Authentication Expired"));
        }
        self.read(context)?;

        let reading = match self.session.pause {
            Some(_) => Reading::PausedByNode,
            None => Reading::Active,
        };
        if self.input.settle(context, "nats", &self.stream, DECODED, reading).is_err() {
            return Err(End::Error("Stale Connection"));
        }

        self.poll_timers(context)?;
        self.write(context)
    }

    /// Reads and carries out operations, until the socket is empty or the session pauses, which means that an operation has to finish
    /// before the next may begin. After `READS_MAX` reads it wakes itself and returns, so that other tasks get to run.
    fn read(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        for _ in 0..READS_MAX {
            if self.session.is_paused(context) {
                self.reset_timeouts();
                return Ok(());
            }

            let (used_bytes, next) = self.session.perform_all(self.input.bytes());
            if used_bytes > 0 {
                self.input.take(used_bytes);
                self.reset_timeouts();
            }
            self.session.end_round();

            let Next::Operation { len_max } = next? else { break };
            if self.session.pause.is_some() {
                continue;
            }

            let budget = self.listener_info.gateway.budget();
            if self.input.poll_room(context, budget, DECODED, len_max).is_pending() {
                return Ok(());
            }
            match self.input.poll_fill(context, &mut self.stream) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return Err(End::Closed),
                Poll::Pending => return Ok(()),
            }
        }

        context.waker().wake_by_ref();
        Ok(())
    }

    /// Forgets the unanswered pings, and how long the current message has taken to arrive.
    fn reset_timeouts(&mut self) {
        self.unanswered_pings = 0;
        self.arrival = None;
    }

    /// Pings the client. Fails if the client leaves too many pings unanswered, or sends a large message too slowly.
    fn poll_timers(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        let is_reading_paused = self.session.pause.is_some() || self.input.waits_for_memory();
        while self.ping.poll(context).is_ready() {
            self.ping.set(Deadline::after(self.listener_info.gateway.config().nats.ping_interval));

            // The client cannot be blamed while the broker does not read or write.
            if is_reading_paused || self.throttle.is_some() {
                self.unanswered_pings = 0;
            } else {
                self.unanswered_pings += 1;
            }
            if self.unanswered_pings > PINGS_MAX {
                return Err(End::Error("Stale Connection"));
            }
            self.session.write_line(b"PING\r\n");
        }

        let is_arriving =
            !is_reading_paused && self.input.bytes().len() > listeners::UNCOUNTED_BYTES;
        if is_due(&mut self.arrival, is_arriving, MESSAGE_TIME, context) {
            return Err(End::Error("Stale Connection"));
        }
        Ok(())
    }

    /// Sends what the outbox has. Fails if the client is a slow consumer, or the node has told the connection to end.
    fn write(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        self.announce_changes();

        // What was taken before goes first. Only when it is all sent can the rest be taken.
        let unsent_before = self.sending.len();
        let mut is_sent = (unsent_before == 0 && self.stall.is_none()) || self.send(context);
        self.poll_throttle(context);
        let outbox = self.poll_outbox(context, is_sent && self.throttle.is_none());

        if outbox.taken_messages > 0 {
            DELIVERED.fetch_add(outbox.taken_messages, Relaxed);
            self.throttle = self.session.client.charge_sent(outbox.taken_bytes);
            self.poll_throttle(context);
        }

        if outbox.taken_bytes > 0 {
            self.taken += outbox.taken_bytes as u64;
            is_sent = self.send(context);
            self.session.outbox.queued.lock().taken = self.sending.len();
        }

        let has_progressed = outbox.taken_bytes > 0 || self.sending.len() < unsent_before;
        if has_progressed {
            self.stall = None;
        }
        let is_stalled = is_due(&mut self.stall, !is_sent, STALL_TIME, context);
        if outbox.has_overflowed || is_stalled || self.takes_too_much(context, &outbox) {
            return Err(End::SlowConsumer);
        }
        if outbox.must_end { Err(End::Closed) } else { Ok(()) }
    }

    /// Ends the pause for the quota once its time is over.
    fn poll_throttle(&mut self, context: &mut Context<'_>) {
        self.throttle.take_if(|it| it.poll(context).is_ready());
    }

    /// Registers the task with its outbox. If `may_take` is set, it also moves the outbox's bytes to `sending`.
    fn poll_outbox(&mut self, context: &Context<'_>, may_take: bool) -> OutboxPoll {
        let mut queued = self.session.outbox.queued.lock();
        let mut taken_messages = 0;
        let mut taken_bytes = 0;
        if may_take && queued.output.len() > 0 {
            std::mem::swap(&mut self.sending, &mut queued.output);
            taken_messages = std::mem::take(&mut queued.messages);
            taken_bytes = self.sending.len();
        }

        queued.taken = self.sending.len();
        queued.task.get_or_insert_with(|| context.waker().clone());
        OutboxPoll {
            taken_messages,
            taken_bytes,
            left_bytes: queued.output.len(),
            left_own_bytes: queued.output.own_len(),
            has_overflowed: queued.has_overflowed,
            must_end: queued.must_end,
        }
    }

    /// Writes to the socket. Returns whether all that was taken is sent, or discarded after an error.
    fn send(&mut self, context: &mut Context<'_>) -> bool {
        let sent = self.sending.poll_send(context, &mut self.stream, 0);
        // What the peer has sent before may still be readable. Its end follows there.
        if let Poll::Ready(Err(_)) = sent {
            self.sending = Output::default();
        }
        sent.is_ready()
    }

    /// Whether the node cannot afford the memory of what is unsent.
    fn takes_too_much(&mut self, context: &mut Context<'_>, outbox: &OutboxPoll) -> bool {
        let budget = self.listener_info.gateway.budget();
        let unsent_bytes = outbox.left_bytes + self.sending.len();
        let sent = self.taken - self.sending.len() as u64;
        let unsent = (unsent_bytes > UNCOUNTED_BYTES)
            .then(|| UnsentBytes { own: outbox.left_own_bytes + self.sending.own_len(), sent });
        let left_max = CROWDED_PENDING_BYTES_MAX.max(self.session.options.payload_max * 2);
        let is_far_behind = outbox.left_bytes > left_max;

        self.backlog.is_in_the_way(context, (budget, "nats"), unsent)
            || (is_far_behind && budget.deliveries().is_full())
            // Publishers on other nodes do not wait for this one.
            || (unsent.is_some() && self.stall.is_some() && budget.deliveries().is_overrun())
    }

    /// Queues a new `INFO` if one is due and the client can take it.
    fn announce_changes(&self) {
        let Session { client, outbox, options, has_ponged, .. } = &self.session;
        if !*has_ponged || !options.takes_info {
            return;
        }

        let has_changed = std::mem::take(&mut outbox.queued.lock().has_changed);
        if has_changed {
            let address = client.agent().caller().address();
            let is_admitted = true;
            let info = self.listener_info.info(address, options.payload_max, is_admitted);
            self.session.write_line(&info);
        }
    }
}
