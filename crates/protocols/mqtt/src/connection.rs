//! A connection after its CONNACK: one task that reads, stores, delivers and writes, without waiting in between.
//!
//! Requests take effect in the order of their arrival, also if the socket closes right after them. Acknowledgements of
//! the client and its pings do not wait in that line.

mod deadlines;
mod delivering;
mod framing;
mod handshake;
mod intake;
mod pacing;
mod publishing;
mod saving;
pub(crate) mod server;
mod subscribing;
mod window;

use std::future::poll_fn;
use std::task::{Context, Poll};

use broker::security::Logout;
use env::clock::Deadline;
use env::net::Stream;
use gateway::Eviction;
use listeners::{Backlog, Input, Output, linger};

use self::framing::{next_frame, note_limit};
use self::intake::{Intake, Request};
use self::pacing::{Deadlines, Saving};
use self::window::Window;
use crate::codec::packets::{Ack, Fault, Packet, Reason, Version};
use crate::codec::{self, encode};
use crate::limits::{ANSWER_BYTES_MAX, EVICTED_TIME, READS_MAX, TAKEOVER_READ_TIME};
use crate::machine::{Progress, Release};
use crate::session::Session;
use crate::session::subscribing::Wish;

/// What CONNECT and CONNACK have settled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms {
    pub version: Version,
    pub is_bridge: bool,
    pub keep_alive_seconds: u16,
    /// The most messages that the client has not acknowledged.
    pub window: u16,
    pub expiry_seconds: u32,
    pub sent_bytes_max: u32,
    pub received_bytes_max: u32,
}

pub(crate) struct Client {
    stream: Stream,
    input: Input,
    output: Output,
    terms: Terms,
    session: Session,
    logout: Logout,
    backlog: Backlog,
    intake: Intake,
    window: Window,
    saving: Saving,
    deadlines: Deadlines,
    /// Once it is set, nothing is read or delivered. The connection ends when its requests are done.
    ending: Option<End>,
    /// A write has failed. What the client has sent before may still be readable.
    is_deaf: bool,
    /// Something has changed that an earlier step of the same poll waited for.
    again: bool,
}

#[derive(Clone, Copy, Debug)]
enum End {
    /// The client has sent DISCONNECT.
    Disconnected {
        keeps_will: bool,
    },
    Closed,
    Fault(Fault),
}

/// A request that the connection waits for, doing nothing else.
enum Errand {
    Subscribe(u16, Vec<Option<Wish>>),
    CreateTopicFor(String),
}

impl From<Fault> for End {
    fn from(fault: Fault) -> End {
        End::Fault(fault)
    }
}

impl From<gateway::Error> for End {
    fn from(error: gateway::Error) -> End {
        tracing::debug!(error = error.message, "an MQTT connection cannot go on");
        End::Fault(match error.kind {
            gateway::Kind::NotHeld => Reason::SESSION_TAKEN_OVER
                .because("the session has ended, or another connection has it"),
            gateway::Kind::TooLarge => {
                Reason::QUOTA_EXCEEDED.because("the session is too large for the share of its user")
            }
            _ => Reason::SERVER_BUSY.because("the cluster is not available; connect again"),
        })
    }
}

fn fault_of(eviction: Eviction) -> Fault {
    match eviction {
        Eviction::TakenOver => {
            Reason::SESSION_TAKEN_OVER.because("another connection has this client id")
        }
        Eviction::Operator => {
            Reason::ADMINISTRATIVE_ACTION.because("an operator has ended the connection")
        }
        Eviction::Lost => {
            Reason::SERVER_BUSY.because("the node has lost its cluster; connect again")
        }
        Eviction::Stopping => Reason::SERVER_SHUTTING_DOWN.because("the node stops"),
    }
}

impl Terms {
    fn sent(self) -> (Version, usize) {
        (self.version, self.sent_bytes_max as usize)
    }
}

impl Client {
    pub(crate) fn new(
        (stream, input, output): (Stream, Input, Output),
        terms: Terms,
        session: Session,
        resumed: Option<(Progress, bool)>,
    ) -> Box<Client> {
        let (Progress { sent, last_id, received, outboxes, .. }, is_stale) =
            resumed.unwrap_or_default();
        Box::new(Client {
            stream,
            input,
            output,
            terms,
            intake: Intake::new(received, outboxes, session.is_recovered()),
            logout: session.agent().logout(),
            backlog: Backlog::default(),
            session,
            window: Window::new(sent, last_id, is_stale),
            saving: Saving::new(terms.expiry_seconds > 0),
            deadlines: Deadlines::new(terms.keep_alive_seconds),
            ending: None,
            is_deaf: false,
            again: false,
        })
    }

    pub(crate) async fn run(mut self: Box<Client>) {
        let end = loop {
            let errand = poll_fn(|context| {
                self.poll(context).transpose().map_or(Poll::Pending, Poll::Ready)
            })
            .await;
            let outcome = match errand {
                Ok(errand) => Box::pin(self.run_errand(errand)).await,
                Err(end) => Err(end),
            };
            if let Err(end) = outcome {
                break self.ending.unwrap_or(end);
            }
        };
        Box::pin(self.close(end)).await;
    }

    async fn run_errand(&mut self, errand: Errand) -> Result<(), End> {
        match errand {
            Errand::Subscribe(id, wishes) => self.subscribe(id, wishes).await?,
            Errand::CreateTopicFor(name) => self.session.prepare(&name).await?,
        }
        self.deadlines.heard(self.terms.keep_alive_seconds);
        Ok(())
    }

    /// Does all that can be done now. An error ends the connection at once.
    fn poll(&mut self, context: &mut Context<'_>) -> Result<Option<Errand>, End> {
        Reason::NOT_AUTHORIZED
            .unless(self.logout.poll(context).is_pending(), "the login has ended")?;
        let eviction = self.session.poll_eviction(context);

        // The client may have sent messages and DISCONNECT before it has connected again.
        let is_taken_over = eviction == Poll::Ready(Eviction::TakenOver);
        if let Poll::Ready(eviction) = eviction {
            self.ending = self.ending.or((!is_taken_over).then(|| fault_of(eviction).into()));
            self.deadlines.end.get_or_insert_with(|| Deadline::after(EVICTED_TIME));
            self.deadlines.reading.get_or_insert_with(|| Deadline::after(TAKEOVER_READ_TIME));
        }

        self.poll_save(context)?;
        let mut is_drained = false;
        if self.ending.is_none() && self.may_read() {
            match self.poll_input(context) {
                Ok(has_all) => is_drained = has_all,
                Err(end) => self.ending = Some(end),
            }
        }

        if is_taken_over && (is_drained || self.deadlines.reading.is_some_and(|it| it.has_passed()))
        {
            self.ending.get_or_insert(fault_of(Eviction::TakenOver).into());
        }

        let was_paused = !self.may_read();
        let errand = self.poll_intake(context)?;
        // Its last messages may wait for a long time.
        if self.ending.is_some() && self.session.is_held() {
            self.session.stop_sharing();
            self.window.return_leases();
        }

        let is_served = self.ending.is_none() && !self.is_deaf && !is_taken_over;
        let is_blocked = is_served && self.poll_deliveries(context)?;
        self.begin_save(context)?;
        self.send(context);
        self.input.settle(
            self.intake.bytes,
            self.ending.is_none() && errand.is_none() && self.may_read(),
        );
        if let Some(end) = self.ending.filter(|_| self.intake.is_idle() && errand.is_none()) {
            return Err(end);
        }

        self.poll_deadlines(context, is_blocked)?;
        if std::mem::take(&mut self.again)
            || (was_paused && self.may_read())
            || (is_blocked && self.may_deliver())
        {
            context.waker().wake_by_ref();
        }
        Ok(errand)
    }

    fn send(&mut self, context: &mut Context<'_>) {
        let sent = (!self.is_deaf)
            .then(|| self.output.poll_send(context, &mut self.stream, self.saving.done));
        let unsent = self.output.unsent().filter(|_| matches!(sent, Some(Poll::Pending)));
        let is_in_the_way = self.backlog.is_in_the_way(
            context,
            (self.session.agent().gateway().budget(), "mqtt"),
            unsent,
        );
        if is_in_the_way || matches!(sent, None | Some(Poll::Ready(Err(_)))) {
            self.output = Output::default();
            self.is_deaf = true;
        }

        if is_in_the_way {
            self.session.stall();
            self.ending =
                Some(self.ending.filter(|it| !matches!(it, End::Fault(_))).unwrap_or(End::Closed));
        }
    }

    fn may_read(&self) -> bool {
        !self.intake.is_full() && self.output.own_len() < ANSWER_BYTES_MAX
    }

    /// Returns whether it has read all that has arrived.
    fn poll_input(&mut self, context: &mut Context<'_>) -> Result<bool, End> {
        for _ in 0..READS_MAX {
            while let Some(frame) = next_frame(
                &mut self.input,
                self.terms.received_bytes_max as usize,
                "the packet is larger than mqtt.max.packet.bytes",
            )? {
                self.deadlines.packet = None;
                self.take(codec::packet(&frame, self.terms.version)?, frame.len())?;
                if !self.may_read() {
                    return Ok(false);
                }
            }

            let rest = codec::frame_len(self.input.bytes())?.unwrap_or(0);
            let budget = self.session.agent().gateway().budget();
            if self.input.poll_room(context, budget, self.intake.bytes, rest).is_pending() {
                return Ok(false);
            }

            match self.input.poll_fill(context, &mut self.stream) {
                Poll::Ready(Ok(())) => self.deadlines.heard(self.terms.keep_alive_seconds),
                Poll::Ready(Err(_)) => return Err(End::Closed),
                Poll::Pending => return Ok(true),
            }
        }
        self.again = true;
        Ok(false)
    }

    fn take(&mut self, packet: Packet, bytes: usize) -> Result<(), End> {
        match packet {
            Packet::Publish(publish) => self.take_publish(publish, bytes)?,
            Packet::Ack(Ack::Released, id, _) => self.intake.push(Request::Release(id), bytes),
            Packet::Ack(kind, id, reason) => self.take_ack(kind, id, reason),
            Packet::Subscribe(id, wishes) => {
                let bytes = bytes + size_of_val(&*wishes);
                self.intake.push(Request::Subscribe(id, wishes), bytes);
            }
            Packet::Unsubscribe(id, filters) => {
                let bytes = bytes + size_of_val(&*filters);
                self.intake.push(Request::Unsubscribe(id, filters), bytes);
            }
            Packet::Ping => self.output.tail().extend(encode::PINGRESP),
            Packet::Disconnect(reason, expiry_seconds) => {
                if let Some(seconds) = expiry_seconds {
                    let most = self.session.agent().gateway().config().mqtt.expiry_seconds_max;
                    let seconds = seconds.min(most);
                    let may_last = self.terms.expiry_seconds > 0 || seconds == 0;
                    Reason::PROTOCOL_ERROR
                        .unless(may_last, "the session began without an expiry interval")?;
                    self.terms.expiry_seconds = seconds;
                }
                return Err(End::Disconnected { keeps_will: reason != Reason::SUCCESS });
            }
        }
        Ok(())
    }

    async fn close(self: Box<Client>, end: End) {
        tracing::debug!(client = &**self.session.agent().client(), ?end, "MQTT connection ends");
        if let End::Fault(fault) = end {
            note_limit(fault.reason, fault.text);
        }

        let progress = self.progress();
        let Client { stream, mut output, terms, session, saving, window, intake, .. } = *self;
        let is_revoked = session.agent().gateway().guard().is_revoked(session.agent().caller());
        let keeps_will = !is_revoked && !matches!(end, End::Disconnected { keeps_will: false });
        session.release(progress, Release { keeps_will, expiry_seconds: terms.expiry_seconds });
        output.drop_held(saving.done);
        intake.abandon();
        drop((window, saving));
        if let End::Fault(fault) = end {
            encode::disconnect(output.tail(), terms.sent(), fault);
        }
        linger(stream, output).await;
    }
}
