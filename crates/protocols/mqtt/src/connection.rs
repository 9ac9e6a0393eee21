//! A connection after its CONNACK: one task that reads, stores, delivers and writes, without
//! waiting in between.
//!
//! Requests take effect in the order of their arrival, also if the socket closes right after them.
//! Acknowledgements of the client and its pings do not wait in that queue.
//!
//! A connection only moves forward through its [`Phase`]s: open, taken over, ending. It can skip
//! the second.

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

use broker::security::LogoutWatcher;
use env::clock::Deadline;
use env::net::Stream;
use gateway::Eviction;
use listeners::{DecodedMemory, InputBuffer, OutputBuffer, ReadState, SlowConsumerMonitor, linger};

use self::framing::{next_frame, record_limit_error};
use self::intake::{Request, RequestQueue};
use self::pacing::{Deadlines, SessionSaves};
use self::window::SendWindow;
use crate::codec::encode::Recipient;
use crate::codec::packets::{Ack, Fault, Packet, Reason, Version};
use crate::codec::{self, encode};
use crate::limits::{EVICTED_TIME, READS_MAX, RESPONSE_BYTES_MAX, TAKEOVER_READ_TIME};
use crate::machine::{Progress, Release};
use crate::session::subscribing::SubscriptionRequest;
use crate::session::{ResumedProgress, Session};

/// The parameters that CONNECT and CONNACK have negotiated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Negotiated {
    pub version: Version,
    pub is_bridge: bool,
    pub keep_alive_seconds: u16,
    /// The most messages that the client has not acknowledged.
    pub in_flight_max: u16,
    pub expiry_seconds: u32,
    /// The largest packet that the client accepts.
    pub sent_bytes_max: u32,
    /// The largest packet that the broker accepts.
    pub received_bytes_max: u32,
}

/// The state of one connection.
pub(crate) struct ClientConnection {
    stream: Stream,
    input: InputBuffer,
    output: OutputBuffer,
    negotiated: Negotiated,
    session: Session,
    logout: LogoutWatcher,
    slow_consumer_monitor: SlowConsumerMonitor,
    request_queue: RequestQueue,
    send_window: SendWindow,
    session_saves: SessionSaves,
    deadlines: Deadlines,
    phase: Phase,
    /// A write has failed, so all output is discarded. What the client has sent before may still be
    /// readable.
    is_write_closed: bool,
    /// Something has changed that an earlier step of the same poll waited for.
    needs_another_poll: bool,
}

/// Where a connection is in its life. In every phase, it carries out the requests that it has read.
#[derive(Clone, Copy, Debug)]
enum Phase {
    /// The connection reads packets and delivers messages.
    Open,
    /// Another connection has claimed the client id. This one delivers nothing, but reads what has
    /// already arrived: the client may have sent messages and DISCONNECT before it connected again.
    TakenOver,
    /// The connection neither reads nor delivers. It closes when its requests are done.
    Ending(CloseReason),
}

/// Why a connection has stopped reading for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadStop {
    /// The connection has read all that has arrived.
    Drained,
    /// The connection's buffers are full, or it yields to other connections.
    Paused,
}

/// Why a connection ends.
#[derive(Clone, Copy, Debug)]
enum CloseReason {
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
    Subscribe {
        id: u16,
        requests: Vec<Option<SubscriptionRequest>>,
    },
    /// Prepares the topic that stores messages with this MQTT topic name.
    CreateTopicFor(String),
    /// Asks the shard to reserve space for a retained message with this MQTT topic and size.
    ReserveRetainedSpace(String, usize),
}

impl From<Fault> for CloseReason {
    fn from(error: Fault) -> CloseReason {
        CloseReason::Fault(error)
    }
}

impl From<gateway::Error> for CloseReason {
    /// Maps an internal error to the reason in the client's DISCONNECT. `NotHeld` means that the
    /// connection no longer owns its session.
    fn from(error: gateway::Error) -> CloseReason {
        tracing::debug!(error = error.message, "an MQTT connection cannot go on");
        CloseReason::Fault(match error.kind {
            gateway::Kind::NotHeld => Reason::SESSION_TAKEN_OVER
                .error("the session has ended, or another connection has it"),
            gateway::Kind::TooLarge => {
                Reason::QUOTA_EXCEEDED.error("the session is too large for the share of its user")
            }
            _ => Reason::SERVER_BUSY.error("the cluster is not available; connect again"),
        })
    }
}

/// The reason code and the text for a client whose connection the broker ends.
fn eviction_error(eviction: Eviction) -> Fault {
    match eviction {
        Eviction::TakenOver => {
            Reason::SESSION_TAKEN_OVER.error("another connection has this client id")
        }
        Eviction::Operator => {
            Reason::ADMINISTRATIVE_ACTION.error("an operator has ended the connection")
        }
        Eviction::Lost => Reason::SERVER_BUSY.error("the node has lost its cluster; connect again"),
        Eviction::Stopping => Reason::SERVER_SHUTTING_DOWN.error("the node stops"),
    }
}

impl Negotiated {
    fn recipient(self) -> Recipient {
        Recipient {
            version: self.version,
            packet_bytes_max: self.sent_bytes_max as usize,
        }
    }
}

impl Phase {
    /// Why the connection ends, once that is decided.
    fn close_reason(self) -> Option<CloseReason> {
        match self {
            Phase::Open | Phase::TakenOver => None,
            Phase::Ending(end) => Some(end),
        }
    }

    fn is_ending(self) -> bool {
        matches!(self, Phase::Ending(_))
    }
}

impl ClientConnection {
    /// Creates the connection for an accepted client.
    ///
    /// A resumed session brings the messages that the client has not acknowledged (`sent`), the
    /// incoming QoS 2 packet ids that await a PUBREL (`unreleased`), and the number of QoS 2
    /// batches that it has saved so far (`outbox_count`). It is stale if its last connection ended
    /// without a final save.
    pub(crate) fn new(
        stream: Stream,
        input: InputBuffer,
        output: OutputBuffer,
        negotiated: Negotiated,
        session: Session,
        resumed: Option<ResumedProgress>,
    ) -> Box<ClientConnection> {
        let ResumedProgress { progress, is_stale } = resumed.unwrap_or_default();
        let Progress {
            sent,
            last_id,
            received: unreleased,
            outboxes: outbox_count,
            ..
        } = progress;
        Box::new(ClientConnection {
            stream,
            input,
            output,
            negotiated,
            request_queue: RequestQueue::new(unreleased, outbox_count, session.is_recovered()),
            logout: session.agent().watch_logout(),
            slow_consumer_monitor: SlowConsumerMonitor::default(),
            session,
            send_window: SendWindow::new(sent, last_id, is_stale),
            session_saves: SessionSaves::new(negotiated.expiry_seconds > 0),
            deadlines: Deadlines::new(negotiated.keep_alive_seconds),
            phase: Phase::Open,
            is_write_closed: false,
            needs_another_poll: false,
        })
    }

    /// Serves the connection until it ends, and then releases its session.
    pub(crate) async fn run(mut self: Box<ClientConnection>) {
        let close_reason = loop {
            let request = poll_fn(|context| match self.poll(context) {
                Ok(None) => Poll::Pending,
                Ok(Some(request)) => Poll::Ready(Ok(request)),
                Err(close_reason) => Poll::Ready(Err(close_reason)),
            })
            .await;

            let outcome = match request {
                Ok(request) => Box::pin(self.run_blocking(request)).await,
                Err(close_reason) => Err(close_reason),
            };
            if let Err(close_reason) = outcome {
                // A reason that was decided earlier, such as a DISCONNECT, takes precedence.
                break self.phase.close_reason().unwrap_or(close_reason);
            }
        };
        Box::pin(self.close(close_reason)).await;
    }

    /// Awaits a request during which the connection does nothing else. The keep-alive timer
    /// restarts afterwards, because nothing was read meanwhile.
    async fn run_blocking(&mut self, request: BlockingRequest) -> Result<(), CloseReason> {
        match request {
            BlockingRequest::Subscribe { id, requests } => self.subscribe(id, requests).await?,
            BlockingRequest::CreateTopicFor(name) => self.session.prepare_topic(&name).await?,
            BlockingRequest::ReserveRetainedSpace(name, bytes) => {
                self.request_queue.has_retained_space =
                    Some(self.session.reserve_retained_space(&name, bytes).await?);
            }
        }
        self.deadlines
            .restart_keep_alive(self.negotiated.keep_alive_seconds);
        Ok(())
    }

    /// Makes all progress that is possible now: reads packets, stores messages, delivers messages
    /// and writes to the socket.
    ///
    /// Returns a request that the caller has to await, if there is one. An error ends the
    /// connection at once.
    fn poll(&mut self, context: &mut Context<'_>) -> Result<Option<BlockingRequest>, CloseReason> {
        let is_authenticated = self.logout.poll(context).is_pending();
        Reason::NOT_AUTHORIZED.ensure(is_authenticated, "the authentication has ended")?;
        self.poll_eviction(context);
        self.poll_save(context)?;

        self.read_packets(context);
        let was_reading_paused = !self.may_read();
        let blocking_request = self.poll_requests(context)?;

        // A closing connection may wait long for disk space to store its last messages. So it
        // leaves its shared subscriptions now, and other members get their messages.
        if self.phase.is_ending() && self.session.is_waiting_for_disk() {
            self.session.leave_shared_subscriptions();
            self.send_window.return_leases();
        }

        let is_delivery_blocked = match self.phase {
            Phase::Open if !self.is_write_closed => self.poll_deliveries(context)?,
            Phase::Open | Phase::TakenOver | Phase::Ending(_) => false,
        };
        self.begin_save(context)?;
        self.flush_output(context);

        let reading = if blocking_request.is_some() {
            ReadState::PausedByNode
        } else {
            self.read_state()
        };
        self.release_input_memory(context, reading);
        if let Phase::Ending(end) = self.phase
            && self.request_queue.is_idle()
            && blocking_request.is_none()
        {
            return Err(end);
        }

        self.poll_deadlines(context, is_delivery_blocked)?;

        let can_read_again = was_reading_paused && self.may_read();
        let can_deliver_again = is_delivery_blocked && self.may_deliver();
        if std::mem::take(&mut self.needs_another_poll) || can_read_again || can_deliver_again {
            context.waker().wake_by_ref();
        }
        Ok(blocking_request)
    }

    /// Reacts when the broker evicts the session: starts the deadline for closing the connection.
    ///
    /// After a takeover by another connection, this one still reads for a short time, because the
    /// client may have sent messages before it reconnected. Any other eviction ends the reading at
    /// once.
    fn poll_eviction(&mut self, context: &Context<'_>) {
        let Poll::Ready(eviction) = self.session.poll_eviction(context) else {
            return;
        };
        if matches!(self.phase, Phase::Open) {
            self.phase = match eviction {
                Eviction::TakenOver => Phase::TakenOver,
                _ => Phase::Ending(eviction_error(eviction).into()),
            };
        }
        self.deadlines
            .forced_close
            .get_or_insert_with(|| Deadline::after(EVICTED_TIME));
        self.deadlines
            .takeover_read
            .get_or_insert_with(|| Deadline::after(TAKEOVER_READ_TIME));
    }

    /// Reads and handles packets, unless the connection is ending. An error or a DISCONNECT starts
    /// the ending.
    ///
    /// A connection whose session was taken over reads only until its socket is empty or its time
    /// is up.
    fn read_packets(&mut self, context: &mut Context<'_>) {
        if self.phase.is_ending() {
            return;
        }

        let outcome = if self.may_read() {
            self.poll_input(context)
        } else {
            Ok(ReadStop::Paused)
        };
        let is_taken_over = matches!(self.phase, Phase::TakenOver);
        let is_out_of_time = || {
            self.deadlines
                .takeover_read
                .is_some_and(|deadline| deadline.has_passed())
        };
        match outcome {
            Err(end) => self.phase = Phase::Ending(end),
            Ok(stop) if is_taken_over && (stop == ReadStop::Drained || is_out_of_time()) => {
                self.phase = Phase::Ending(eviction_error(Eviction::TakenOver).into());
            }
            Ok(_) => {}
        }
    }

    /// Writes the output to the socket, except packets that wait for an unfinished save of the
    /// session.
    ///
    /// It ends the connection of a slow consumer whose unsent bytes hold memory that other
    /// connections wait for.
    fn flush_output(&mut self, context: &mut Context<'_>) {
        let mut is_socket_full = false;
        if !self.is_write_closed {
            match self.output.poll_send(
                context,
                &mut self.stream,
                self.session_saves.last_completed,
            ) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => self.is_write_closed = true,
                Poll::Pending => is_socket_full = true,
            }
        }

        let unsent = if is_socket_full {
            self.output.unsent()
        } else {
            None
        };
        let is_evicted_for_memory = self.slow_consumer_monitor.should_disconnect(
            context,
            (self.session.agent().gateway().budget(), "mqtt"),
            unsent,
        );
        self.is_write_closed |= is_evicted_for_memory;
        if self.is_write_closed {
            self.output = OutputBuffer::default();
        }

        if is_evicted_for_memory {
            self.session.stall();
            // If the client has sent DISCONNECT, keep that reason, because it decides whether the
            // will is published. Any other reason could no longer be sent.
            if !matches!(self.phase, Phase::Ending(CloseReason::Disconnected { .. })) {
                self.phase = Phase::Ending(CloseReason::Closed);
            }
        }
    }

    /// Whether the connection reads, or else whether the broker or the client has caused the pause.
    fn read_state(&self) -> ReadState {
        if self.request_queue.is_full() {
            ReadState::PausedByNode
        } else if self.may_read() {
            ReadState::Active
        } else {
            ReadState::PausedByPeer
        }
    }

    fn decoded_bytes(&self) -> DecodedMemory {
        DecodedMemory {
            requests: self.request_queue.bytes,
            partial: 0,
        }
    }

    /// Frees unneeded input buffers. Ends the connection if its client stalls while other
    /// connections wait for that memory.
    fn release_input_memory(&mut self, context: &mut Context<'_>, reading: ReadState) {
        let decoded = self.decoded_bytes();
        if !self.phase.is_ending()
            && self
                .input
                .release_and_check_stall(context, "mqtt", &self.stream, decoded, reading)
                .is_err()
        {
            self.phase = Phase::Ending(CloseReason::Closed);
        }
        if self.phase.is_ending() {
            self.input.discard(decoded.requests);
        }
    }

    /// Whether the request queue and the buffer of responses are both below their limits.
    fn may_read(&self) -> bool {
        !self.request_queue.is_full() && self.output.unshared_len() < RESPONSE_BYTES_MAX
    }

    /// Reads from the socket, and handles each complete packet.
    fn poll_input(&mut self, context: &mut Context<'_>) -> Result<ReadStop, CloseReason> {
        const TOO_LARGE: &str = "the packet is larger than mqtt.max.packet.bytes";
        let bytes_max = self.negotiated.received_bytes_max as usize;

        for _ in 0..READS_MAX {
            while let Some(frame) = next_frame(&mut self.input, bytes_max, TOO_LARGE)? {
                self.deadlines.packet = None;
                let packet = codec::packet(&frame, self.negotiated.version)?;
                self.handle_packet(packet, frame.len())?;
                if !self.may_read() {
                    return Ok(ReadStop::Paused);
                }
            }

            let next_len = codec::frame_len(self.input.bytes())?.unwrap_or(0);
            let budget = self.session.agent().gateway().budget();
            let decoded = self.decoded_bytes();
            if self
                .input
                .poll_reserve_memory(context, budget, decoded, next_len)
                .is_pending()
            {
                return Ok(ReadStop::Paused);
            }

            match self.input.poll_fill(context, &mut self.stream) {
                Poll::Ready(Ok(())) => {
                    self.deadlines
                        .restart_keep_alive(self.negotiated.keep_alive_seconds);
                }
                Poll::Ready(Err(_)) => return Err(CloseReason::Closed),
                Poll::Pending => return Ok(ReadStop::Drained),
            }
        }

        // After `READS_MAX` reads, yield to other connections.
        self.needs_another_poll = true;
        Ok(ReadStop::Paused)
    }

    /// Queues a request, or handles a packet that does not wait in the queue. `bytes` is the size
    /// of the packet.
    fn handle_packet(&mut self, packet: Packet, bytes: usize) -> Result<(), CloseReason> {
        match packet {
            Packet::Publish(publish) => self.queue_publish(publish, bytes)?,
            Packet::Ack(Ack::PubRel, id, _) => {
                self.request_queue.push(Request::PubRel(id), bytes);
            }
            Packet::Ack(kind, id, reason) => self.handle_ack(kind, id, reason),
            Packet::Subscribe(id, requests) => {
                let bytes = bytes + size_of_val(&*requests);
                self.request_queue
                    .push(Request::Subscribe(id, requests), bytes);
            }
            Packet::Unsubscribe(id, filters) => {
                let bytes = bytes + size_of_val(&*filters);
                self.request_queue
                    .push(Request::Unsubscribe(id, filters), bytes);
            }
            Packet::Ping => self.output.tail().extend(encode::PINGRESP),
            Packet::Disconnect(reason, expiry_seconds) => {
                if let Some(seconds) = expiry_seconds {
                    self.change_session_expiry(seconds)?;
                }
                return Err(CloseReason::Disconnected {
                    keeps_will: reason != Reason::SUCCESS,
                });
            }
        }
        Ok(())
    }

    /// Applies the session expiry interval of a DISCONNECT.
    fn change_session_expiry(&mut self, seconds: u32) -> Result<(), Fault> {
        let seconds_max = self
            .session
            .agent()
            .gateway()
            .config()
            .mqtt
            .expiry_seconds_max;
        let seconds = seconds.min(seconds_max);
        let is_allowed = self.negotiated.expiry_seconds > 0 || seconds == 0;
        Reason::PROTOCOL_ERROR
            .ensure(is_allowed, "the session began without an expiry interval")?;
        self.negotiated.expiry_seconds = seconds;
        Ok(())
    }

    /// Releases the session, sends the last packets, and closes the socket.
    ///
    /// The will is published unless the client has disconnected normally or its credentials are
    /// revoked.
    async fn close(self: Box<ClientConnection>, close_reason: CloseReason) {
        tracing::debug!(client = &**self.session.agent().client_id(), end = ?close_reason, "MQTT connection ends");
        if let CloseReason::Fault(error) = close_reason {
            record_limit_error(error.reason, error.text);
        }

        let progress = self.progress();
        let ClientConnection {
            stream,
            mut output,
            negotiated,
            session,
            session_saves,
            send_window: window,
            request_queue,
            ..
        } = *self;
        let is_revoked = session
            .agent()
            .gateway()
            .guard()
            .is_revoked(session.agent().caller());
        let keeps_will = !is_revoked
            && !matches!(
                close_reason,
                CloseReason::Disconnected { keeps_will: false }
            );
        session.release(
            progress,
            Release {
                keeps_will,
                expiry_seconds: negotiated.expiry_seconds,
            },
        );

        // Packets that wait for an unfinished save of the session must not be sent.
        output.drop_unsaved(session_saves.last_completed);
        request_queue.abandon();
        drop((window, session_saves));

        if let CloseReason::Fault(error) = close_reason {
            encode::disconnect(output.tail(), negotiated.recipient(), error);
        }
        linger(stream, output).await;
    }
}
