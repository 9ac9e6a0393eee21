//! Carries requests to other nodes, and their replies back.
//!
//! A node answers the requests of a connection in order, so a long poll would hold up all others. Therefore
//! frames go one way: a message carries all that are waiting and is confirmed at once, and replies come back on
//! the other node's connection. Nothing is sent twice. Callers set a time limit, because a frame can be lost.

use std::any::Any;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use broker::budget::{Deliveries, Room};
use broker::{Level, Node, NodeId, RELAYED};
use client::{ClientOptions, Connection};
use parking_lot::Mutex;
use postcard::take_from_bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;

use crate::error::{Error, Kind, Result, unavailable};
use crate::leader::Leader;
use crate::limits::{CALL_TIME_MAX, RELAY_BYTES_MAX};
use crate::rpc::{AnyRpc, Effect, Outcome, Services, SignalReader, put, unserved};
use crate::stored::{self, Response};

/// A message takes no further frame once it has this size.
const MAIL_BYTES: usize = 1 << 20;

/// Most frames need no more.
const FRAME_BYTES_USUAL: usize = 128;

/// For connecting, and for the confirmation. A node that is alive does both at once.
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

/// Adds the kind and the value of a frame.
pub(crate) type Content<'a> = &'a dyn Fn(&mut Vec<u8>) -> Result<()>;

type Encoded = (Vec<u8>, (OwnedSemaphorePermit, Room));

/// The other node, and the number that the asking node gave a task.
type Key = (NodeId, u64);

pub(crate) struct Link {
    node: Arc<Node>,
    leader: Arc<Leader>,
    /// Starts at random, so that a restarted node does not take outcomes that were meant for its predecessor.
    next: AtomicU64,
    outboxes: Mutex<HashMap<NodeId, Outbox>>,
    asked: Mutex<HashMap<Key, oneshot::Sender<Outcome>>>,
    running: Mutex<HashMap<Key, AbortHandle>>,
    pub services: Services,
}

struct Outbox {
    frames: mpsc::UnboundedSender<Encoded>,
    room: Arc<Semaphore>,
    relay: Deliveries,
}

/// Cancels a task whose outcome nobody waits for any more.
struct Asking<'a>(&'a Arc<Link>, Key);

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        let was_open = self.0.asked.lock().remove(&self.1).is_some();
        if was_open {
            let _ = self.0.post(self.1, &|frame| put(frame, &[CANCEL], &()));
        }
    }
}

impl Link {
    pub(crate) fn new(leader: Arc<Leader>) -> Link {
        let node = leader.node.clone();
        let next = leader.node.env.random.next_u64().into();
        Link {
            node,
            leader,
            next,
            outboxes: Default::default(),
            asked: Default::default(),
            running: Default::default(),
            services: Default::default(),
        }
    }

    pub(crate) fn stop(&self) {
        std::mem::take(&mut *self.running.lock()).values().for_each(AbortHandle::abort);
    }

    /// Runs a request on a node, once.
    pub(crate) async fn at_node(self: &Arc<Link>, node: NodeId, request: &dyn AnyRpc) -> Outcome {
        if node == self.node.id {
            return self.services.perform(request.duplicate()).await;
        }

        let knows = |level| level == Level::FIRST || self.node.image().knows(level);
        Kind::Unavailable.unless(
            knows(request.level()),
            "this works once all nodes of the cluster are upgraded",
        )?;

        let (sender, outcome) = oneshot::channel();
        let asking = Asking(self, (node, self.next.fetch_add(1, Ordering::Relaxed)));
        self.asked.lock().insert(asking.1, sender);
        let is_unadmitted = request.effect().is_write()
            && !self.leader.tenures.is_member()
            && knows(Level::CONTRACT);
        self.post(asking.1, &|frame| {
            frame.push(if is_unadmitted { UNADMITTED } else { REQUEST });
            request.put(frame)
        })?;
        outcome.await.map_err(|_| unavailable(format_args!("node {node} cannot be reached")))?
    }

    /// Takes the frames of one message. Returns whether it understood them.
    pub(crate) fn open_mail(self: &Arc<Link>, mut mail: &[u8]) -> bool {
        let mut readers = Vec::new();
        while let Ok(((node, number), rest)) = take_from_bytes(mail)
            && self.node.image().broker(NodeId(node)).is_some()
            && let Some(rest) = self.take_frame((NodeId(node), number), rest, &mut readers)
        {
            mail = rest;
        }
        mail.is_empty()
    }

    /// Returns the bytes after the frame.
    fn take_frame<'a>(
        self: &Arc<Link>,
        key: Key,
        bytes: &'a [u8],
        readers: &mut Vec<(u8, SignalReader)>,
    ) -> Option<&'a [u8]> {
        let [SIZED, rest @ ..] = bytes else { return self.take_content(key, bytes, readers) };
        let (len, rest) = rest.split_first_chunk()?;
        let (content, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        if self.take_content(key, content, readers).is_none()
            && matches!(content, [REQUEST | UNADMITTED, ..])
        {
            self.refuse(key, &unserved());
        }
        Some(rest)
    }

    fn take_content<'a>(
        self: &Arc<Link>,
        key: Key,
        bytes: &'a [u8],
        readers: &mut Vec<(u8, SignalReader)>,
    ) -> Option<&'a [u8]> {
        let (&kind, value) = bytes.split_first()?;
        if let Some((_, read)) = readers.iter_mut().find(|it| it.0 == kind) {
            return read(key.0, value);
        }

        let (outcome, rest): (Outcome, _) = match kind {
            REQUEST | UNADMITTED => {
                let (request, rest) = self.services.take_request(value)?;
                self.begin(key, request, kind == UNADMITTED);
                return Some(rest);
            }
            CANCEL => {
                self.running.lock().remove(&key).iter().for_each(AbortHandle::abort);
                return Some(value);
            }
            STORED => {
                let ((offset, time), rest) = take_from_bytes(value).ok()?;
                (
                    Ok(Box::new(Response { offset, timestamp: Some(time), ..Response::default() })),
                    rest,
                )
            }
            _ if let Some(value) = bytes.strip_prefix(FAILURE) => {
                take_from_bytes(value).map(|(error, rest)| (Err(error), rest)).ok()?
            }
            _ if let Some((reply, rest)) = self.services.take_reply(bytes) => (Ok(reply), rest),
            _ => {
                return readers.push_mut((kind, self.services.signal_reader(kind)?)).1(
                    key.0, value,
                );
            }
        };
        drop(self.asked.lock().remove(&key).map(|it| it.send(outcome)));
        Some(rest)
    }

    fn begin(self: &Arc<Link>, key: Key, request: Box<dyn AnyRpc>, is_unadmitted: bool) {
        // The sender has frozen with this frame in its hands, and its clients have moved on.
        if request.effect().is_write() && !is_unadmitted && self.is_given_up(key.0) {
            return self.refuse(key, &unavailable("the cluster has given the client's node up"));
        }
        // The task cannot remove its entry before this lock is released.
        let mut running = self.running.lock();
        running.insert(key, env::spawn(self.clone().serve(key, request)).abort_handle());
    }

    fn is_given_up(&self, node: NodeId) -> bool {
        let image = self.node.image();
        !image.is_alive(node) && image.knows(Level::CONTRACT)
    }

    /// Messages for the consumers of another node wait until the connection has room for them.
    async fn perform(&self, node: NodeId, request: Box<dyn AnyRpc>) -> Outcome {
        let effect = request.effect();
        let relay = matches!(effect, Effect::Read | Effect::Lease)
            .then(|| self.outboxes.lock().get(&node).map(|it| it.relay.clone()));
        let Some(relay) = relay.flatten() else { return self.services.perform(request).await };
        if effect == Effect::Read {
            let read = || self.services.perform(request.duplicate());
            return stored::within(relay.room(), |it| it.messages(), read).await;
        }
        relay.until_room().await;
        self.services.perform(request).await
    }

    async fn serve(self: Arc<Link>, key: Key, request: Box<dyn AnyRpc>) {
        let outcome = env::clock::timeout(CALL_TIME_MAX, self.perform(key.0, request)).await;
        self.running.lock().remove(&key);
        let Some(outcome) = outcome else { return };
        let posted = outcome.and_then(|reply| {
            self.post(key, &|frame| match (&*reply as &dyn Any).downcast_ref() {
                Some(Response { offset, timestamp: Some(time), .. }) => {
                    put(frame, &[STORED], &(offset, time))
                }
                _ => reply.put(frame),
            })
        });
        if let Err(error) = posted {
            self.refuse(key, &error);
        }
    }

    fn refuse(self: &Arc<Link>, key: Key, error: &Error) {
        let _ = self.post(key, &|frame| put(frame, FAILURE, error));
    }

    fn post(self: &Arc<Link>, key: Key, content: Content<'_>) -> Result<()> {
        self.post_unless(key, content, 0).map(drop)
    }

    fn frame(&self, number: u64, content: Content<'_>) -> Result<Vec<u8>> {
        let mut frame = Vec::with_capacity(FRAME_BYTES_USUAL);
        put(&mut frame, &[], &(self.node.id.0, number))?;
        if !self.node.image().knows(Level::FRAMES) {
            return content(&mut frame).map(|()| frame);
        }

        frame.extend([SIZED, 0, 0, 0, 0]);
        let start = frame.len();
        content(&mut frame)?;
        let len = u32::try_from(frame.len() - start).map_err(unavailable)?;
        frame[start - 4..start].copy_from_slice(&len.to_le_bytes());
        Ok(frame)
    }

    /// Posts a frame if at least `spare` bytes are free. Returns the bytes that wait.
    pub(crate) fn post_unless(
        self: &Arc<Link>,
        (node, number): Key,
        content: Content<'_>,
        spare: usize,
    ) -> Result<usize> {
        let bytes = self.frame(number, content)?;
        let mut outboxes = self.outboxes.lock();
        let outbox = outboxes.entry(node).or_insert_with(|| {
            let (frames, waiting) = mpsc::unbounded_channel();
            self.node.env.supervisor.spawn(carry(Arc::downgrade(self), node, waiting));
            Outbox {
                frames,
                room: Arc::new(Semaphore::new(RELAY_BYTES_MAX)),
                relay: self.leader.replicas.budget.new_relay(),
            }
        });

        let room =
            outbox.room.clone().try_acquire_many_owned(bytes.len().try_into().unwrap_or(u32::MAX));
        let free = outbox.room.available_permits();
        let room = room.ok().filter(|_| free >= spare).ok_or_else(|| {
            Kind::Busy.because(format_args!("the connection to node {node} is overloaded"))
        })?;
        let mut counted = outbox.relay.room();
        counted.count(bytes.len());
        outbox.frames.send((bytes, (room, counted))).map_err(unavailable)?;
        Ok(RELAY_BYTES_MAX - free)
    }

    async fn deliver(
        &self,
        node: NodeId,
        known: Option<Connection>,
        mail: Vec<u8>,
    ) -> Option<Connection> {
        let connection = match known {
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
        connection.ask_node(mail, TIMEOUT).await.ok().map(|_| connection)
    }
}

/// Sends the frames for one node. When the connection fails, so do all tasks that wait for that node.
async fn carry(link: Weak<Link>, node: NodeId, mut frames: mpsc::UnboundedReceiver<Encoded>) {
    let mut connection: Option<Connection> = None;
    loop {
        let lost =
            futures_util::future::OptionFuture::from(connection.as_ref().map(Connection::closed));
        let first = tokio::select! {
            Some(()) = lost => None,
            frame = frames.recv() => frame,
        };
        let Some(link) = link.upgrade() else { return };
        let known = connection.take();

        if let Some((first, _)) = first {
            let mut mail = [RELAYED, &first].concat();
            while mail.len() < MAIL_BYTES
                && let Ok((frame, _)) = frames.try_recv()
            {
                mail.extend_from_slice(&frame);
            }
            connection = Box::pin(link.deliver(node, known, mail)).await;
        }

        if connection.is_none() {
            // A failed task must not arrive after its repetition, or an ordered message would come again late.
            let mut asked = link.asked.lock();
            while frames.try_recv().is_ok() {}
            asked.retain(|(other, _), _| *other != node);
        }
    }
}
