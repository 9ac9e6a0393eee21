//! The dialer's end of a connection: it sends requests and signals, and passes responses to their
//! callers.
//!
//! One task runs the connection. Callers reach it through a queue, whose lock is held for a push or
//! a look-up. A closed connection stays closed, and sends nothing that was queued: a failed request
//! must not arrive after its retry.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::ClientError;
use env::Env;
use env::clock::{Deadline, Timer, timeout};
use env::net::Stream;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use wire::ErrorCode;

use crate::clock_offset::{ClockOffset, ms_since, now_ms};
use crate::error::{CallError, FailureCause};
use crate::frames::{AcceptorEvent, AcceptorFrame, DialerFrame, Hello, RequestHeader, RequestId};
use crate::request::{AnyRequest, MessageKind, TrafficClass};
use crate::socket::{Socket, SocketProgress};
use crate::validity::Validity;

/// The client id that a node uses when it connects to another.
const CLIENT_ID: &str = "walser-node";

/// The bytes of requests that wait for one connection. A larger request goes alone.
const QUEUED_BYTES_MAX: u32 = 16 << 20;

/// The initial capacity of a request's buffer, which is enough for most requests.
const REQUEST_BYTES_USUAL: usize = 128;

impl TrafficClass {
    /// How long the other node may take to accept a connection, and to show that it has received
    /// bytes. A node that is alive does both at once.
    fn silence_timeout(self) -> Duration {
        match self {
            TrafficClass::Heartbeat => Duration::from_secs(1),
            _ => Duration::from_secs(3),
        }
    }
}

type Outcome = Result<Bytes, CallError>;

/// A connection to a node, from its dialing to its end.
pub(crate) struct OutgoingConnection {
    pub(crate) address: String,
    clock_origin: Deadline,
    state: Mutex<State>,
    /// The free space for requests. One permit stands for one byte.
    free_bytes: Arc<Semaphore>,
    /// Wakes the connection's task.
    queued: Notify,
    is_closed: AtomicBool,
    /// Wakes all who wait for the end of the connection.
    closing: Notify,
}

#[derive(Default)]
struct State {
    queue: VecDeque<QueuedFrame>,
    callers: BTreeMap<RequestId, WaitingCaller>,
    next_id: RequestId,
    signal_bytes: usize,
    /// Why the connection has ended.
    close_cause: Option<FailureCause>,
}

/// A caller that waits for its response.
struct WaitingCaller {
    outcome: oneshot::Sender<Outcome>,
    /// When the request was passed to the socket. `None` while it is queued.
    sent_ms: Option<i64>,
}

/// A frame that waits for the socket.
enum QueuedFrame {
    Request {
        id: RequestId,
        kind: MessageKind,
        validity: Validity,
        payload: Vec<u8>,
        _space: OwnedSemaphorePermit,
    },
    Cancel(RequestId),
    Signal(MessageKind, Vec<u8>),
}

/// Cancels a request if its caller leaves before the response.
struct CancelOnDrop<'a> {
    connection: &'a OutgoingConnection,
    id: RequestId,
}

impl Drop for CancelOnDrop<'_> {
    /// Forgets the caller, and tells the other node to cancel the request if it was sent. One that
    /// is still queued is skipped later.
    fn drop(&mut self) {
        let mut state = self.connection.state.lock();
        if state
            .callers
            .remove(&self.id)
            .is_some_and(|caller| caller.sent_ms.is_some())
        {
            state.queue.push_back(QueuedFrame::Cancel(self.id));
            self.connection.queued.notify_one();
        }
    }
}

impl OutgoingConnection {
    pub(crate) fn new(address: String, clock_origin: Deadline) -> OutgoingConnection {
        OutgoingConnection {
            address,
            clock_origin,
            state: Mutex::default(),
            free_bytes: Arc::new(Semaphore::new(QUEUED_BYTES_MAX as usize)),
            queued: Notify::new(),
            is_closed: AtomicBool::new(false),
            closing: Notify::new(),
        }
    }

    /// Queues a request for the other node, and waits for its encoded response. While the queue is
    /// full, the caller waits for space.
    pub(crate) async fn call(&self, request: &dyn AnyRequest, validity: Validity) -> Outcome {
        let mut payload = encode(request)?;
        // A request that is larger than the queue takes all of its space.
        let len = u32::try_from(payload.len())
            .unwrap_or(u32::MAX)
            .min(QUEUED_BYTES_MAX);
        let space = if let Ok(space) = self.free_bytes.clone().try_acquire_many_owned(len) {
            space
        } else {
            // No memory budget covers the encoded copy, so drop it during the wait, and encode the
            // request again.
            drop(payload);
            let space = self.free_bytes.clone().acquire_many_owned(len).await;
            payload = encode(request)?;
            space
                .map_err(|error| CallError::NotSent(FailureCause::Unreachable(error.to_string())))?
        };

        let (sender, outcome) = oneshot::channel();
        let id = {
            let mut state = self.state.lock();
            if let Some(cause) = &state.close_cause {
                return Err(CallError::NotSent(cause.clone()));
            }
            state.next_id += 1;
            let id = state.next_id;
            state.callers.insert(
                id,
                WaitingCaller {
                    outcome: sender,
                    sent_ms: None,
                },
            );
            let kind = request.kind();
            state.queue.push_back(QueuedFrame::Request {
                id,
                kind,
                validity,
                payload,
                _space: space,
            });
            id
        };
        self.queued.notify_one();

        let _cancel = CancelOnDrop {
            connection: self,
            id,
        };
        outcome
            .await
            .unwrap_or(Err(CallError::OutcomeUnknown(FailureCause::TimedOut)))
    }

    /// Queues a signal (a message without a response), unless the connection is closed, or more
    /// than `backlog_max` bytes of signals would then wait. Returns how many bytes wait, or `None`
    /// if the signal is dropped.
    pub(crate) fn queue_signal(
        &self,
        kind: MessageKind,
        payload: Vec<u8>,
        backlog_max: usize,
    ) -> Option<usize> {
        let mut state = self.state.lock();
        let backlog = state.signal_bytes + payload.len();
        if state.close_cause.is_some() || backlog > backlog_max {
            return None;
        }
        state.signal_bytes = backlog;
        state.queue.push_back(QueuedFrame::Signal(kind, payload));
        self.queued.notify_one();
        Some(backlog)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    pub(crate) async fn closed(&self) {
        // Register before the check, so that a close in between is not missed.
        let closing = self.closing.notified();
        if !self.is_closed() {
            closing.await;
        }
    }

    /// Fails all calls with `cause`, and ends the connection's task. The outcome is unknown for the
    /// requests that were sent.
    pub(crate) fn close(&self, cause: &FailureCause) {
        let mut state = self.state.lock();
        if state.close_cause.is_some() {
            return;
        }
        let ended = std::mem::replace(
            &mut *state,
            State {
                close_cause: Some(cause.clone()),
                ..State::default()
            },
        );
        self.is_closed.store(true, Ordering::Release);
        drop(state);

        for caller in ended.callers.into_values() {
            let error = match caller.sent_ms {
                Some(_) => CallError::OutcomeUnknown(cause.clone()),
                None => CallError::NotSent(cause.clone()),
            };
            // The caller may have left.
            let _ = caller.outcome.send(Err(error));
        }
        self.closing.notify_waiters();
    }

    /// Connects to the other node, and runs the connection until it fails or is closed.
    pub(crate) async fn run(&self, env: &Env, hello: &Hello) {
        let running = async {
            let mut stream = match self.dial(env, hello).await {
                Ok(stream) => stream,
                Err(cause) => return cause,
            };
            let Err(error) = self
                .exchange(&mut stream, hello.class.silence_timeout())
                .await;
            FailureCause::Unreachable(format!(
                "the connection to {} has ended: {error}",
                self.address
            ))
        };
        tokio::select! {
            biased;
            () = self.closed() => {}
            cause = running => self.close(&cause),
        }
    }

    /// Opens a stream to the other node and sends `hello`. The error tells a node that is down from
    /// one that is unreachable or too old.
    async fn dial(&self, env: &Env, hello: &Hello) -> Result<Stream, FailureCause> {
        let address = &self.address;
        let opening = client::open_node_stream(&env.net, address, CLIENT_ID, hello.encode());
        let opened = timeout(hello.class.silence_timeout(), Box::pin(opening)).await;
        let timed_out = || FailureCause::Unreachable(format!("{address} accepts no connection"));

        opened.ok_or_else(timed_out)?.map_err(|error| match error {
            ClientError::Connect {
                kind: ErrorKind::ConnectionRefused,
                ..
            } => FailureCause::NoListener(error.to_string()),
            // Release 1.0.0 and older ones respond with this error to any message that they do not
            // know.
            _ if error.code() == Some(ErrorCode::InvalidRequest) => {
                FailureCause::OldRelease(address.clone())
            }
            _ => FailureCause::Unreachable(error.to_string()),
        })
    }

    /// Writes the queued frames and reads responses, until the socket fails, or the other node has
    /// sent nothing for `silence_timeout` after a write.
    async fn exchange(
        &self,
        stream: &mut Stream,
        silence_timeout: Duration,
    ) -> io::Result<std::convert::Infallible> {
        let mut socket = Socket::new(stream);
        let mut clock_offset = ClockOffset::default();
        // When the oldest write was made that the other node has not reacted to. The first one is
        // the connection's `Hello`.
        let mut unanswered_since = Some(Deadline::after(Duration::ZERO));
        let mut timer = Timer::at(Deadline::after(silence_timeout));

        loop {
            if socket.is_flushed() && self.fill_socket(&mut socket, clock_offset)? {
                unanswered_since.get_or_insert_with(|| Deadline::after(Duration::ZERO));
            }

            let is_flushed = socket.is_flushed();
            tokio::select! {
                biased;
                progress = poll_fn(|context| socket.poll(context)) => {
                    if progress? == SocketProgress::Received {
                        // Bytes that are still being written have no response yet.
                        unanswered_since = (!socket.is_flushed()).then(|| Deadline::after(Duration::ZERO));
                        self.process_responses(&mut socket, &mut clock_offset)?;
                    }
                }
                () = self.next_batch(), if is_flushed => {}
                // The timer is not reset for each write, so it may be due too early.
                () = poll_fn(|context| timer.poll(context)), if unanswered_since.is_some() => {
                    let silence = unanswered_since.map(Deadline::elapsed).unwrap_or_default();
                    if silence >= silence_timeout {
                        return Err(io::Error::other("the node does not answer"));
                    }
                    timer.set(Deadline::after(silence_timeout.saturating_sub(silence)));
                }
            }
        }
    }

    /// Returns when frames are queued. Tasks that are ready to run may add theirs first, so that
    /// one write carries them all.
    async fn next_batch(&self) {
        self.queued.notified().await;
        tokio::task::yield_now().await;
    }

    /// Moves queued frames to the socket's write buffer until that is full, and converts each
    /// request's deadline to the other node's clock. Returns whether the socket has anything to
    /// write.
    fn fill_socket(&self, socket: &mut Socket<'_>, clock_offset: ClockOffset) -> io::Result<bool> {
        // A deadline needs a reading of the other node's clock, which its first frame brings.
        let Some(offset_ms) = clock_offset.to_peer_clock(0) else {
            return Ok(false);
        };

        let now_ms = now_ms(self.clock_origin);
        while socket.has_capacity() {
            let Some(queued) = self.next_to_send(now_ms) else {
                break;
            };
            let (head, payload) = match queued {
                QueuedFrame::Request {
                    id,
                    kind,
                    validity,
                    payload,
                    ..
                } => {
                    let deadline_ms =
                        ms_since(self.clock_origin, validity.deadline).saturating_add(offset_ms);
                    let header = RequestHeader {
                        id,
                        kind,
                        epoch: validity.epoch,
                        deadline_ms,
                    };
                    (DialerFrame::Request(header), payload)
                }
                QueuedFrame::Cancel(id) => (DialerFrame::Cancel(id), Vec::new()),
                QueuedFrame::Signal(kind, payload) => (DialerFrame::Signal(kind), payload),
            };
            socket.push_frame(&head, |bytes| {
                bytes.extend_from_slice(&payload);
                Ok(())
            })?;
        }
        Ok(!socket.is_flushed())
    }

    /// Takes the next frame from the queue, and records a request as sent at `now_ms`. Skips the
    /// requests whose callers have left.
    fn next_to_send(&self, now_ms: i64) -> Option<QueuedFrame> {
        let mut state = self.state.lock();
        loop {
            let queued = state.queue.pop_front()?;
            match &queued {
                QueuedFrame::Request { id, .. } => match state.callers.get_mut(id) {
                    Some(caller) => caller.sent_ms = Some(now_ms),
                    None => continue,
                },
                QueuedFrame::Signal(_, payload) => state.signal_bytes -= payload.len(),
                QueuedFrame::Cancel(_) => {}
            }
            return Some(queued);
        }
    }

    /// Passes the responses that have arrived to their callers. Each frame has a reading of the
    /// other node's clock, which refines `clock_offset`.
    fn process_responses(
        &self,
        socket: &mut Socket<'_>,
        clock_offset: &mut ClockOffset,
    ) -> io::Result<()> {
        let now_ms = now_ms(self.clock_origin);
        while let Some(frame) = socket.input.take_frame()? {
            let (AcceptorFrame { clock_ms, event }, payload) =
                postcard::take_from_bytes(&frame).map_err(io::Error::other)?;
            clock_offset.apply_lower_bound(clock_ms, now_ms);

            let (id, outcome) = match event {
                AcceptorEvent::Alive => continue,
                AcceptorEvent::ConnectionRejected(reason) => return Err(io::Error::other(reason)),
                AcceptorEvent::Response(id) => (id, Ok(frame.slice_ref(payload))),
                AcceptorEvent::Rejected(id, rejection) => (id, Err(CallError::Rejected(rejection))),
                AcceptorEvent::Aborted(id, rejection) => (
                    id,
                    Err(CallError::OutcomeUnknown(FailureCause::Aborted(rejection))),
                ),
            };
            let caller = self.state.lock().callers.remove(&id);
            if let Some(WaitingCaller {
                outcome: sender,
                sent_ms: Some(sent_ms),
            }) = caller
            {
                clock_offset.apply_upper_bound(clock_ms, sent_ms);
                // The caller may have left.
                let _ = sender.send(outcome);
            }
        }
        Ok(())
    }
}

fn encode(request: &dyn AnyRequest) -> Result<Vec<u8>, CallError> {
    let mut payload = Vec::with_capacity(REQUEST_BYTES_USUAL);
    request
        .encode(&mut payload)
        .map_err(|_| CallError::NotSent(FailureCause::Malformed))?;
    Ok(payload)
}
