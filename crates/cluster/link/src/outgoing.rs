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
use crate::error::{CallError, Cause};
use crate::frames::{AcceptorFrame, DialerFrame, Event, Header, Hello, RequestId};
use crate::request::{AnyRequest, Kind, TrafficClass};
use crate::socket::{Progress, Socket};
use crate::validity::Validity;

/// The client id with which a starting node answers.
const CLIENT_ID: &str = "walser-node";

/// The bytes of requests that wait for one connection. A larger request goes alone.
const QUEUED_BYTES_MAX: u32 = 16 << 20;

/// The initial capacity of a request's buffer, which is enough for most requests.
const REQUEST_BYTES_USUAL: usize = 128;

impl TrafficClass {
    /// How long the other node may take to accept a connection, and to show that it has received
    /// bytes. A node that is alive does both at once.
    fn silence_max(self) -> Duration {
        match self {
            TrafficClass::Heartbeat => Duration::from_secs(1),
            _ => Duration::from_secs(3),
        }
    }
}

type Outcome = Result<Bytes, CallError>;

/// A connection to a node, from its dialing to its end.
pub(crate) struct Outgoing {
    pub(crate) address: String,
    started: Deadline,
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
    queue: VecDeque<Queued>,
    waiting: BTreeMap<RequestId, Caller>,
    next_id: RequestId,
    signal_bytes: usize,
    /// Why the connection has ended.
    end: Option<Cause>,
}

/// A caller that waits for its response.
struct Caller {
    outcome: oneshot::Sender<Outcome>,
    /// When the request was passed to the socket. `None` while it is queued.
    sent_ms: Option<i64>,
}

/// A frame that waits for the socket.
enum Queued {
    Request {
        id: RequestId,
        kind: Kind,
        validity: Validity,
        payload: Vec<u8>,
        _space: OwnedSemaphorePermit,
    },
    Cancel(RequestId),
    Signal(Kind, Vec<u8>),
}

/// Cancels a request if its caller leaves before the response.
struct CancelOnDrop<'a> {
    connection: &'a Outgoing,
    id: RequestId,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let mut state = self.connection.state.lock();
        if state.waiting.remove(&self.id).is_some_and(|caller| caller.sent_ms.is_some()) {
            state.queue.push_back(Queued::Cancel(self.id));
            self.connection.queued.notify_one();
        }
    }
}

impl Outgoing {
    pub(crate) fn new(address: String, started: Deadline) -> Outgoing {
        Outgoing {
            address,
            started,
            state: Mutex::default(),
            free_bytes: Arc::new(Semaphore::new(QUEUED_BYTES_MAX as usize)),
            queued: Notify::new(),
            is_closed: AtomicBool::new(false),
            closing: Notify::new(),
        }
    }

    /// Queues a request, and waits for its encoded response. A full queue slows the caller down.
    pub(crate) async fn call(&self, request: &dyn AnyRequest, validity: Validity) -> Outcome {
        let mut payload = encode(request)?;
        let len = u32::try_from(payload.len()).unwrap_or(u32::MAX).min(QUEUED_BYTES_MAX);
        let space = if let Ok(space) = self.free_bytes.clone().try_acquire_many_owned(len) {
            space
        } else {
            // No budget covers the encoded copy, so it must not wait.
            drop(payload);
            let space = self.free_bytes.clone().acquire_many_owned(len).await;
            payload = encode(request)?;
            space.map_err(|error| CallError::NotSent(Cause::Unreachable(error.to_string())))?
        };

        let (sender, outcome) = oneshot::channel();
        let id = {
            let mut state = self.state.lock();
            if let Some(cause) = &state.end {
                return Err(CallError::NotSent(cause.clone()));
            }
            state.next_id += 1;
            let id = state.next_id;
            state.waiting.insert(id, Caller { outcome: sender, sent_ms: None });
            let kind = request.kind();
            state.queue.push_back(Queued::Request { id, kind, validity, payload, _space: space });
            id
        };
        self.queued.notify_one();

        let _cancel = CancelOnDrop { connection: self, id };
        outcome.await.unwrap_or(Err(CallError::OutcomeUnknown(Cause::TimedOut)))
    }

    /// See [`crate::Link::signal`].
    pub(crate) fn signal(&self, kind: Kind, payload: Vec<u8>, backlog_max: usize) -> Option<usize> {
        let mut state = self.state.lock();
        let backlog = state.signal_bytes + payload.len();
        if state.end.is_some() || backlog > backlog_max {
            return None;
        }
        state.signal_bytes = backlog;
        state.queue.push_back(Queued::Signal(kind, payload));
        self.queued.notify_one();
        Some(backlog)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    pub(crate) async fn closed(&self) {
        let closing = self.closing.notified();
        if !self.is_closed() {
            closing.await;
        }
    }

    /// Fails all calls, and ends the connection's task.
    pub(crate) fn close(&self, cause: &Cause) {
        let mut state = self.state.lock();
        if state.end.is_some() {
            return;
        }
        let ended =
            std::mem::replace(&mut *state, State { end: Some(cause.clone()), ..State::default() });
        self.is_closed.store(true, Ordering::Release);
        drop(state);

        for caller in ended.waiting.into_values() {
            let error = match caller.sent_ms {
                Some(_) => CallError::OutcomeUnknown(cause.clone()),
                None => CallError::NotSent(cause.clone()),
            };
            let _ = caller.outcome.send(Err(error));
        }
        self.closing.notify_waiters();
    }

    /// Dials, and runs the connection until it fails or is closed.
    pub(crate) async fn run(&self, env: &Env, hello: &Hello) {
        let running = async {
            let mut stream = match self.dial(env, hello).await {
                Ok(stream) => stream,
                Err(cause) => return cause,
            };
            let Err(error) = self.exchange(&mut stream, hello.class.silence_max()).await;
            Cause::Unreachable(format!("the connection to {} has ended: {error}", self.address))
        };
        tokio::select! {
            biased;
            () = self.closed() => {}
            cause = running => self.close(&cause),
        }
    }

    async fn dial(&self, env: &Env, hello: &Hello) -> Result<Stream, Cause> {
        let address = &self.address;
        let opening = client::open_node_stream(&env.net, address, CLIENT_ID, hello.encode());
        let opened = timeout(hello.class.silence_max(), Box::pin(opening)).await;
        let silent = || Cause::Unreachable(format!("{address} accepts no connection"));

        opened.ok_or_else(silent)?.map_err(|error| match error {
            ClientError::Connect { kind: ErrorKind::ConnectionRefused, .. } => {
                Cause::NoListener(error.to_string())
            }
            // Those releases answer so to any message that they do not know.
            _ if error.code() == Some(ErrorCode::InvalidRequest) => {
                Cause::OldRelease(address.clone())
            }
            _ => Cause::Unreachable(error.to_string()),
        })
    }

    /// Writes what is queued and reads responses, until the socket fails or the node is silent.
    async fn exchange(
        &self,
        stream: &mut Stream,
        silence_max: Duration,
    ) -> io::Result<std::convert::Infallible> {
        let mut socket = Socket::new(stream);
        let mut offset = ClockOffset::default();
        // When the oldest bytes were written that nothing from the other node has followed. The
        // first such bytes are the hello.
        let mut unanswered_since = Some(Deadline::after(Duration::ZERO));
        let mut timer = Timer::at(Deadline::after(silence_max));

        loop {
            if socket.is_flushed() && self.fill(&mut socket, offset)? {
                unanswered_since.get_or_insert_with(|| Deadline::after(Duration::ZERO));
            }

            let is_flushed = socket.is_flushed();
            tokio::select! {
                biased;
                progress = poll_fn(|context| socket.poll(context)) => {
                    if progress? == Progress::Received {
                        // Bytes that are still being written have no answer yet.
                        unanswered_since = (!socket.is_flushed()).then(|| Deadline::after(Duration::ZERO));
                        self.receive(&mut socket, &mut offset)?;
                    }
                }
                () = self.next_batch(), if is_flushed => {}
                // The timer is not reset for each write, so it may be due too early.
                () = poll_fn(|context| timer.poll(context)), if unanswered_since.is_some() => {
                    let silence = unanswered_since.map(Deadline::elapsed).unwrap_or_default();
                    if silence >= silence_max {
                        return Err(io::Error::other("the node does not answer"));
                    }
                    timer.set(Deadline::after(silence_max.saturating_sub(silence)));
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

    /// Moves queued frames to the socket. Returns whether there were any.
    fn fill(&self, socket: &mut Socket<'_>, offset: ClockOffset) -> io::Result<bool> {
        // A deadline needs a reading of the other node's clock, which its first frame brings.
        let Some(offset_ms) = offset.to_remote(0) else { return Ok(false) };

        let now_ms = now_ms(self.started);
        while socket.has_room() {
            let Some(queued) = self.next_to_send(now_ms) else { break };
            let (head, payload) = match queued {
                Queued::Request { id, kind, validity, payload, .. } => {
                    let deadline_ms =
                        ms_since(self.started, validity.deadline).saturating_add(offset_ms);
                    let header = Header { id, kind, epoch: validity.epoch, deadline_ms };
                    (DialerFrame::Request(header), payload)
                }
                Queued::Cancel(id) => (DialerFrame::Cancel(id), Vec::new()),
                Queued::Signal(kind, payload) => (DialerFrame::Signal(kind), payload),
            };
            socket.push(&head, |bytes| {
                bytes.extend_from_slice(&payload);
                Ok(())
            })?;
        }
        Ok(!socket.is_flushed())
    }

    /// Takes the next frame from the queue. Skips the requests whose callers have left.
    fn next_to_send(&self, now_ms: i64) -> Option<Queued> {
        let mut state = self.state.lock();
        loop {
            let queued = state.queue.pop_front()?;
            match &queued {
                Queued::Request { id, .. } => match state.waiting.get_mut(id) {
                    Some(caller) => caller.sent_ms = Some(now_ms),
                    None => continue,
                },
                Queued::Signal(_, payload) => state.signal_bytes -= payload.len(),
                Queued::Cancel(_) => {}
            }
            return Some(queued);
        }
    }

    /// Passes the responses that have arrived to their callers.
    fn receive(&self, socket: &mut Socket<'_>, offset: &mut ClockOffset) -> io::Result<()> {
        let now_ms = now_ms(self.started);
        while let Some(frame) = socket.input.take()? {
            let (AcceptorFrame { clock_ms, event }, payload) =
                postcard::take_from_bytes(&frame).map_err(io::Error::other)?;
            offset.observe(clock_ms, now_ms);

            let (id, outcome) = match event {
                Event::Alive => continue,
                Event::Refused(reason) => return Err(io::Error::other(reason)),
                Event::Response(id) => (id, Ok(frame.slice_ref(payload))),
                Event::Rejected(id, rejection) => (id, Err(CallError::Rejected(rejection))),
                Event::Aborted(id, rejection) => {
                    (id, Err(CallError::OutcomeUnknown(Cause::Aborted(rejection))))
                }
            };
            let caller = self.state.lock().waiting.remove(&id);
            if let Some(Caller { outcome: sender, sent_ms: Some(sent_ms) }) = caller {
                offset.limit(clock_ms, sent_ms);
                let _ = sender.send(outcome);
            }
        }
        Ok(())
    }
}

fn encode(request: &dyn AnyRequest) -> Result<Vec<u8>, CallError> {
    let mut payload = Vec::with_capacity(REQUEST_BYTES_USUAL);
    request.encode(&mut payload).map_err(|_| CallError::NotSent(Cause::Malformed))?;
    Ok(payload)
}
