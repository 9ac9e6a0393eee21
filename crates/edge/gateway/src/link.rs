//! Carries requests to other nodes, and their replies back.
//!
//! A node answers the requests of a connection in order, so a long poll would hold up all others. Therefore
//! frames go one way: a message carries all that are waiting and is confirmed at once, and replies come back on
//! the other node's connection. Nothing is sent twice. Callers set a time limit, because a frame can be lost.
//!
//! A request waits for room in the outbox, which slows its client down. Replies and signals cannot wait, so they have
//! their own room.

use std::any::Any;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use broker::budget::{Deliveries, DeliveryReservation};
use broker::{Node, NodeId, RELAYED};
use client::{ClientOptions, Connection};
use parking_lot::Mutex;
use postcard::take_from_bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;

use crate::error::{Error, Kind, Result, unavailable};
use crate::leader::Leader;
use crate::limits::{CALL_TIME_MAX, RELAY_BYTES_MAX, RELAY_REQUEST_BYTES_MAX};
use crate::rpc::{AnyRpc, Effect, Outcome, Services, SignalReader, put, unserved};
use crate::stored::{self, Response};

/// A message takes no further frame once it has this size.
const MESSAGE_BYTES: usize = 1 << 20;

/// The initial capacity of a frame's buffer, which is enough for most frames.
const FRAME_BYTES_USUAL: usize = 128;

/// The timeout for connecting, and for the confirmation of a message. A node that is alive does both at once.
const TIMEOUT: Duration = Duration::from_secs(3);

// A frame has its sender, the number of its request, and one of these kinds. Any other kind is a reply or a signal.
/// The id of a request follows.
const REQUEST: u8 = 0;
const FAILURE: &[u8] = &[1, 1];
const CANCEL: u8 = 2;
/// The offset and the time of a stored batch.
const STORED: u8 = 3;
/// A write of a node that is fenced on purpose, because it starts or stops. It needs [`Level::CONTRACT`].
const UNADMITTED: u8 = 10;
/// A length of four bytes and another kind follow, so a node can skip what it does not know. It needs [`Level::FRAMES`].
const SIZED: u8 = 11;

/// Writes the kind and the value of a frame.
pub(crate) type Content<'a> = &'a dyn Fn(&mut Vec<u8>) -> Result<()>;

/// An encoded frame in an outbox. It holds its share of the outbox's limits until it is dropped.
struct QueuedFrame {
    bytes: Vec<u8>,
    _permit: OwnedSemaphorePermit,
    _room: DeliveryReservation,
}

/// Identifies a request between this node and another.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct CallId {
    peer: NodeId,
    /// The number that the asking node gave the request.
    number: u64,
}

/// The readers for the signals of one message, each with the kind of frame that it reads.
type SignalReaders = Vec<(u8, SignalReader)>;

/// This node's end of the connections to all other nodes.
pub(crate) struct Link {
    node: Arc<Node>,
    leader: Arc<Leader>,
    /// Starts at random, so that a restarted node does not take outcomes that were meant for its predecessor.
    next_number: AtomicU64,
    outboxes: Mutex<HashMap<NodeId, Outbox>>,
    /// This node's requests that wait for a reply.
    awaiting_reply: Mutex<HashMap<CallId, oneshot::Sender<Outcome>>>,
    /// The tasks that serve requests of other nodes.
    running: Mutex<HashMap<CallId, AbortHandle>>,
    pub services: Services,
}

/// The frames that wait for the connection to one node.
struct Outbox {
    frames: mpsc::UnboundedSender<QueuedFrame>,
    /// The free space for replies and signals. One permit stands for one byte.
    free_bytes: Arc<Semaphore>,
    /// The free space for requests.
    free_request_bytes: Arc<Semaphore>,
    relay: Deliveries,
}

impl Outbox {
    fn push(&self, bytes: Vec<u8>, permit: OwnedSemaphorePermit) -> Result<()> {
        let mut room = self.relay.room();
        room.count(bytes.len());
        self.frames.send(QueuedFrame { bytes, _permit: permit, _room: room }).map_err(unavailable)
    }
}

/// Cancels a request at the other node if its caller leaves before the reply.
struct CancelOnDrop<'a> {
    link: &'a Arc<Link>,
    call: CallId,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let was_unanswered = self.link.awaiting_reply.lock().remove(&self.call).is_some();
        if was_unanswered {
            let _ = self.link.post(self.call, &|frame| put(frame, &[CANCEL], &()));
        }
    }
}

impl Link {
    pub(crate) fn new(leader: Arc<Leader>) -> Link {
        Link {
            node: leader.node.clone(),
            next_number: leader.node.env.random.next_u64().into(),
            leader,
            outboxes: Mutex::default(),
            awaiting_reply: Mutex::default(),
            running: Mutex::default(),
            services: Services::default(),
        }
    }

    /// Aborts the tasks that serve requests of other nodes.
    pub(crate) fn stop(&self) {
        std::mem::take(&mut *self.running.lock()).values().for_each(AbortHandle::abort);
    }

    /// Runs a request on a node, once.
    pub(crate) async fn at_node(self: &Arc<Link>, node: NodeId, request: &dyn AnyRpc) -> Outcome {
        if node == self.node.id {
            return self.services.perform(request.duplicate()).await;
        }

        let call = CallId { peer: node, number: self.next_number.fetch_add(1, Ordering::Relaxed) };
        let is_unadmitted = request.effect().is_write() && !self.leader.tenures.is_member();
        let encode = || {
            self.frame(call.number, &|frame| {
                frame.push(if is_unadmitted { UNADMITTED } else { REQUEST });
                request.put(frame)
            })
        };

        let mut bytes = encode()?;
        let len = u32::try_from(bytes.len().min(RELAY_REQUEST_BYTES_MAX)).map_err(unavailable)?;
        let free_bytes = self.with_outbox(node, |outbox| outbox.free_request_bytes.clone());
        let permit = if let Ok(permit) = free_bytes.clone().try_acquire_many_owned(len) {
            permit
        } else {
            // No budget covers the encoded copy, so it must not wait.
            drop(bytes);
            let permit = free_bytes.acquire_many_owned(len).await.map_err(unavailable)?;
            bytes = encode()?;
            permit
        };

        let (sender, outcome) = oneshot::channel();
        let _cancel = CancelOnDrop { link: self, call };
        self.awaiting_reply.lock().insert(call, sender);
        self.with_outbox(node, |outbox| outbox.push(bytes, permit))?;

        outcome.await.map_err(|_| unavailable(format_args!("node {node} cannot be reached")))?
    }

    /// Handles the frames of one message from another node. Returns whether it understood all of them.
    pub(crate) fn receive(self: &Arc<Link>, mut message: &[u8]) -> bool {
        let mut readers = SignalReaders::new();
        while let Ok(((sender, number), frame)) = take_from_bytes(message) {
            let call = CallId { peer: NodeId(sender), number };
            if self.node.image().broker(call.peer).is_none() {
                break;
            }
            let Some(rest) = self.take_frame(call, frame, &mut readers) else { break };
            message = rest;
        }
        message.is_empty()
    }

    /// Handles one frame, and returns the bytes after it. Skips an unknown frame that has a length, and refuses it if it
    /// is a request. Returns `None` if the end of the frame cannot be found.
    fn take_frame<'a>(
        self: &Arc<Link>,
        call: CallId,
        bytes: &'a [u8],
        readers: &mut SignalReaders,
    ) -> Option<&'a [u8]> {
        let [SIZED, rest @ ..] = bytes else { return self.take_content(call, bytes, readers) };
        let (len, rest) = rest.split_first_chunk()?;
        let (content, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;

        let is_understood = self.take_content(call, content, readers).is_some();
        if !is_understood && matches!(content, [REQUEST | UNADMITTED, ..]) {
            self.refuse(call, &unserved());
        }
        Some(rest)
    }

    /// Acts on a frame by its kind: starts or cancels a request, passes a reply to its caller, or reads a signal.
    /// Returns the bytes after the frame, or `None` if the frame is not understood.
    fn take_content<'a>(
        self: &Arc<Link>,
        call: CallId,
        bytes: &'a [u8],
        readers: &mut SignalReaders,
    ) -> Option<&'a [u8]> {
        let (&kind, value) = bytes.split_first()?;
        if let Some((_, read)) = readers.iter_mut().find(|(known, _)| *known == kind) {
            return read(call.peer, value);
        }

        match kind {
            REQUEST | UNADMITTED => {
                let (request, rest) = self.services.take_request(value)?;
                self.start_serving(call, request, kind == UNADMITTED);
                Some(rest)
            }
            CANCEL => {
                if let Some(task) = self.running.lock().remove(&call) {
                    task.abort();
                }
                Some(value)
            }
            STORED => {
                let ((offset, time), rest) = take_from_bytes(value).ok()?;
                let stored = Response { offset, timestamp: Some(time), ..Response::default() };
                self.complete(call, Ok(Box::new(stored)));
                Some(rest)
            }
            _ if let Some(value) = bytes.strip_prefix(FAILURE) => {
                let (error, rest) = take_from_bytes(value).ok()?;
                self.complete(call, Err(error));
                Some(rest)
            }
            _ if let Some((reply, rest)) = self.services.take_reply(bytes) => {
                self.complete(call, Ok(reply));
                Some(rest)
            }
            _ => {
                let (_, read) = readers.push_mut((kind, self.services.signal_reader(kind)?));
                read(call.peer, value)
            }
        }
    }

    /// Passes the outcome of a request to its caller, if the caller still waits.
    fn complete(&self, call: CallId, outcome: Outcome) {
        if let Some(caller) = self.awaiting_reply.lock().remove(&call) {
            let _ = caller.send(outcome);
        }
    }

    /// Starts a task for a request of another node. Refuses a write from a node that the cluster has fenced.
    fn start_serving(
        self: &Arc<Link>,
        call: CallId,
        request: Box<dyn AnyRpc>,
        is_unadmitted: bool,
    ) {
        // The sender froze before it sent this frame, and its clients have moved to other nodes since.
        if request.effect().is_write() && !is_unadmitted && self.is_fenced(call.peer) {
            return self.refuse(call, &unavailable("the cluster has given the client's node up"));
        }

        // The task cannot remove its entry before this lock is released.
        let mut running = self.running.lock();
        running.insert(call, env::spawn(self.clone().serve(call, request)).abort_handle());
    }

    /// Whether the cluster has fenced a node. Always false below [`Level::CONTRACT`], where no write is marked [`UNADMITTED`].
    fn is_fenced(&self, node: NodeId) -> bool {
        let image = self.node.image();
        !image.is_alive(node)
    }

    /// Performs a request of another node. A read or a lease waits until the connection to that node has room for messages.
    async fn perform(&self, node: NodeId, request: Box<dyn AnyRpc>) -> Outcome {
        let effect = request.effect();
        let relay = match effect {
            Effect::Read | Effect::Lease => {
                self.outboxes.lock().get(&node).map(|outbox| outbox.relay.clone())
            }
            _ => None,
        };
        let Some(relay) = relay else { return self.services.perform(request).await };

        if effect == Effect::Read {
            let read = || self.services.perform(request.duplicate());
            return stored::within(relay.room(), |reply| reply.messages(), read).await;
        }
        relay.until_room().await;
        self.services.perform(request).await
    }

    /// Performs a request of another node, and posts the reply or the error. Posts nothing after a timeout.
    async fn serve(self: Arc<Link>, call: CallId, request: Box<dyn AnyRpc>) {
        let outcome = env::clock::timeout(CALL_TIME_MAX, self.perform(call.peer, request)).await;
        self.running.lock().remove(&call);
        let Some(outcome) = outcome else { return };

        let posted = outcome.and_then(|reply| {
            self.post(call, &|frame| match (&*reply as &dyn Any).downcast_ref() {
                Some(Response { offset, timestamp: Some(time), .. }) => {
                    put(frame, &[STORED], &(offset, time))
                }
                _ => reply.put(frame),
            })
        });
        if let Err(error) = posted {
            self.refuse(call, &error);
        }
    }

    /// Answers a request of another node with an error.
    fn refuse(self: &Arc<Link>, call: CallId, error: &Error) {
        let _ = self.post(call, &|frame| put(frame, FAILURE, error));
    }

    /// Queues a frame for the other node of a call.
    fn post(self: &Arc<Link>, call: CallId, content: Content<'_>) -> Result<()> {
        self.post_leaving_spare(call.peer, call.number, content, 0).map(drop)
    }

    /// Encodes a frame: this node's id, the request's number, the length if all nodes understand it, and the content.
    fn frame(&self, number: u64, content: Content<'_>) -> Result<Vec<u8>> {
        let mut frame = Vec::with_capacity(FRAME_BYTES_USUAL);
        put(&mut frame, &[], &(self.node.id.0, number))?;

        frame.extend([SIZED, 0, 0, 0, 0]);
        let start = frame.len();
        content(&mut frame)?;
        let len = u32::try_from(frame.len() - start).map_err(unavailable)?;
        frame[start - 4..start].copy_from_slice(&len.to_le_bytes());
        Ok(frame)
    }

    /// Queues a frame for a node, if at least `spare` bytes of the outbox stay free. Returns how many bytes are queued then.
    pub(crate) fn post_leaving_spare(
        self: &Arc<Link>,
        node: NodeId,
        number: u64,
        content: Content<'_>,
        spare: usize,
    ) -> Result<usize> {
        let bytes = self.frame(number, content)?;
        let len = bytes.len().try_into().unwrap_or(u32::MAX);
        self.with_outbox(node, |outbox| {
            let permit = outbox.free_bytes.clone().try_acquire_many_owned(len);
            let free = outbox.free_bytes.available_permits();
            let permit = permit.ok().filter(|_| free >= spare).ok_or_else(|| {
                Kind::Busy.because(format_args!("the connection to node {node} is overloaded"))
            })?;
            outbox.push(bytes, permit)?;
            Ok(RELAY_BYTES_MAX - free)
        })
    }

    fn with_outbox<T>(self: &Arc<Link>, node: NodeId, action: impl FnOnce(&Outbox) -> T) -> T {
        action(self.outboxes.lock().entry(node).or_insert_with(|| self.open_outbox(node)))
    }

    /// Creates the outbox for a node, and starts the task that sends its frames.
    fn open_outbox(self: &Arc<Link>, node: NodeId) -> Outbox {
        let (frames, queued) = mpsc::unbounded_channel();
        self.node.env.supervisor.spawn(send_frames(Arc::downgrade(self), node, queued));
        Outbox {
            frames,
            free_bytes: Arc::new(Semaphore::new(RELAY_BYTES_MAX)),
            free_request_bytes: Arc::new(Semaphore::new(RELAY_REQUEST_BYTES_MAX)),
            relay: self.leader.replicas.budget.new_relay(),
        }
    }

    /// Sends a message to a node, and connects first if necessary. Returns the connection if the node has confirmed the message.
    async fn deliver(
        &self,
        node: NodeId,
        existing: Option<Connection>,
        message: Vec<u8>,
    ) -> Option<Connection> {
        let connection = match existing {
            Some(connection) => connection,
            None => {
                let name = format!("walser-rocketmq-{}", self.node.id);
                let options =
                    ClientOptions { connect_timeout: TIMEOUT, ..ClientOptions::named(name) };
                Connection::connect(&self.node.env, &self.node.address_of(node)?, &options)
                    .await
                    .ok()?
            }
        };
        connection.ask_node(message, TIMEOUT).await.ok()?;
        Some(connection)
    }
}

/// Sends the frames for one node. When the connection fails, so do all requests that wait for that node.
async fn send_frames(
    link: Weak<Link>,
    node: NodeId,
    mut frames: mpsc::UnboundedReceiver<QueuedFrame>,
) {
    let mut connection: Option<Connection> = None;
    loop {
        let lost =
            futures_util::future::OptionFuture::from(connection.as_ref().map(Connection::closed));
        let first = tokio::select! {
            Some(()) = lost => None,
            frame = frames.recv() => frame,
        };
        let Some(link) = link.upgrade() else { return };
        let existing = connection.take();

        if let Some(first) = &first {
            let mut message = [RELAYED, &first.bytes].concat();
            while message.len() < MESSAGE_BYTES
                && let Ok(frame) = frames.try_recv()
            {
                message.extend_from_slice(&frame.bytes);
            }
            connection = Box::pin(link.deliver(node, existing, message)).await;
        }

        if connection.is_none() {
            // A failed request must not arrive after its retry, or an ordered message would come again late.
            let mut awaiting_reply = link.awaiting_reply.lock();
            while frames.try_recv().is_ok() {}
            awaiting_reply.retain(|call, _| call.peer != node);
        }
    }
}
