//! Drives the socket of a protocol whose frames go both ways at any time: reads within the budget,
//! writes, and keeps heartbeats.
//!
//! Invariant: all users of an [`ConnectionWriter`] or a [`Mailbox`] are polled by the task of its
//! [`DuplexConnection`], before that writes.
//!
//! A *delivery end* is the position in the stream at which a delivered message ends. Either the
//! socket gets all bytes before it, or the output is *aborted*: the socket gets nothing more, and
//! the client cannot read that message.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use broker::budget::{Budget, UNCOUNTED_INPUT_BYTES};
use env::clock::{Deadline, Timer, timeout};
use env::net::Stream;
use parking_lot::Mutex;

use crate::backlog::{SlowConsumerMonitor, StallTolerance, UnsentBytes};
use crate::input::{DecodedMemory, InputBuffer, ReadState};
use crate::output::{LINGER_TIMEOUT, OutputBuffer, linger, shut_down_and_drain};

/// A connection reads no further while its requests take this much memory.
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// A connection reads no further while this many bytes of responses are unsent.
const RESPONSE_BYTES_MAX: usize = 512 << 10;
/// A connection takes no further delivery while this many bytes are unsent.
const DELIVERY_BYTES_MAX: usize = 128 << 10;
/// The most reads in a row, after which the task yields to other connections.
const READS_PER_POLL_MAX: usize = 8;
/// A message that holds memory of the budget has to arrive within this time.
const LARGE_MESSAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// A connection that has not been read for so long counts as blocked.
const BLOCKED_AFTER: Duration = Duration::from_secs(2);

/// A client whose output was aborted, or whose messages count as delivered, has this long to read
/// what its socket has.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);

/// For `OutputBuffer::poll_send`: no frame of a duplex connection waits for a save of its session.
const NO_SAVES: u64 = 0;

/// What a [`DuplexConnection`] needs of a protocol.
pub trait DuplexProtocol: Send {
    /// Why the protocol ends a connection.
    type CloseReason;

    /// Its name in the log and in metrics.
    const NAME: &'static str;

    /// A client that reads nothing for so long is gone.
    const SEND_TIMEOUT: Duration = Duration::MAX;

    /// Whether its clients stop reading while they work on a message.
    const HAS_BUSY_CLIENTS: bool = true;

    /// Fails once the client's login has ended. Called before any frame is taken.
    fn check_login(&mut self, context: &mut Context<'_>) -> Result<(), Self::CloseReason>;

    /// Takes one frame out of the input. Returns false if there is no complete one.
    fn take_frame(&mut self, input: &mut InputBuffer) -> Result<bool, Self::CloseReason>;

    /// Returns the bytes that the protocol holds of incomplete messages, and at most how many more
    /// those and the next frame need.
    fn partial_message_bytes(&self, input: &InputBuffer) -> (usize, usize);

    /// Makes all progress that is possible without waiting.
    fn poll_work(&mut self, context: &mut Context<'_>) -> Result<(), Self::CloseReason>;

    /// Tells the protocol that the connection has not been read for a while, or that it is read
    /// again.
    fn set_blocked(&mut self, _is_blocked: bool) {}
}

/// Where the parts of a connection write. Clones share it.
#[derive(Clone, Default)]
pub struct ConnectionWriter(Arc<WriterShared>);

#[derive(Default)]
struct WriterShared {
    state: Mutex<SendState>,
    request_bytes: AtomicUsize,
    /// The memory that only further input can free, beside
    /// [`DuplexProtocol::partial_message_bytes`].
    partial_bytes: AtomicUsize,
    flow_control_guard: Arc<()>,
}

#[derive(Default)]
struct SendState {
    output: OutputBuffer,
    capacity_wakers: Vec<Waker>,
    /// The tasks that wait until the socket has accepted more bytes.
    progress_wakers: Vec<Waker>,
    /// The position at which the last delivered message ends, and the token that came with the
    /// first one.
    last_delivery_end: Option<(u64, Arc<()>)>,
    is_closed: bool,
    /// Unsent frames were dropped, so nothing more may follow.
    is_aborted: bool,
}

impl SendState {
    /// Drops all unsent output, lets nothing more be sent, and wakes all waiting tasks.
    fn abort(&mut self) {
        self.output.clear();
        self.is_closed = true;
        self.is_aborted = true;
        self.progress_wakers
            .drain(..)
            .chain(self.capacity_wakers.drain(..))
            .for_each(Waker::wake);
    }
}

/// How much of a connection's output the socket has accepted.
#[derive(Clone, Copy, Debug)]
pub struct SendProgress {
    /// The socket has all bytes before this position.
    pub end: u64,
    /// Whether the output is aborted, so that the socket gets no more bytes.
    pub is_aborted: bool,
}

/// Counts the memory of unfinished requests until it is dropped. The connection reads no further
/// while there is too much.
pub struct RequestMemory(ConnectionWriter, usize);

/// Counts memory that only further input can free, until it is dropped: the frames of a message
/// whose size is unknown, or an open transaction. The connection reads on once the budget covers
/// it.
pub struct PartialMessageMemory(ConnectionWriter, usize);

impl ConnectionWriter {
    /// Runs `write` on the connection's output buffer, under its lock.
    pub fn write<T>(&self, write: impl FnOnce(&mut OutputBuffer) -> T) -> T {
        write(&mut self.0.state.lock().output)
    }

    /// Whether the connection's send buffer has capacity for another message to a consumer. If not,
    /// the task is woken when it has.
    pub fn has_send_capacity(&self, context: &Context<'_>) -> bool {
        let mut state = self.0.state.lock();
        let has_capacity = !state.is_closed && state.output.len() < DELIVERY_BYTES_MAX;
        if !has_capacity
            && !state
                .capacity_wakers
                .iter()
                .any(|waker| waker.will_wake(context.waker()))
        {
            state.capacity_wakers.push(context.waker().clone());
        }
        has_capacity
    }

    /// Waits until the send buffer has capacity for another message. Returns false if the
    /// connection ends instead.
    pub async fn wait_for_capacity(&self) -> bool {
        poll_fn(|context| match self.has_send_capacity(context) {
            false if !self.0.state.lock().is_closed => Poll::Pending,
            has_capacity => Poll::Ready(has_capacity),
        })
        .await
    }

    /// Records that a message for a consumer ends at the current end of the output, and returns
    /// that byte position in the stream. The caller can compare it with
    /// [`ConnectionWriter::send_progress`] to learn whether the socket got the message.
    ///
    /// The connection keeps a clone of the first `token` until its socket is closed, so the caller
    /// can tell from the reference count that it is still open.
    #[must_use]
    pub fn record_delivery_end(&self, token: &Arc<()>) -> u64 {
        let SendState {
            output,
            last_delivery_end,
            ..
        } = &mut *self.0.state.lock();
        let end = output.sent + output.len() as u64;
        let (last_end, _) = last_delivery_end.get_or_insert_with(|| (end, token.clone()));
        *last_end = end;
        // From now on, the position up to which the socket has the bytes must be exact, also with
        // TLS or WebSocket.
        output.flushes_each_record = true;
        end
    }

    /// How much of the output the socket has accepted.
    #[must_use]
    pub fn send_progress(&self) -> SendProgress {
        let state = self.0.state.lock();
        SendProgress {
            end: state.output.flushed,
            is_aborted: state.is_aborted,
        }
    }

    /// Wakes the task once the result of [`ConnectionWriter::send_progress`] changes.
    pub fn wake_on_progress(&self, context: &Context<'_>) {
        let wakers = &mut self.0.state.lock().progress_wakers;
        if !wakers.iter().any(|waker| waker.will_wake(context.waker())) {
            wakers.push(context.waker().clone());
        }
    }

    /// Begins to close the connection, which takes no further delivery. Its output is aborted if
    /// the socket stalls before the end of the last delivered message.
    pub fn close(&self) {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        state.capacity_wakers.drain(..).for_each(Waker::wake);
    }

    /// Drops all that the socket does not have, and all that is written later.
    pub fn abort(&self) {
        self.0.state.lock().abort();
    }

    /// Returns a guard to hold while a message waits for the protocol's flow control. That counts
    /// like a full socket.
    #[must_use]
    pub fn flow_control_guard(&self) -> Arc<()> {
        self.0.flow_control_guard.clone()
    }

    /// Counts `bytes` as memory of unfinished requests, until the result is dropped.
    #[must_use]
    pub fn track_request_memory(&self, bytes: usize) -> RequestMemory {
        self.0.request_bytes.fetch_add(bytes, Relaxed);
        RequestMemory(self.clone(), bytes)
    }

    /// Returns an empty count of memory that only further input can free.
    #[must_use]
    pub fn track_partial_memory(&self) -> PartialMessageMemory {
        PartialMessageMemory(self.clone(), 0)
    }

    /// The sum of the connection's [`PartialMessageMemory`]s.
    #[must_use]
    pub fn partial_bytes(&self) -> usize {
        self.0.partial_bytes.load(Relaxed)
    }
}

impl PartialMessageMemory {
    /// Changes the number of bytes that are counted.
    pub fn set(&mut self, bytes: usize) {
        let PartialMessageMemory(writer, counted) = self;
        // Wrapping arithmetic lets one addition lower the count too.
        writer
            .0
            .partial_bytes
            .fetch_add(bytes.wrapping_sub(*counted), Relaxed);
        *counted = bytes;
    }
}

impl Drop for PartialMessageMemory {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl RequestMemory {
    /// Changes the number of bytes that are counted.
    pub fn set(&mut self, bytes: usize) {
        let RequestMemory(writer, counted) = self;
        // Wrapping arithmetic lets one addition lower the count too.
        writer
            .0
            .request_bytes
            .fetch_add(bytes.wrapping_sub(*counted), Relaxed);
        *counted = bytes;
    }
}

impl Drop for RequestMemory {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Carries requests to a part of a connection, in order. Clones share it.
pub struct Mailbox<T>(Arc<Mutex<MailboxState<T>>>);

struct MailboxState<T> {
    requests: VecDeque<(T, RequestMemory)>,
    receiver: Option<Waker>,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Mailbox(Arc::new(Mutex::new(MailboxState {
            requests: VecDeque::new(),
            receiver: None,
        })))
    }
}

impl<T> Clone for Mailbox<T> {
    fn clone(&self) -> Self {
        Mailbox(self.0.clone())
    }
}

impl<T> Mailbox<T> {
    /// Queues a request, and wakes the receiver. Its `bytes` count toward the request memory of
    /// `writer`'s connection until it is taken.
    pub fn push(&self, request: T, writer: &ConnectionWriter, bytes: usize) {
        let mut state = self.0.lock();
        state.requests.push_back((
            request,
            writer.track_request_memory(bytes + size_of::<(T, RequestMemory)>()),
        ));
        if let Some(receiver) = state.receiver.take() {
            receiver.wake();
        }
    }

    /// Takes the next request. If there is none, the task is woken when one arrives.
    pub fn poll(&self, context: &Context<'_>) -> Poll<T> {
        let mut state = self.0.lock();
        let Some((request, _)) = state.requests.pop_front() else {
            // An idle connection should not keep a large queue.
            state.requests.shrink_to(4);
            state.receiver = Some(context.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(request)
    }
}

/// A socket with its buffers.
pub struct DuplexConnection {
    stream: Stream,
    /// What has arrived.
    pub input: InputBuffer,
    writer: ConnectionWriter,
    heartbeats: Option<Heartbeats>,
    slow_consumer: SlowConsumerMonitor,
    /// Runs while a large message is incomplete.
    large_message_timer: Option<Timer>,
    /// Runs while the connection is not read.
    paused_timer: Option<Timer>,
    /// Runs while the connection ends, and the socket takes nothing of a delivered message.
    close_stall_timer: Option<Timer>,
    is_blocked: bool,
}

struct Heartbeats {
    timer: Timer,
    period: Duration,
    frame: &'static [u8],
    /// For how long this side has sent nothing.
    outgoing: Silence,
    /// For how long the peer has sent nothing.
    incoming: Silence,
}

/// The silence in one direction of a connection.
struct Silence {
    /// Zero means no limit.
    max: Duration,
    elapsed: Duration,
}

impl DuplexConnection {
    /// Wraps a stream. `input` holds the bytes that were already read from it.
    #[must_use]
    pub fn new(stream: Stream, input: InputBuffer) -> DuplexConnection {
        DuplexConnection {
            stream,
            input,
            writer: ConnectionWriter::default(),
            heartbeats: None,
            slow_consumer: SlowConsumerMonitor::default(),
            large_message_timer: None,
            paused_timer: None,
            close_stall_timer: None,
            is_blocked: false,
        }
    }

    /// Where to write.
    #[must_use]
    pub fn writer(&self) -> &ConnectionWriter {
        &self.writer
    }

    /// Sends all buffered output, and then reads from the socket once. A protocol's handshake uses
    /// this before the connection's main loop runs.
    pub async fn flush_and_read(&mut self) -> io::Result<()> {
        poll_fn(|context| {
            std::task::ready!(self.writer.0.state.lock().output.poll_send(
                context,
                &mut self.stream,
                // No frame has to wait for its session to be stored.
                NO_SAVES
            ))?;
            self.input.poll_fill(context, &mut self.stream)
        })
        .await
    }

    /// Turns heartbeats on. Sends `frame` so that this side is never silent for longer than
    /// `send_interval`, and treats a peer that is silent for longer than `peer_timeout` as gone.
    /// Zero switches either off.
    pub fn enable_heartbeats(
        &mut self,
        frame: &'static [u8],
        send_interval: Duration,
        peer_timeout: Duration,
    ) {
        // One timer serves both directions, and ticks several times within each limit.
        let period = [send_interval / 2, peer_timeout / 4]
            .into_iter()
            .filter(|period| !period.is_zero())
            .min();
        self.heartbeats = period
            .map(|period| period.max(Duration::from_millis(50)))
            .map(|period| Heartbeats {
                timer: Timer::at(Deadline::after(period)),
                period,
                frame,
                outgoing: Silence {
                    max: send_interval,
                    elapsed: Duration::ZERO,
                },
                incoming: Silence {
                    max: peer_timeout,
                    elapsed: Duration::ZERO,
                },
            });
    }

    /// Serves the connection until it ends, and then releases its input buffer. Returns the
    /// protocol's reason for closing it, or `None` if the peer is gone.
    pub async fn run<P: DuplexProtocol>(
        &mut self,
        budget: &Budget,
        protocol: &mut P,
    ) -> Option<P::CloseReason> {
        let close_reason = poll_fn(|context| {
            self.poll(context, budget, protocol)
                .map_or_else(Poll::Ready, |()| Poll::Pending)
        })
        .await;
        self.writer.close();
        self.slow_consumer = SlowConsumerMonitor::default();
        // Only the requests that are still running keep their memory.
        self.input
            .discard(self.writer.0.request_bytes.load(Relaxed));
        close_reason
    }

    /// Runs `work`, the cleanup of a closing connection, to its end. Meanwhile it keeps sending the
    /// connection's output, since that work may write last frames.
    pub async fn finish<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            let poll_result = work.as_mut().poll(context);
            self.send_output(context);
            poll_result
        })
        .await
    }

    /// Sends the last frames, and gives the peer some time to close the socket first. Some clients
    /// report a failure if the server closes first.
    pub async fn wait_for_peer(&mut self) {
        let closed = poll_fn(|context| {
            self.send_output(context);
            // Discard the input until the peer closes the socket.
            while std::task::ready!(InputBuffer::default().poll_fill(context, &mut self.stream))
                .is_ok()
            {}
            Poll::Ready(())
        });
        timeout(LINGER_TIMEOUT, closed).await;
    }

    /// Sends the last frames, and closes the socket. If the output was aborted, its unsent frames
    /// are dropped instead.
    ///
    /// After an abort, or if queue messages were delivered on this connection, the client gets
    /// extra time to read what the socket already has. Those messages count as delivered.
    pub async fn close(self) {
        let DuplexConnection {
            mut stream,
            input,
            writer,
            ..
        } = self;
        drop(input);
        let (mut output, is_aborted, has_deliveries) = {
            let state = &mut *writer.0.state.lock();
            (
                std::mem::take(&mut state.output),
                state.is_aborted,
                state.last_delivery_end.is_some(),
            )
        };
        if !is_aborted && !has_deliveries {
            return linger(stream, output).await;
        }
        if !is_aborted {
            timeout(
                LINGER_TIMEOUT,
                poll_fn(|context| output.poll_send(context, &mut stream, NO_SAVES)),
            )
            .await;
        }

        // TLS or WebSocket still buffers bytes of messages that count as undelivered, and have been
        // requeued. A clean shutdown would flush them, so only the bare socket is shut down.
        let stream = if has_deliveries && output.flushed < output.sent {
            stream.into_socket()
        } else {
            Some(stream)
        };
        drop(output);

        // A closed socket would respond to the client's next frame with a reset, which destroys the
        // messages that it has not read.
        if let Some(mut stream) = stream {
            timeout(DRAIN_TIMEOUT, shut_down_and_drain(&mut stream)).await;
        }
    }

    /// Whether the unfinished requests and the unsent responses are both below their limits.
    fn may_read(&self) -> bool {
        self.writer.0.request_bytes.load(Relaxed) < REQUEST_BYTES_MAX
            && self.writer.write(|output| output.unshared_len()) < RESPONSE_BYTES_MAX
    }

    /// The memory of all frames that were taken from the input. `incomplete` is what the protocol
    /// holds of incomplete messages.
    fn decoded_memory(&self, incomplete: usize) -> DecodedMemory {
        let requests = self.writer.0.request_bytes.load(Relaxed);
        DecodedMemory {
            requests,
            partial: incomplete + self.writer.partial_bytes(),
        }
    }

    /// Makes one pass over the connection: reads frames, lets the protocol handle them, checks the
    /// timeouts, sends the output, and returns unneeded memory to the node's budget.
    ///
    /// An error ends the connection. It holds the protocol's reason, or `None` if the peer is gone
    /// or too slow.
    fn poll<P: DuplexProtocol>(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        protocol: &mut P,
    ) -> Result<(), Option<P::CloseReason>> {
        protocol.check_login(context)?;
        self.read_frames(context, budget, protocol)?;
        let was_paused = !self.may_read();
        protocol.poll_work(context)?;

        let has_request_capacity = self.writer.0.request_bytes.load(Relaxed) < REQUEST_BYTES_MAX;
        let (incomplete, _) = protocol.partial_message_bytes(&self.input);
        // Reading is paused while this connection's requests or the node's budget leave no memory.
        let is_paused = was_paused && !has_request_capacity || self.input.waits_for_memory();
        let is_blocked = has_lasted(&mut self.paused_timer, is_paused, BLOCKED_AFTER, context);
        if is_blocked != self.is_blocked {
            self.is_blocked = is_blocked;
            protocol.set_blocked(is_blocked);
        }

        // A large message holds budget memory, so it has to arrive in time.
        let is_receiving_large_message =
            !is_paused && incomplete + self.input.bytes().len() > UNCOUNTED_INPUT_BYTES;
        if has_lasted(
            &mut self.large_message_timer,
            is_receiving_large_message,
            LARGE_MESSAGE_TIMEOUT,
            context,
        ) || self.poll_heartbeats(context, is_paused)
        {
            return Err(None);
        }

        let unsent = self.send_output(context);
        let tolerance = if P::HAS_BUSY_CLIENTS {
            StallTolerance::BusyWorker
        } else {
            StallTolerance::Normal
        };
        if self
            .slow_consumer
            .should_disconnect_with(context, budget, P::NAME, unsent, tolerance)
            || self.slow_consumer.stalled_for() >= P::SEND_TIMEOUT
        {
            self.writer.abort();
            return Err(None);
        }

        let read_state = if self.may_read() {
            ReadState::Active
        } else if self.writer.write(|output| output.len()) > 0 {
            ReadState::PausedByPeer
        } else {
            ReadState::PausedByNode
        };
        let decoded = self.decoded_memory(incomplete);
        if self
            .input
            .release_and_check_stall(context, P::NAME, &self.stream, decoded, read_state)
            .is_err()
        {
            return Err(None);
        }

        // The socket was not polled while reading was paused, so it would not wake the task.
        if was_paused && self.may_read() {
            context.waker().wake_by_ref();
        }
        Ok(())
    }

    /// Passes complete frames to the protocol and reads more, until the socket is empty, memory is
    /// short or `READS_PER_POLL_MAX` is reached.
    ///
    /// An error ends the connection. It holds the protocol's reason, or `None` if the peer is gone.
    fn read_frames<P: DuplexProtocol>(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        protocol: &mut P,
    ) -> Result<(), Option<P::CloseReason>> {
        for _ in 0..READS_PER_POLL_MAX {
            if !self.may_read() {
                return Ok(());
            }

            let request_bytes_before = self.writer.0.request_bytes.load(Relaxed);
            while protocol.take_frame(&mut self.input)? {}
            let request_bytes = self.writer.0.request_bytes.load(Relaxed);
            let (incomplete, missing) = protocol.partial_message_bytes(&self.input);
            if request_bytes > request_bytes_before {
                // A request is complete, so the timeout for a large message starts again.
                self.large_message_timer = None;
                // The connection has borrowed from the memory budget's reserve to finish one
                // message, and others may be waiting for that. These frames may have finished it,
                // so let the protocol handle them before reading more.
                if self.input.holds_reserve_memory() {
                    break;
                }
            }

            let decoded = self.decoded_memory(incomplete);
            if self
                .input
                .poll_reserve_memory(context, budget, decoded, missing)
                .is_pending()
            {
                return Ok(());
            }

            match self.input.poll_fill(context, &mut self.stream) {
                Poll::Ready(Ok(())) => {
                    if let Some(heartbeats) = &mut self.heartbeats {
                        heartbeats.incoming.elapsed = Duration::ZERO;
                    }
                }
                Poll::Ready(Err(_)) => return Err(None),
                Poll::Pending => return Ok(()),
            }
        }
        // Yield to other connections, and continue in the next poll.
        context.waker().wake_by_ref();
        Ok(())
    }

    /// Sends the heartbeats that are due. Returns whether the peer has been silent for too long.
    /// The peer's silence does not count while `is_paused`, because this side then does not read.
    fn poll_heartbeats(&mut self, context: &mut Context<'_>, is_paused: bool) -> bool {
        let Some(Heartbeats {
            timer,
            period,
            frame,
            outgoing,
            incoming,
        }) = &mut self.heartbeats
        else {
            return false;
        };

        while timer.poll(context).is_ready() {
            timer.set(Deadline::after(*period));
            outgoing.elapsed += *period;
            incoming.elapsed = if is_paused {
                Duration::ZERO
            } else {
                incoming.elapsed + *period
            };
            if !outgoing.max.is_zero() && outgoing.elapsed >= outgoing.max {
                self.writer.write(|output| {
                    // Any unsent frame serves as a heartbeat.
                    if output.len() == 0 {
                        output.tail().extend_from_slice(frame);
                    }
                });
            }
        }
        !incoming.max.is_zero() && incoming.elapsed > incoming.max
    }

    /// Sends as much of the output as the socket accepts, and wakes the tasks that wait for
    /// progress or capacity. Returns the unsent bytes for the slow-consumer check, or `None` if
    /// nothing is held up.
    ///
    /// A failed write only aborts the output, because what the peer has sent before may still be
    /// readable.
    fn send_output(&mut self, context: &mut Context<'_>) -> Option<UnsentBytes> {
        let mut state = self.writer.0.state.lock();
        if state.output.len() > 0
            && let Some(heartbeats) = &mut self.heartbeats
        {
            heartbeats.outgoing.elapsed = Duration::ZERO;
        }

        let flushed_before = state.output.flushed;
        let must_abort = state.is_aborted || {
            let result = state.output.poll_send(context, &mut self.stream, NO_SAVES);
            matches!(result, Poll::Ready(Err(_)))
        };
        if must_abort {
            state.abort();
        }

        let OutputBuffer { sent, flushed, .. } = state.output;
        if flushed != flushed_before {
            state.progress_wakers.drain(..).for_each(Waker::wake);
            self.close_stall_timer = None;
        }

        // A closing connection waits only a short time for the socket to take its last delivered
        // message.
        let has_unsent_delivery = state.is_closed
            && state
                .last_delivery_end
                .as_ref()
                .is_some_and(|(end, _)| flushed < *end);
        if has_lasted(
            &mut self.close_stall_timer,
            has_unsent_delivery && !state.is_aborted,
            LINGER_TIMEOUT,
            context,
        ) {
            state.abort();
        }
        if !state.is_closed && state.output.len() < DELIVERY_BYTES_MAX / 2 {
            for waker in std::mem::take(&mut state.capacity_wakers) {
                waker.wake();
            }
        }

        // A message that waits for the protocol's flow control counts like a full socket.
        let is_flow_controlled = Arc::strong_count(&self.writer.0.flow_control_guard) > 1;
        state
            .output
            .unsent()
            .or(is_flow_controlled.then_some(UnsentBytes {
                unreserved: 0,
                sent_total: sent,
            }))
    }
}

/// Whether a condition has been true for `duration` without a break. `condition` is its current
/// value, and `timer` runs while it is true.
pub fn has_lasted(
    timer: &mut Option<Timer>,
    condition: bool,
    duration: Duration,
    context: &mut Context<'_>,
) -> bool {
    if !condition {
        *timer = None;
        return false;
    }
    timer
        .get_or_insert_with(|| Timer::at(Deadline::after(duration)))
        .poll(context)
        .is_ready()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_wait_for_room_ends_with_its_connection() {
        for end in [ConnectionWriter::close, ConnectionWriter::abort] {
            let outlet = ConnectionWriter::default();
            outlet.write(|output| output.tail().resize(DELIVERY_BYTES_MAX, 0));
            let waiter = outlet.clone();
            let waiting = tokio::spawn(async move { waiter.wait_for_capacity().await });
            tokio::task::yield_now().await;
            end(&outlet);
            assert_eq!(
                timeout(Duration::from_secs(10), waiting)
                    .await
                    .map(Result::unwrap),
                Some(false)
            );
        }
    }
}
