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
use listeners::{Backlog, Input, Output, Unsent, is_due, linger};

use self::greeting::Door;
use self::outbox::{Outbox, put_error};
use self::session::{End, Manners, Session};
use crate::limits::{
    CROWDED_PENDING_BYTES_MAX, MESSAGE_TIME, PINGS_MAX, READS_MAX, STALL_TIME, UNCOUNTED_BYTES,
};
use crate::metrics::{DELIVERED, SLOW_CONSUMERS};
use crate::session::Client;

pub(crate) struct Conversation {
    stream: Stream,
    input: Input,
    session: Session,
    door: Arc<Door>,
    /// What it has taken from its outbox.
    sending: Output,
    /// All bytes that it has ever taken.
    taken: u64,
    backlog: Backlog,
    logout: Logout,
    ping: Timer,
    unanswered: u8,
    /// Runs while a large message is incomplete.
    arrival: Option<Timer>,
    /// Runs while the socket takes nothing.
    stall: Option<Timer>,
    /// Runs while the client is above its quota.
    throttle: Option<Timer>,
}

impl Conversation {
    pub(crate) fn new(
        (stream, mut input): (Stream, Input),
        (client, outbox): (Client, Arc<Outbox>),
        door: Arc<Door>,
        manners: Manners,
    ) -> Conversation {
        let ping = Timer::at(Deadline::after(door.gateway.config().nats.ping_interval));
        input.charge_to(door.gateway.budget().payer(client.agent().caller(), "nats"));
        let logout = client.agent().logout();
        let session =
            Session { client, outbox, manners, pause: None, owes_pong: false, has_ponged: false };
        Conversation {
            stream,
            input,
            session,
            door,
            sending: Default::default(),
            taken: 0,
            backlog: Default::default(),
            logout,
            ping,
            unanswered: 0,
            arrival: Default::default(),
            stall: Default::default(),
            throttle: Default::default(),
        }
    }

    pub(crate) async fn run(mut self) {
        let end =
            poll_fn(|context| self.poll(context).map_or_else(Poll::Ready, |()| Poll::Pending))
                .await;
        Box::pin(self.close(end)).await;
    }

    async fn close(self, end: End) {
        let Conversation {
            mut stream, session: Session { client, outbox, .. }, mut sending, ..
        } = self;
        let user = client.agent().caller().clone();
        drop(client);

        let mut rest = std::mem::take(&mut outbox.held.lock().output);
        match end {
            End::Closed => {}
            End::Error(text) => put_error(&mut rest, text),
            End::SlowConsumer => {
                SLOW_CONSUMERS.fetch_add(1, Relaxed);
                return tracing::info!(user = user.name(), address = %user.address(), "a slow NATS subscriber was cut off");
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

    fn poll(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        if self.logout.poll(context).is_ready() {
            self.session.outbox.write(|it| *it = Output::default());
            return Err(End::Error("User Authentication Expired"));
        }
        self.read(context)?;
        self.keep_time(context)?;
        self.write(context)
    }

    fn read(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        for _ in 0..READS_MAX {
            if self.session.is_paused(context) {
                self.input.settle(0, false);
                self.unanswered = 0;
                self.arrival = None;
                return Ok(());
            }

            let (used, next) = self.session.take(self.input.bytes());
            if used > 0 {
                self.input.take(used);
                self.unanswered = 0;
                self.arrival = None;
            }

            self.session.end_round();
            self.input.settle(0, true);
            let Some(whole) = next? else { break };
            if self.session.pause.is_some() {
                continue;
            }
            if self.input.poll_room(context, self.door.gateway.budget(), 0, whole).is_pending() {
                return Ok(());
            }

            match self.input.poll_fill(context, &mut self.stream) {
                Poll::Ready(filled) => filled.map_err(|_| End::Closed)?,
                Poll::Pending => return Ok(()),
            }
        }
        context.waker().wake_by_ref();
        Ok(())
    }

    fn keep_time(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        let is_held_up = self.session.pause.is_some() || self.input.waits_for_memory();
        while self.ping.poll(context).is_ready() {
            self.ping.set(Deadline::after(self.door.gateway.config().nats.ping_interval));
            self.unanswered =
                if is_held_up || self.throttle.is_some() { 0 } else { self.unanswered + 1 };
            if self.unanswered > PINGS_MAX {
                return Err(End::Error("Stale Connection"));
            }
            self.session.say(b"PING\r\n");
        }

        let is_arriving = !is_held_up && self.input.bytes().len() > listeners::UNCOUNTED_BYTES;
        if is_due(&mut self.arrival, is_arriving, MESSAGE_TIME, context) {
            Err(End::Error("Stale Connection"))
        } else {
            Ok(())
        }
    }

    fn write(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        self.announce_changes();
        let before = self.sending.len();
        // What was taken before goes first. Only when it is all sent can the rest be taken.
        let mut is_sent = (before == 0 && self.stall.is_none()) || self.send(context);
        self.throttle.take_if(|it| it.poll(context).is_ready());

        let (is_cut, must_end, left, (messages, bytes)) = {
            let mut held = self.session.outbox.held.lock();
            let mut taken = (0, 0);
            if is_sent && self.throttle.is_none() && held.output.len() > 0 {
                std::mem::swap(&mut self.sending, &mut held.output);
                taken = (std::mem::take(&mut held.messages), self.sending.len());
            }
            held.taken = self.sending.len();
            held.task.get_or_insert_with(|| context.waker().clone());
            (held.is_cut, held.must_end, (held.output.own_len(), held.output.len()), taken)
        };

        if messages > 0 {
            DELIVERED.fetch_add(messages, Relaxed);
            let pause = self.session.client.charge_sent(bytes);
            self.throttle = (!pause.is_zero()).then(|| Timer::at(Deadline::after(pause)));
            self.throttle.take_if(|it| it.poll(context).is_ready());
        }

        if bytes > 0 {
            self.taken += bytes as u64;
            is_sent = self.send(context);
            self.session.outbox.held.lock().taken = self.sending.len();
        }

        self.stall.take_if(|_| bytes > 0 || self.sending.len() < before);
        let is_stalled = is_due(&mut self.stall, !is_sent, STALL_TIME, context);
        if is_cut || is_stalled || self.takes_too_much(context, left) {
            return Err(End::SlowConsumer);
        }
        if must_end { Err(End::Closed) } else { Ok(()) }
    }

    /// Returns whether all that was taken is sent.
    fn send(&mut self, context: &mut Context<'_>) -> bool {
        let sent = self.sending.poll_send(context, &mut self.stream, 0);
        // What the peer has sent before may still be readable. Its end follows there.
        if let Poll::Ready(Err(_)) = sent {
            self.sending = Output::default();
        }
        sent.is_ready()
    }

    /// Whether the node cannot afford what is unsent. The outbox has `all` bytes, of which the budget does not know its `own`.
    fn takes_too_much(&mut self, context: &mut Context<'_>, (own, all): (usize, usize)) -> bool {
        let budget = self.door.gateway.budget();
        let all = all + self.sending.len();
        let sent = self.taken - self.sending.len() as u64;
        let unsent =
            (all > UNCOUNTED_BYTES).then(|| Unsent { own: own + self.sending.own_len(), sent });
        let is_far_behind = all - self.sending.len()
            > CROWDED_PENDING_BYTES_MAX.max(self.session.manners.payload_max * 2);
        self.backlog.is_in_the_way(context, (budget, "nats"), unsent)
            || (is_far_behind && budget.deliveries().is_full())
            // Publishers on other nodes do not wait for this one.
            || (unsent.is_some() && self.stall.is_some() && budget.deliveries().is_overrun())
    }

    fn announce_changes(&self) {
        let Session { client, outbox, manners, has_ponged, .. } = &self.session;
        if *has_ponged && manners.takes_info && std::mem::take(&mut outbox.held.lock().has_changed)
        {
            self.session.say(&self.door.info(
                client.agent().caller().address(),
                manners.payload_max,
                true,
            ));
        }
    }
}
