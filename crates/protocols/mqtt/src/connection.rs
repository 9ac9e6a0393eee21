//! A connection after its CONNACK: one task that reads, stores, delivers and writes, without waiting in between.
//!
//! Requests take effect in the order of their arrival, also if the socket closes right after them. Acknowledgements of
//! the client and its pings do not wait in that queue.
//!
//! A connection only moves forward through its [`Phase`]s: open, taken over, ending. It can skip the second.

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
use listeners::{Backlog, Decoded, Input, Output, Reading, linger};

use self::framing::{next_frame, note_limit};
use self::intake::{Intake, Request};
use self::pacing::{Deadlines, Saving};
use self::window::Window;
use crate::codec::encode::Recipient;
use crate::codec::packets::{Ack, Fault, Packet, Reason, Version};
use crate::codec::{self, encode};
use crate::limits::{ANSWER_BYTES_MAX, EVICTED_TIME, READS_MAX, TAKEOVER_READ_TIME};
use crate::machine::{Progress, Release};
use crate::session::subscribing::SubscriptionRequest;
use crate::session::{ResumedProgress, Session};

/// What CONNECT and CONNACK have settled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Negotiated {
    pub version: Version,
    pub is_bridge: bool,
    pub keep_alive_seconds: u16,
    /// The most messages that the client has not acknowledged.
    pub window: u16,
    pub expiry_seconds: u32,
    /// The largest packet that the client accepts.
    pub sent_bytes_max: u32,
    /// The largest packet that the broker accepts.
    pub received_bytes_max: u32,
}

/// The state of one connection.
pub(crate) struct Client {
    stream: Stream,
    input: Input,
    output: Output,
    negotiated: Negotiated,
    session: Session,
    logout: Logout,
    backlog: Backlog,
    intake: Intake,
    window: Window,
    saving: Saving,
    deadlines: Deadlines,
    phase: Phase,
    /// A write has failed, so all output is discarded. What the client has sent before may still be readable.
    is_write_closed: bool,
    /// Something has changed that an earlier step of the same poll waited for.
    needs_another_poll: bool,
}

/// Where a connection is in its life. In every phase, it carries out the requests that it has read.
#[derive(Clone, Copy, Debug)]
enum Phase {
    /// The connection reads packets and delivers messages.
    Open,
    /// Another connection has claimed the client id. This one delivers nothing, but reads what has already arrived:
    /// the client may have sent messages and DISCONNECT before it connected again.
    TakenOver,
    /// The connection neither reads nor delivers. It closes when its requests are done.
    Ending(End),
}

/// Why a connection has stopped reading for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadStop {
    /// The connection has read all that has arrived.
    Drained,
    /// The connection lacks room for more, or has used up its turn.
    Paused,
}

/// Why a connection ends.
#[derive(Clone, Copy, Debug)]
enum End {
    /// The client has sent DISCONNECT.
    Disconnected { keeps_will: bool },
    /// The socket is closed without a DISCONNECT.
    Closed,
    /// The broker ends the connection, and tells the client why.
    Fault(Fault),
}

/// A request that the connection awaits, doing nothing else meanwhile.
enum BlockingRequest {
    /// A SUBSCRIBE with its packet id.
    Subscribe { id: u16, requests: Vec<Option<SubscriptionRequest>> },
    /// Prepares the topic that stores messages with this MQTT topic name.
    CreateTopicFor(String),
    /// Asks for room for a retained message with this name and size.
    FindRetainedRoom(String, usize),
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

/// The reason code and the text for a client whose connection the broker ends.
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

impl Negotiated {
    fn recipient(self) -> Recipient {
        Recipient { version: self.version, bytes_max: self.sent_bytes_max as usize }
    }
}

impl Phase {
    /// Why the connection ends, once that is decided.
    fn end(self) -> Option<End> {
        match self {
            Phase::Open | Phase::TakenOver => None,
            Phase::Ending(end) => Some(end),
        }
    }

    fn is_ending(self) -> bool {
        matches!(self, Phase::Ending(_))
    }
}

impl Client {
    pub(crate) fn new(
        stream: Stream,
        input: Input,
        output: Output,
        negotiated: Negotiated,
        session: Session,
        resumed: Option<ResumedProgress>,
    ) -> Box<Client> {
        let ResumedProgress { progress, is_stale } = resumed.unwrap_or_default();
        let Progress { sent, last_id, received, outboxes, .. } = progress;
        Box::new(Client {
            stream,
            input,
            output,
            negotiated,
            intake: Intake::new(received, outboxes, session.is_recovered()),
            logout: session.agent().logout(),
            backlog: Backlog::default(),
            session,
            window: Window::new(sent, last_id, is_stale),
            saving: Saving::new(negotiated.expiry_seconds > 0),
            deadlines: Deadlines::new(negotiated.keep_alive_seconds),
            phase: Phase::Open,
            is_write_closed: false,
            needs_another_poll: false,
        })
    }

    /// Serves the connection until it ends, and then releases its session.
    pub(crate) async fn run(mut self: Box<Client>) {
        let end = loop {
            let request = poll_fn(|context| match self.poll(context) {
                Ok(None) => Poll::Pending,
                Ok(Some(request)) => Poll::Ready(Ok(request)),
                Err(end) => Poll::Ready(Err(end)),
            })
            .await;

            let outcome = match request {
                Ok(request) => Box::pin(self.run_blocking(request)).await,
                Err(end) => Err(end),
            };
            if let Err(end) = outcome {
                // A reason that was decided earlier, such as a DISCONNECT, takes precedence.
                break self.phase.end().unwrap_or(end);
            }
        };
        Box::pin(self.close(end)).await;
    }

    async fn run_blocking(&mut self, request: BlockingRequest) -> Result<(), End> {
        match request {
            BlockingRequest::Subscribe { id, requests } => self.subscribe(id, requests).await?,
            BlockingRequest::CreateTopicFor(name) => self.session.prepare(&name).await?,
            BlockingRequest::FindRetainedRoom(name, bytes) => {
                self.intake.has_retained_room =
                    Some(self.session.has_retained_room(&name, bytes).await?);
            }
        }
        self.deadlines.restart_keep_alive(self.negotiated.keep_alive_seconds);
        Ok(())
    }

    /// Does all that can be done now: reads, stores, delivers and writes. An error ends the connection at once.
    fn poll(&mut self, context: &mut Context<'_>) -> Result<Option<BlockingRequest>, End> {
        let is_logged_in = self.logout.poll(context).is_pending();
        Reason::NOT_AUTHORIZED.unless(is_logged_in, "the authentication has ended")?;
        self.poll_eviction(context);
        self.poll_save(context)?;

        self.read(context);
        let was_reading_paused = !self.may_read();
        let blocking = self.poll_intake(context)?;

        // The last requests may wait for a disk for a long time, so other members take the shared messages over.
        if self.phase.is_ending() && self.session.is_held() {
            self.session.stop_sharing();
            self.window.return_leases();
        }

        let is_delivery_blocked = match self.phase {
            Phase::Open if !self.is_write_closed => self.poll_deliveries(context)?,
            Phase::Open | Phase::TakenOver | Phase::Ending(_) => false,
        };
        self.begin_save(context)?;
        self.send(context);

        let reading = if blocking.is_some() { Reading::PausedByNode } else { self.reading() };
        self.settle_input(context, reading);
        if let Phase::Ending(end) = self.phase
            && self.intake.is_idle()
            && blocking.is_none()
        {
            return Err(end);
        }

        self.poll_deadlines(context, is_delivery_blocked)?;

        let can_read_again = was_reading_paused && self.may_read();
        let can_deliver_again = is_delivery_blocked && self.may_deliver();
        if std::mem::take(&mut self.needs_another_poll) || can_read_again || can_deliver_again {
            context.waker().wake_by_ref();
        }
        Ok(blocking)
    }

    /// Leaves [`Phase::Open`] once the session is evicted, and starts the time limits for that.
    fn poll_eviction(&mut self, context: &Context<'_>) {
        let Poll::Ready(eviction) = self.session.poll_eviction(context) else { return };
        if matches!(self.phase, Phase::Open) {
            self.phase = match eviction {
                Eviction::TakenOver => Phase::TakenOver,
                _ => Phase::Ending(fault_of(eviction).into()),
            };
        }
        self.deadlines.end.get_or_insert_with(|| Deadline::after(EVICTED_TIME));
        self.deadlines.reading.get_or_insert_with(|| Deadline::after(TAKEOVER_READ_TIME));
    }

    /// Reads packets if the phase allows it. Moves to [`Phase::Ending`] after the last one.
    fn read(&mut self, context: &mut Context<'_>) {
        if self.phase.is_ending() {
            return;
        }

        let outcome = if self.may_read() { self.poll_input(context) } else { Ok(ReadStop::Paused) };
        let is_taken_over = matches!(self.phase, Phase::TakenOver);
        let is_out_of_time = || self.deadlines.reading.is_some_and(|it| it.has_passed());
        match outcome {
            Err(end) => self.phase = Phase::Ending(end),
            Ok(stop) if is_taken_over && (stop == ReadStop::Drained || is_out_of_time()) => {
                self.phase = Phase::Ending(fault_of(Eviction::TakenOver).into());
            }
            Ok(_) => {}
        }
    }

    /// Writes the output to the socket. Ends the connection if the node cannot afford what stays unsent.
    fn send(&mut self, context: &mut Context<'_>) {
        let mut is_socket_full = false;
        if !self.is_write_closed {
            match self.output.poll_send(context, &mut self.stream, self.saving.done) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => self.is_write_closed = true,
                Poll::Pending => is_socket_full = true,
            }
        }

        let unsent = if is_socket_full { self.output.unsent() } else { None };
        let is_in_the_way = self.backlog.is_in_the_way(
            context,
            (self.session.agent().gateway().budget(), "mqtt"),
            unsent,
        );
        self.is_write_closed |= is_in_the_way;
        if self.is_write_closed {
            self.output = Output::default();
        }

        if is_in_the_way {
            self.session.stall();
            // A DISCONNECT of the client still decides about the will. A fault can no longer be sent.
            if !matches!(self.phase, Phase::Ending(End::Disconnected { .. })) {
                self.phase = Phase::Ending(End::Closed);
            }
        }
    }

    fn reading(&self) -> Reading {
        if self.intake.is_full() {
            Reading::PausedByNode
        } else if self.may_read() {
            Reading::Active
        } else {
            Reading::PausedByPeer
        }
    }

    fn decoded(&self) -> Decoded {
        Decoded { requests: self.intake.bytes, partial: 0 }
    }

    /// Returns unneeded memory. Ends the connection if its client stalls while others wait for that.
    fn settle_input(&mut self, context: &mut Context<'_>, reading: Reading) {
        let decoded = self.decoded();
        if !self.phase.is_ending()
            && self.input.settle(context, "mqtt", &self.stream, decoded, reading).is_err()
        {
            self.phase = Phase::Ending(End::Closed);
        }
        if self.phase.is_ending() {
            self.input.abandon(decoded.requests);
        }
    }

    /// Whether there is room for more requests and for their answers.
    fn may_read(&self) -> bool {
        !self.intake.is_full() && self.output.own_len() < ANSWER_BYTES_MAX
    }

    /// Reads from the socket, and handles each complete packet.
    fn poll_input(&mut self, context: &mut Context<'_>) -> Result<ReadStop, End> {
        const TOO_LARGE: &str = "the packet is larger than mqtt.max.packet.bytes";
        let bytes_max = self.negotiated.received_bytes_max as usize;

        for _ in 0..READS_MAX {
            while let Some(frame) = next_frame(&mut self.input, bytes_max, TOO_LARGE)? {
                self.deadlines.packet = None;
                let packet = codec::packet(&frame, self.negotiated.version)?;
                self.take_packet(packet, frame.len())?;
                if !self.may_read() {
                    return Ok(ReadStop::Paused);
                }
            }

            let next_len = codec::frame_len(self.input.bytes())?.unwrap_or(0);
            let budget = self.session.agent().gateway().budget();
            let decoded = self.decoded();
            if self.input.poll_room(context, budget, decoded, next_len).is_pending() {
                return Ok(ReadStop::Paused);
            }

            match self.input.poll_fill(context, &mut self.stream) {
                Poll::Ready(Ok(())) => {
                    self.deadlines.restart_keep_alive(self.negotiated.keep_alive_seconds);
                }
                Poll::Ready(Err(_)) => return Err(End::Closed),
                Poll::Pending => return Ok(ReadStop::Drained),
            }
        }

        self.needs_another_poll = true;
        Ok(ReadStop::Paused)
    }

    /// Queues a request, or handles a packet that does not wait in the queue. `bytes` is the size of the packet.
    fn take_packet(&mut self, packet: Packet, bytes: usize) -> Result<(), End> {
        match packet {
            Packet::Publish(publish) => self.take_publish(publish, bytes)?,
            Packet::Ack(Ack::Released, id, _) => self.intake.push(Request::Release(id), bytes),
            Packet::Ack(kind, id, reason) => self.take_ack(kind, id, reason),
            Packet::Subscribe(id, requests) => {
                let bytes = bytes + size_of_val(&*requests);
                self.intake.push(Request::Subscribe(id, requests), bytes);
            }
            Packet::Unsubscribe(id, filters) => {
                let bytes = bytes + size_of_val(&*filters);
                self.intake.push(Request::Unsubscribe(id, filters), bytes);
            }
            Packet::Ping => self.output.tail().extend(encode::PINGRESP),
            Packet::Disconnect(reason, expiry_seconds) => {
                if let Some(seconds) = expiry_seconds {
                    self.change_expiry(seconds)?;
                }
                return Err(End::Disconnected { keeps_will: reason != Reason::SUCCESS });
            }
        }
        Ok(())
    }

    /// Applies the session expiry interval of a DISCONNECT.
    fn change_expiry(&mut self, seconds: u32) -> Result<(), Fault> {
        let seconds_max = self.session.agent().gateway().config().mqtt.expiry_seconds_max;
        let seconds = seconds.min(seconds_max);
        let is_allowed = self.negotiated.expiry_seconds > 0 || seconds == 0;
        Reason::PROTOCOL_ERROR
            .unless(is_allowed, "the session began without an expiry interval")?;
        self.negotiated.expiry_seconds = seconds;
        Ok(())
    }

    /// Releases the session, sends the last packets, and closes the socket.
    async fn close(self: Box<Client>, end: End) {
        tracing::debug!(client = &**self.session.agent().client(), ?end, "MQTT connection ends");
        if let End::Fault(fault) = end {
            note_limit(fault.reason, fault.text);
        }

        let progress = self.progress();
        let Client { stream, mut output, negotiated, session, saving, window, intake, .. } = *self;
        let is_revoked = session.agent().gateway().guard().is_revoked(session.agent().caller());
        let keeps_will = !is_revoked && !matches!(end, End::Disconnected { keeps_will: false });
        session
            .release(progress, Release { keeps_will, expiry_seconds: negotiated.expiry_seconds });

        output.drop_held(saving.done);
        intake.abandon();
        drop((window, saving));

        if let End::Fault(fault) = end {
            encode::disconnect(output.tail(), negotiated.recipient(), fault);
        }
        linger(stream, output).await;
    }
}
