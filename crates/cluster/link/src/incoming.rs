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
use crate::frames::{AcceptorFrame, DialerFrame, Event, Header, Hello, RequestId};
use crate::handlers::{Handling, SignalReader};
use crate::link::Link;
use crate::request::{AnyResponse, Kind};
use crate::socket::{Progress, Socket};
use crate::validity::{NodeId, Validity};

/// The acceptor sends a frame so soon after it has received bytes, even if no response is ready.
const ALIVE_WITHIN: Duration = Duration::from_millis(250);

/// What becomes of a request. The response is encoded only when the socket has room, so the memory
/// that its handler has reserved stays reserved until then.
struct Finished {
    id: RequestId,
    outcome: Result<Box<dyn AnyResponse>, Rejection>,
}

/// The state of an accepted connection.
struct Incoming<'a> {
    link: &'a Arc<Link>,
    socket: Socket<'a>,
    sender: NodeId,
    running: BTreeMap<RequestId, AbortHandle>,
    finishing: mpsc::UnboundedSender<Finished>,
}

impl Link {
    /// Serves a connection that a node has opened with `hello`, until either side ends it. The
    /// caller has checked that the peer is a node, and has answered the Envelope request.
    #[env::boxed]
    pub async fn accept(self: &Arc<Link>, stream: &mut Stream, hello: &Hello) -> io::Result<()> {
        let (finishing, finished) = mpsc::unbounded_channel();
        let mut incoming = Incoming {
            link: self,
            socket: Socket::new(stream),
            sender: hello.from.unwrap_or_default(),
            running: BTreeMap::new(),
            finishing,
        };
        if let Some(reason) = self.refusal(hello) {
            incoming.push(Event::Refused(reason), None)?;
            return poll_fn(|context| incoming.socket.poll_flush(context)).await;
        }

        let replaced = Arc::new(Notify::new());
        // The quorum's connections replace none. A node of another cluster may have the same id,
        // and Raft's terms order their messages.
        if !hello.class.is_of_quorum() {
            let previous =
                self.incoming.lock().insert((incoming.sender, hello.class), replaced.clone());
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

    /// Why this node refuses a connection. The quorum judges each of its messages by itself.
    fn refusal(&self, hello: &Hello) -> Option<String> {
        let is_meant = hello.from.is_some()
            && hello.to == self.node
            && hello.cluster_id == self.members.cluster_id();
        let is_refused = !is_meant && !hello.class.is_of_quorum();
        is_refused.then(|| "another node, or one of another cluster, listens there".to_owned())
    }
}

impl Incoming<'_> {
    async fn serve(
        &mut self,
        mut finished: mpsc::UnboundedReceiver<Finished>,
    ) -> io::Result<Infallible> {
        self.push(Event::Alive, None)?;
        // Whether bytes have arrived since the last frame was queued.
        let mut owes_frame = false;
        let mut timer = Timer::at(Deadline::after(ALIVE_WITHIN));

        loop {
            let is_flushed = self.socket.is_flushed();
            // Responses come first, so that steady requests do not starve them.
            tokio::select! {
                biased;
                Some(first) = finished.recv(), if is_flushed => {
                    self.respond(first)?;
                    // Handlers that are ready to run may finish first, and share the write.
                    if !self.running.is_empty() {
                        tokio::task::yield_now().await;
                    }
                    while self.socket.has_room() && let Ok(next) = finished.try_recv() {
                        self.respond(next)?;
                    }
                    owes_frame = false;
                }
                () = poll_fn(|context| timer.poll(context)), if owes_frame && is_flushed => {
                    self.push(Event::Alive, None)?;
                    timer.set(Deadline::after(ALIVE_WITHIN));
                    owes_frame = false;
                }
                progress = poll_fn(|context| self.socket.poll(context)) => {
                    if progress? == Progress::Received {
                        owes_frame = true;
                        if timer.deadline().has_passed() {
                            timer.set(Deadline::after(ALIVE_WITHIN));
                        }
                        self.receive()?;
                    }
                }
            }
        }
    }

    /// Acts on the frames that have arrived.
    fn receive(&mut self) -> io::Result<()> {
        let mut readers = BTreeMap::<Kind, Option<SignalReader>>::new();
        while let Some(frame) = self.socket.input.take()? {
            let (head, payload) = postcard::take_from_bytes(&frame).map_err(io::Error::other)?;
            match head {
                DialerFrame::Request(header) => match self.begin(&header, payload) {
                    Ok((handling, validity)) => self.spawn(header.id, handling, validity),
                    Err(rejection) => self.push(Event::Rejected(header.id, rejection), None)?,
                },
                DialerFrame::Cancel(id) => _ = self.running.remove(&id).inspect(AbortHandle::abort),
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

    /// Decodes a request, checks its validity, and begins to handle it.
    fn begin(&self, header: &Header, payload: &[u8]) -> Result<(Handling, Validity), Rejection> {
        let request = self.link.handlers.decode(header.kind, payload)?;
        if request.effect().needs_epoch() && header.epoch.is_none() {
            return Err(Rejection::StaleEpoch);
        }

        let since_start = Duration::from_millis(header.deadline_ms.try_into().unwrap_or(0));
        let deadline = self.link.started.later_by(since_start);
        let validity = Validity { sender: self.sender, epoch: header.epoch, deadline };
        self.link.check(&validity)?;
        Ok((self.link.handlers.begin(request, validity)?, validity))
    }

    fn spawn(&mut self, id: RequestId, handling: Handling, validity: Validity) {
        let link = self.link.clone();
        let finishing = self.finishing.clone();
        let task = env::spawn(async move {
            let outcome =
                timeout_at(validity.deadline, link.while_valid(handling, &validity)).await;
            let outcome = outcome.unwrap_or(Err(Rejection::Expired));
            let _ = finishing.send(Finished { id, outcome });
        });
        self.running.insert(id, task.abort_handle());
    }

    fn respond(&mut self, Finished { id, outcome }: Finished) -> io::Result<()> {
        self.running.remove(&id);
        match outcome {
            Ok(response) => self.push(Event::Response(id), Some(&*response)),
            Err(rejection) => self.push(Event::Aborted(id, rejection), None),
        }
    }

    fn push(&mut self, event: Event, response: Option<&dyn AnyResponse>) -> io::Result<()> {
        let head = AcceptorFrame { clock_ms: now_ms(self.link.started), event };
        self.socket.push(&head, |bytes| response.map_or(Ok(()), |response| response.encode(bytes)))
    }
}

impl Drop for Incoming<'_> {
    fn drop(&mut self) {
        self.running.values().for_each(AbortHandle::abort);
    }
}
