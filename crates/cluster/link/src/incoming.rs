//! The acceptor's end of a connection: it runs each request in a task of its own, and sends the
//! responses as they become ready.
//!
//! The handlers of a connection end with it, and a node's new connection ends its previous one of
//! that class. So no request runs after a later one that its sender made because it had failed.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use env::clock::{Deadline, Timer, timeout_at};
use env::net::Stream;
use tokio::sync::{Notify, mpsc};
use tokio::task::AbortHandle;

use crate::clock_offset::now_ms;
use crate::error::Rejection;
use crate::frames::{AcceptorEvent, AcceptorFrame, DialerFrame, Hello, RequestHeader, RequestId};
use crate::handlers::{HandlerFuture, SignalReader};
use crate::link::Link;
use crate::request::{AnyResponse, MessageKind};
use crate::socket::{Socket, SocketProgress};
use crate::validity::{NodeId, Validity};

/// The acceptor sends a frame so soon after it has received bytes, even if no response is ready.
const KEEPALIVE_DELAY_MAX: Duration = Duration::from_millis(250);

/// What becomes of a request. The response is encoded only when the socket has capacity, so the
/// memory that its handler has reserved stays reserved until then.
struct FinishedRequest {
    id: RequestId,
    outcome: Result<Box<dyn AnyResponse>, Rejection>,
}

/// The state of an accepted connection.
struct IncomingConnection<'a> {
    link: &'a Arc<Link>,
    socket: Socket<'a>,
    sender: NodeId,
    running_handlers: BTreeMap<RequestId, AbortHandle>,
    finished_sender: mpsc::UnboundedSender<FinishedRequest>,
}

impl Link {
    /// Serves a connection that another node has opened with `hello`. It ends when either side
    /// closes it, or when that node opens a newer one of the same traffic class.
    ///
    /// The caller has checked that the peer is a node. It has also responded to the Kafka Envelope
    /// request that carried `hello`.
    #[env::boxed]
    pub async fn accept(self: &Arc<Link>, stream: &mut Stream, hello: &Hello) -> io::Result<()> {
        let (finished_sender, finished) = mpsc::unbounded_channel();
        let mut incoming = IncomingConnection {
            link: self,
            socket: Socket::new(stream),
            sender: hello.from.unwrap_or_default(),
            running_handlers: BTreeMap::new(),
            finished_sender,
        };
        if let Some(reason) = self.rejection_reason(hello) {
            incoming.queue_frame(AcceptorEvent::ConnectionRejected(reason), None)?;
            return poll_fn(|context| incoming.socket.poll_flush(context)).await;
        }

        let replaced = Arc::new(Notify::new());
        // The quorum's connections replace none. A node of another cluster may have the same id,
        // and Raft's terms order their messages.
        if !hello.class.is_quorum_traffic() {
            let previous = self
                .incoming
                .lock()
                .insert((incoming.sender, hello.class), replaced.clone());
            previous.inspect(|previous| previous.notify_one());
        }

        let mut is_closed = self.is_closed.subscribe();
        tokio::select! {
            biased;
            () = replaced.notified() => Ok(()),
            _ = is_closed.wait_for(|is_closed| *is_closed) => Ok(()),
            Err(error) = incoming.serve(finished) => Err(error),
        }
    }

    /// Why this node rejects a connection: its `hello` is meant for another node or cluster. `None`
    /// accepts it. The Raft quorum's connections are always accepted, because it checks each of its
    /// messages by itself.
    fn rejection_reason(&self, hello: &Hello) -> Option<String> {
        let is_for_this_node = hello.from.is_some()
            && hello.to == self.node
            && hello.cluster_id == self.membership.cluster_id();
        let is_rejected = !is_for_this_node && !hello.class.is_quorum_traffic();
        is_rejected.then(|| "another node, or one of another cluster, listens there".to_owned())
    }
}

impl IncomingConnection<'_> {
    /// Reads requests from another node, and writes the responses of the handlers that have
    /// `finished`, until the connection fails.
    ///
    /// If no response is ready soon after bytes have arrived, it sends a keepalive frame. So the
    /// peer does not take this node for dead.
    async fn serve(
        &mut self,
        mut finished: mpsc::UnboundedReceiver<FinishedRequest>,
    ) -> io::Result<Infallible> {
        self.queue_frame(AcceptorEvent::Alive, None)?;
        // Whether bytes have arrived since the last frame was queued.
        let mut owes_frame = false;
        let mut timer = Timer::at(Deadline::after(KEEPALIVE_DELAY_MAX));

        loop {
            let is_flushed = self.socket.is_flushed();
            // Responses come first, so that steady requests do not starve them.
            tokio::select! {
                biased;
                Some(first) = finished.recv(), if is_flushed => {
                    self.respond(first)?;
                    // Handlers that are ready to run may finish first, and share the write.
                    if !self.running_handlers.is_empty() {
                        tokio::task::yield_now().await;
                    }
                    while self.socket.has_capacity() && let Ok(next) = finished.try_recv() {
                        self.respond(next)?;
                    }
                    owes_frame = false;
                }
                () = poll_fn(|context| timer.poll(context)), if owes_frame && is_flushed => {
                    self.queue_frame(AcceptorEvent::Alive, None)?;
                    timer.set(Deadline::after(KEEPALIVE_DELAY_MAX));
                    owes_frame = false;
                }
                progress = poll_fn(|context| self.socket.poll(context)) => {
                    if progress? == SocketProgress::Received {
                        owes_frame = true;
                        if timer.deadline().has_passed() {
                            timer.set(Deadline::after(KEEPALIVE_DELAY_MAX));
                        }
                        self.process_frames()?;
                    }
                }
            }
        }
    }

    /// Acts on the frames that have arrived from the other node: starts requests, cancels them, and
    /// passes signals (messages without a response) to their readers.
    fn process_frames(&mut self) -> io::Result<()> {
        let mut readers = BTreeMap::<MessageKind, Option<SignalReader>>::new();
        while let Some(frame) = self.socket.input.take_frame()? {
            let (head, payload) = postcard::take_from_bytes(&frame).map_err(io::Error::other)?;
            match head {
                DialerFrame::Request(header) => match self.start_request(&header, payload) {
                    Ok((future, validity)) => self.spawn_handler(header.id, future, validity),
                    Err(rejection) => {
                        self.queue_frame(AcceptorEvent::Rejected(header.id, rejection), None)?;
                    }
                },
                DialerFrame::Cancel(id) => {
                    _ = self
                        .running_handlers
                        .remove(&id)
                        .inspect(AbortHandle::abort);
                }
                DialerFrame::Signal(kind) => {
                    let new_reader = || self.link.handlers.signal_reader(kind, self.sender);
                    if let Some(read) = readers.entry(kind).or_insert_with(new_reader) {
                        read(payload);
                    }
                }
            }
        }
        Ok(())
    }

    /// Decodes a request from another node, and calls its handler. Returns the handler's future and
    /// the request's `Validity`: its deadline, and its sender's epoch, which ends when that node is
    /// fenced.
    ///
    /// Rejects the request if its deadline has passed, or if it is a write without a current epoch.
    fn start_request(
        &self,
        header: &RequestHeader,
        payload: &[u8],
    ) -> Result<(HandlerFuture, Validity), Rejection> {
        let request = self.link.handlers.decode(header.kind, payload)?;
        if request.effect().needs_epoch() && header.epoch.is_none() {
            return Err(Rejection::StaleEpoch);
        }

        // The sender has converted its deadline to this node's clock.
        let since_start = Duration::from_millis(header.deadline_ms.try_into().unwrap_or(0));
        let deadline = self.link.clock_origin.later_by(since_start);
        let validity = Validity {
            sender: self.sender,
            epoch: header.epoch,
            deadline,
        };
        self.link.check(&validity)?;
        Ok((
            self.link.handlers.start_handler(request, validity)?,
            validity,
        ))
    }

    /// Runs a request's handler in a task of its own, until it finishes, its deadline passes, or
    /// its sender is fenced. The outcome goes to the connection's loop.
    fn spawn_handler(&mut self, id: RequestId, future: HandlerFuture, validity: Validity) {
        let link = self.link.clone();
        let finished_sender = self.finished_sender.clone();
        let task = env::spawn(async move {
            let outcome =
                timeout_at(validity.deadline, link.run_while_valid(future, &validity)).await;
            let outcome = outcome.unwrap_or(Err(Rejection::Expired));
            // This fails only if the connection has ended.
            let _ = finished_sender.send(FinishedRequest { id, outcome });
        });
        self.running_handlers.insert(id, task.abort_handle());
    }

    fn respond(&mut self, FinishedRequest { id, outcome }: FinishedRequest) -> io::Result<()> {
        self.running_handlers.remove(&id);
        match outcome {
            Ok(response) => self.queue_frame(AcceptorEvent::Response(id), Some(&*response)),
            Err(rejection) => self.queue_frame(AcceptorEvent::Aborted(id, rejection), None),
        }
    }

    /// Queues a frame for the other node, with a reading of this node's clock. The peer converts
    /// its deadlines with that.
    fn queue_frame(
        &mut self,
        event: AcceptorEvent,
        response: Option<&dyn AnyResponse>,
    ) -> io::Result<()> {
        let head = AcceptorFrame {
            clock_ms: now_ms(self.link.clock_origin),
            event,
        };
        self.socket.push_frame(&head, |bytes| {
            response.map_or(Ok(()), |response| response.encode(bytes))
        })
    }
}

impl Drop for IncomingConnection<'_> {
    fn drop(&mut self) {
        self.running_handlers.values().for_each(AbortHandle::abort);
    }
}
